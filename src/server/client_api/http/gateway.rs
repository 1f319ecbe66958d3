//! The JSON gateway: gRPC calls as JSON over HTTP. The body of a POST is the request. A unary
//! response is the response body, and a stream has one response per line, and over HTTP/1.1 per
//! chunk.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::DecodeError;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use norn_node::{Code, Error};
use serde_json::json;

use super::json_converter::Framing;
use super::json_requests::JsonRequests;
use super::json_responses::{JsonResponses, error_line};
use super::own_chunks::{AllowsOwnChunks, OwnChunks};
use super::paths;
use crate::client_api::grpc::framing::message_bytes_max;
use crate::client_api::grpc::{self, Reply};
use crate::client_api::http::json::MethodTypes;
use crate::connections::reply::{Body, BodyPart, JSON, Status, page};
use crate::connections::tls::TlsPeerIdentity;
use crate::connections::traffic::RemoteAddress;
use crate::event_loop::Core;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::task;
use crate::routes::table::GATEWAY;

/// Number of stream requests buffered for the call before reading the body pauses.
const REQUEST_BUFFER: usize = 4;
/// Factor by which JSON may be larger than the message: base64 and field names take space.
pub(crate) const JSON_SIZE_FACTOR: usize = 2;
const FORM: &str = "application/x-www-form-urlencoded";
const METADATA_PREFIX: &str = "grpc-metadata-";
const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");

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
    let (_, service, method) = GATEWAY.iter().find(|(bound, _, _)| *bound == path)?;
    Some((service, method))
}

pub(crate) async fn serve<B>(core: &Rc<Core>, request: Request<B>) -> Response<Body>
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

    let (descriptors, route_index) = match find_method(&head) {
        Ok(found) => found,
        Err(status) => return error_response(&status),
    };
    let GatewayMetadata { headers, deadline } = match read_metadata(&head.headers) {
        Ok(metadata) => metadata,
        Err(error) => {
            return error_response(&Status::new(Code::InvalidArgument, error.to_string()));
        }
    };

    let (sender, messages) = mpsc::channel(REQUEST_BUFFER);
    let remote = RemoteAddress::of(&head.extensions);
    // This keeps the account of an HTTP/1.1 connection for the whole call.
    let client = core.clients.at(remote);
    let json_bytes_max = message_bytes_max(core) * JSON_SIZE_FACTOR;
    let requests = JsonRequests::new(core, &head, body, descriptors.request, json_bytes_max);
    if descriptors.is_client_streaming {
        task::spawn_local(requests.forward_stream(sender));
    } else {
        match requests.read_unary().await {
            // The channel is empty, so this cannot fail.
            Ok(message) => drop(sender.try_send(message)),
            Err(status) => return error_response(&status),
        }
    }

    if deadline == Some(Duration::ZERO) {
        return error_response(&Error::DeadlineExceeded.into());
    }

    let needs_leader = headers.get(grpc::HAS_LEADER).is_some_and(|value| value == "true");
    let certificate = TlsPeerIdentity::common_name_of(&head.extensions);
    let framing = if !descriptors.is_server_streaming {
        Framing::Single
    } else if head.extensions.get::<AllowsOwnChunks>().is_some() {
        Framing::Chunks
    } else {
        Framing::Lines
    };
    let needs_previews = framing == Framing::Chunks;
    let caller = grpc::InProcessCaller { remote, certificate, accepts_parts: true, needs_previews };

    match grpc::call(core, route_index, caller, messages, &headers, deadline, needs_leader).await {
        Ok(Reply::Message(message)) => {
            unary_response(JsonResponses::from_message(message, descriptors.response, client)).await
        }
        Ok(Reply::Stream(body)) => {
            let responses = JsonResponses::from_frames(body, descriptors.response, framing, client);
            match framing {
                Framing::Single => unary_response(responses).await,
                Framing::Lines | Framing::Chunks => stream_response(responses, framing).await,
            }
        }
        // A stream reports an error as a line too.
        Err(status) if descriptors.is_server_streaming => {
            error_response_with_body(&status, &error_line(&status))
        }
        Err(status) => error_response(&status),
    }
}

/// The types and the route index of the method that a request names.
fn find_method(head: &http::request::Parts) -> Result<(MethodTypes, usize), Status> {
    let Some((service, method)) = method_for_path(head.uri.path()) else {
        return Err(Status::new(Code::NotFound, "Not Found"));
    };
    if head.method != Method::POST {
        return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
    }

    let descriptors = MethodTypes::lookup(service, method);
    let route_index = grpc::route(&format!("/{service}/{method}"));
    let missing = || Status::new(Code::Internal, format!("{service}/{method} has no descriptor"));
    descriptors.zip(route_index.ok()).ok_or_else(missing)
}

