//! The rate of client requests, by which background work is paced.

use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::Time;

/// Length of the windows in which requests are counted.
const WINDOW_MS: u64 = 100;
/// Requests per window from which a node is under load. They use about a tenth of its thread.
const LOADED_REQUESTS: Knob<u64> = Knob::new(1_000, 1..=10);

/// Counts client requests in the current window and the one before.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RequestRate {
    /// Number of the window of the last request.
    window: u64,
    current: u64,
    previous: u64,
}

impl RequestRate {
    pub(crate) fn record(&mut self, now: Time, requests: u64) {
        *self = self.at(now);
        self.current += requests;
    }

    pub(crate) fn is_under_load(self, now: Time) -> bool {
        // Scaling rounds down, so 1 remains 1 only at the full load.
        self.scale(now, 1) == 1
    }

    /// `value` under load, and proportionally less otherwise.
    pub(crate) fn scale(self, now: Time, value: u64) -> u64 {
        let RequestRate { current, previous, .. } = self.at(now);
        let loaded = LOADED_REQUESTS.get();
        value.saturating_mul(current.max(previous).min(loaded)) / loaded
    }

    /// The counts as of `now`, which may be in a later window.
    fn at(self, now: Time) -> RequestRate {
        let window = now.ms / WINDOW_MS;
        debug_assert!(window >= self.window, "time has gone back to {now:?}");

        match window - self.window {
            0 => self,
            1 => RequestRate { window, current: 0, previous: self.current },
            _ => RequestRate { window, current: 0, previous: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_follows_the_load_of_two_windows() {
        let mut rate = RequestRate::default();
        let start = Time::default();

        rate.record(start, 250);
        assert_eq!((rate.scale(start, 8), rate.is_under_load(start)), (2, false));

        rate.record(start + 99, 5_000);
        assert_eq!((rate.scale(start + 199, 8), rate.is_under_load(start + 199)), (8, true));

        rate.record(start + 199, 500);
        assert_eq!([200, 300].map(|ms| rate.scale(start + ms, 8)), [4, 0]);
    }
}
