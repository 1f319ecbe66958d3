//! Lets an HTTP/1.1 response choose where its chunks end.
//!
//! Clients of the gateway parse each chunk of a stream as one response, which is how etcd sends
//! them. hyper makes a chunk of each buffer that it is given, so a large response would have to be
//! in memory as a whole. Such a body therefore brings its own chunk framing, and writes it to the
//! connection between the head and the last chunk, which hyper still writes.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use http::Response;
use http_body::{Frame, SizeHint};

use super::abortable_body::AbortableBody;
use crate::connections::reply::Body;
use crate::platform::runtime::io::{AsyncRead, AsyncWrite, ReadBuf};

/// In the extensions of a request: its response may have [`OwnChunks`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AllowsOwnChunks;

/// In the extensions of a response: its body is in the chunked coding, without the last chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnChunks;

pub(super) const CHUNK_END: &[u8] = b"\r\n";

/// What precedes a chunk of `length` bytes.
pub(super) fn chunk_head(length: usize) -> String {
    format!("{length:x}\r\n")
}

/// A connection that hyper shares with the bodies of its responses.
pub(crate) struct SharedStream<S>(Rc<RefCell<Shared<S>>>);

struct Shared<S> {
    stream: S,
    /// Number of hyper's flushes. It flushes only when it has written all that it had buffered.
    flushes: u64,
    /// The body that waits for the next flush.
    waiting: Option<Waker>,
}

impl<S> Clone for SharedStream<S> {
    fn clone(&self) -> Self {
        SharedStream(Rc::clone(&self.0))
    }
}

impl<S: Unpin> SharedStream<S> {
    pub(crate) fn new(stream: S) -> SharedStream<S> {
        SharedStream(Rc::new(RefCell::new(Shared { stream, flushes: 0, waiting: None })))
    }

    /// The response for hyper.
    pub(crate) fn respond(&self, response: Response<Body>) -> Response<Http1Body<S>> {
        let direct = response.extensions().get::<OwnChunks>().map(|_| DirectWriter {
            stream: self.clone(),
            flushes_before_head: None,
            unwritten: Bytes::new(),
        });
        response.map(|body| Http1Body { body: AbortableBody(body), direct })
    }

    fn with<T>(&self, call: impl FnOnce(Pin<&mut S>) -> T) -> T {
        call(Pin::new(&mut self.0.borrow_mut().stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SharedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_read(cx, buf))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SharedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.with(|stream| stream.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.borrow().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.borrow_mut();
        shared.flushes += 1;
        if let Some(waker) = shared.waiting.take() {
            waker.wake();
        }

        Pin::new(&mut shared.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|stream| stream.poll_shutdown(cx))
    }
}

pub(crate) struct Http1Body<S> {
    body: AbortableBody,
    direct: Option<DirectWriter<S>>,
}

struct DirectWriter<S> {
    stream: SharedStream<S>,
    /// The number of flushes at the first poll, when hyper has buffered the head.
    flushes_before_head: Option<u64>,
    unwritten: Bytes,
}

impl<S: AsyncWrite + Unpin> DirectWriter<S> {
    /// Writes `unwritten`, after the head.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.stream.0.borrow_mut();

        // The head has been written once hyper has flushed after the first poll.
        if *self.flushes_before_head.get_or_insert(shared.flushes) == shared.flushes {
            shared.waiting = Some(cx.waker().clone());
            return Poll::Pending;
        }

        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut shared.stream).poll_write(cx, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten.advance(count),
            }
        }

        // Even an empty slice keeps its buffer, and the charge for it.
        self.unwritten = Bytes::new();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> http_body::Body for Http1Body<S> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Http1Body { body, direct } = &mut *self;
        let Some(direct) = direct else { return Pin::new(body).poll_frame(cx) };
        loop {
            ready!(direct.poll_write(cx))?;
            match ready!(Pin::new(&mut *body).poll_frame(cx)) {
                Some(Ok(frame)) => direct.unwritten = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
