//! Connection limits. Connections above the limit wait in the kernel's accept queue.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::platform::runtime::sync::{Notify, Semaphore};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{task, time};

/// Number of connections that may open or close before other tasks get to run, which takes 0.2 ms.
/// Otherwise thousands of clients reconnecting at once would delay heartbeats.
pub(crate) const ACCEPT_BATCH_MAX: usize = 4;

/// Number of TLS connections that may open per [`RATE_INTERVAL`], and number that may close.
/// Thousands of clients may reconnect at once, which at full speed keeps this thread busy for a
/// quarter of a second. The scheduler then prefers other threads, and every client waits for
/// milliseconds. The limit costs no throughput: five thousand clients connect in two seconds with
/// or without it.
const TLS_CONNECTIONS_PER_INTERVAL: usize = 4;
const RATE_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    capacity: usize,
    free: Cell<usize>,
    freed: Notify,
    batch: Semaphore,
    /// Serializes the closing of TLS connections.
    closing: Semaphore,
    close_rate: RateLimiter,
}

/// Limits how many connections pass per `RATE_INTERVAL`.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    began: Cell<Instant>,
    passed: Cell<usize>,
}

impl Default for RateLimiter {
    fn default() -> RateLimiter {
        RateLimiter { began: Cell::new(Instant::now()), passed: Cell::new(0) }
    }
}

impl RateLimiter {
    /// Waits for the next interval if the limit of the current interval is reached.
    pub(crate) async fn throttle(&self) {
        let now = Instant::now();
        if now - self.began.get() >= RATE_INTERVAL {
            self.began.set(now);
            self.passed.set(0);
        }

        if self.passed.get() >= TLS_CONNECTIONS_PER_INTERVAL {
            // After this pause the interval is over, so the next caller starts a new one.
            time::sleep(RATE_INTERVAL).await;
        }
        self.passed.set(self.passed.get() + 1);
    }
}

impl ConnectionLimiter {
    pub(crate) fn new(count: usize) -> Rc<ConnectionLimiter> {
        Rc::new(ConnectionLimiter {
            capacity: count,
            free: Cell::new(count),
            freed: Notify::new(),
            batch: Semaphore::new(ACCEPT_BATCH_MAX),
            closing: Semaphore::new(1),
            close_rate: RateLimiter::default(),
        })
    }

    /// Waits for a connection permit.
    pub(crate) async fn acquire(self: &Rc<ConnectionLimiter>) -> Permit {
        while self.free.get() == 0 {
            self.freed.notified().await;
        }
        self.free.set(self.free.get() - 1);
        Permit(Rc::clone(self))
    }
}

/// The right to hold one connection. Dropping it releases the permit.
#[derive(Debug)]
pub(crate) struct Permit(Rc<ConnectionLimiter>);

impl Permit {
    /// Whether more than half of the limiter's permits are in use.
    pub(crate) fn is_scarce(&self) -> bool {
        self.0.free.get() < self.0.capacity / 2
    }

    /// Waits until this connection may open or close.
    pub(crate) async fn wait_for_batch_slot(&self) {
        // `acquire` fails only when the semaphore is closed, and this one never is.
        let _turn = self.0.batch.acquire().await;
        task::yield_now().await;
    }

    /// Waits until a TLS connection may close. Opening connections do not wait for closing ones.
    pub(crate) async fn throttle_tls_close(&self) {
        let _turn = self.0.closing.acquire().await;
        self.0.close_rate.throttle().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.free.set(self.0.free.get() + 1);
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_spreads_connections_over_intervals() {
        let passed = crate::platform::runtime::block_on(async {
            let limiter = RateLimiter::default();
            let began = Instant::now();
            for _ in 0..5 * TLS_CONNECTIONS_PER_INTERVAL {
                limiter.throttle().await;
            }
            Instant::now() - began
        });
        assert!(passed.unwrap() >= 3 * RATE_INTERVAL);
    }
}
