//! Normalizes responses by removing what necessarily differs between two servers: IDs, terms, sizes
//! and ports.

use norn_tests::http::HttpResponse;
use serde_json::Value;

use crate::httpdiff::requests::TestRequest;

/// Headers that clients depend on.
const HEADERS: &[&str] = &[
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
    "allow",
    "content-type",
    "grpc-metadata-content-type",
    "location",
    "sec-websocket-version",
    "www-authenticate",
    "x-content-type-options",
];

/// Fields whose values differ between servers. Only whether they have a value is compared.
const SERVER_SPECIFIC_FIELDS: &[&str] = &[
    "cluster_id",
    "member_id",
    "memberID",
    "raft_term",
    "raftTerm",
    "raftIndex",
    "raftAppliedIndex",
    "leader",
    "dbSize",
    "dbSizeInUse",
    "TTL",
];

/// Renders a response as text, such that equivalent responses render equally.
pub(crate) fn normalize_response(request: &TestRequest, response: &HttpResponse) -> String {
    let named = response.headers.iter().filter(|(name, _)| HEADERS.contains(&name.as_str()));
    let mut headers: Vec<String> = named.map(|(name, value)| format!("{name}: {value}")).collect();
    headers.sort();
    format!("{} [{}] {}", response.status, headers.join(", "), normalize_body(request, response))
}

fn normalize_body(request: &TestRequest, response: &HttpResponse) -> String {
    // For an invalid path, Go's server sends a body even in response to HEAD, for which HTTP
    // forbids one.
    if request.method == "HEAD" {
        return String::new();
    }
    if request.path.ends_with("/snapshot") && response.status == 200 {
        return "a database".to_owned();
    }
    // Go's protobuf library varies the kind of space after its name and between fields from build
    // to build.
    let text = response.text().replace('\u{a0}', " ");
    let lines = text.lines().map(|line| match serde_json::from_str::<Value>(line) {
        Ok(mut value) => {
            normalize_json(&mut value);
            if request.path.ends_with("/hash") {
                value["hash"].take();
            }
            value.to_string()
        }
        Err(_) => line.trim_end().to_owned(),
    });
    let mut lines: Vec<String> = lines.collect();
    // etcd lists the checks in the random order of a Go map.
    if request.path.contains("verbose") {
        lines.sort();
    }
    lines.join("\n")
}

fn normalize_json(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut() {
                if SERVER_SPECIFIC_FIELDS.contains(&name.as_str()) {
                    *value = Value::from("N");
                }
                let is_random = |id: &str| id.len() > 15 && id.bytes().all(|b| b.is_ascii_digit());
                if name == "ID" && value.as_str().is_some_and(is_random) {
                    *value = Value::from("N");
                }
                normalize_json(value);
            }
        }
        Value::Array(values) => {
            values.iter_mut().for_each(normalize_json);
            if values.iter().all(|value| value["ID"].is_string()) {
                values.sort_by_key(Value::to_string);
            }
        }
        // Norn reports an earlier patch release, as documented. Cluster versions end in 0.
        Value::String(text) if text.starts_with("3.7.") && text != "3.7.0" => {
            "3.7.PATCH".clone_into(text);
        }
        Value::String(text) if text.starts_with("http://127.0.0.1:") => {
            "http://127.0.0.1".clone_into(text);
        }
        _ => {}
    }
}
