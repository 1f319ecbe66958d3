//! One stream of an HTTP/2 connection: the client's request, and the response.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue, UPGRADE};
use http::{HeaderMap, Response, StatusCode};
use http_body::{Body as _, Frame};
use norn_grpc::connection::{self, Field};
use norn_grpc::{Reason, RequestHead};
use norn_knobs::Knob;

use super::compressed_body::{self, COMPRESSED_BYTES_MIN};
use super::compression::Compression;
use super::http2_link::{ConnectionHandle, charge_unary};
use crate::admission::fair_queue::Client;
use crate::admission::upload::Upload;
use crate::connections::reply::{Body, BodyPart, JSON, Status, frame_head, grpc_response};
use crate::platform::runtime::{task, time};

/// Ready messages of a stream are coalesced into frames of up to the default maximum frame size. A
/// message larger than a quarter of that is not worth copying.
const FRAME_BYTES: usize = 16 << 10;
const COALESCE_BYTES_MAX: Knob<usize> = Knob::new(FRAME_BYTES / 4, 16..=500);

/// Bytes of an HTTP request that its client may send at once: the JSON of the largest message.
const RELEASED_BYTES_MAX: u64 = 4 << 20;

/// Time for a removed member to send GOAWAY on all its connections.
const GOAWAY_DELAY: Duration = Duration::from_millis(20);

/// A request whose body may still be arriving.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) head: Arc<RequestHead>,
    pub body: RequestBody,
}

impl Request {
    /// Converts the request to the type of the `http` crate. Returns `None` if its path or method
    /// is invalid, or if it has more header names than a `HeaderMap` holds.
    pub(crate) fn into_http(self) -> Option<http::Request<RequestBody>> {
        let content_length =
            self.head.content_length.map(|bytes| bytes.min(RELEASED_BYTES_MAX) as usize);
        let mut request = http::Request::new(RequestBody { content_length, ..self.body });
        *request.version_mut() = http::Version::HTTP_2;
        *request.method_mut() = http::Method::from_bytes(self.head.method()).ok()?;
        *request.uri_mut() = http::Uri::try_from(self.head.path()).ok()?;

        // One byte of HPACK can repeat a field of 4 kB. Repetitions share their text, and so must
        // their copies.
        let mut values = BTreeMap::new();
        for (name, value) in self.head.iter() {
            let name = if name == b":authority" { b"host" } else { name };
            let value = values.entry(value).or_insert_with(|| HeaderValue::from_bytes(value).ok());
            if let Ok(name) = http::HeaderName::from_lowercase(name)
                && let Some(value) = value.clone()
            {
                request.headers_mut().try_append(name, value).ok()?;
            }
        }

        Some(request)
    }
}

/// The request body of one stream.
#[derive(Debug)]
pub(crate) struct RequestBody {
    link: ConnectionHandle,
    stream: u32,
    upload: Upload,
    /// The length of an HTTP request's body, until its handler begins to read it.
    content_length: Option<usize>,
}

/// The client has cancelled its request or disconnected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestCancelled;

impl fmt::Display for RequestCancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client cancelled its request")
    }
}

impl std::error::Error for RequestCancelled {}

impl RequestBody {
    pub(crate) fn new(link: ConnectionHandle, stream: u32) -> RequestBody {
        RequestBody { link, stream, upload: Upload::default(), content_length: None }
    }

    /// The connection's client. `None` in a proxy.
    pub(crate) fn client(&self) -> Option<&Rc<Client>> {
        self.link.client()
    }

