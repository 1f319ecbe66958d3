//! One stream of an HTTP/2 connection: the client's request, and the response.

use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Response};
use http_body::{Body as _, Frame};
use norn_grpc::connection::{self, Field};
use norn_grpc::{Head, Reason};

use super::http2_link::Link;
use crate::connections::reply::{Body, Status};
use crate::machine::runtime::{task, time};

/// Ready messages of a stream are coalesced into frames of up to the default maximum frame size. A
/// message larger than a quarter of that is not worth copying.
const FRAME_BYTES: usize = 16 << 10;
const SHARED_BYTES_MAX: usize = FRAME_BYTES / 4;

/// Time for a removed member to send GOAWAY on all its connections.
const GOODBYE: Duration = Duration::from_millis(20);

/// A request whose body may still be arriving.
#[derive(Debug)]
pub struct Request {
    pub head: Arc<Head>,
    pub body: Inbound,
}

impl Request {
    /// The request as HTTP libraries know it. `None`: its path or method is invalid, or it has more
    /// header names than a `HeaderMap` holds.
    pub fn into_http(self) -> Option<http::Request<Inbound>> {
        let mut request = http::Request::new(self.body);
        *request.version_mut() = http::Version::HTTP_2;
        *request.method_mut() = http::Method::from_bytes(self.head.method()).ok()?;
        *request.uri_mut() = http::Uri::try_from(self.head.path()).ok()?;
        for (name, value) in self.head.iter() {
            let name = if name == b":authority" { b"host" } else { name };
            if let (Ok(name), Ok(value)) =
                (http::HeaderName::from_lowercase(name), http::HeaderValue::from_bytes(value))
            {
                request.headers_mut().try_append(name, value).ok()?;
            }
        }
        Some(request)
    }
}

/// The request body of one stream.
#[derive(Debug)]
pub struct Inbound {
    link: Link,
    stream: u32,
}

/// The client has cancelled its request or disconnected.
#[derive(Clone, Copy, Debug)]
pub struct Withdrawn;

impl fmt::Display for Withdrawn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the client cancelled its request")
    }
}

impl std::error::Error for Withdrawn {}

impl Inbound {
    pub fn new(link: Link, stream: u32) -> Inbound {
        Inbound { link, stream }
    }

    /// The next chunk of the body, or `None` at its end. Reading a chunk releases its flow-control
    /// capacity.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Withdrawn>>> {
        self.link.poll_data(self.stream, cx.waker()).map(|next| match next {
            connection::Inbound::Data(data) => Some(Ok(data)),
            connection::Inbound::End => None,
            connection::Inbound::Gone | connection::Inbound::Later => Some(Err(Withdrawn)),
        })
    }
}

impl http_body::Body for Inbound {
    type Data = Bytes;
    type Error = Withdrawn;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Withdrawn>>> {
        self.poll_data(cx).map(|next| next.map(|data| data.map(Frame::data)))
    }
}

/// The handle for responding to one request. Dropping it without a response resets the stream.
#[derive(Debug)]
pub struct Respond {
    link: Link,
    stream: u32,
}

impl Drop for Respond {
    fn drop(&mut self) {
        self.link.give_up(self.stream);
    }
}

impl Respond {
    pub fn new(link: Link, stream: u32) -> Respond {
        Respond { link, stream }
    }

    /// Sends the only message of a call, and the status OK.
    pub fn message(self, message: Bytes) {
        self.link.message(self.stream, message);
    }

    /// Ends the stream without a response.
    pub fn reset(&self, reason: Reason) {
        self.link.reset(self.stream, reason);
    }

    fn head(&self, status: u16, headers: &HeaderMap, is_over: bool) {
        self.link.respond(self.stream, status, &fields(headers), is_over);
    }

    fn finish(&self, trailers: &HeaderMap) {
        self.link.finish(self.stream, &fields(trailers));
    }

    fn poll_over(&self, cx: &Context<'_>) -> Poll<()> {
        self.link.poll_over(self.stream, cx.waker())
    }
}

/// Sends a trailers-only response with this status.
pub fn refuse(respond: Respond, status: &Status) {
    respond.head(200, &refusal(status), true);
}

/// The headers of a trailers-only response.
pub fn refusal(status: &Status) -> HeaderMap {
    let mut headers = status.trailers();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers
}

/// Refuses the stream because this member was removed. The client transparently retries the call,
/// even a write, but only once. So it must see the GOAWAY first, or it would reuse this connection.
pub fn send_elsewhere(respond: Respond) {
    task::spawn_local(async move {
        time::sleep(GOODBYE).await;
        respond.reset(Reason::RefusedStream);
    });
}

