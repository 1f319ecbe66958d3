//! Submits unary calls to the node, for clients and for the server itself.

use std::rc::Rc;

use bytes::Bytes;
use norn_node::{CallId, Credentials, Error, Method, NodeInput};

use super::driver::EventLoop;
use super::pending_calls::Waiter;
use super::{CallContext, Core, UnaryResponder};
use crate::admission::fair_queue::Client;
use crate::platform::runtime::sync::oneshot;
use crate::telemetry::metrics::RequestInfo;

/// Cancels a call when its future is dropped.
struct CancelOnDrop<'a> {
    event_loop: &'a EventLoop,
    call_id: CallId,
    is_done: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.event_loop.remove_call(self.call_id);
            self.event_loop.enqueue(NodeInput::Cancel { id: self.call_id });
        }
    }
}

impl Core {
    /// Submits a request on behalf of the server itself. Request and response are encoded protobuf
    /// messages.
    pub(crate) async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.call_as(Credentials::Server, method, body).await
    }

    pub(crate) async fn call_as(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        self.call_in(by.into(), method, body, |_| {}).await
    }

    /// Submits a request, and waits for its response. `on_start` gets the ID of the call.
    pub(crate) async fn call_in(
        &self,
        context: CallContext,
        method: Method,
        body: Bytes,
        on_start: impl FnOnce(CallId),
    ) -> Result<Bytes, Error> {
        let (sender, receiver) = oneshot::channel();
        let client = self.clients.at(context.origin.address);
        let started = self.start_call(&client, context, method, body, Waiter::Task(sender));
        let Ok(call_id) = started else { return Err(Error::TooManyRequests) };
        on_start(call_id);

        let mut guard = CancelOnDrop { event_loop: &self.event_loop, call_id, is_done: false };
        let result = receiver.await;
        guard.is_done = true;
        result.unwrap_or(Err(Error::Stopped))
    }

    /// Registers a call, and queues it for the next turn. Returns the waiter if there are too many
    /// calls.
    fn start_call(
        &self,
        client: &Rc<Client>,
        context: CallContext,
        method: Method,
        body: Bytes,
        waiter: Waiter,
    ) -> Result<CallId, Waiter> {
        let CallContext { credentials, origin, deadline, span } = context;
        let caller = self.event_loop.effective_credentials(&credentials);
        let info = RequestInfo::new(method, &body).with_body(&body).with_caller(caller, origin);
        let call_id = self.event_loop.add_call(client, waiter, info, deadline)?;

        if let Some(span) = span
            && let Some(tracer) = self.observers.tracer()
        {
            tracer.track(call_id, *span);
        }
        self.event_loop.push(client, NodeInput::Call { id: call_id, method, body, credentials });
        Ok(call_id)
    }

    /// Submits a client request to the node. The turn that produces the result sends it through the
    /// responder.
    pub(crate) fn submit(
        &self,
        context: CallContext,
        method: Method,
        body: Bytes,
        response: UnaryResponder,
    ) {
        if self.is_removed() || self.availability.must_redirect(method) {
            response.redirect_to_other_member(&self.grpc_metrics);
            return;
        }

        let client = match response.respond.client() {
            Some(client) => Rc::clone(client),
            None => self.clients.at(context.origin.address),
        };
        match self.start_call(&client, context, method, body, Waiter::Client(response)) {
            Ok(_) => {}
            Err(Waiter::Client(response)) => {
                response.finish(&self.grpc_metrics, Err(Error::TooManyRequests.into()));
            }
            Err(Waiter::Task(_)) => unreachable!("the waiter is a client"),
        }
    }

    /// Whether any call or snapshot export is in progress.
    pub(crate) fn has_calls_in_flight(&self) -> bool {
        self.event_loop.has_calls()
            || self.large_reads.are_running()
            || self.with_node(|node| node.export_count()) > 0
    }

    /// Fails all pending client calls with `Error::Stopped`.
    pub(crate) fn fail_pending_calls(&self) {
        for waiter in self.event_loop.take_all_calls().into_waiters() {
            if let Waiter::Client(response) = waiter {
                response.finish(&self.grpc_metrics, Err(Error::Stopped.into()));
            }
        }
    }
}
