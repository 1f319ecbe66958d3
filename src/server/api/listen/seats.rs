//! Connection limits. Connections above the limit wait in the kernel's accept queue.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::machine::runtime::sync::{Notify, Semaphore};
use crate::machine::runtime::time::Instant;
use crate::machine::runtime::{task, time};

/// Number of connections that may open or close before other tasks get to run, which takes 0.2 ms.
/// Otherwise thousands of clients reconnecting at once would delay heartbeats.
pub const DOORWAY_MAX: usize = 4;

/// Number of TLS connections that may open per [`RATE_INTERVAL`], and number that may close.
/// Thousands of clients may reconnect at once, which at full speed keeps this thread busy for a
/// quarter of a second. The scheduler then prefers other threads, and every client waits for
/// milliseconds. The limit costs no throughput: five thousand clients connect in two seconds with
/// or without it.
const SECURE_MAX: usize = 4;
const STEP: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub struct Seats {
    free: Cell<usize>,
    freed: Notify,
    doorway: Semaphore,
    /// Serializes the closing of TLS connections.
    exit: Semaphore,
    ending: Pace,
}

/// Limits how many connections pass per `RATE_INTERVAL`.
#[derive(Debug)]
pub struct Pace {
    began: Cell<Instant>,
    passed: Cell<usize>,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { began: Cell::new(Instant::now()), passed: Cell::new(0) }
    }
}

impl Pace {
    /// Waits for the next interval if this one's limit is reached.
    pub async fn keep(&self) {
        let now = Instant::now();
        if now - self.began.get() >= STEP {
            self.began.set(now);
            self.passed.set(0);
        }
        if self.passed.get() >= SECURE_MAX {
            // After this pause the interval is over, so the next caller starts a new one.
            time::sleep(STEP).await;
        }
        self.passed.set(self.passed.get() + 1);
    }
}

impl Seats {
    pub fn new(count: usize) -> Rc<Seats> {
        Rc::new(Seats {
            free: Cell::new(count),
            freed: Notify::new(),
            doorway: Semaphore::new(DOORWAY_MAX),
            exit: Semaphore::new(1),
            ending: Pace::default(),
        })
    }

    /// Waits for a connection permit.
    pub async fn take(self: &Rc<Seats>) -> Seat {
        while self.free.get() == 0 {
            self.freed.notified().await;
        }
        self.free.set(self.free.get() - 1);
        Seat(Rc::clone(self))
    }
}

/// The right to hold one connection. Dropping it releases the permit.
#[derive(Debug)]
pub struct Seat(Rc<Seats>);

impl Seat {
    /// Waits until this connection may open or close.
    pub async fn pass(&self) {
        // `acquire` fails only when the semaphore is closed, and this one never is.
        let _turn = self.0.doorway.acquire().await;
        task::yield_now().await;
    }

    /// Waits until a TLS connection may close. Opening connections do not wait for closing ones.
    pub async fn leave(&self) {
        let _turn = self.0.exit.acquire().await;
        self.0.ending.keep().await;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.free.set(self.0.free.get() + 1);
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_pass_in_a_step_than_may() {
        let passed = crate::machine::runtime::block_on(async {
            let (pace, began) = (Pace::default(), Instant::now());
            for _ in 0..5 * SECURE_MAX {
                pace.keep().await;
            }
            Instant::now() - began
        });
        assert!(passed.unwrap() >= 3 * STEP);
    }
}
