//! gRPC over the `h2` crate, which shares no code with the server's HTTP/2.

use std::io::{Read as _, Write as _};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use http::{HeaderMap, Request};
use madsim::task::spawn_local;
use norn_server::connections::tls::MaybeTlsStream;
use tokio::sync::mpsc;

use super::TransportCall;
use super::error::{CallError, violation};
use super::style::{CallStyle, Style};

/// `h2`'s limit on unread small frames. By default it closes the connection after about 200, and a
/// member limited to one response in flight sends each event in its own frame.
const SMALL_FRAMES_COST_MAX: usize = 64 << 20;
/// A message begins with its compression flag and its length.
const PREFIX_BYTES: usize = 5;
const FRAMING: &str = "A gRPC response consists of whole messages and a status.";

pub(super) async fn handshake(
    wire: MaybeTlsStream,
    style: &Style,
) -> Result<SendRequest<Bytes>, CallError> {
    let (sender, connection) = h2::client::Builder::new()
        .data_frame_budget(SMALL_FRAMES_COST_MAX)
        .initial_window_size(style.stream_window)
        .initial_connection_window_size(style.connection_window)
        .max_frame_size(style.frame_bytes_max)
        .header_table_size(style.header_table_bytes)
        .handshake(wire)
        .await?;
    spawn_local(async move {
        // The conversion checks the error, also if no call is in flight.
        let _ = connection.await.map_err(CallError::from);
    });
    Ok(sender)
}

pub(super) async fn run(
    connection: SendRequest<Bytes>,
    exchange: TransportCall,
) -> Result<(), CallError> {
    let TransportCall { rpc, token, deadline, style, requests, responses } = exchange;

    let mut head =
        Request::post(format!("http://norn/{}.{}/{}", rpc.package, rpc.service, rpc.method))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
    let token_name = if style.variant.is_multiple_of(2) { "token" } else { "authorization" };
    let optional = [
        (token_name, token),
        (
            "grpc-timeout",
            deadline.map(|time| format!("{}u", time.as_micros().clamp(1, 99_999_999))),
        ),
        ("grpc-encoding", style.is_compressed.then(|| "gzip".to_owned())),
        ("hasleader", style.requires_leader.then(|| "true".to_owned())),
        ("x-trace", style.metadata()),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            head = head.header(name, value);
        }
    }
    let head = head.body(()).expect("the headers are valid");

    let (response, body) = connection.ready().await?.send_request(head, false)?;
    tokio::select! {
        biased;
        // A broken connection is reported by the other half.
        () = async {
            let _ = upload(body, requests, style).await;
            std::future::pending::<()>().await;
        } => unreachable!(),
        ended = download(response, &responses) => ended,
    }
}

async fn upload(
    mut body: SendStream<Bytes>,
    mut requests: mpsc::UnboundedReceiver<Bytes>,
    style: CallStyle,
) -> Result<(), h2::Error> {
    while let Some(message) = requests.recv().await {
        // Requests that are ready share a frame.
        let ready = [message].into_iter().chain(std::iter::from_fn(|| requests.try_recv().ok()));
        let frames: Vec<_> = ready.map(|message| frame(&message, style.is_compressed)).collect();

        let mut parts = style.split(frames.concat().into());
        let last = parts.pop().expect("a message has a prefix");
        for part in parts {
            body.send_data(part, false)?;
            style.pause_between_parts().await;
        }

        // Some clients end the stream with an empty frame of its own.
        let is_end = requests.is_closed() && requests.is_empty() && style.variant % 3 != 1;
        body.send_data(last, is_end)?;
        if is_end {
            return Ok(());
        }
    }
    body.send_data(Bytes::new(), true)
}

fn frame(message: &[u8], is_compressed: bool) -> Bytes {
    let compressed = is_compressed.then(|| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(message).and_then(|()| encoder.finish()).expect("memory takes it")
    });
    let payload = compressed.as_deref().unwrap_or(message);

    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + payload.len());
    framed.put_u8(is_compressed.into());
    framed.put_u32(payload.len() as u32);
    framed.put_slice(payload);
    framed.freeze()
}

async fn download(
    response: ResponseFuture,
    responses: &mpsc::Sender<Result<Bytes, CallError>>,
) -> Result<(), CallError> {
    let (head, mut body) = response.await?.into_parts();
    let is_grpc = head.headers.get("content-type").is_some_and(|value| value == "application/grpc");
    if head.status != http::StatusCode::OK || !is_grpc {
        return Err(violation(FRAMING, format!("{head:?}")));
    }

    let mut buffer = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data?;
        buffer.extend_from_slice(&data);
        while let Some(message) = take_message(&mut buffer)? {
            TransportCall::deliver(responses, message).await?;
        }
        body.flow_control().release_capacity(data.len())?;
    }

    // A response without messages has its status in its only header block.
    check_status(&body.trailers().await?.unwrap_or(head.headers))?;
    if !buffer.is_empty() {
        return Err(violation(FRAMING, format!("{} bytes of an incomplete message", buffer.len())));
    }
    Ok(())
}

fn take_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, CallError> {
    let Some([flag, length @ ..]) = buffer.first_chunk::<PREFIX_BYTES>().copied() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(length) as usize;
    if flag > 1 {
        return Err(violation(FRAMING, format!("compression flag {flag}")));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }

    buffer.advance(PREFIX_BYTES);
    let message = buffer.split_to(length).freeze();
    if flag == 0 {
        return Ok(Some(message));
    }

    let mut plain = Vec::new();
    let read = flate2::read::GzDecoder::new(&message[..]).read_to_end(&mut plain);
    read.map(|_| Some(plain.into())).map_err(|error| violation(FRAMING, error.to_string()))
}

fn check_status(trailers: &HeaderMap) -> Result<(), CallError> {
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").and_then(|code| code.parse().ok()) {
        Some(0) => Ok(()),
        Some(code) => {
            let message = norn_go::urls::percent_decode(text("grpc-message").unwrap_or_default());
            Err(CallError::from_status(code, message.unwrap_or_default()))
        }
        None => Err(violation(FRAMING, format!("{trailers:?}"))),
    }
}
