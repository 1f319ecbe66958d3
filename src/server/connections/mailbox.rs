//! A batching channel between two threads. Everything that a thread sends before it goes idle is
//! delivered together, because waking the other thread costs as much as serving several requests.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::machine::runtime::sync::Notify;
use crate::machine::runtime::time;

/// Messages that the receiving thread has not taken yet.
#[derive(Debug)]
pub struct Mailbox<T> {
    letters: Mutex<Vec<T>>,
    came: Notify,
    /// Whether the sender is gone.
    is_closed: AtomicBool,
}

impl<T> Mailbox<T> {
    pub fn new() -> Arc<Mailbox<T>> {
        let is_closed = AtomicBool::new(false);
        Arc::new(Mailbox { letters: Mutex::default(), came: Notify::new(), is_closed })
    }

    /// Waits for messages and moves them into `batch`. Returns false when the channel is closed.
    pub async fn take(&self, batch: &mut Vec<T>) -> bool {
        loop {
            std::mem::swap(batch, &mut self.letters.lock().unwrap_or_else(PoisonError::into_inner));
            if !batch.is_empty() {
                return true;
            }
            if self.is_closed.load(Ordering::Acquire) {
                return false;
            }
            self.came.notified().await;
            time::between_threads().await;
        }
    }
}

/// The sending half, which batches this thread's messages.
#[derive(Debug)]
pub struct Post<T> {
    letters: RefCell<Vec<T>>,
    /// Messages that wait for the next delivery.
    later: RefCell<Vec<T>>,
    written: Notify,
    mailbox: Arc<Mailbox<T>>,
    /// Number of deliveries so far.
    carried: Cell<u64>,
}

impl<T> Drop for Post<T> {
    fn drop(&mut self) {
        self.mailbox.is_closed.store(true, Ordering::Release);
        self.mailbox.came.notify_one();
    }
}

impl<T> Post<T> {
    pub fn new(mailbox: Arc<Mailbox<T>>) -> Post<T> {
        Post {
            letters: RefCell::default(),
            later: RefCell::default(),
            written: Notify::new(),
            mailbox,
            carried: Cell::new(0),
        }
    }

    pub fn send(&self, letter: T) {
        let mut letters = self.letters.borrow_mut();
        letters.push(letter);
        if letters.len() == 1 {
            self.written.notify_one();
        }
    }

    /// Queues a message without waking the other thread. It goes with the next one sent, or with
    /// [`flush`](Self::flush).
    pub fn send_later(&self, letter: T) {
        self.later.borrow_mut().push(letter);
    }

    /// Delivers the deferred messages.
    pub fn flush(&self) {
        if !self.later.borrow().is_empty() {
            self.written.notify_one();
        }
    }

    /// Number of deliveries so far. The other thread has not seen anything sent since the last one.
    pub fn carried(&self) -> u64 {
        self.carried.get()
    }

    /// Delivers batches to the other thread. The first message wakes this task, which runs after
    /// all tasks that were already ready, so their messages join the batch.
    pub async fn carry(&self) {
        loop {
            self.written.notified().await;
            let mut letters = self.letters.borrow_mut();
            let mut waiting = self.mailbox.letters.lock().unwrap_or_else(PoisonError::into_inner);
            self.carried.set(self.carried.get() + 1);
            let is_first = waiting.is_empty();
            waiting.append(&mut letters);
            waiting.append(&mut self.later.borrow_mut());
            drop(waiting);
            if is_first {
                self.mailbox.came.notify_one();
            }
        }
    }
}
