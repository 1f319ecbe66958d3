//! The follower's clocks: a wall clock whose jumps are counted, and a steady clock for ages.

use std::cell::Cell;
use std::time::Duration;

use crate::point::Timestamp;
use crate::ports::Host;

/// A smaller step is not a jump. Commit times are not more precise anyway.
pub(super) const STEP_MS_MAX: u64 = 1000;

/// One reading of the wall clock.
#[derive(Clone, Copy, Default)]
pub(super) struct Reading {
    pub time: Timestamp,
    /// The number of jumps since this process began. Only times with the same one are comparable.
    pub jumps: u64,
    /// The monotonic clock before and after the reading, between which the process may be paused.
    before: Duration,
    after: Duration,
}

impl Reading {
    /// An upper bound of the time since `earlier`. It takes both clocks, because the monotonic one
    /// stops while a machine is suspended.
    pub(crate) fn at_most_since(self, earlier: Reading) -> Duration {
        self.time.since(earlier.time).max(self.after.saturating_sub(earlier.before))
    }
}

#[derive(Default)]
pub(super) struct Clock {
    last: Cell<Option<Reading>>,
    /// A time on the steady clock, and on the monotonic one.
    steady: Cell<(u64, Duration)>,
}

impl Clock {
    pub(crate) fn read(&self, host: &dyn Host) -> Reading {
        let before = host.monotonic();
        let time = host.now();
        let after = host.monotonic();
        let mut reading = Reading { time, jumps: 0, before, after };

        if let Some(last) = self.last.get() {
            let step = Duration::from_millis(STEP_MS_MAX);
            let has_jumped = last.time.since(time) > step
                || time.since(last.time) + step < before.saturating_sub(last.after)
                || time.since(last.time) > after.saturating_sub(last.before) + step;
            reading.jumps = last.jumps + u64::from(has_jumped);
        }

        self.last.set(Some(reading));
        reading
    }

    pub(crate) fn steady_ms(&self, host: &dyn Host) -> u64 {
        let (origin, since) = self.steady.get();
        origin.saturating_add(host.monotonic().saturating_sub(since).as_millis() as u64)
    }

    /// Continues the steady clock of a log from a time that has passed on it.
    pub(crate) fn set_steady(&self, host: &dyn Host, steady_ms: u64) {
        self.steady.set((steady_ms.max(1), host.monotonic()));
    }
}