    /// Resolves when the memory budget allows reading more of a message of up to `len` bytes, or
    /// serving it if no bytes are `missing`. Returns whether its buffer has only just been
    /// reserved.
    pub(super) fn poll_reserve(
        &mut self,
        len: usize,
        missing: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<bool, RequestCancelled>> {
        let Some(client) = self.link.client() else { return Poll::Ready(Ok(false)) };

        let reserved = match missing {
            0 => self.upload.poll_admit(&client.account, len, cx).map(|()| false),
            _ => self.upload.poll_reserve(&client.account, len, cx),
        };
        let Poll::Ready(is_new) = reserved else {
            let closed = self.link.poll_closed_as_reader(self.stream, cx.waker());
            return closed.map(|()| Err(RequestCancelled));
        };

        if is_new {
            self.link.release_ahead(self.stream, missing);
        }
        Poll::Ready(Ok(is_new))
    }

    /// Lets the client send this much more than the stream's window, once.
    pub(crate) fn release_ahead(&self, bytes: usize) {
        self.link.release_ahead(self.stream, bytes);
    }

    /// Charges a complete message to the connection until it is dropped.
    pub(super) fn charge_message(&mut self, message: Bytes) -> Bytes {
        match self.link.client() {
            Some(client) => self.upload.finish(&client.account, message),
            None => message,
        }
    }

    /// The next chunk of the body, or `None` at its end. Reading a chunk releases its flow-control
    /// capacity.
    pub(crate) fn poll_data(
        &self,
        cx: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, RequestCancelled>>> {
        self.link.poll_data(self.stream, cx.waker()).map(|next| match next {
            connection::Inbound::Data(data) => Some(Ok(data)),
            connection::Inbound::End => None,
            connection::Inbound::Closed | connection::Inbound::Pending => {
                Some(Err(RequestCancelled))
            }
        })
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = RequestCancelled;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestCancelled>>> {
        // The gateway reserves the memory before it reads.
        if let Some(bytes) = self.content_length.take() {
            self.link.release_ahead(self.stream, bytes);
        }
        self.poll_data(cx).map(|next| next.map(|data| data.map(Frame::data)))
    }
}

/// The handle for responding to one request. Dropping it without a response resets the stream.
#[derive(Debug)]
pub(crate) struct Responder {
    link: ConnectionHandle,
    stream: u32,
    compression: Compression,
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.link.cancel_if_unfinished(self.stream);
    }
}

impl Responder {
    pub(crate) fn new(link: ConnectionHandle, stream: u32) -> Responder {
        Responder { link, stream, compression: Compression::None }
    }

    /// Sets the compression of a gRPC response. Like grpc-go, callers pass that of the request.
    pub(crate) fn set_compression(&mut self, compression: Compression) {
        self.compression = compression;
    }

    /// Sends the only message of a call, and the status OK.
    pub(crate) fn send_unary(self, message: Bytes) {
        if self.compression == Compression::None || message.len() < COMPRESSED_BYTES_MIN.get() {
            self.link.send_unary(self.stream, message);
            return;
        }

        let parts = [
            BodyPart::Raw(Bytes::copy_from_slice(&frame_head(message.len()))),
            BodyPart::Raw(charge_unary(self.link.account(), message)),
            BodyPart::End(Status::OK),
        ];
        task::spawn_local(send(self, grpc_response(Body::from_stream(stream::iter(parts)))));
    }

    /// The connection's client. `None` in a proxy.
    pub(crate) fn client(&self) -> Option<&Rc<Client>> {
        self.link.client()
    }

    /// Ends the stream without a response.
    pub(crate) fn reset(&self, reason: Reason) {
        self.link.reset(self.stream, reason);
    }

    fn send_headers(&self, status: u16, headers: &HeaderMap, end_stream: bool) {
        self.link.respond(self.stream, status, &header_fields(headers), end_stream);
    }

    fn finish(&self, trailers: &HeaderMap) {
        self.link.finish(self.stream, &header_fields(trailers));
    }

    /// Whether the client has cancelled the call or disconnected. No task may be waiting on the
    /// stream, because this replaces its waker.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.link.poll_closed(self.stream, std::task::Waker::noop()).is_ready()
    }

    fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        self.link.poll_closed(self.stream, cx.waker())
    }
}

/// Sends a trailers-only response with this status.
pub(crate) fn send_status(respond: Responder, status: &Status) {
    send_http_status(respond, StatusCode::OK, status);
}

/// Like [`send_status`], with another HTTP status.
pub(crate) fn send_http_status(respond: Responder, http_status: StatusCode, status: &Status) {
    respond.send_headers(http_status.as_u16(), &status_headers(status), true);
}

/// The headers of a trailers-only response.
pub(crate) fn status_headers(status: &Status) -> HeaderMap {
    let mut headers = status.trailers();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers
}

/// Refuses the stream because this member cannot serve it. The client transparently retries the
/// call, even a write, but only once. So it must first see the GOAWAY of a removed member, or it
/// would reuse this connection.
pub(crate) fn refuse_stream_after_goaway(respond: Responder) {
    task::spawn_local(async move {
        time::sleep(GOAWAY_DELAY).await;
        respond.reset(Reason::RefusedStream);
    });
}

pub(crate) fn header_fields(headers: &HeaderMap) -> Vec<Field<'_>> {
    // Handlers also serve HTTP/1.1. In HTTP/2 these make a response malformed (RFC 9113, 8.2.2).
    let allowed = headers.iter().filter(|(name, _)| *name != CONNECTION && *name != UPGRADE);
    allowed.map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
}

/// Resolves when the client cancels its request.
pub(crate) async fn cancelled(respond: &Responder) {
    poll_fn(|cx| respond.poll_closed(cx)).await;
}

