//! Responds to HTTP/1 clients that close their sending side after the request, as `nc` and `socat`
//! do.
//!
//! A half-close looks like a disconnect. Go then cancels the request's context, which ends calls
//! and streams, but still writes the response of a probe. hyper either drops the connection at
//! once, or with `half_close` never notices a disconnect, so that a lock or a watch would outlive
//! its client. So the end of the input is hidden from hyper only while it serves a probe.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Request;

use crate::platform::runtime::io::{AsyncRead, AsyncWrite, ReadBuf};
use crate::platform::runtime::time::{Sleep, sleep};

/// How long a response is awaited after the end of the input. A health check times out sooner, and
/// longer work, such as a CPU profile, must not continue for a client that has disconnected.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// No probe is served, so the end of the input ends the connection.
    Idle,
    Handling,
    /// hyper has the response, and has not flushed it yet.
    Writing,
}

/// Tells a [`HalfCloseStream`] about the requests that arrive on it.
pub(crate) struct Probes(Rc<Cell<Phase>>);

/// A probe that is being handled. Dropped when its response is ready.
pub(crate) struct Probe(Rc<Cell<Phase>>);

impl Probes {
    /// Notes that a request has arrived. Returns a guard if it is a probe: a request that changes
    /// nothing, and whose handler needs no more input.
    pub(crate) fn begin(&self, request: &Request<impl http_body::Body>) -> Option<Probe> {
        let is_probe = request.method().is_safe() && request.body().is_end_stream();
        if !is_probe {
            return None;
        }

        self.0.set(Phase::Handling);
        Some(Probe(Rc::clone(&self.0)))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.0.set(Phase::Writing);
    }
}

pub(crate) struct HalfCloseStream<S> {
    stream: S,
    phase: Rc<Cell<Phase>>,
    /// Set while the end of the input is hidden.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> HalfCloseStream<S> {
    pub(crate) fn new(stream: S) -> (HalfCloseStream<S>, Probes) {
        let phase = Rc::new(Cell::new(Phase::Idle));
        (HalfCloseStream { stream, phase: Rc::clone(&phase), deadline: None }, Probes(phase))
    }

    pub(crate) fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HalfCloseStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        let has_ended = match &read {
            Ok(()) => buf.filled().len() == filled_before,
            // TLS without `close_notify`.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };

        if has_ended && self.phase.get() != Phase::Idle {
            let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(RESPONSE_WAIT_MAX)));
            ready!(deadline.as_mut().poll(cx));
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HalfCloseStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// hyper flushes once it has written all that it has: a whole page, or the head of a stream.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        if self.phase.get() == Phase::Writing {
            self.phase.set(Phase::Idle);

            // A read is waiting for the deadline, and can now report the end of the input.
            if self.deadline.take().is_some() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
