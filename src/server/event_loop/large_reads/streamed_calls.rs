//! Unary calls of tasks that take a large response in parts instead of as a whole.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream;
use norn_node::{CallId, Error, Method};

use crate::connections::reply::{Body, BodyPart};
use crate::event_loop::{CallContext, Core};
use crate::platform::runtime::sync::mpsc;

/// The calls in flight. Each has the receiver of its large response once that response has begun.
#[derive(Default)]
pub(super) struct StreamedCalls(RefCell<BTreeMap<CallId, Option<mpsc::Receiver<BodyPart>>>>);

impl StreamedCalls {
    /// Begins a large response, if the caller takes it in parts. The call must then be completed.
    pub(super) fn begin(&self, call_id: CallId, capacity: usize) -> Option<mpsc::Sender<BodyPart>> {
        let mut calls = self.0.borrow_mut();
        let response = calls.get_mut(&call_id)?;
        let (sender, parts) = mpsc::channel(capacity);
        *response = Some(parts);
        Some(sender)
    }
}

pub(crate) enum UnaryResponse {
    Whole(Bytes),
    /// One gRPC frame in several parts, followed by the status.
    Parts(Body),
}

/// Removes a call from [`StreamedCalls`] when its caller is gone.
struct Registration<'a> {
    calls: &'a StreamedCalls,
    call_id: Cell<Option<CallId>>,
}

impl Registration<'_> {
    fn remove(&self) -> Option<mpsc::Receiver<BodyPart>> {
        self.calls.0.borrow_mut().remove(&self.call_id.take()?)?
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}

impl Core {
    /// Like [`call_in`](Self::call_in), but a large response is read only as it is consumed.
    pub(crate) async fn call_streamed(
        &self,
        context: CallContext,
        method: Method,
        body: Bytes,
    ) -> Result<UnaryResponse, Error> {
        let call = Registration { calls: &self.large_reads.streamed, call_id: Cell::new(None) };
        let register = |call_id| {
            call.call_id.set(Some(call_id));
            call.calls.0.borrow_mut().insert(call_id, None);
        };
        let response = self.call_in(context, method, body, register).await?;
        let Some(mut parts) = call.remove() else { return Ok(UnaryResponse::Whole(response)) };

        let mut is_first = true;
        let parts = stream::poll_fn(move |cx| {
            parts.poll_recv(cx).map(|part| match part {
                // Mark the first part, the length prefix, as a message, so that the metrics count
                // the response once.
                Some(BodyPart::Raw(prefix)) if is_first => {
                    is_first = false;
                    Some(BodyPart::Message(prefix))
                }
                part => part,
            })
        });
        Ok(UnaryResponse::Parts(Body::from_stream(parts)))
    }
}
