//! Submits unary calls to the node, for clients and for the server itself.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{CallId, Credentials, Error, Method, NodeInput, Time};

use super::pending_calls::{self, Waiter};
use super::{CallContext, Core, UnaryResponder};
use crate::admission::fair_queue::Client;
use crate::platform::runtime::sync::oneshot;
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::spans;

/// Cancels a call when its future is dropped.
struct CancelOnDrop<'a> {
    core: &'a Core,
    call_id: CallId,
    is_done: bool,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.core.event_loop.outputs.borrow_mut().calls.take(self.call_id);
            self.core.enqueue(NodeInput::Cancel { id: self.call_id });
        }
    }
}

impl Core {
    /// Submits a request on behalf of the server itself. Request and response are encoded protobuf
    /// messages.
    pub async fn call(&self, method: Method, body: Bytes) -> Result<Bytes, Error> {
        self.call_as(Credentials::Server, method, body).await
    }

    pub async fn call_as(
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
        CallContext { credentials, origin }: CallContext,
        method: Method,
        body: Bytes,
        on_start: impl FnOnce(CallId),
    ) -> Result<Bytes, Error> {
        let (sender, receiver) = oneshot::channel();
        let info =
            RequestInfo::new(method, &body).with_body(&body).with_caller(&credentials, origin);
        let client = self.client_at(info.remote());
        let added = self.add_call(&client, Waiter::Task(sender), info, None);
        let Ok(call_id) = added else { return Err(Error::TooManyRequests) };
        on_start(call_id);
        let mut guard = CancelOnDrop { core: self, call_id, is_done: false };
        self.input_from(&client, NodeInput::Call { id: call_id, method, body, credentials });
        let result = receiver.await;
        guard.is_done = true;
        result.unwrap_or(Err(Error::Stopped))
    }

    /// Registers a call, unless there are too many.
    pub(super) fn add_call(
        &self,
        client: &Rc<Client>,
        waiter: Waiter,
        info: RequestInfo,
        deadline: Option<Time>,
    ) -> Result<CallId, Waiter> {
        self.event_loop.outputs.borrow_mut().calls.add_for(
            Some(client.begin_call()),
            waiter,
            info,
            deadline,
        )
    }

    /// Submits a client request to the node. The turn that produces the result sends it through the
    /// responder. The client gets an error after `timeout`.
    pub fn submit(
        &self,
        by: Credentials,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        response: UnaryResponder,
    ) {
        self.submit_in(by.into(), method, body, timeout, response, None);
    }

    /// Like [`submit`](Self::submit). `span` is set if the call is traced.
    pub(crate) fn submit_in(
        &self,
        CallContext { credentials, origin }: CallContext,
        method: Method,
        body: Bytes,
        timeout: Option<Duration>,
        response: UnaryResponder,
        span: Option<spans::SampledRequest>,
    ) {
        let remote = origin.address;
        if self.is_removed() || self.must_redirect(method) {
            return response.redirect_to_other_member(&self.grpc_metrics);
        }
        let deadline = timeout
            .map(|after| pending_calls::client_deadline(self.event_loop.started.elapsed(), after));
        let info =
            RequestInfo::new(method, &body).with_body(&body).with_caller(&credentials, origin);
        let client = response.respond.client().cloned().unwrap_or_else(|| self.client_at(remote));
        let added = self.add_call(&client, Waiter::Client(response), info, deadline);
        match added {
            Ok(call_id) => {
                if let (Some(telemetry), Some(request)) = (self.telemetry(), span) {
                    telemetry.track(call_id, request);
                }
                self.input_from(
                    &client,
                    NodeInput::Call { id: call_id, method, body, credentials },
                );
            }
            Err(Waiter::Client(response)) => {
                response.finish(&self.grpc_metrics, Err(Error::TooManyRequests.into()));
            }
            Err(Waiter::Task(_)) => unreachable!("it was a client"),
        }
    }

    /// Whether any call or snapshot export is in progress.
    pub fn has_calls_in_flight(&self) -> bool {
        !self.event_loop.outputs.borrow().calls.is_empty()
            || self.chunked_reads.are_running()
            || self.with_node(|node| node.export_count()) > 0
    }

    /// Fails all pending client calls with `Error::Stopped`.
    pub fn fail_pending_calls(&self) {
        let calls = self.event_loop.outputs.borrow_mut().calls.take_all();
        for waiter in calls.into_waiters() {
            if let Waiter::Client(response) = waiter {
                response.finish(&self.grpc_metrics, Err(Error::Stopped.into()));
            }
        }
    }
}
