//! The bounds on how slowly and how quickly the client may repeat a request.

use std::time::Duration;

use crate::components::protocols::Check;

/// The longest delay from a failure to its retry. An election takes about this long.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// A shorter delay between two attempts does not count as a pause.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The most attempts without a pause. That allows two rounds through the members, and a new token.
const BURST_MAX: u32 = 8;

/// Counts the attempts of one request since the last pause.
#[derive(Default)]
pub(super) struct Pace {
    last_attempt: Duration,
    burst: u32,
}

impl Pace {
    /// Records an attempt, and fails if the client should have paused before it.
    pub(super) fn check_attempt(&mut self, now: Duration) -> Check {
        let has_paused = now - self.last_attempt >= PAUSE_MIN;
        self.burst = if has_paused { 1 } else { self.burst + 1 };
        self.last_attempt = now;

        require!(self.burst <= BURST_MAX);
        Ok(())
    }
}
