//! The event loop's table of pending calls.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{CallId, Method, Time};

use super::EventLoop;
use crate::admission::fair_queue::Client;
use crate::event_loop::clients::UNRESERVED_RESPONSE_BYTES;
use crate::event_loop::pending_calls::{self, PendingCalls, Waiter};
use crate::telemetry::metrics::RequestInfo;

impl EventLoop {
    /// The memory to reserve for a call's response. Returns `None` if the response is small, or is
    /// read in chunks.
    pub(crate) fn response_reservation(&self, method: Method, request: &[u8]) -> Option<usize> {
        if matches!(method, Method::Range | Method::Put | Method::Txn) {
            return None;
        }

        let bytes = self.node.read(|node| node.whole_response_bytes(method, request));
        (bytes > UNRESERVED_RESPONSE_BYTES.get()).then_some(bytes)
    }

    /// The node's time by which a client that waits for `timeout` from now has given up.
    pub(crate) fn client_deadline(&self, timeout: Duration) -> Time {
        pending_calls::client_deadline(self.started.elapsed(), timeout)
    }

    /// Registers a call of a connection. Returns the waiter if there are too many calls.
    pub(in crate::event_loop) fn add_call(
        &self,
        client: &Rc<Client>,
        waiter: Waiter,
        info: RequestInfo,
        deadline: Option<Time>,
    ) -> Result<CallId, Waiter> {
        let call = client.begin_call();
        self.outputs.borrow_mut().calls.add(Some(call), waiter, info, deadline)
    }

    /// Forgets a call whose caller is gone. Its result is then discarded.
    pub(in crate::event_loop) fn remove_call(&self, call_id: CallId) {
        self.outputs.borrow_mut().calls.take(call_id);
    }

    pub(in crate::event_loop) fn has_calls(&self) -> bool {
        !self.outputs.borrow().calls.is_empty()
    }

    pub(crate) fn has_call_of(&self, method: Method) -> bool {
        self.outputs.borrow().calls.has_call_of(method)
    }

    pub(in crate::event_loop) fn take_all_calls(&self) -> PendingCalls {
        self.outputs.borrow_mut().calls.take_all()
    }
}
