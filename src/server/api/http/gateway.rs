//! The JSON gateway: gRPC calls as JSON over HTTP. The body of a POST is the request. A unary
//! response is the response body, and a stream has one response per line. See api.md 1.2.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use base64::DecodeError;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use bytes::Bytes;
use futures_util::Stream;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use norn_node::{Code, Error};
use prost_reflect::MessageDescriptor;
use serde_json::json;

use super::paths;
use crate::api::grpc::framing::{check_len, message_bytes_max};
use crate::api::grpc::{self, Reply};
use crate::connections::reply::{Body, BodyPart, FRAME_HEAD_BYTES, JSON, Status, page};
use crate::connections::traffic::RemoteAddress;
use crate::formats::json::values::JsonSplitter;
use crate::formats::json::{self, MethodTypes};
use crate::machine::runtime::sync::mpsc;
use crate::machine::runtime::task;
use crate::members::core::Core;

#[doc(hidden)]
pub use crate::compat::in_api_http_gateway::*;

/// Number of stream requests buffered for the call before reading the body pauses.
const REQUEST_BUFFER: usize = 4;
/// Factor by which JSON may be larger than the message: base64 and field names take space.
pub const JSON_SIZE_FACTOR: usize = 2;
const FORM: &str = "application/x-www-form-urlencoded";
const METADATA_PREFIX: &str = "grpc-metadata-";
const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

