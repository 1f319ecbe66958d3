//! Paces requests at a fixed rate.

use std::time::{Duration, Instant};

pub struct Pace {
    begin: Instant,
    per_second: f64,
    /// Number of requests so far.
    count: u64,
    /// Whether the next request is due but cannot be sent yet.
    is_held: bool,
}

impl Pace {
    pub fn new(begin: Instant, per_second: f64) -> Pace {
        Pace { begin, per_second, count: 0, is_held: false }
    }

    /// Returns the next request if it is due: its number, and the time from which its latency
    /// counts. Normally that is now, because a late timer is not the server's fault. If it could
    /// not be sent on time, its latency counts from when it was due.
    pub fn next(&mut self, now: Instant, has_room: bool) -> Option<(u64, Instant)> {
        let due =
            self.begin + Duration::from_secs_f64(self.count as f64 / self.per_second.max(1e-9));
        if due > now {
            return None;
        }
        if !has_room {
            self.is_held = true;
            return None;
        }
        let start = if self.is_held { due } else { now };
        // Requests after a delayed one count as delayed too, until one is on time again.
        self.is_held &= now.duration_since(due) > Duration::from_millis(2);
        self.count += 1;
        Some((self.count - 1, start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_found_no_room_waits_since_it_was_due() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut pace = Pace::new(begin, 100.0);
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