/// Sends the response to an HTTP request. The response to HEAD has no body.
pub(crate) async fn send_page(respond: Responder, method: &http::Method, page: Response<Body>) {
    let is_head = method == http::Method::HEAD;
    send(respond, if is_head { page.map(|_| Body::empty()) } else { page }).await;
}

/// Streams a response with backpressure until it is complete or the client cancels. Like Go's
/// server, it sends nothing before the first part is ready, so a response that ends at once is a
/// single frame.
pub(crate) async fn send(respond: Responder, response: Response<Body>) {
    let (mut head, mut body) = response.into_parts();
    if respond.compression == Compression::Gzip {
        head.headers.insert("grpc-encoding", HeaderValue::from_static("gzip"));
        body = compressed_body::compress(body, respond.link.account().cloned());
    }

    let status = head.status.as_u16();
    if body.is_end_stream() {
        respond.send_headers(status, &head.headers, true);
        return;
    }

    let mut body = pin!(body);
    let first = poll_fn(|cx| match respond.poll_closed(cx) {
        Poll::Ready(()) => Poll::Ready(Err(())),
        Poll::Pending => body.as_mut().poll_frame(cx).map(Ok),
    });
    let Ok(mut next) = first.await else { return };

    // A body that ends before any data is sent as one frame, with the trailers in the headers.
    let trailers = match &next {
        Some(Ok(frame)) => frame.trailers_ref().cloned(),
        Some(Err(never)) => match *never {},
        None => Some(HeaderMap::new()),
    };
    if let Some(trailers) = trailers {
        head.headers.extend(trailers);
        respond.send_headers(status, &head.headers, true);
        return;
    }

    respond.send_headers(status, &head.headers, false);
    loop {
        let Some(Ok(frame)) = next else {
            respond.finish(&HeaderMap::new());
            return;
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            // The gateway's clients do not read trailers, and must see that the response failed.
            Err(_) if head.headers.get(CONTENT_TYPE).is_some_and(|value| value == JSON) => {
                respond.reset(Reason::InternalError);
                return;
            }
            Err(frame) => {
                respond.finish(&frame.into_trailers().unwrap_or_default());
                return;
            }
        };

        let (data, mut lookahead) = coalesce(&mut body, data).await;
        respond.link.send(respond.stream, data);

        let more = poll_fn(|cx| {
            // Taking a part tells the body that the previous part is consumed. So a stalled stream
            // must not take another part, or it would hold more than its producer knows.
            if !body.is_end_stream()
                && respond.link.poll_capacity(respond.stream, cx.waker()).is_pending()
            {
                // This wait may use up the body's wakeup.
                if matches!(lookahead, Lookahead::Pending) {
                    lookahead = Lookahead::Unknown;
                }
                return Poll::Pending;
            }

            match (respond.poll_closed(cx), std::mem::take(&mut lookahead)) {
                (Poll::Ready(()), _) => Poll::Ready(Err(())),
                (Poll::Pending, Lookahead::Next(next)) => Poll::Ready(Ok(next)),
                // The body wakes this task when it has more.
                (Poll::Pending, Lookahead::Pending) => Poll::Pending,
                (Poll::Pending, Lookahead::Unknown) => body.as_mut().poll_frame(cx).map(Ok),
            }
        });
        next = match more.await {
            Err(()) => return,
            Ok(next) => next,
        };
    }
}

type NextFrame = Option<Result<Frame<Bytes>, Infallible>>;

/// What is known about the body after the parts taken so far.
#[derive(Default)]
enum Lookahead {
    #[default]
    Unknown,
    /// The body was just polled and is pending.
    Pending,
    Next(NextFrame),
}

/// Coalesces a small part with the small ones that are ready after it, because a frame costs as
/// much as copying a kilobyte. Also returns what follows them.
async fn coalesce(body: &mut Pin<&mut Body>, first: Bytes) -> (Bytes, Lookahead) {
    let mut coalesced = BytesMut::new();
    let mut lookahead = Lookahead::Unknown;
    while first.len().max(coalesced.len()) + COALESCE_BYTES_MAX.get() <= FRAME_BYTES {
        let next = poll_fn(|cx| Poll::Ready(body.as_mut().poll_frame(cx))).await;
        let Poll::Ready(next) = next else {
            lookahead = Lookahead::Pending;
            break;
        };
        let data = next.as_ref().and_then(|next| next.as_ref().ok()?.data_ref());
        let Some(data) = data.filter(|data| data.len() <= COALESCE_BYTES_MAX.get()) else {
            lookahead = Lookahead::Next(next);
            break;
        };
        if coalesced.is_empty() {
            coalesced.extend_from_slice(&first);
        }
        coalesced.extend_from_slice(data);
    }

    let data = if coalesced.is_empty() { first } else { coalesced.freeze() };
    (data, lookahead)
}