/// Path, service and method.
#[rustfmt::skip]
const BINDINGS: &[(&str, &str, &str)] = &[
    ("/kv/range", "etcdserverpb.KV", "Range"),
    ("/kv/put", "etcdserverpb.KV", "Put"),
    ("/kv/deleterange", "etcdserverpb.KV", "DeleteRange"),
    ("/kv/txn", "etcdserverpb.KV", "Txn"),
    ("/kv/compaction", "etcdserverpb.KV", "Compact"),
    ("/watch", "etcdserverpb.Watch", "Watch"),
    ("/lease/grant", "etcdserverpb.Lease", "LeaseGrant"),
    ("/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("/kv/lease/revoke", "etcdserverpb.Lease", "LeaseRevoke"),
    ("/lease/keepalive", "etcdserverpb.Lease", "LeaseKeepAlive"),
    ("/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("/kv/lease/timetolive", "etcdserverpb.Lease", "LeaseTimeToLive"),
    ("/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("/kv/lease/leases", "etcdserverpb.Lease", "LeaseLeases"),
    ("/cluster/member/add", "etcdserverpb.Cluster", "MemberAdd"),
    ("/cluster/member/remove", "etcdserverpb.Cluster", "MemberRemove"),
    ("/cluster/member/update", "etcdserverpb.Cluster", "MemberUpdate"),
    ("/cluster/member/list", "etcdserverpb.Cluster", "MemberList"),
    ("/cluster/member/promote", "etcdserverpb.Cluster", "MemberPromote"),
    ("/maintenance/alarm", "etcdserverpb.Maintenance", "Alarm"),
    ("/maintenance/status", "etcdserverpb.Maintenance", "Status"),
    ("/maintenance/defragment", "etcdserverpb.Maintenance", "Defragment"),
    ("/maintenance/hash", "etcdserverpb.Maintenance", "Hash"),
    ("/maintenance/hashkv", "etcdserverpb.Maintenance", "HashKV"),
    ("/maintenance/snapshot", "etcdserverpb.Maintenance", "Snapshot"),
    ("/maintenance/transfer-leadership", "etcdserverpb.Maintenance", "MoveLeader"),
    ("/maintenance/downgrade", "etcdserverpb.Maintenance", "Downgrade"),
    ("/auth/enable", "etcdserverpb.Auth", "AuthEnable"),
    ("/auth/disable", "etcdserverpb.Auth", "AuthDisable"),
    ("/auth/status", "etcdserverpb.Auth", "AuthStatus"),
    ("/auth/authenticate", "etcdserverpb.Auth", "Authenticate"),
    ("/auth/user/add", "etcdserverpb.Auth", "UserAdd"),
    ("/auth/user/get", "etcdserverpb.Auth", "UserGet"),
    ("/auth/user/list", "etcdserverpb.Auth", "UserList"),
    ("/auth/user/delete", "etcdserverpb.Auth", "UserDelete"),
    ("/auth/user/changepw", "etcdserverpb.Auth", "UserChangePassword"),
    ("/auth/user/grant", "etcdserverpb.Auth", "UserGrantRole"),
    ("/auth/user/revoke", "etcdserverpb.Auth", "UserRevokeRole"),
    ("/auth/role/add", "etcdserverpb.Auth", "RoleAdd"),
    ("/auth/role/get", "etcdserverpb.Auth", "RoleGet"),
    ("/auth/role/list", "etcdserverpb.Auth", "RoleList"),
    ("/auth/role/delete", "etcdserverpb.Auth", "RoleDelete"),
    ("/auth/role/grant", "etcdserverpb.Auth", "RoleGrantPermission"),
    ("/auth/role/revoke", "etcdserverpb.Auth", "RoleRevokePermission"),
    ("/lock/lock", "v3lockpb.Lock", "Lock"),
    ("/lock/unlock", "v3lockpb.Lock", "Unlock"),
    ("/election/campaign", "v3electionpb.Election", "Campaign"),
    ("/election/proclaim", "v3electionpb.Election", "Proclaim"),
    ("/election/leader", "v3electionpb.Election", "Leader"),
    ("/election/observe", "v3electionpb.Election", "Observe"),
    ("/election/resign", "v3electionpb.Election", "Resign"),
];

/// Prefix of the gateway's paths.
pub const PATH_PREFIX: &str = "/v3/";

/// Whether a path belongs to the gateway.
pub fn is_gateway_path(path: &str) -> bool {
    let path = paths::without_v3beta(path);
    let first_segment = path.split('/').nth(1).and_then(paths::percent_decode);
    first_segment.as_deref() == Some("v3") && path.matches('/').count() > 1
}

/// The path without `/v3`.
fn strip_version(path: &str) -> Option<String> {
    let path = paths::percent_decode(&paths::without_v3beta(path))?;
    path.strip_prefix("/v3").map(str::to_owned)
}

/// The service and method of a path.
pub fn method_for_path(path: &str) -> Option<(&'static str, &'static str)> {
    let path = strip_version(path)?;
    let entry = BINDINGS.iter().find(|(bound, _, _)| *bound == path)?;
    Some((entry.1, entry.2))
}

pub async fn serve<B>(core: &Rc<Core>, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + 'static,
{
    let (mut head, body) = request.into_parts();
    let mut body = Box::pin(body);
    if let Some(method) = overridden_method(&head) {
        // The body holds the form. It is drained, not treated as a request.
        while let Some(Ok(_)) = body.frame().await {}
        head.method = method;
    }
    let Some((service, method)) = method_for_path(head.uri.path()) else {
        return error_response(&Status::new(Code::NotFound, "Not Found"));
    };
    if head.method != Method::POST {
        return error_response(&Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let descriptors = MethodTypes::lookup(service, method);
    let at = grpc::route(&format!("/{service}/{method}"));
    let (Some(descriptors), Ok(at)) = (descriptors, at) else {
        return error_response(&Status::new(
            Code::Internal,
            format!("{service}/{method} has no descriptor"),
        ));
    };
    let GatewayMetadata { headers, deadline } = match extract_metadata(&head.headers) {
        Ok(metadata) => metadata,
        Err(text) => return error_response(&Status::new(Code::InvalidArgument, text)),
    };
    let (sender, given) = mpsc::channel(REQUEST_BUFFER);
    let bytes_max = message_bytes_max(core);
    if descriptors.asks_many {
        task::spawn_local(read_request_stream(body, descriptors.question, bytes_max, sender));
    } else {
        match read_unary_request(body, &descriptors.question, bytes_max).await {
            // The channel is empty, so this cannot fail.
            Ok(question) => drop(sender.try_send(question)),
            Err(status) => return error_response(&status),
        }
    }
    if deadline == Some(Duration::ZERO) {
        return error_response(&Error::DeadlineExceeded.into());
    }
    let needs_leader = headers.get(grpc::HAS_LEADER).is_some_and(|value| value == "true");
    let remote = RemoteAddress::of(&head.extensions);
    match grpc::call_from(core, (at, remote), given, &headers, deadline, needs_leader).await {
        Ok(Reply::Message(message)) => match json::encode(&descriptors.answer, message) {
            Ok(json) => json_response(Body::text(json)),
            Err(text) => error_response(&Status::new(Code::Internal, text)),
        },
        Ok(Reply::Stream(body)) => JsonLines::begin(body, descriptors.answer).await,
        // A stream reports an error as a line too.
        Err(status) if descriptors.answers_many => {
            error_response_with_body(&status, &error_line(&status))
        }
        Err(status) => error_response(&status),
    }
}

/// The method in `X-HTTP-Method-Override`. It applies only to forms, whose clients can only send
/// POST.
fn overridden_method(head: &http::request::Parts) -> Option<Method> {
    let is_form = head.headers.get(CONTENT_TYPE).is_some_and(|value| value == FORM);
    let other = head.headers.get("x-http-method-override").filter(|other| !other.is_empty())?;
    let is_override = is_form && head.method == Method::POST;
    // An invalid method becomes one that is not POST, and so the request is refused.
    let name = other.to_str().unwrap_or("-").to_ascii_uppercase();
    is_override.then(|| Method::from_bytes(name.as_bytes()).unwrap_or(Method::TRACE))
}

/// A client's headers for gRPC: the deadline, the token, and all headers with the prefix
/// `Grpc-Metadata-`.
pub struct GatewayMetadata {
    pub headers: HeaderMap,
    pub deadline: Option<Duration>,
}

/// # Errors
/// A message for the client: a timeout or a binary header is malformed, or there are too many
/// headers.
pub fn extract_metadata(given: &HeaderMap) -> Result<GatewayMetadata, String> {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        let name = match name.as_str() {
            "authorization" => name.clone(),
            other => match other.strip_prefix(METADATA_PREFIX).map(HeaderName::try_from) {
                Some(Ok(name)) => name,
                _ => continue,
            },
        };
        if name.as_str().ends_with("-bin") {
            check_binary(&name, value)?;
        }
        headers.try_append(name, value.clone()).map_err(|_| "too many metadata headers")?;
    }
    let timeout = given.get("grpc-timeout").filter(|text| !text.is_empty());
    let text = String::from_utf8_lossy(timeout.map_or(b"0n", |text| text.as_bytes()));
    let nanos = timeout_ns(&text).ok_or_else(|| format!("invalid grpc-timeout: {text}"))?;
    // A negative timeout expires immediately. 0 means no timeout.
    let deadline = (nanos != 0).then(|| Duration::from_nanos(nanos.try_into().unwrap_or(0)));
    Ok(GatewayMetadata { headers, deadline })
}

/// Reads a timeout in nanoseconds. Large numbers overflow as in Go.
fn timeout_ns(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit: i64 = match unit {
        "H" => 3_600_000_000_000,
        "M" => 60_000_000_000,
        "S" => 1_000_000_000,
        "m" => 1_000_000,
        "u" => 1_000,
        "n" => 1,
        _ => return None,
    };
    number.parse::<i64>().ok().map(|number| number.wrapping_mul(unit))
}

fn check_binary(name: &HeaderName, value: &HeaderValue) -> Result<(), String> {
    let engine = match value.len() % 4 {
        0 => &BASE64_STANDARD,
        _ => &BASE64_STANDARD_NO_PAD,
    };
    let at = match engine.decode(value.as_bytes()) {
        Ok(_) => return Ok(()),
        Err(DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _)) => at,
        Err(_) => value.len(),
    };
    // Go writes header names in this form.
    let words = name.as_str().split('-').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_ascii_uppercase() + rest
    });
    let name = words.collect::<Vec<_>>().join("-");
    Err(format!(
        "invalid binary header Grpc-Metadata-{name}: illegal base64 data at input byte {at}"
    ))
}

/// Reads the single request of a body. The body is drained, but everything after the first JSON
/// value is ignored. An empty body is the empty message.
async fn read_unary_request<B>(
    mut body: Pin<Box<B>>,
    descriptor: &MessageDescriptor,
    bytes_max: usize,
) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes>,
{
    let invalid = |text: String| Status::new(Code::InvalidArgument, text);
    let json_max = bytes_max * JSON_SIZE_FACTOR;
    let mut values = JsonSplitter::default();
    let mut request = None;
    while let Some(frame) = body.frame().await {
        let gone = |_| Status::new(Code::Canceled, "the client has gone");
        let Ok(data) = frame.map_err(gone)?.into_data() else { continue };
        if request.is_some() {
            continue;
        }
        values.push(&data);
        if let Some(json) = values.next_value().map_err(invalid)? {
            request = Some(json::decode(descriptor, &json).map_err(invalid)?);
            values = JsonSplitter::default();
        }
        // The final length is unknown here, so the error names the limit of the JSON text.
        check_len(values.buffered_len(), json_max)
            .map_err(|_| check_len(json_max, bytes_max).err().map_or(Status::OK, Status::from))?;
    }
    match request {
        Some(request) => Ok(request),
        None => match values.last_value().map_err(invalid)? {
            Some(json) => json::decode(descriptor, &json).map_err(invalid),
            None => Ok(Bytes::new()),
        },
    }
}

/// Reads the requests of a stream one by one, until the body ends or a request is invalid.
async fn read_request_stream<B>(
    mut body: Pin<Box<B>>,
    descriptor: MessageDescriptor,
    bytes_max: usize,
    to: mpsc::Sender<Bytes>,
) where
    B: http_body::Body<Data = Bytes>,
{
    let mut values = JsonSplitter::default();
    let mut is_done = false;
    while !is_done {
        match body.frame().await {
            Some(Ok(frame)) => frame.data_ref().into_iter().for_each(|data| values.push(data)),
            Some(Err(_)) => return,
            None => is_done = true,
        }
        loop {
            let next = if is_done { values.last_value() } else { values.next_value() };
            let json = match next {
                Ok(Some(json)) => json,
                Ok(None) => break,
                Err(_) => return,
            };
            let Ok(request) = json::decode(&descriptor, &json) else { return };
            if to.send(request).await.is_err() {
                return;
            }
        }
        if values.buffered_len() > bytes_max * JSON_SIZE_FACTOR {
            return;
        }
    }
}

/// The responses of a stream as newline-delimited JSON.
pub struct JsonLines {
    responses: Body,
    descriptor: MessageDescriptor,
    /// The first response, which was read before the HTTP response started.
    first: Option<Bytes>,
    is_done: bool,
}

impl JsonLines {
    /// Starts the HTTP response for a stream. It waits for the first message, because the HTTP
    /// status depends on it.
    async fn begin(responses: Body, descriptor: MessageDescriptor) -> Response<Body> {
        let mut lines = JsonLines { responses, descriptor, first: None, is_done: false };
        match poll_fn(|cx| lines.responses.poll_part(cx)).await {
            Some(BodyPart::End(status)) if status.code != 0 => {
                error_response_with_body(&status, &error_line(&status))
            }
            Some(BodyPart::Message(frame)) => {
                lines.first = Some(lines.encode_line(&frame));
                json_response(Body::from_stream(lines))
            }
            // A stream without responses has no content type.
            _ => Response::new(Body::from_stream(JsonLines { is_done: true, ..lines })),
        }
    }

    fn encode_line(&mut self, frame: &Bytes) -> Bytes {
        match json::encode(&self.descriptor, frame.slice(FRAME_HEAD_BYTES..)) {
            Ok(json) => format!("{{\"result\":{}}}\n", json::escaped_for_html(json)).into(),
            Err(text) => {
                self.is_done = true;
                error_line(&Status::new(Code::Internal, text))
            }
        }
    }
}

impl Stream for JsonLines {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(BodyPart::Raw(first)));
        }
        if self.is_done {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.responses.poll_part(cx)) {
            Some(BodyPart::Message(frame)) => Some(BodyPart::Raw(self.encode_line(&frame))),
            Some(BodyPart::End(status)) if status.code != 0 => {
                self.is_done = true;
                Some(BodyPart::Raw(error_line(&status)))
            }
            _ => None,
        })
    }
}

