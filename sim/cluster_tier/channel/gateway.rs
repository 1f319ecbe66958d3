//! Calls as JSON over HTTP/1.1 and over WebSockets. `prost-reflect` converts the messages, which
//! shares no code with the server's transcoder.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use madsim::task::spawn_local;
use norn_server::connections::tls::MaybeTlsStream;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use tokio::sync::{Mutex, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::error::{CallError, violation};
use super::{Rpc, TransportCall};

const INVARIANT: &str = "The JSON gateway's responses are those of gRPC, in JSON.";

/// A handshake's key, and the response that RFC 6455 derives from it.
const WEBSOCKET_KEY: &str = "bm9ybidzIHNpbXVsYXRvcg==";
const WEBSOCKET_ACCEPT: &str = "bxiinZ46fNlS7zERrTyoWpAp/Sw=";

type Upload = StreamBody<UnboundedReceiverStream<Result<Frame<Bytes>, Infallible>>>;
/// It carries one call at a time.
pub(super) type Connection = Rc<Mutex<SendRequest<Upload>>>;

pub(super) async fn handshake(wire: MaybeTlsStream) -> Result<Connection, CallError> {
    let (sender, connection) = http1::handshake(TokioIo::new(wire)).await.map_err(broken)?;
    spawn_local(connection.with_upgrades());
    Ok(Rc::new(Mutex::new(sender)))
}

fn broken(error: hyper::Error) -> CallError {
    if error.is_parse() { violation(INVARIANT, error.to_string()) } else { CallError::Silence }
}

/// Makes a call as a POST, whose request and response bodies are both streamed.
pub(super) async fn run(connection: Connection, exchange: TransportCall) -> Result<(), CallError> {
    let TransportCall { rpc, token, deadline, style, mut requests, responses } = exchange;
    let method = descriptor(rpc);

    let prefix = if style.variant % 5 == 1 { "v3beta" } else { "v3" };
    let mut head = Request::post(format!("/{prefix}/{}", rpc.path)).header("host", "norn");
    let optional_headers = [
        ("authorization", token),
        ("grpc-timeout", deadline.map(|time| format!("{}u", time.as_micros().max(1)))),
        ("grpc-metadata-hasleader", style.requires_leader.then(|| "true".to_owned())),
        ("grpc-metadata-x-trace", style.metadata()),
    ];
    for (name, value) in optional_headers {
        if let Some(value) = value {
            head = head.header(name, value);
        }
    }

    let (parts, body) = mpsc::unbounded_channel();
    let request = head
        .body(StreamBody::new(UnboundedReceiverStream::new(body)))
        .expect("the headers are valid");

    // The upload never completes, so that only the response ends the call.
    let upload = async {
        while let Some(message) = requests.recv().await {
            // Requests that are ready share a chunk.
            let ready =
                [message].into_iter().chain(std::iter::from_fn(|| requests.try_recv().ok()));
            let text: String =
                ready.map(|request| to_json(&method, request, style.variant)).collect();

            for part in style.split(text.into()) {
                let _ = parts.send(Ok(Frame::data(part)));
                style.pause_between_parts().await;
            }
        }

        drop(parts);
        std::future::pending::<()>().await;
    };

    let mut sender = connection.lock().await;
    sender.ready().await.map_err(|_| CallError::Untouched)?;

    tokio::select! {
        biased;
        () = upload => unreachable!(),
        ended = async {
            let response = sender.send_request(request).await.map_err(broken)?;
            download(&method, response, &responses).await
        } => ended,
    }
}

/// Delivers the responses in a body: one per line for a stream, and otherwise the whole body.
async fn download(
    method: &MethodDescriptor,
    response: Response<Incoming>,
    responses: &mpsc::Sender<Result<Bytes, CallError>>,
) -> Result<(), CallError> {
    let (head, mut body) = response.into_parts();
    let mut buffer = BytesMut::new();

    while let Some(frame) = body.frame().await {
        let data = frame.map_err(broken)?.into_data().unwrap_or_default();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            buffer.extend_from_slice(part);
            if method.is_server_streaming() && head.status.is_success() && part.ends_with(b"\n") {
                TransportCall::deliver(responses, from_line(method, &buffer.split())?).await?;
            }
        }
    }

    if !head.status.is_success() {
        let body = parse(&buffer)?;
        return Err(status(body.get("error").unwrap_or(&body)));
    }
    if !method.is_server_streaming() {
        let response = from_json(method, parse(&buffer)?)?;
        return TransportCall::deliver(responses, response).await;
    }
    if !buffer.is_empty() {
        return Err(violation(INVARIANT, format!("an incomplete line: {buffer:?}")));
    }
    Ok(())
}

