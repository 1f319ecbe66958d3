//! Test requests: every gateway path with a valid body, the other HTTP endpoints, and malformed
//! variants of both.

use std::fmt;

use norn_tests::rng::Rng;

use crate::httpdiff::pieces::JSON_FRAGMENTS;

#[derive(Clone, Debug)]
pub(crate) struct TestRequest {
    pub method: &'static str,
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl fmt::Display for TestRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.path)?;
        self.headers.iter().try_for_each(|(name, value)| write!(f, " [{name}: {value}]"))?;
        write!(f, " {:?}", String::from_utf8_lossy(&self.body))
    }
}

/// Valid requests as (path, body). Each can be repeated on a single member and always gets a
/// response.
#[rustfmt::skip]
const VALID_REQUESTS: &[(&str, &str)] = &[
    ("/kv/range", r#"{"key":"Zm9v","range_end":"Zm9w","limit":"3","sort_order":"DESCEND","sort_target":"MOD","count_only":false}"#),
    ("/kv/range", r#"{"key":"AA==","rangeEnd":"AA==","serializable":true,"keys_only":true,"min_mod_revision":2}"#),
    ("/kv/put", r#"{"key":"Zm9v","value":"YmFy","lease":"0","prev_kv":true}"#),
    ("/kv/put", r#"{"key":"Zm9vMQ==","value":"PD4m","ignore_value":false}"#),
    ("/kv/deleterange", r#"{"key":"Zm9v","prev_kv":true}"#),
    ("/kv/txn", r#"{"compare":[{"key":"Zm9v","target":"VERSION","result":"GREATER","version":"0"}],"success":[{"request_put":{"key":"Zm9v","value":"YmFy"}},{"request_range":{"key":"Zm9v"}}],"failure":[{"request_delete_range":{"key":"Zm9v"}}]}"#),
    ("/kv/compaction", r#"{"revision":"2","physical":false}"#),
    ("/lease/grant", r#"{"TTL":"6000","ID":"77"}"#),
    ("/lease/revoke", r#"{"ID":"77"}"#),
    ("/kv/lease/revoke", r#"{"ID":"78"}"#),
    ("/lease/keepalive", r#"{"ID":"77"}{"ID":"5"}"#),
    ("/lease/timetolive", r#"{"ID":"77","keys":true}"#),
    ("/kv/lease/timetolive", r#"{"ID":"6"}"#),
    ("/lease/leases", "{}"),
    ("/kv/lease/leases", "{}"),
    ("/cluster/member/add", r#"{"peerURLs":["x"],"isLearner":true}"#),
    ("/cluster/member/remove", r#"{"ID":"5"}"#),
    ("/cluster/member/update", r#"{"ID":"5","peerURLs":["http://127.0.0.1:1"]}"#),
    ("/cluster/member/promote", r#"{"ID":"5"}"#),
    ("/cluster/member/list", r#"{"linearizable":true}"#),
    ("/maintenance/alarm", r#"{"action":"GET","memberID":"0","alarm":"NONE"}"#),
    ("/maintenance/status", "{}"),
    ("/maintenance/defragment", "{}"),
    ("/maintenance/hashkv", r#"{"revision":"0"}"#),
    ("/maintenance/hash", "{}"),
    ("/maintenance/snapshot", "{}"),
    ("/maintenance/transfer-leadership", r#"{"targetID":"5"}"#),
    ("/auth/status", "{}"),
    ("/lock/lock", r#"{"name":"bA==","lease":"999"}"#),
    ("/lock/unlock", r#"{"key":"bA=="}"#),
    ("/election/campaign", r#"{"name":"ZQ==","lease":"999","value":"YQ=="}"#),
    ("/election/leader", r#"{"name":"ZQ=="}"#),
];

/// Paths that are only sent bodies that are rejected before the call. Watches and observations
/// never end, and the others would change the cluster or are not served by Norn yet.
const INVALID_BODY_ONLY: &[&str] = &[
    "/maintenance/downgrade",
    "/election/proclaim",
    "/election/observe",
    "/election/resign",
    "/auth/enable",
    "/auth/disable",
    "/auth/authenticate",
    "/auth/user/add",
    "/auth/user/get",
    "/auth/user/list",
    "/auth/user/delete",
    "/auth/user/changepw",
    "/auth/user/grant",
    "/auth/user/revoke",
    "/auth/role/add",
    "/auth/role/get",
    "/auth/role/list",
    "/auth/role/delete",
    "/auth/role/grant",
    "/auth/role/revoke",
];

/// Other endpoints. Excludes `/debug/vars`, which only Go programs have, and angle brackets in a
/// query, which HTTP forbids and hyper rejects although Go accepts them.
const OTHER_PATHS: &[&str] = &[
    "/health",
    "/health?serializable=true",
    "/health?exclude=NOSPACE&exclude=CORRUPT",
    "/health?exclude=%4eOSPACE",
    "/livez",
    "/livez?verbose",
    "/livez?exclude=serializable_read",
    "/livez?exclude=serializable%5Fread&verbose",
    "/livez/serializable_read",
    "/livez/serializable_read?verbose=1",
    "/livez/nothing",
    "/livez/",
    "/readyz",
    "/readyz/data_corruption",
    "/readyz/linearizable_read",
    "/readyz/non_learner?verbose",
    "/readyz?exclude=non_learner",
    "/readyz?exclude=a;b",
    "/version",
    "/version/",
    "/version?x=%zz",
    "/",
    "/v3",
    "/v3/",
    "/v3?x=&y",
    "/v3beta",
    "/v3beta/kv/range",
    "/v3alpha/kv/range",
    "//version",
    "/./health",
    "/v3/../version",
    "/v3/kv/%2e%2e/x",
    "/ver%73ion",
    "/v2/keys",
    "/v2/stats/self",
    "/members",
    "/debug/pprof/",
    "/proxy/health",
    "/%zz",
    "/a%",
    "/caf%C3%A9//",
];

const METHODS: &[&str] =
    &["GET", "POST", "PUT", "DELETE", "HEAD", "PATCH", "OPTIONS", "TRACE", "BREW", "get"];

const HEADERS: &[(&str, &str)] = &[
    ("Content-Type", "application/x-www-form-urlencoded"),
    ("Content-Type", "text/plain"),
    ("X-HTTP-Method-Override", "GET"),
    ("X-HTTP-Method-Override", "post"),
    ("Grpc-Timeout", "5S"),
    ("Grpc-Timeout", "-1H"),
    ("Grpc-Timeout", "5"),
    ("Grpc-Timeout", "S"),
    ("Grpc-Timeout", "00x"),
    ("Grpc-Metadata-Hasleader", "true"),
    ("Grpc-Metadata-X-Bin", "_"),
    ("Grpc-Metadata-X-Bin", "AAA"),
    ("Grpc-Metadata-Content-Type", "x"),
    ("Authorization", "Bearer x"),
    ("Accept", "text/html"),
    ("Accept-Encoding", "gzip"),
    ("Origin", "http://elsewhere.example"),
    ("Host", "elsewhere.example"),
    ("Cookie", "token=x"),
    ("Upgrade", "h2c"),
    ("X-Forwarded-For", "10.0.0.1"),
    ("Sec-WebSocket-Key", "x"),
];

fn new_request(method: &'static str, path: impl Into<String>, body: &[u8]) -> TestRequest {
    TestRequest { method, path: path.into(), headers: Vec::new(), body: body.to_vec() }
}

/// Requests that every run sends.
pub(crate) fn fixed_requests() -> Vec<TestRequest> {
    let post =
        |(path, body): &(&str, &str)| new_request("POST", format!("/v3{path}"), body.as_bytes());
    let mut all: Vec<TestRequest> = VALID_REQUESTS.iter().map(post).collect();

    // Repeat the requests now that there is data, and then send bodies that are malformed in
    // various ways.
    all.extend(VALID_REQUESTS.iter().map(post));
    for (path, _) in VALID_REQUESTS {
        all.extend(["", "x", "null", "{]", "{\"", "[{}]"].map(|body| post(&(path, body))));
        all.extend(METHODS.iter().map(|method| new_request(method, format!("/v3{path}"), b"")));
    }

    for path in INVALID_BODY_ONLY {
        all.extend(["x", "null", "{]", "{\"", "[{}]"].map(|body| post(&(path, body))));
        all.push(new_request("GET", format!("/v3{path}"), b""));
    }

    for path in OTHER_PATHS {
        all.extend(["GET", "POST", "OPTIONS"].map(|method| new_request(method, *path, b"")));
    }

    for (name, value) in HEADERS {
        let mut request = post(&VALID_REQUESTS[0]);
        request.headers.push((name, (*value).to_owned()));
        all.push(request);
    }

    all.retain(is_comparable);
    all
}

pub(crate) fn random_request(rng: &mut Rng) -> TestRequest {
    loop {
        let request = random_candidate(rng);
        if is_comparable(&request) {
            return request;
        }
    }
}

fn random_candidate(rng: &mut Rng) -> TestRequest {
    if rng.chance(10) {
        return new_request(rng.pick::<&'static str>(METHODS), *rng.pick(OTHER_PATHS), b"");
    }

    let (path, body) = if rng.chance(10) {
        (*rng.pick(INVALID_BODY_ONLY), mutate(rng, br#"{"name":"x"}"#))
    } else {
        let (path, body) = rng.pick(VALID_REQUESTS);
        let is_intact = rng.chance(20);
        let body = if is_intact { body.as_bytes().to_vec() } else { mutate(rng, body.as_bytes()) };
        (*path, body)
    };

    let prefix = if rng.chance(5) { "/v3beta" } else { "/v3" };
    let mut request = new_request("POST", format!("{prefix}{path}"), &body);
    if rng.chance(5) {
        request.method = *rng.pick::<&'static str>(METHODS);
    }
    if rng.chance(10) {
        let (name, value) = rng.pick(HEADERS);
        request.headers.push((name, (*value).to_owned()));
    }
    request
}

fn mutate(rng: &mut Rng, body: &[u8]) -> Vec<u8> {
    let mut body = body.to_vec();
    for _ in 0..=rng.below(3) {
        let offset = rng.below(body.len() as u64 + 1) as usize;
        let len = rng.below((body.len() - offset).min(12) as u64 + 1) as usize;
        let fragment = rng.pick(JSON_FRAGMENTS).as_bytes();

        match rng.below(5) {
            0 => body.truncate(offset),
            1 => drop(body.drain(offset..offset + len)),
            2 => drop(body.splice(offset..offset + len, fragment.iter().copied())),
            3 if offset < body.len() => body[offset] = rng.below(256) as u8,
            _ => drop(body.splice(offset..offset, fragment.iter().copied())),
        }
    }
    body
}

/// Whether a request gets a comparable response. False for calls that block, have random results,
/// or are not served by Norn, unless their body is rejected anyway.
fn is_comparable(request: &TestRequest) -> bool {
    let is_call = request.method == "POST"
        || request.headers.iter().any(|(name, _)| name.contains("Override"));

    let text = String::from_utf8_lossy(&request.body);
    let first = serde_json::Deserializer::from_str(&text).into_iter::<serde_json::Value>().next();
    // An empty body is valid, too.
    let is_understood = first.is_none_or(|value| value.is_ok_and(|value| value.is_object()));

    let is_listed = |path: &&str| {
        VALID_REQUESTS.iter().any(|(valid_path, body)| valid_path == path && *body == text)
    };
    let waits = INVALID_BODY_ONLY.iter().any(|path| request.path.ends_with(path))
        || ["/lock/lock", "/election/campaign", "/lease/grant"].iter().any(|path| {
            // Without a lease in the request, the server chooses a random one.
            request.path.ends_with(path) && !is_listed(path)
        });

    !(is_call && waits && is_understood)
}
