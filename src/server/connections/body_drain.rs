//! Reads the rest of the HTTP/1.1 request bodies that handlers have dropped.
//!
//! hyper closes a connection whose request is not read to its end, although the response has told
//! the client that it can send its next request there. That request would fail.

use std::convert::Infallible;
use std::future::pending;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::EXPECT;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::time;

/// Bytes of one body that are drained, as in Go's server. For more, a new connection is cheaper.
const DRAINED_BYTES_MAX: u64 = 256 << 10;
/// Time to drain one body, in which a link of 100 kbit/s carries that many bytes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Only pipelined requests make bodies wait, and hyper yields after this many of them.
const WAITING_BODIES_MAX: usize = 16;

/// Receives the unread bodies of one connection.
#[derive(Clone)]
pub(crate) struct BodyDrain(mpsc::Sender<Incoming>);

impl BodyDrain {
    /// Also returns the future that reads the bodies. It must be polled beside the connection.
    pub(crate) fn new() -> (BodyDrain, impl Future<Output = Infallible>) {
        let (sender, mut bodies) = mpsc::channel(WAITING_BODIES_MAX);

        let draining = async move {
            while let Some(body) = bodies.recv().await {
                _ = time::timeout(DRAIN_TIMEOUT, drain(body)).await;
            }
            pending().await
        };
        (BodyDrain(sender), draining)
    }

    pub(crate) fn attach(&self, request: Request<Incoming>) -> Request<DrainedBody> {
        // A client that gets a final response instead of `100 Continue` may never send its body.
        let is_sent = !request.headers().contains_key(EXPECT);
        let drain = is_sent.then(|| self.0.clone());

        request.map(|body| DrainedBody { body: Some(body), drain })
    }
}

async fn drain(mut body: Incoming) {
    let mut drained = 0;

    while body.size_hint().lower().saturating_add(drained) <= DRAINED_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        drained += frame.data_ref().map_or(0, Bytes::len) as u64;
    }
}

/// A request's body that goes to the [`BodyDrain`] if it is dropped before its end.
pub(crate) struct DrainedBody {
    /// `None` after its end.
    body: Option<Incoming>,
    drain: Option<mpsc::Sender<Incoming>>,
}

impl Body for DrainedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };

        let frame = ready!(Pin::new(body).poll_frame(cx));
        if frame.is_none() {
            self.body = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for DrainedBody {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream())
            && let Some(drain) = &self.drain
        {
            // Without room in the queue, the connection is closed.
            _ = drain.try_send(body);
        }
    }
}
