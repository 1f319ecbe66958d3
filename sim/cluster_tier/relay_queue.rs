//! The requests that wait for the [relay](super::relay), and the errors of those it has sent.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::Notify;

use crate::driver::calls::Call;

pub(super) enum Request {
    /// An operation, by its index in the history.
    Op(usize),
    Generated(Box<Call>),
    ChangeAddress,
    CloseIdleConnections,
    /// Keeps a session with this TTL, which has this number.
    Session(Duration, u64),
}

#[derive(Default)]
pub(super) struct Relay {
    queue: RefCell<Vec<(usize, Request)>>,
    queued: Notify,
    errors: RefCell<BTreeMap<usize, String>>,
}

impl Relay {
    pub(super) fn push(&self, node: usize, request: Request) {
        self.queue.borrow_mut().push((node, request));
        self.queued.notify_one();
    }

    /// Waits for requests, and returns them with their machines.
    pub(super) async fn take(&self) -> Vec<(usize, Request)> {
        self.queued.notified().await;
        self.queue.take()
    }

    pub(super) fn set_error(&self, op: usize, error: String) {
        self.errors.borrow_mut().insert(op, error);
    }

    pub(super) fn error_of(&self, op: usize) -> Option<String> {
        self.errors.borrow().get(&op).cloned()
    }
}
