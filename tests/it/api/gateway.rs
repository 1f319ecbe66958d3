//! The gRPC gateway: calls as JSON over HTTP.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use norn_tests::http::{HttpResponse, JsonLines, exchange, exchange_with, get, post};
use norn_tests::{Server, ServerSetup};
use serde_json::{Value, json};

/// Posts JSON to a path below `/v3`, and checks the response status.
#[track_caller]
fn post_expecting(server: &Server, status: u16, path: &str, request: &Value) -> Value {
    let response = exchange(
        &server.client_address(),
        "POST",
        &format!("/v3{path}"),
        request.to_string().as_bytes(),
    );
    assert_eq!(response.status, status, "{path} {request}: {}", response.text());
    assert_eq!(response.header("content-type"), Some("application/json"));
    response.json()
}

/// Removes the IDs, which differ between clusters.
fn without_ids(mut response: Value) -> Value {
    if let Some(header) = response["header"].as_object_mut() {
        assert!(header.remove("cluster_id").is_some() && header.remove("member_id").is_some());
    }
    response
}

fn header(revision: &str) -> Value {
    json!({ "revision": revision, "raft_term": "2" })
}

fn foo_kv(revision: &str, version: &str) -> Value {
    json!({
        "key": "Zm9v",
        "create_revision": "2",
        "mod_revision": revision,
        "version": version,
        "value": "YmFy",
    })
}

