//! The responses that a shared upstream stream has received for one of its watches.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use norn_knobs::Knob;
use norn_proto::etcdserverpb::WatchResponse;

use crate::connections::reply::Status;
use crate::platform::runtime::sync::Notify;

/// Size from which an inbox is full. A stream cannot wait for one of its watches.
const FULL_BYTES: Knob<usize> = Knob::new(4 << 20, 200..=4_000);

#[derive(Default)]
pub(crate) struct WatchInbox {
    /// Each response with its encoded length.
    responses: RefCell<VecDeque<(WatchResponse, usize)>>,
    bytes: Cell<usize>,
    /// Why the watch should move to another stream.
    interruption: RefCell<Option<Status>>,
    /// Whether no more responses arrive. A member that is only avoided may still send some.
    is_closed: Cell<bool>,
    /// Whether the watch has received so much that it delays the others on its stream.
    pub is_busy: Cell<bool>,
    changed: Notify,
}

impl WatchInbox {
    pub(crate) fn push(&self, response: WatchResponse, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
        self.responses.borrow_mut().push_back((response, bytes));
        self.changed.notify_one();
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.get() >= FULL_BYTES.get()
    }

    /// Makes [`next`](Self::next) fail after the queued responses.
    pub(crate) fn interrupt(&self, status: Status) {
        self.interruption.replace(Some(status));
        self.changed.notify_one();
    }

    /// Makes every read fail after the queued responses.
    pub(crate) fn close(&self, status: Status) {
        self.is_closed.set(true);
        self.interrupt(status);
    }

    /// Waits for the next response. Cancel safe.
    pub(crate) async fn next(&self) -> Result<WatchResponse, Status> {
        self.next_unless(|| true).await
    }

    /// Like [`next`](Self::next), but goes on after an interruption until the inbox is closed.
    pub(crate) async fn next_until_closed(&self) -> Result<WatchResponse, Status> {
        self.next_unless(|| self.is_closed.get()).await
    }

    async fn next_unless(&self, gives_up: impl Fn() -> bool) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.pop() {
                return Ok(response);
            }
            if let Some(status) = self.interruption.borrow().clone().filter(|_| gives_up()) {
                return Err(status);
            }
            self.changed.notified().await;
        }
    }

    fn pop(&self) -> Option<WatchResponse> {
        let mut responses = self.responses.borrow_mut();
        let (response, bytes) = responses.pop_front()?;
        self.bytes.set(self.bytes.get() - bytes);

        // Most watches are idle, and need no buffer.
        if responses.is_empty() {
            responses.shrink_to_fit();
        }
        Some(response)
    }
}
