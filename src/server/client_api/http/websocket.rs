//! WebSocket support in the gateway. The client's messages form the body of a POST to the same
//! path, and each line of the response is a message. As in etcd's gateway, any origin may connect,
//! and a token is passed as a subprotocol.

mod admission;
mod outbound;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use sha1::{Digest as _, Sha1};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::{CapacityError, ProtocolError};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use self::admission::AdmittedStream;
use self::outbound::{OutboundFrame, OutboundMessage};
use super::gateway::{self, JSON_SIZE_FACTOR};
use super::json_requests::AdmittedByTransport;
use crate::admission::budget::Use;
use crate::client_api::grpc::framing::message_bytes_max;
use crate::connections::reply::{Body, BodyPart, PLAIN, page};
use crate::connections::tls::TlsPeerIdentity;
use crate::connections::traffic::RemoteAddress;
use crate::event_loop::Core;
use crate::platform::runtime;
use crate::platform::runtime::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use crate::platform::runtime::sync::{mpsc, watch};

/// Number of messages buffered for the call before reading pauses.
const INBOUND_BUFFER: usize = 1;
/// Number of frames buffered for sending before the call pauses.
const OUTBOUND_BUFFER: usize = 4;
/// Size of a connection's read buffer. It is small, because there may be many connections, and most
/// of them send little.
const READ_BYTES: usize = 4 << 10;
/// The GUID that is hashed with a client's key to prove that the server supports WebSockets (RFC
/// 6455, section 1.3).
const ACCEPT_SALT: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// An accepted upgrade request. The call then runs on the connection itself.
#[derive(Clone, Debug)]
pub(crate) struct UpgradedCall {
    uri: Uri,
    headers: HeaderMap,
    remote: Option<RemoteAddress>,
    tls_peer: Option<TlsPeerIdentity>,
}

pub(crate) fn is_upgrade_request(headers: &HeaderMap) -> bool {
    header_contains(headers, CONNECTION, "upgrade")
        && header_contains(headers, UPGRADE, "websocket")
}

fn header_contains(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|word| word.trim().eq_ignore_ascii_case(wanted))
}

