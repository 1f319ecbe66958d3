//! The requests and their responses, none of which depends on the data or on a user.
//!
//! etcd gives the same, but at a deadline it may reset the stream instead, it lists the checks of
//! `/readyz` in any order, and without TLS it serves pages only over HTTP/1.1.

use std::time::Duration;

use norn_harness::rng::Rng;

use super::Response;

type Headers = &'static [(&'static str, &'static str)];

/// The `grpc-timeout` of the calls that outlive it.
const DEADLINE: Duration = Duration::from_millis(300);
const WITH_DEADLINE: Headers = &[("grpc-timeout", "300m")];
/// No other client of a simulation calls it.
pub(super) const LIST: &str = "/grpc.health.v1.Health/List";
const CHECK: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
const RANGE: &str = "/etcdserverpb.KV/Range";
const JSON_RANGE: &str = "/v3/kv/range";
const EMPTY_MESSAGE: &[u8] = &[0; 5];

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    method: &'static str,
    pub path: &'static str,
    headers: Headers,
    pub body: &'static [u8],
    /// Whether the client never ends the request.
    pub stays_open: bool,
    pub http_status: u16,
    /// `None` if it is not a gRPC call.
    pub code: Option<u8>,
    /// A part of the response's body, or one of its headers as `name: value`.
    shows: &'static str,
}

const fn http(
    method: &'static str,
    path: &'static str,
    status: u16,
    shows: &'static str,
) -> Request {
    let headers = &[];
    let body = b"";
    Request {
        method,
        path,
        headers,
        body,
        stays_open: false,
        http_status: status,
        code: None,
        shows,
    }
}

const fn grpc(path: &'static str, body: &'static [u8], code: u8, shows: &'static str) -> Request {
    Request { body, code: Some(code), ..http("POST", path, 200, shows) }
}

const fn json(body: &'static [u8], headers: Headers, status: u16, shows: &'static str) -> Request {
    Request { body, headers, ..http("POST", JSON_RANGE, status, shows) }
}

const fn with(headers: Headers, request: Request) -> Request {
    Request { headers, ..request }
}

const CALLS: &[Request] = &[
    grpc(LIST, EMPTY_MESSAGE, 0, "\x08\x01"),
    with(&[("content-type", "application/grpc+proto")], grpc(LIST, EMPTY_MESSAGE, 0, "")),
    with(&[("grpc-encoding", "snappy")], grpc(LIST, EMPTY_MESSAGE, 12, "Decompressor")),
    with(&[("client-api-version", "3.7")], grpc(LIST, EMPTY_MESSAGE, 0, "")),
    grpc(LIST, b"", 2, "EOF"),
    grpc(LIST, &[0, 0, 0, 0, 9, 1], 2, "unexpected EOF"),
    grpc(LIST, &[0, 1, 0, 0, 0], 8, "larger than max"),
    grpc(CHECK, EMPTY_MESSAGE, 0, "\x08\x01"),
    grpc(CHECK, b"\0\0\0\0\x03\x0a\x01x", 5, "unknown service"),
    grpc(RANGE, b"", 2, "EOF"),
    grpc(RANGE, &[1, 0, 0, 0, 0], 13, "compressed flag"),
    grpc("/etcdserverpb.KV/Get", EMPTY_MESSAGE, 12, "unknown method Get"),
    grpc("/other.KV/Range", EMPTY_MESSAGE, 12, "unknown service other.KV"),
    with(&[("grpc-timeout", "0n")], grpc(RANGE, EMPTY_MESSAGE, 4, "")),
    Request { http_status: 400, ..with(&[("grpc-timeout", "1")], grpc(RANGE, b"", 13, "")) },
    Request { http_status: 405, method: "PUT", ..grpc(RANGE, EMPTY_MESSAGE, 13, "") },
    Request {
        http_status: 415,
        ..with(&[("content-type", "application/grpcx")], grpc(RANGE, b"", 3, ""))
    },
    with(WITH_DEADLINE, grpc(HEALTH_WATCH, EMPTY_MESSAGE, 4, "\x08\x01")),
    with(WITH_DEADLINE, grpc(HEALTH_WATCH, b"\0\0\0\0\x03\x0a\x01x", 4, "\x08\x03")),
    Request { stays_open: true, ..with(WITH_DEADLINE, grpc(LIST, &[0], 4, "")) },
    Request { stays_open: true, ..with(WITH_DEADLINE, grpc(RANGE, &[0], 4, "")) },
    Request {
        stays_open: true,
        ..with(WITH_DEADLINE, grpc("/etcdserverpb.Watch/Watch", b"", 4, ""))
    },
];

