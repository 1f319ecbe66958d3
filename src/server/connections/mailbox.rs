//! A batching channel between two threads. Everything that a thread sends before it goes idle is
//! delivered together, because waking the other thread costs as much as serving several requests.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time;

/// Messages that the receiving thread has not taken yet.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    messages: Mutex<Vec<T>>,
    arrived: Notify,
    /// Whether the sender is gone.
    is_closed: AtomicBool,
}

impl<T> Mailbox<T> {
    pub(crate) fn new() -> Arc<Mailbox<T>> {
        let is_closed = AtomicBool::new(false);
        Arc::new(Mailbox { messages: Mutex::default(), arrived: Notify::new(), is_closed })
    }

    /// Waits for messages and moves them into `batch`. Returns false when the channel is closed.
    pub(crate) async fn recv_batch(&self, batch: &mut Vec<T>) -> bool {
        loop {
            std::mem::swap(
                batch,
                &mut self.messages.lock().unwrap_or_else(PoisonError::into_inner),
            );

            if !batch.is_empty() {
                return true;
            }
            if self.is_closed.load(Ordering::Acquire) {
                return false;
            }
            self.arrived.notified().await;
            time::between_threads().await;
        }
    }
}

/// The sending half, which batches this thread's messages.
#[derive(Debug)]
pub(crate) struct BatchSender<T> {
    messages: RefCell<Vec<T>>,
    /// Messages that wait for the next delivery.
    deferred: RefCell<Vec<T>>,
    written: Notify,
    mailbox: Arc<Mailbox<T>>,
    /// Number of deliveries so far.
    deliveries: Cell<u64>,
}

impl<T> Drop for BatchSender<T> {
    fn drop(&mut self) {
        self.mailbox.is_closed.store(true, Ordering::Release);
        self.mailbox.arrived.notify_one();
    }
}

impl<T> BatchSender<T> {
    pub(crate) fn new(mailbox: Arc<Mailbox<T>>) -> BatchSender<T> {
        BatchSender {
            messages: RefCell::default(),
            deferred: RefCell::default(),
            written: Notify::new(),
            mailbox,
            deliveries: Cell::new(0),
        }
    }

    pub(crate) fn send(&self, message: T) {
        let mut messages = self.messages.borrow_mut();
        messages.push(message);
        if messages.len() == 1 {
            self.written.notify_one();
        }
    }

    /// Queues a message without waking the other thread. It is delivered with the next message that
    /// is sent, or after [`flush`](Self::flush).
    pub(crate) fn send_later(&self, message: T) {
        self.deferred.borrow_mut().push(message);
    }

    /// Delivers the deferred messages.
    pub(crate) fn flush(&self) {
        if !self.deferred.borrow().is_empty() {
            self.written.notify_one();
        }
    }

    /// Number of deliveries so far. The other thread has not seen anything that was sent since the
    /// last delivery.
    pub(crate) fn delivery_count(&self) -> u64 {
        self.deliveries.get()
    }

    /// Delivers batches to the other thread. The first message wakes this task, which runs after
    /// all tasks that were already ready, so their messages join the batch.
    pub(crate) async fn run(&self) {
        loop {
            self.written.notified().await;
            let mut messages = self.messages.borrow_mut();
            let mut waiting = self.mailbox.messages.lock().unwrap_or_else(PoisonError::into_inner);
            self.deliveries.set(self.deliveries.get() + 1);

            // The receiver has already been notified of any messages that are still waiting.
            let is_first = waiting.is_empty();
            waiting.append(&mut messages);
            waiting.append(&mut self.deferred.borrow_mut());
            drop(waiting);

            if is_first {
                self.mailbox.arrived.notify_one();
            }
        }
    }
}
