//! Letters between two threads. All that a thread writes before it rests travel together, because waking the other thread costs as much as serving
//! several requests.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::machine::runtime::sync::Notify;
use crate::machine::runtime::time;

/// Letters that the other thread has not taken.
#[derive(Debug)]
pub struct Mailbox<T> {
    letters: Mutex<Vec<T>>,
    came: Notify,
    /// Whether the other thread sends no more.
    is_closed: AtomicBool,
}

impl<T> Mailbox<T> {
    pub fn new() -> Arc<Mailbox<T>> {
        let is_closed = AtomicBool::new(false);
        Arc::new(Mailbox { letters: Mutex::default(), came: Notify::new(), is_closed })
    }

    /// Waits for letters, and moves them into `batch`. Returns false when there will be none.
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

/// Collects the letters of this thread.
#[derive(Debug)]
pub struct Post<T> {
    letters: RefCell<Vec<T>>,
    /// Letters that wait until others are carried.
    later: RefCell<Vec<T>>,
    written: Notify,
    mailbox: Arc<Mailbox<T>>,
    /// Number of times that letters were carried.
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

    /// Writes a letter for which the other thread need not be woken. It goes with the next that is sent, or with [`flush`](Self::flush).
    pub fn send_later(&self, letter: T) {
        self.later.borrow_mut().push(letter);
    }

    /// Sends the letters that have waited for others.
    pub fn flush(&self) {
        if !self.later.borrow().is_empty() {
            self.written.notify_one();
        }
    }

    /// Number of times that letters were carried: the other thread has seen nothing that was written since the last time.
    pub fn carried(&self) -> u64 {
        self.carried.get()
    }

    /// Carries letters to the other thread. This task is woken by the first letter, and runs after all tasks that were ready before. So their letters
    /// go with it.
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
