//! Paces requests at a fixed rate.

use std::time::{Duration, Instant};

pub(crate) struct Pacer {
    begin: Instant,
    per_second: f64,
    /// Number of requests so far.
    count: u64,
    /// Whether the next request is due but cannot be sent yet.
    is_backlogged: bool,
}

impl Pacer {
    pub(crate) fn new(begin: Instant, per_second: f64) -> Pacer {
        Pacer { begin, per_second, count: 0, is_backlogged: false }
    }

    /// Returns the next request if it is due: its number, and the time from which its latency
    /// counts. Normally that is now, because a late timer is not the server's fault. If it could
    /// not be sent on time, its latency counts from when it was due.
    pub(crate) fn next(&mut self, now: Instant, can_send: bool) -> Option<(u64, Instant)> {
        let due =
            self.begin + Duration::from_secs_f64(self.count as f64 / self.per_second.max(1e-9));
        if due > now {
            return None;
        }
        if !can_send {
            self.is_backlogged = true;
            return None;
        }
        let start = if self.is_backlogged { due } else { now };
        // Requests after a delayed one count as delayed too, until one is on time again.
        self.is_backlogged &= now.duration_since(due) > Duration::from_millis(2);
        self.count += 1;
        Some((self.count - 1, start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_request_counts_latency_from_due_time() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut pace = Pacer::new(begin, 100.0);
        assert_eq!(pace.next(at(1), true), Some((0, at(1))));
        assert_eq!(pace.next(at(9), true), None);
        assert_eq!(pace.next(at(11), true), Some((1, at(11))));
        assert_eq!(pace.next(at(20), false), None);
        assert_eq!(pace.next(at(45), true), Some((2, at(20))));
        assert_eq!(pace.next(at(45), true), Some((3, at(30))));
        assert_eq!(pace.next(at(45), true), Some((4, at(40))));
        assert_eq!(pace.next(at(45), true), None);
        assert_eq!(pace.next(at(50), true), Some((5, at(50))));
    }
}