fn error_line(status: &Status) -> Bytes {
    let error = json!({ "error": { "code": status.code, "message": status.message } });
    format!("{}\n", json::escaped_for_html(error.to_string())).into()
}

fn json_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    headers.insert(GRPC_CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

fn error_response(status: &Status) -> Response<Body> {
    let text = json!({ "code": status.code, "message": status.message });
    error_response_with_body(status, &text.to_string().into())
}

fn error_response_with_body(status: &Status, text: &Bytes) -> Response<Body> {
    let mut response = page(http_status(status.code).as_u16(), JSON, text.clone());
    if status.code == Code::Unauthenticated as u8
        && let Ok(message) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(http::header::WWW_AUTHENTICATE, message);
    }
    response
}

/// The HTTP status for a gRPC code.
fn http_status(code: u8) -> StatusCode {
    StatusCode::from_u16(match code {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    })
    .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_binding_has_a_route_and_descriptors() {
        for (path, service, method) in BINDINGS {
            assert!(MethodTypes::lookup(service, method).is_some(), "{path}");
            assert!(grpc::route(&format!("/{service}/{method}")).is_ok(), "{path}");
            assert_eq!(strip_version(&format!("/v3{path}")).as_deref(), Some(*path));
            assert_eq!(strip_version(&format!("/v3beta{path}")).as_deref(), Some(*path));
        }
        for own in ["/v3/", "/v3/kv/put", "/v3beta/kv/put", "/%76%33/no"] {
            assert!(is_gateway_path(own), "{own}");
        }
        for other in ["/v3", "/v3beta", "/v3x/kv/put", "/health", "/v2/keys", "/v3%2fkv/put"] {
            assert!(!is_gateway_path(other), "{other}");
        }
    }

    #[test]
    fn timeouts_are_parsed_as_in_go() {
        assert_eq!((timeout_ns("5S"), timeout_ns("-2u")), (Some(5_000_000_000), Some(-2_000)));
        assert_eq!(
            (timeout_ns("S"), timeout_ns("5"), timeout_ns("x"), timeout_ns("é")),
            (None, None, None, None)
        );
    }
}
