//! The clock of one machine. It may be offset, drift, and jump forward.

use std::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// True time when the rate last changed, and the time that the clock showed then.
    from: Duration,
    shown: Duration,
    /// How much the clock is too fast, in parts per million.
    ppm: i64,
    /// Difference between the wall clock, which counts from 1970, and this one.
    wall: Duration,
}

const MILLION: u128 = 1_000_000;

impl Clock {
    pub fn new(shown: Duration, ppm: i64, wall: Duration) -> Clock {
        Clock { from: Duration::ZERO, shown, ppm, wall }
    }

    fn rate(&self) -> u128 {
        MILLION.saturating_add_signed(self.ppm.into())
    }

    /// The time that the clock shows at a true time.
    pub fn at(&self, now: Duration) -> Duration {
        let since = now.saturating_sub(self.from).as_nanos();
        self.shown + nanos(since * self.rate() / MILLION)
    }

    /// The first true time at which the clock shows this, if it does not jump before.
    pub(crate) fn true_time_of(&self, shown: Duration) -> Duration {
        let left = shown.saturating_sub(self.shown).as_nanos();
        self.from + nanos((left * MILLION).div_ceil(self.rate().max(1)))
    }

    pub(crate) fn wall_at(&self, now: Duration) -> Duration {
        self.wall + self.at(now)
    }

    pub(crate) fn set_rate(&mut self, now: Duration, ppm: i64) {
        self.shown = self.at(now);
        self.from = now;
        self.ppm = ppm;
    }

    pub(crate) fn set_back(&mut self, by: Duration) {
        self.wall = self.wall.saturating_sub(by);
    }

    pub(crate) fn jump(&mut self, now: Duration, by: Duration) {
        self.set_rate(now, self.ppm);
        self.shown += by;
    }
}

fn nanos(count: u128) -> Duration {
    Duration::from_nanos(u64::try_from(count).unwrap_or(u64::MAX))
}