#[test]
fn keys_are_put_listed_and_deleted() {
    let server = Server::start();
    let put = json!({ "key": "Zm9v", "value": "YmFy" });
    assert_eq!(
        without_ids(post_expecting(&server, 200, "/kv/put", &put)),
        json!({ "header": header("2") })
    );
    let get = json!({ "key": "Zm9v" });
    let listed = json!({ "header": header("2"), "kvs": [foo_kv("2", "1")], "count": "1" });
    assert_eq!(without_ids(post_expecting(&server, 200, "/kv/range", &get)), listed);
    // Names, numbers and enums have two valid forms each. Unknown fields are ignored.
    for request in [
        json!({ "key": "Zm9v", "limit": 1, "sortOrder": "DESCEND", "min_mod_revision": "2" }),
        json!({ "key": "Zm9v", "limit": "1", "sort_order": 2, "minModRevision": 2, "x": [{}] }),
    ] {
        assert_eq!(without_ids(post_expecting(&server, 200, "/kv/range", &request)), listed);
    }
    let old = exchange(&server.client_address(), "POST", "/v3beta/kv/range", br#"{"key":"Zm9v"}"#);
    assert_eq!(without_ids(old.json()), listed);
    let count = json!({ "key": "AA==", "range_end": "AA==", "count_only": true });
    let counted = post_expecting(&server, 200, "/kv/range", &count);
    assert_eq!(without_ids(counted), json!({ "header": header("2"), "count": "1" }));
    let txn = json!({
        "compare": [{ "key": "Zm9v", "target": "VERSION", "result": "EQUAL", "version": "1" }],
        "success": [{ "request_put": put }, { "request_range": get }],
        "failure": [],
    });
    let done = without_ids(post_expecting(&server, 200, "/kv/txn", &txn));
    let put_reply = json!({ "response_put": { "header": { "revision": "3" } } });
    let range_reply = json!({
        "response_range": { "header": { "revision": "3" }, "kvs": [foo_kv("3", "2")], "count": "1" }
    });
    let responses = [put_reply, range_reply];
    let expected = json!({ "header": header("3"), "succeeded": true, "responses": responses });
    assert_eq!(done, expected);
    let gone =
        post_expecting(&server, 200, "/kv/deleterange", &json!({ "key": "Zm9v", "prev_kv": true }));
    let expected = json!({ "header": header("4"), "deleted": "1", "prev_kvs": [foo_kv("3", "2")] });
    assert_eq!(without_ids(gone), expected);
    post_expecting(&server, 200, "/kv/compaction", &json!({ "revision": "3" }));
    let late =
        post_expecting(&server, 400, "/kv/range", &json!({ "key": "Zm9v", "revision": "2" }));
    let text = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(late, json!({ "code": 11, "message": text }));
}

#[test]
fn errors_have_grpc_code_message_and_http_status() {
    let server = Server::start();
    let refused = |status, path, request: Value, code: i64, text: &str| {
        let response = post_expecting(&server, status, path, &request);
        assert_eq!(response, json!({ "code": code, "message": text }), "{path} {request}");
    };
    refused(400, "/kv/put", json!({}), 3, "etcdserver: key is not provided");
    refused(404, "/lease/revoke", json!({ "ID": "9" }), 5, "etcdserver: requested lease not found");
    let exists = json!({ "ID": "9", "TTL": "60" });
    post_expecting(&server, 200, "/lease/grant", &exists);
    refused(400, "/lease/grant", exists, 9, "etcdserver: lease already exists");
    refused(404, "/no/such/path", json!({}), 5, "Not Found");
    refused(500, "/election/leader", json!({ "name": "ZQ==" }), 2, "election: no leader");
    let large = json!({ "key": "Zm9v", "value": "AAAA".repeat(800_000) });
    let text = format!("grpc: received message larger than max ({} vs. 2097152)", 2_400_010);
    refused(429, "/kv/put", large, 8, &text);

    let address = server.client_address();
    for method in ["GET", "PUT", "DELETE"] {
        let response = exchange(&address, method, "/v3/kv/range", &[]);
        let expected = json!({ "code": 12, "message": "Method Not Allowed" });
        assert_eq!((response.status, response.json()), (501, expected), "{method}");
    }
    // An empty body means the empty message. A truncated body, or one of another type, is rejected.
    assert_eq!(post(&address, "/v3/lease/leases", b"").status, 200);
    assert_eq!(post(&address, "/v3/maintenance/status", b" \n").status, 200);
    let cut = post(&address, "/v3/kv/range", br#"{"key":"#);
    assert_eq!((cut.status, cut.json()), (400, json!({ "code": 3, "message": "unexpected EOF" })));
    assert_eq!(get(&address, "/health").status, 200);
}

/// Parses a response. Go's protobuf varies the kind of space after its name from build to build.
fn parse_normalizing_spaces(response: &HttpResponse) -> Value {
    serde_json::from_str(&response.text().replace('\u{a0}', " ")).expect("the response is JSON")
}

#[test]
fn invalid_json_is_rejected_with_position() {
    let server = Server::start();
    let address = server.client_address();
    let cases = [
        ("nonsense", "invalid character 'o' in literal null (expecting 'u')"),
        ("{\"key\":\"\x01\"}", "invalid character '\\x01' in string literal"),
        (r#"{"key" "Zm9v"}"#, "invalid character '\"' after object key"),
        (r#"{"key":"Zm9v",}"#, "invalid character '}' looking for beginning of object key string"),
        (r#"{"limit":01}"#, "invalid character '1' after object key:value pair"),
        (r#"{"key":"Zm9v""#, "unexpected EOF"),
        (r#"{"key":"***"}"#, r#"proto: (line 1:8): invalid value for bytes field key: "***""#),
        (r#"{"key":"Zm9v="}"#, r#"proto: (line 1:8): invalid value for bytes field key: "Zm9v=""#),
        (
            "{\n\"é\":{},\"limit\":\"x\"}",
            r#"proto: (line 2:16): invalid value for int64 field limit: "x""#,
        ),
        (
            r#"{"limit":9223372036854775808}"#,
            "proto: (line 1:10): invalid value for int64 field limit: 9223372036854775808",
        ),
        (r#"{"limit":1.5}"#, "proto: (line 1:10): invalid value for int64 field limit: 1.5"),
        (r#"{"limit":{}}"#, "proto: (line 1:10): invalid value for int64 field limit: {"),
        (r#"{"sort_order":[]}"#, "proto: (line 1:15): invalid value for enum field sortOrder: ["),
        (
            r#"{"keysOnly":"true"}"#,
            r#"proto: (line 1:13): invalid value for bool field keysOnly: "true""#,
        ),
        (r#"{"limit":1,"limit":2}"#, r#"proto: (line 1:12): duplicate field "limit""#),
        ("[]", "proto: syntax error (line 1:1): unexpected token ["),
        ("  null", "proto: syntax error (line 1:1): unexpected token null"),
        (
            r#"{"x":"\ud800\u0041"}"#,
            r#"proto: syntax error (line 1:6): invalid escape code "\\u0041" in string"#,
        ),
    ];
    for (request, text) in cases {
        let response = post(&address, "/v3/kv/range", request.as_bytes());
        let expected = json!({ "code": 3, "message": text });
        assert_eq!(
            (response.status, parse_normalizing_spaces(&response)),
            (400, expected),
            "{request}"
        );
    }
    let cases = [
        (r#"{"compare":{}}"#, "proto: syntax error (line 1:12): unexpected token {"),
        (r#"{"compare":[null]}"#, "proto: syntax error (line 1:13): unexpected token null"),
        (
            r#"{"success":[{"request_put":{},"requestRange":{}}]}"#,
            r#"proto: (line 1:31): error parsing "requestRange", oneof etcdserverpb.RequestOp.request is already set"#,
        ),
    ];
    for (request, text) in cases {
        let response = post(&address, "/v3/kv/txn", request.as_bytes());
        let expected = json!({ "code": 3, "message": text });
        assert_eq!(
            (response.status, parse_normalizing_spaces(&response)),
            (400, expected),
            "{request}"
        );
    }
    let broken = post(&address, "/v3/kv/range", b"{\"key\":\"\xff\"}");
    let text = "proto: syntax error (line 1:8): invalid UTF-8 in string";
    assert_eq!(parse_normalizing_spaces(&broken), json!({ "code": 3, "message": text }));
    // Strange, but valid: text after the request is ignored, and so is text after a number in a
    // string.
    post_expecting(&server, 200, "/kv/put", &json!({ "key": "Zm9v", "value": "YmFy" }));
    for request in [
        r#"{"key":"Zm\n9v","limit":"1 x","sort_order":"SIDEWAYS","revision":null} trailing"#,
        r#"{"k\u0065y":"Zm9v","limit":10e-1,"sort_order":1.0}{"#,
    ] {
        let response = post(&address, "/v3/kv/range", request.as_bytes());
        assert_eq!((response.status, &response.json()["count"]), (200, &json!("1")), "{request}");
    }
}

#[test]
fn paths_and_headers_are_read_as_etcd_reads_them() {
    let server = Server::start();
    let address = server.client_address();
    let sent = |method, path: &str| {
        let response = exchange(&address, method, path, &[]);
        let kind = response.header("content-type").map(str::to_owned);
        (response.status, response.header("location").map(str::to_owned), kind, response.text())
    };
    let html = Some("text/html; charset=utf-8".to_owned());
    let to = |location: &str| Some(location.to_owned());
    let link = |to: &str| format!("<a href=\"{to}\">Temporary Redirect</a>.\n\n");
    assert_eq!(sent("GET", "/v3"), (307, to("/v3/"), html.clone(), link("/v3/")));
    assert_eq!(sent("GET", "/v3?a&b"), (307, to("/v3/?a&b"), html.clone(), link("/v3/?a&amp;b")));
    assert_eq!(sent("POST", "//v3/./kv/range"), (307, to("/v3/kv/range"), None, String::new()));
    assert_eq!(sent("GET", "/v3/../h%61!"), (307, to("/h%2561%21"), html, link("/h%2561%21")));
    assert_eq!(sent("GET", "/v3/%zz").0, 400);
    for path in ["/v3/", "/v3/kv", "/v3/kv/range/", "/v3/nothing"] {
        let response = exchange(&address, "GET", path, &[]);
        let expected = json!({ "code": 5, "message": "Not Found" });
        assert_eq!((response.status, response.json()), (404, expected), "{path}");
    }
    let range = br#"{"key":"Zm9v"}"#;
    assert_eq!(post(&address, "/%763/kv/r%61nge", range).status, 200);

    let with = |name, value, path| {
        let form = ("Content-Type", "application/x-www-form-urlencoded");
        let response = exchange_with(&address, "POST", path, &[form, (name, value)], range);
        let body = response.json();
        (response.status, body["message"].as_str().unwrap_or_default().to_owned())
    };
    let path = "/v3/kv/range";
    let cases = [
        ("Grpc-Timeout", "x", 400, "invalid grpc-timeout: x"),
        ("Grpc-Timeout", "-5S", 504, "context deadline exceeded"),
        ("Grpc-Timeout", "0S", 200, ""),
        ("X-HTTP-Method-Override", "get", 501, "Method Not Allowed"),
        // The override makes the server read the body as a form, so the request is empty.
        ("X-HTTP-Method-Override", "post", 400, "etcdserver: key is not provided"),
        (
            "Grpc-Metadata-X-Bin",
            "***",
            400,
            "invalid binary header Grpc-Metadata-X-Bin: illegal base64 data at input byte 0",
        ),
        ("Grpc-Metadata-X-Bin", "AAAA", 200, ""),
    ];
    for (name, value, status, text) in cases {
        assert_eq!(with(name, value, path), (status, text.to_owned()), "{name}: {value}");
    }
    // A stream without responses has no content type, but uses chunked encoding.
    let silent = post(&address, "/v3/lease/keepalive", b"x");
    assert_eq!((silent.status, silent.text().as_str()), (200, ""));
    assert_eq!(
        (silent.header("content-type"), silent.header("transfer-encoding")),
        (None, Some("chunked"))
    );
}

#[test]
fn streams_send_one_line_per_response() {
    let server = Server::start();
    let address = server.client_address();
    post_expecting(&server, 200, "/kv/put", &json!({ "key": "Zm9v", "value": "YmFy" }));
    let create = br#"{"create_request":{"key":"Zm9v","start_revision":"1"}}"#;
    let mut watch = JsonLines::post(&address, "/v3/watch", create).unwrap();
    let mut next = || without_ids(watch.next().expect("one more line")["result"].take());
    assert_eq!(next(), json!({ "header": header("2"), "created": true }));
    let events = json!([{ "kv": foo_kv("2", "1") }]);
    assert_eq!(next(), json!({ "header": header("2"), "events": events }));
    post_expecting(&server, 200, "/kv/deleterange", &json!({ "key": "Zm9v" }));
    let events = json!([{ "type": "DELETE", "kv": { "key": "Zm9v", "mod_revision": "3" } }]);
    assert_eq!(next(), json!({ "header": header("3"), "events": events }));

    // Two requests get two responses, and then the stream ends.
    post_expecting(&server, 200, "/lease/grant", &json!({ "ID": "7", "TTL": "600" }));
    let renewals = JsonLines::post(&address, "/v3/lease/keepalive", br#"{"ID":"7"} {"ID":"8"}"#);
    let renewals: Vec<Value> =
        renewals.unwrap().map(|mut l| without_ids(l["result"].take())).collect();
    let known = json!({ "header": header("3"), "ID": "7", "TTL": "600" });
    assert_eq!(renewals, [known, json!({ "header": header("3"), "ID": "8" })]);

    let blobs: Vec<Value> =
        JsonLines::post(&address, "/v3/maintenance/snapshot", b"").unwrap().collect();
    assert!(blobs.len() > 1);
    // The last blob is the checksum: 32 bytes, in base64.
    let last = &blobs[blobs.len() - 1]["result"];
    assert_eq!(
        (last["blob"].as_str().unwrap().len(), &last["remaining_bytes"]),
        (44, &Value::Null)
    );
    let lease = json!({ "name": "ZQ==", "value": "YQ==", "lease": "7" });
    post_expecting(&server, 200, "/election/campaign", &lease);
    let mut leaders =
        JsonLines::post(&address, "/v3/election/observe", br#"{"name":"ZQ=="}"#).unwrap();
    assert_eq!(leaders.next().unwrap()["result"]["kv"]["value"], "YQ==");
}

/// The response does not announce that the connection closes, so the client will use it again.
#[test]
fn connection_is_reusable_after_a_response_that_precedes_the_body() {
    let server = Server::start();
    let renewal = r#"{"ID":7}"#;

    // The path, further headers, the chunk that is sent before the response, and the status. A
    // negative timeout ends the call before its first request.
    let cases = [
        ("/v3/lease/keepalive", "Grpc-Timeout: -1S\r\n", renewal, 504),
        ("/v3/lease/keepalive", "", r#"{"ID":7}{"ID":[]}"#, 200),
        ("/v3/kv/range", "Grpc-Timeout: x\r\n", renewal, 400),
        ("/v3/kv/range", "", "}x", 400),
        ("/v3/unknown", "", renewal, 404),
        ("/v3alpha/kv/range", "", renewal, 404),
        ("/version", "", renewal, 405),
    ];
    let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());

    for (path, headers, first, status) in cases {
        let mut writer = TcpStream::connect(server.client_address()).unwrap();
        let mut reader = BufReader::new(writer.try_clone().unwrap());

        let head = format!("POST {path} HTTP/1.1\r\nHost: norn\r\nTransfer-Encoding: chunked\r\n");
        writer.write_all(format!("{head}{headers}\r\n{}", chunk(first)).as_bytes()).unwrap();

        let mut status_line = String::new();
        reader.read_line(&mut status_line).unwrap();
        assert!(status_line.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {status_line}");

        let body = chunk(renewal).repeat(100) + &chunk("");
        let next_call = "GET /version HTTP/1.1\r\nHost: norn\r\nConnection: close\r\n\r\n";
        writer.write_all(format!("{body}{next_call}").as_bytes()).unwrap();

        let rest = io::read_to_string(reader).unwrap();
        assert!(rest.contains("etcdcluster"), "{path} {headers}{first}: {rest}");
    }
}

fn allowed_origin(response: &HttpResponse) -> Option<&str> {
    response.header("access-control-allow-origin")
}

#[test]
fn responses_have_cors_headers() {
    let server = Server::start();
    let address = server.client_address();
    for (method, path) in
        [("GET", "/health"), ("POST", "/v3/kv/range"), ("GET", "/no"), ("OPTIONS", "/")]
    {
        let response = exchange(&address, method, path, b"{}");
        assert_eq!(allowed_origin(&response), Some("*"), "{method} {path}");
        let methods = response.header("access-control-allow-methods");
        assert_eq!(methods, Some("POST, GET, OPTIONS, PUT, DELETE"));
        let headers = response.header("access-control-allow-headers");
        assert_eq!(headers, Some("accept, content-type, authorization"));
    }
    let preflight = exchange(&address, "OPTIONS", "/v3/kv/range", &[]);
    assert_eq!((preflight.status, preflight.text().as_str()), (200, ""));

    let setup = ServerSetup::single_member().flag("--cors=http://a.example:80,http://b.example:80");
    let server = Server::start_with(setup);
    let from = |origin| {
        exchange_with(&server.client_address(), "GET", "/health", &[("Origin", origin)], &[])
    };
    assert_eq!(allowed_origin(&from("http://b.example:80")), Some("http://b.example:80"));
    assert_eq!(allowed_origin(&from("http://c.example:80")), None);
}

#[test]
fn host_whitelist_rejects_other_hosts() {
    let server = Server::start_with(
        ServerSetup::single_member().flag("--host-whitelist=good.example,localhost,::1"),
    );
    let to = |host| {
        exchange_with(&server.client_address(), "GET", "/health", &[("Host", host)], &[]).status
    };
    assert_eq!((to("good.example"), to("good.example:2379"), to("localhost:1")), (200, 200, 200));
    assert_eq!(to("[::1]:2379"), 200);
    assert_eq!((to("evil.example"), to("127.0.0.1")), (421, 421));
    // The check of the `Host` header does not apply to gRPC, which browsers cannot use.
    assert_grpc_works(&server);
}

fn assert_grpc_works(server: &Server) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { server.client().status().await.unwrap() });
}

#[test]
fn disabled_gateway_returns_404() {
    let server =
        Server::start_with(ServerSetup::single_member().flag("--enable-grpc-gateway=false"));
    let response = post(&server.client_address(), "/v3/kv/range", br#"{"key":"Zm9v"}"#);
    assert_eq!((response.status, response.text().as_str()), (404, "404 page not found\n"));
}
