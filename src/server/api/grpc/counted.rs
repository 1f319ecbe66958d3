//! Metrics of gRPC streams.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use crate::connections::reply::{Body, Part, frame_lengths};
use crate::members::core::Core;
use crate::telemetry::metrics::Started;

/// A response stream that records metrics for its messages and its end.
pub struct Counted {
    core: Rc<Core>,
    /// `None`: the stream has ended.
    call: Option<Started>,
    body: Body,
}

impl Stream for Counted {
    type Item = Part;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Part>> {
        let part = ready!(self.body.poll_part(cx));
        match (&part, self.call) {
            (Some(Part::Message(frames)), Some(call)) => {
                let mut metrics = self.core.grpc_metrics.borrow_mut();
                frame_lengths(frames).for_each(|len| metrics.sent(call.route, len));
            }
            (Some(Part::End(status)), Some(_)) => self.end(status.code),
            _ => {}
        }
        Poll::Ready(part)
    }
}

impl Counted {
    pub fn body(core: Rc<Core>, call: Started, body: Body) -> Body {
        Body::pulled(Counted { core, call: Some(call), body })
    }

    fn end(&mut self, code: u8) {
        if let Some(call) = self.call.take() {
            self.core.grpc_metrics.borrow_mut().handled(call, code);
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        // The client cancelled before the end.
        self.end(norn_node::Code::Canceled as u8);
    }
}