/// Makes a streaming call over a WebSocket, with one message per request or response.
pub(super) async fn run_websocket(
    connection: Connection,
    exchange: TransportCall,
) -> Result<(), CallError> {
    let TransportCall { rpc, token, style, mut requests, responses, .. } = exchange;
    let method = descriptor(rpc);

    let mut head = Request::get(format!("/v3/{}", rpc.path))
        .header("host", "norn")
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", WEBSOCKET_KEY);
    head = match token {
        Some(token) if style.variant.is_multiple_of(2) => {
            head.header("sec-websocket-protocol", format!("Bearer, {token}"))
        }
        Some(token) => head.header("cookie", format!("theme=dark; token={token}")),
        None => head,
    };
    let empty = UnboundedReceiverStream::new(mpsc::unbounded_channel().1);

    let mut sender = connection.lock().await;
    sender.ready().await.map_err(|_| CallError::Untouched)?;
    let request = head.body(StreamBody::new(empty)).expect("the headers are valid");
    let response = sender.send_request(request).await.map_err(broken)?;
    if !accepts_websocket(&response) {
        return Err(violation(INVARIANT, format!("{response:?}")));
    }

    let upgraded = TokioIo::new(hyper::upgrade::on(response).await.map_err(broken)?);
    let mut socket = WebSocketStream::from_raw_socket(upgraded, Role::Client, None).await;

    loop {
        tokio::select! {
            biased;
            Some(message) = requests.recv() => {
                if style.pauses {
                    socket.send(Message::Ping(Bytes::new())).await.map_err(|_| CallError::Silence)?;
                }
                let text = Message::text(to_json(&method, message, style.variant));
                socket.send(text).await.map_err(|_| CallError::Silence)?;
            }
            received = socket.next() => match received {
                Some(Ok(Message::Text(line))) => {
                    let response = from_line(&method, line.as_bytes())?;
                    TransportCall::deliver(&responses, response).await?;
                }
                Some(Ok(Message::Pong(_))) => {}
                Some(Ok(Message::Close(Some(reason)))) => {
                    return Err(violation(INVARIANT, format!("{reason:?}")));
                }
                _ => return Err(CallError::Silence),
            },
        }
    }
}

/// Whether a response completes the opening handshake (RFC 6455, section 4.2.2).
fn accepts_websocket(response: &Response<Incoming>) -> bool {
    let has_header = |name: &str, expected: &str| {
        let value = response.headers().get(name);
        value.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(expected.as_bytes()))
    };

    response.status() == StatusCode::SWITCHING_PROTOCOLS
        && has_header("connection", "upgrade")
        && has_header("upgrade", "websocket")
        && has_header("sec-websocket-accept", WEBSOCKET_ACCEPT)
}

fn descriptor(rpc: Rpc) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("they are valid"));

    let service = POOL.get_service_by_name(&format!("{}.{}", rpc.package, rpc.service));
    let method =
        service.and_then(|service| service.methods().find(|method| method.name() == rpc.method));
    method.expect("the RPC exists")
}

/// Each bit of `variant` selects one of two equivalent forms.
fn to_json(method: &MethodDescriptor, message: Bytes, variant: u64) -> String {
    let bit = |number: u32| variant >> number & 1 == 1;
    let options = SerializeOptions::new()
        .use_proto_field_name(!bit(8))
        .stringify_64_bit_integers(!bit(9))
        .use_enum_numbers(bit(10))
        .skip_default_fields(!bit(11));

    let message = DynamicMessage::decode(method.input(), message).expect("a valid request");
    let value = message
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("it has a JSON form");

    let text = if bit(12) { format!("{value:#}") } else { value.to_string() };
    if bit(13) { text.replace('/', "\\/").replace('A', "\\u0041") } else { text }
}

fn parse(text: &[u8]) -> Result<Value, CallError> {
    let invalid =
        |error| violation(INVARIANT, format!("{error}: {}", String::from_utf8_lossy(text)));
    serde_json::from_slice(text).map_err(invalid)
}

fn from_json(method: &MethodDescriptor, value: Value) -> Result<Bytes, CallError> {
    match DynamicMessage::deserialize(method.output(), &value) {
        Ok(message) => Ok(message.encode_to_vec().into()),
        Err(error) => Err(violation(INVARIANT, format!("{error}: {value}"))),
    }
}

/// A line of a stream has a response or the final status.
fn from_line(method: &MethodDescriptor, line: &[u8]) -> Result<Bytes, CallError> {
    let mut value = parse(line)?;
    match value.get_mut("result") {
        Some(result) => from_json(method, result.take()),
        None => Err(status(&value["error"])),
    }
}

fn status(error: &Value) -> CallError {
    match (error["code"].as_u64(), error["message"].as_str()) {
        (Some(code), Some(message)) => CallError::from_status(code, message.to_owned()),
        _ => violation(INVARIANT, error.to_string()),
    }
}
