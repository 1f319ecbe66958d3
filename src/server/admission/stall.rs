//! Decides whether a client makes progress.

use std::time::Duration;

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client is stalled if it has not read or sent this many bytes during this many checks. That is
/// 26 kbit/s, and TCP retransmits after a pause of a few seconds at most.
const PROGRESS_BYTES: usize = 32 << 10;
const CHECKS_MAX: u32 = 10;

#[derive(Debug, Default)]
pub(crate) struct StallDetector {
    checks: u32,
    bytes: usize,
}

impl StallDetector {
    pub(super) fn on_transfer(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes >= PROGRESS_BYTES {
            *self = StallDetector::default();
        }
    }

    /// Called once per interval while the member waits for the client.
    /// Returns whether it is stalled.
    pub(super) fn check(&mut self) -> bool {
        self.checks = self.checks.saturating_add(1);
        self.checks >= CHECKS_MAX
    }
}
