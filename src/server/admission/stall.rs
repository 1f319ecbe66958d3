//! Decides whether a client makes progress.

use std::time::Duration;

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client is stalled if it has not read or sent this many bytes during this many checks. That is
/// 26 kbit/s, and TCP retransmits after a pause of a few seconds at most.
pub(super) const PROGRESS_BYTES: usize = 32 << 10;
pub(super) const CHECKS_MAX: u32 = 10;
/// Limit of a socket's unsent bytes. The kernel wakes a writer when half of them are sent. Without
/// this limit, the buffer grows to megabytes, and a client that reads 100 kB/s shows no progress.
pub(crate) const KERNEL_UNSENT_BYTES: u32 = 2 * PROGRESS_BYTES as u32;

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

    /// Returns whether the client is stalled. Call this once per interval while the member waits
    /// for the client.
    pub(super) fn check(&mut self) -> bool {
        self.checks = self.checks.saturating_add(1);
        self.checks >= CHECKS_MAX
    }
}
