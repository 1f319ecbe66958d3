//! Waiting without a runtime: for a condition, a timeout, or a backoff.

use std::cell::{Ref, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::ports::Host;

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);

/// State that concurrent futures of one thread share, with a condition variable.
#[derive(Default)]
pub(crate) struct Shared<T> {
    value: RefCell<T>,
    waiters: RefCell<Vec<Waker>>,
}

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Shared<T> {
        Shared { value: RefCell::new(value), waiters: RefCell::default() }
    }

    pub(crate) fn read(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(&mut self.value.borrow_mut());
        for waiter in self.waiters.take() {
            waiter.wake();
        }
        result
    }

    pub(crate) async fn wait(&self, condition: impl Fn(&T) -> bool) {
        poll_fn(|cx| {
            if condition(&self.value.borrow()) {
                return Poll::Ready(());
            }

            let mut waiters = self.waiters.borrow_mut();
            if !waiters.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiters.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

/// Runs `work` until `interruption` completes. `None`: it was cancelled.
pub(crate) async fn unless<T>(
    interruption: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(work), pin!(interruption)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

/// Exponential backoff.
pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub(crate) fn up_to(max: Duration) -> Backoff {
        Backoff { next: INITIAL_BACKOFF, max }
    }

    pub(crate) async fn wait(&mut self, host: &dyn Host) {
        host.sleep(self.next).await;
        self.next = self.max.min(2 * self.next);
    }

    pub(crate) fn reset(&mut self) {
        self.next = INITIAL_BACKOFF;
    }
}