/// The method in `X-HTTP-Method-Override`. It applies only to forms, whose clients can only send
/// POST.
fn overridden_method(head: &http::request::Parts) -> Option<Method> {
    let is_form = head.headers.get(CONTENT_TYPE).is_some_and(|value| value == FORM);
    if !is_form || head.method != Method::POST {
        return None;
    }
    let name = head.headers.get("x-http-method-override").filter(|name| !name.is_empty())?;

    // An invalid method becomes TRACE, so the request is refused like any other that is not a POST.
    let name = name.to_str().unwrap_or("-").to_ascii_uppercase();
    Some(Method::from_bytes(name.as_bytes()).unwrap_or(Method::TRACE))
}

/// A client's headers for gRPC: the deadline, the token, and all headers with the prefix
/// `Grpc-Metadata-`.
pub struct GatewayMetadata {
    pub headers: HeaderMap,
    pub(crate) deadline: Option<Duration>,
}

/// Why a client's headers are rejected. The messages are for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("invalid grpc-timeout: {0}")]
    Timeout(String),
    #[error("invalid binary header Grpc-Metadata-{name}: illegal base64 data at input byte {at}")]
    Binary { name: String, at: usize },
    #[error("too many metadata headers")]
    TooManyHeaders,
}

/// Extracts the gRPC metadata from the headers of an HTTP request.
///
/// # Errors
/// A timeout or a binary header is malformed, or there are too many headers.
pub fn read_metadata(given: &HeaderMap) -> Result<GatewayMetadata, MetadataError> {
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
        headers.try_append(name, value.clone()).map_err(|_| MetadataError::TooManyHeaders)?;
    }

    let timeout = given.get("grpc-timeout").filter(|text| !text.is_empty());
    let text = String::from_utf8_lossy(timeout.map_or(b"0n", |text| text.as_bytes()));
    let nanos = timeout_ns(&text).ok_or_else(|| MetadataError::Timeout(text.to_string()))?;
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

fn check_binary(name: &HeaderName, value: &HeaderValue) -> Result<(), MetadataError> {
    let engine =
        if value.len().is_multiple_of(4) { &BASE64_STANDARD } else { &BASE64_STANDARD_NO_PAD };

    let at = match engine.decode(value.as_bytes()) {
        Ok(_) => return Ok(()),
        Err(
            DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. },
        ) => at,
        Err(_) => value.len(),
    };
    // The error names the header as Go does, with each word capitalized.
    let words = name.as_str().split('-').map(|word| {
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_ascii_uppercase() + rest
    });
    let name = words.collect::<Vec<_>>().join("-");
    Err(MetadataError::Binary { name, at })
}

/// A response that fits into one chunk has a `Content-Length`.
async fn unary_response(mut responses: JsonResponses) -> Response<Body> {
    match responses.next_chunk().await {
        Ok(Some(first)) if responses.is_within_response() => {
            json_response(JsonLines::body(first, responses))
        }
        Ok(whole) => {
            responses.finish().await;
            json_response(Body::Full(whole))
        }
        Err(status) => error_response(&status),
    }
}

/// Waits for the first message of a stream, because the HTTP status depends on it.
async fn stream_response(mut responses: JsonResponses, framing: Framing) -> Response<Body> {
    match responses.next_chunk().await {
        Ok(Some(first)) => {
            let mut response = json_response(JsonLines::body(first, responses));
            if framing == Framing::Chunks {
                response.extensions_mut().insert(OwnChunks);
            }
            response
        }
        // A stream without responses has no content type.
        Ok(None) => Response::new(Body::from_stream(stream::empty())),
        Err(status) => error_response_with_body(&status, &error_line(&status)),
    }
}

/// The responses of a call as newline-delimited JSON. A long line takes several parts.
pub(crate) struct JsonLines {
    /// The first chunk, which was converted before the HTTP response started.
    first: Option<Bytes>,
    rest: Pin<Box<dyn Stream<Item = BodyPart>>>,
}

impl JsonLines {
    fn body(first: Bytes, rest: JsonResponses) -> Body {
        Body::from_stream(JsonLines {
            first: Some(first),
            rest: Box::pin(rest.into_parts().fuse()),
        })
    }
}

impl Stream for JsonLines {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(BodyPart::Raw(first))),
            None => self.rest.as_mut().poll_next(cx),
        }
    }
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
    let status = match code {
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
    };

    StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_binding_has_a_route_and_descriptors() {
        for (path, service, method) in GATEWAY {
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
        assert_eq!(timeout_ns("5S"), Some(5_000_000_000));
        assert_eq!(timeout_ns("-2u"), Some(-2_000));
        for malformed in ["S", "5", "x", "é"] {
            assert_eq!(timeout_ns(malformed), None, "{malformed}");
        }
    }
}