const PAGES: &[Request] = &[
    http("GET", "/version", 200, "\"etcdserver\":\"3."),
    http("POST", "/version", 405, "allow: GET"),
    http("GET", "/health?serializable=true", 200, "\"health\":\"true\""),
    http("HEAD", "/nothing", 404, "content-type: text/plain"),
    http("PUT", "/livez", 405, ""),
    http("GET", "/livez", 200, "ok\n"),
    http("GET", "/livez/non_learner", 404, "x-content-type-options: nosniff"),
    http("GET", "/readyz/non%5Flearner?verbose&exclude=non_learner", 200, "[+]non_learner ok\nok"),
    http(
        "GET",
        "/readyz?exclude=linearizable_read&verbose=1&exclude=data_corruption;",
        200,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\n",
    ),
    http("GET", "/nothing", 404, "404 page not found"),
    http("GET", "/%zz", 400, ""),
    http("GET", "/a/.././/b%20/?x&y", 307, "<a href=\"/b%2520/?x&amp;y\">"),
    http("POST", "/v3", 307, "location: /v3/"),
    http("OPTIONS", "/nothing", 200, "access-control-allow-origin: *"),
];

const GATEWAY: &[Request] = &[
    http("POST", "/v3beta/kv/nothing", 404, "\"code\":5"),
    http("GET", JSON_RANGE, 501, "\"code\":12"),
    json(b"{\"key\":", &[], 400, "unexpected EOF"),
    json(b"{\n \"\xc3\xa9\":1,\"limit\":1.5}", &[], 400, "(line 2:16): invalid value for int64"),
    json(b"{} ignored", &[], 400, "key is not provided"),
    json(b"", &[("grpc-timeout", "0S"), ("grpc-metadata-a-bin", "YQ")], 400, "key is not provided"),
    json(b"", &[("grpc-timeout", "-1S")], 504, "\"code\":4"),
    json(b"", &[("grpc-timeout", "1s")], 400, "invalid grpc-timeout"),
    json(
        b"",
        &[("grpc-metadata-a-bin", "Y!==")],
        400,
        "A-Bin: illegal base64 data at input byte 1",
    ),
    json(b"", &[("x-http-method-override", "get")], 400, "key is not provided"),
    json(
        b"",
        &[("x-http-method-override", "get"), ("content-type", "application/x-www-form-urlencoded")],
        501,
        "",
    ),
];

pub(super) fn draw(rng: &mut Rng, has_gateway: bool) -> Request {
    let kind = *rng.pick(&[CALLS, CALLS, PAGES, if has_gateway { GATEWAY } else { PAGES }]);
    *rng.pick(kind)
}

impl Request {
    pub(super) fn head(&self) -> http::Request<()> {
        let mut head = http::Request::builder().method(self.method);
        head = head.uri(format!("http://norn{}", self.path));
        if self.code.is_some() && self.headers.iter().all(|(name, _)| *name != "content-type") {
            head = head.header("content-type", "application/grpc");
        }
        let head = self.headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
        head.body(()).expect("the request is valid HTTP")
    }

    pub(super) fn accepts(&self, response: &Response) -> bool {
        let text = |value: &http::HeaderValue| value.to_str().unwrap_or_default().to_owned();
        let code = response.headers.get("grpc-status").and_then(|code| text(code).parse().ok());
        let headers =
            response.headers.iter().map(|(name, value)| format!("{name}: {}", text(value)));
        // A member's clock may be fast.
        let is_early = self.headers == WITH_DEADLINE && response.took < DEADLINE * 9 / 10;
        (response.status, code) == (self.http_status, self.code)
            && headers.chain([response.body.clone()]).any(|part| part.contains(self.shows))
            && !is_early
            && (self.method != "HEAD" || response.body.is_empty())
    }
}