pub fn fields(headers: &HeaderMap) -> Vec<Field<'_>> {
    headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
}

/// Resolves when the client cancels its request.
pub async fn withdrawn(respond: &mut Respond) {
    poll_fn(|cx| respond.poll_over(cx)).await;
}

/// Streams a response with backpressure until it is complete or the client cancels. Like Go's
/// server, it sends nothing before the first part is ready, so a response that ends at once is a
/// single frame.
pub async fn send(respond: Respond, response: Response<Body>) {
    let (mut head, body) = response.into_parts();
    let status = head.status.as_u16();
    if body.is_end_stream() {
        return respond.head(status, &head.headers, true);
    }
    let mut body = pin!(body);
    let first = poll_fn(|cx| match respond.poll_over(cx) {
        Poll::Ready(()) => Poll::Ready(Err(())),
        Poll::Pending => body.as_mut().poll_frame(cx).map(Ok),
    });
    let mut next = match first.await {
        Err(()) => return,
        Ok(next) => next,
    };
    let trailers = match &next {
        Some(Ok(frame)) => frame.trailers_ref().cloned(),
        Some(Err(never)) => match *never {},
        None => Some(HeaderMap::new()),
    };
    if let Some(trailers) = trailers {
        head.headers.extend(trailers);
        return respond.head(status, &head.headers, true);
    }
    respond.head(status, &head.headers, false);
    loop {
        let Some(Ok(frame)) = next else { return respond.finish(&HeaderMap::new()) };
        let (data, mut behind) = match frame.into_data() {
            Ok(data) => together(&mut body, data).await,
            Err(frame) => return respond.finish(&frame.into_trailers().unwrap_or_default()),
        };
        match send_data(&respond, data).await {
            None => return,
            // The client made us wait, so the body may have more parts by now.
            Some(Sent::Late) if matches!(behind, Behind::NothingYet) => behind = Behind::Unknown,
            Some(_) => {}
        }
        let more = poll_fn(|cx| match (respond.poll_over(cx), std::mem::take(&mut behind)) {
            (Poll::Ready(()), _) => Poll::Ready(Err(())),
            (Poll::Pending, Behind::Next(next)) => Poll::Ready(Ok(next)),
            // The body wakes this task when it has more.
            (Poll::Pending, Behind::NothingYet) => Poll::Pending,
            (Poll::Pending, Behind::Unknown) => body.as_mut().poll_frame(cx).map(Ok),
        });
        next = match more.await {
            Err(()) => return,
            Ok(next) => next,
        };
    }
}

type Next = Option<Result<Frame<Bytes>, Infallible>>;

/// What is known about the body after the parts taken so far.
#[derive(Default)]
enum Behind {
    #[default]
    Unknown,
    /// The body was just polled and is pending.
    NothingYet,
    Next(Next),
}

/// Whether a part was sent at once or had to wait for flow control.
enum Sent {
    AtOnce,
    Late,
}

/// Coalesces a small part with the small ones that are ready after it, because a frame costs as
/// much as copying a kilobyte. Also returns what follows them.
async fn together(body: &mut Pin<&mut Body>, first: Bytes) -> (Bytes, Behind) {
    let mut all = BytesMut::new();
    let mut behind = Behind::Unknown;
    while first.len().max(all.len()) + SHARED_BYTES_MAX <= FRAME_BYTES {
        let next = poll_fn(|cx| Poll::Ready(body.as_mut().poll_frame(cx))).await;
        let Poll::Ready(next) = next else {
            behind = Behind::NothingYet;
            break;
        };
        let data = next.as_ref().and_then(|next| next.as_ref().ok()?.data_ref());
        let Some(data) = data.filter(|data| data.len() <= SHARED_BYTES_MAX) else {
            behind = Behind::Next(next);
            break;
        };
        if all.is_empty() {
            all.extend_from_slice(&first);
        }
        all.extend_from_slice(data);
    }
    let data = if all.is_empty() { first } else { all.freeze() };
    (data, behind)
}

/// Sends a part once the stream has any send capacity; the connection buffers the rest. `None` if
/// the client has gone.
async fn send_data(respond: &Respond, data: Bytes) -> Option<Sent> {
    let mut sent = Sent::AtOnce;
    let room = poll_fn(|cx| {
        let room = respond.link.poll_room(respond.stream, cx.waker());
        if room.is_pending() {
            sent = Sent::Late;
        }
        room
    });
    room.await.ok()?;
    respond.link.send(respond.stream, data);
    Some(sent)
}