/// Responds to an upgrade request. With status 101, the response has an [`UpgradedCall`] in its
/// extensions, which takes over the connection.
pub(crate) fn handshake<B>(request: &Request<B>, may_use_cookie: bool) -> Response<Body> {
    let headers = request.headers();
    if request.method() != Method::GET {
        return error_response(StatusCode::METHOD_NOT_ALLOWED);
    }

    // HTTP/1.0 has no upgrades.
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(|key| is_valid_key(key));
    let is_supported = header_contains(headers, SEC_WEBSOCKET_VERSION, "13")
        && request.version() == Version::HTTP_11;
    let Some(key) = key.filter(|_| is_supported) else {
        return error_response(StatusCode::BAD_REQUEST);
    };

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.extensions_mut().insert(UpgradedCall {
        uri: request.uri().clone(),
        headers: forwarded_headers(headers, may_use_cookie),
        remote: request.extensions().get().copied(),
        tls_peer: request.extensions().get().cloned(),
    });

    let response_headers = response.headers_mut();
    response_headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    response_headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    if let Ok(accept) = HeaderValue::from_str(&accept_key(key.as_bytes())) {
        response_headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    if headers
        .get(SEC_WEBSOCKET_PROTOCOL)
        .is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer"))
    {
        response_headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Whether a key is 16 bytes in base64.
fn is_valid_key(key: &HeaderValue) -> bool {
    BASE64_STANDARD.decode(key.as_bytes()).is_ok_and(|key| key.len() == 16)
}

fn accept_key(key: &[u8]) -> String {
    let digest = Sha1::new().chain_update(key).chain_update(ACCEPT_SALT).finalize();
    BASE64_STANDARD.encode(digest)
}

fn error_response(status: StatusCode) -> Response<Body> {
    let text = format!("{}\n", status.canonical_reason().unwrap_or_default());
    let mut response = page(status.as_u16(), PLAIN, text);
    let headers = response.headers_mut();
    headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Headers for the call: only the client's token. It comes from a cookie, or from the subprotocol,
/// which is the only header that a script in a browser may set.
fn forwarded_headers(headers: &HeaderMap, may_use_cookie: bool) -> HeaderMap {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let protocol = text(SEC_WEBSOCKET_PROTOCOL).map(|protocols| {
        let token = protocols.split_once("Bearer,").map(|(_, token)| token.trim_matches(' '));
        token.map(|token| format!("Bearer {token}")).unwrap_or_default()
    });

    let mut cookies = text(COOKIE).filter(|_| may_use_cookie).unwrap_or_default().split(';');
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));

    let mut forwarded = HeaderMap::new();
    if let Some(token) = cookie.map(|token| format!("Bearer {token}")).or(protocol)
        && let Ok(token) = HeaderValue::from_str(&token)
    {
        forwarded.insert(AUTHORIZATION, token);
    }
    forwarded
}

/// Runs a call on its connection. `buffered` holds bytes that were already read.
pub(crate) async fn serve<S>(
    core: Rc<Core>,
    stream: S,
    buffered: Bytes,
    call: UpgradedCall,
    mut stop: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // A message may be as long as the body of a request. Writes are not buffered here, because the
    // connection below does that.
    let bytes_max = message_bytes_max(&core) * JSON_SIZE_FACTOR;
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(bytes_max))
        .max_frame_size(Some(bytes_max));

    let client = core.clients.at(call.remote.map(|remote| remote.0));
    let stream = AdmittedStream::new(stream, client, bytes_max);
    let mut socket =
        WebSocketStream::from_partially_read(stream, buffered.to_vec(), Role::Server, Some(config))
            .await;

    runtime::select! {
        () = relay_messages(&core, &mut socket, call) => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }

    // A client that sent a close frame has had its reply. Other clients get no close frame.
    let _ = socket.get_mut().shutdown().await;
}

async fn relay_messages<S>(
    core: &Rc<Core>,
    socket: &mut WebSocketStream<AdmittedStream<S>>,
    call: UpgradedCall,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (inbound, body) = mpsc::channel(INBOUND_BUFFER);
    let (frames, mut outbound) = mpsc::channel(OUTBOUND_BUFFER);

    let mut request = Request::new(Body::Stream(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = call.uri;
    *request.headers_mut() = call.headers;
    if let Some(remote) = call.remote {
        request.extensions_mut().insert(remote);
    }
    if let Some(tls_peer) = call.tls_peer {
        request.extensions_mut().insert(tls_peer);
    }
    request.extensions_mut().insert(AdmittedByTransport);

    let message = OutboundMessage::new(&socket.get_ref().client.account);
    let mut responding = pin!(run_call(core, request, message, frames));
    let mut is_done = false;
    // A message that waits for channel capacity.
    let mut received: Option<Bytes> = None;
    loop {
        runtime::select! {
            () = responding.as_mut(), if !is_done => is_done = true,
            frame = outbound.recv() => {
                let Some(frame) = frame else { return };
                // The flush completes a reply to a ping, which the library may have begun.
                if socket.flush().await.is_err() || frame.write_to(socket.get_mut()).await.is_err() {
                    return;
                }
            }
            permit = inbound.reserve(), if received.is_some() => {
                // The call may have stopped reading. Then the message is dropped.
                if let (Ok(permit), Some(received)) = (permit, received.take()) {
                    permit.send(BodyPart::Raw(received));
                }
            }
            message = socket.next(), if received.is_none() => match message {
                Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                    let stream = socket.get_mut();
                    stream.on_message();
                    let line = with_newline(&message.into_data());
                    received = Some(stream.client.account.charge_buffer(Use::Unread, line));
                }
                Some(Ok(Message::Close(_))) => {
                    // The library replies to the client's close frame during these reads.
                    while let Some(Ok(_)) = socket.next().await {}
                    return;
                }
                Some(Ok(control)) => socket.get_mut().on_control_frame(control.len()),
                Some(Err(error)) => {
                    if let Some(close) = close_frame_for(&error) {
                        let _ = socket.send(Message::Close(Some(close))).await;
                    }
                    return;
                }
                None => return,
            }
        }
    }
}

fn with_newline(message: &[u8]) -> Bytes {
    [message, b"\n"].concat().into()
}

/// Runs the call and sends each line of its response as a message, without the line ending.
async fn run_call(
    core: &Rc<Core>,
    request: Request<Body>,
    mut message: OutboundMessage,
    frames: mpsc::Sender<OutboundFrame>,
) {
    let mut body = gateway::serve(core, request).await.into_body();

    loop {
        let mut text = match poll_fn(|cx| body.poll_part(cx)).await {
            Some(BodyPart::Raw(text)) => text,
            // The response of a unary call has no line ending.
            None if message.has_begun() => Bytes::from_static(b"\n"),
            // After a failure within a line, the message is not completed.
            _ => return,
        };

        while !text.is_empty() {
            let line_end = text.iter().position(|byte| *byte == b'\n');
            let payload = text.slice(..line_end.unwrap_or(text.len()));
            text = line_end.map_or_else(Bytes::new, |at| text.slice(at + 1..));

            let is_final = line_end.is_some() || body.is_end_stream();
            if let Some(frame) = message.push(payload, is_final)
                && frames.send(frame).await.is_err()
            {
                return;
            }
        }
    }
}

/// The close frame for a client that violates the protocol. `None` if the connection is broken.
fn close_frame_for(error: &Error) -> Option<CloseFrame> {
    let protocol = |reason: String| CloseFrame { code: CloseCode::Protocol, reason: reason.into() };
    Some(match error {
        Error::Protocol(error) => protocol(match error {
            ProtocolError::UnmaskedFrameFromClient => "bad MASK".to_owned(),
            ProtocolError::NonZeroReservedBits => "RSV1 set".to_owned(),
            ProtocolError::FragmentedControlFrame => "FIN not set on control".to_owned(),
            ProtocolError::ControlFrameTooBig => "len > 125 for control".to_owned(),
            ProtocolError::UnexpectedContinueFrame => "continuation after FIN".to_owned(),
            ProtocolError::ExpectedFragment(_) => "data before FIN".to_owned(),
            ProtocolError::UnknownControlFrameType(code)
            | ProtocolError::UnknownDataFrameType(code)
            | ProtocolError::InvalidOpcode(code) => format!("bad opcode {code}"),
            // The connection is broken.
            ProtocolError::ResetWithoutClosingHandshake => return None,
            other => other.to_string(),
        }),
        Error::Capacity(CapacityError::MessageTooLong { .. }) => {
            CloseFrame { code: CloseCode::Size, reason: String::new().into() }
        }
        Error::Utf8(_) => CloseFrame { code: CloseCode::Invalid, reason: String::new().into() },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_key_matches_the_rfc_example() {
        assert_eq!(accept_key(b"dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn a_token_comes_as_subprotocol_or_cookie() {
        let token = |name: HeaderName, value: &'static str| {
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
            let forwarded = forwarded_headers(&headers, true);
            forwarded.get(AUTHORIZATION).map(|token| token.to_str().unwrap().to_owned())
        };
        let some = |token: &str| Some(token.to_owned());
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "Bearer, a.b"), some("Bearer a.b"));
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "Bearer,a.b"), some("Bearer a.b"));
        assert_eq!(token(SEC_WEBSOCKET_PROTOCOL, "chat"), some(""));
        assert_eq!(token(COOKIE, "a=b; token=c"), some("Bearer c"));
        assert_eq!(token(COOKIE, "a=b"), None);
    }
}
