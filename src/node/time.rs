//! Time as an input: monotonic milliseconds since an arbitrary epoch before the node started.

use std::ops::{Add, Sub};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    pub ms: u64,
}

impl Time {
    pub const fn from_ms(ms: u64) -> Time {
        Time { ms }
    }

    /// Milliseconds from `earlier` to this time. 0 if `earlier` is later.
    pub fn since(self, earlier: Time) -> u64 {
        self.ms.saturating_sub(earlier.ms)
    }
}

impl Add<u64> for Time {
    type Output = Time;

    fn add(self, ms: u64) -> Time {
        Time { ms: self.ms.saturating_add(ms) }
    }
}

impl Sub<u64> for Time {
    type Output = Time;

    fn sub(self, ms: u64) -> Time {
        Time { ms: self.ms.saturating_sub(ms) }
    }
}
