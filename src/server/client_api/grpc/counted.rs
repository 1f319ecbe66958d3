//! Metrics of calls that may end by being dropped.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use crate::connections::reply::{Body, BodyPart, frame_lengths};
use crate::event_loop::Core;
use crate::telemetry::metrics::StartedCall;
use crate::telemetry::spans::CallSpan;

/// Counts a call as cancelled, unless it is disarmed first.
pub(super) struct CancelOnDrop<'a> {
    core: &'a Core,
    call: Option<StartedCall>,
}

impl CancelOnDrop<'_> {
    pub(super) fn new(core: &Core, call: StartedCall) -> CancelOnDrop<'_> {
        CancelOnDrop { core, call: Some(call) }
    }

    pub(super) fn disarm(mut self) {
        self.call = None;
    }
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            let mut metrics = self.core.grpc_metrics.borrow_mut();
            metrics.record_handled(call, norn_node::Code::Canceled as u8);
        }
    }
}

/// A response stream that records metrics for its messages and its end.
pub(crate) struct MeteredStream {
    core: Rc<Core>,
    /// `None`: the stream has ended.
    call: Option<StartedCall>,
    body: Body,
    span: Option<CallSpan>,
}

impl Stream for MeteredStream {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        let part = ready!(self.body.poll_part(cx));
        match (&part, self.call) {
            (Some(BodyPart::Message(frames)), Some(call)) => {
                let mut metrics = self.core.grpc_metrics.borrow_mut();
                for len in frame_lengths(frames) {
                    metrics.record_sent(call.route, len);
                }
            }
            (Some(BodyPart::End(status)), Some(_)) => self.end(status.code),
            _ => {}
        }
        Poll::Ready(part)
    }
}

impl MeteredStream {
    pub(crate) fn body(
        core: Rc<Core>,
        call: StartedCall,
        body: Body,
        span: Option<CallSpan>,
    ) -> Body {
        Body::from_stream(MeteredStream { core, call: Some(call), body, span })
    }

    fn end(&mut self, code: u8) {
        if let Some(call) = self.call.take() {
            self.core.grpc_metrics.borrow_mut().record_handled(call, code);
            if let Some(span) = self.span.take() {
                span.set_code(code);
            }
        }
    }
}

impl Drop for MeteredStream {
    fn drop(&mut self) {
        // The client cancelled before the end.
        self.end(norn_node::Code::Canceled as u8);
    }
}
