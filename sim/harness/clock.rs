//! A machine's clock, with an offset and a rate of its own.

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub offset_ms: u64,
    /// How much it is too fast, in parts per million.
    pub ppm: i64,
}

impl Clock {
    /// What the clock shows at a simulated time.
    pub fn ms_at(self, now_us: u64) -> u64 {
        self.offset_ms + now_us * self.rate() / 1_000_000_000
    }

    /// Earliest simulated time, in microseconds, at which the clock shows `ms`.
    pub fn sim_time_of(self, ms: u64) -> u64 {
        (ms.saturating_sub(self.offset_ms) * 1_000_000_000).div_ceil(self.rate())
    }

    fn rate(self) -> u64 {
        (1_000_000 + self.ppm).cast_unsigned()
    }
}
