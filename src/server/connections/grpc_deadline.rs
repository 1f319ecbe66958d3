//! Ends a call at its deadline, whatever it waits for: a request, a result or the client's
//! flow-control window.

use std::future::pending;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::poll_fn;
use norn_node::Error;

use super::grpc_timeout::DEADLINE_GRACE;
use super::http2_stream::{self, Responder};
use super::reply::{Body, BodyPart, Status, grpc_response};
use crate::platform::runtime::select;
use crate::platform::runtime::time::{self, Instant};

/// The deadline of a call. `None`: it has none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline(Option<Instant>);

impl Deadline {
    /// The deadline of a call that starts now.
    pub(crate) fn after(timeout: Option<Duration>) -> Deadline {
        Deadline(timeout.and_then(|timeout| Instant::now().checked_add(timeout)))
    }

    pub(crate) fn remaining(self) -> Option<Duration> {
        self.0.map(|at| at - Instant::now())
    }

    async fn exceeded_by(self, grace: Duration) {
        match self.remaining() {
            Some(remaining) => time::sleep(remaining.saturating_add(grace)).await,
            None => pending().await,
        }
    }

    /// Cancels `work` at the deadline.
    pub(crate) async fn run<T>(
        self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        select! {
            result = work => result,
            () = self.exceeded_by(DEADLINE_GRACE) => Err(Error::DeadlineExceeded.into()),
        }
    }

    /// Ends a response stream with `DeadlineExceeded` at the deadline.
    pub(crate) fn limit(self, body: Body) -> Body {
        if self.0.is_none() {
            return body;
        }

        let mut open = Some((body, Box::pin(self.exceeded_by(DEADLINE_GRACE))));
        Body::from_stream(poll_fn(move |cx| {
            let Some((body, exceeded)) = &mut open else { return Poll::Ready(None) };
            let part = match exceeded.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(Some(BodyPart::End(Error::DeadlineExceeded.into()))),
                Poll::Pending => body.poll_part(cx),
            };
            if let Poll::Ready(Some(BodyPart::End(_))) = part {
                open = None;
            }
            part
        }))
    }

    /// Sends a response stream that [`limit`](Self::limit) has wrapped. A client that does not read
    /// cannot be sent the status, so its stream is reset a little later.
    pub(crate) async fn send(self, respond: Responder, body: Body) {
        select! {
            () = http2_stream::send(respond, grpc_response(body)) => {}
            () = self.exceeded_by(2 * DEADLINE_GRACE) => {}
        }
    }
}
