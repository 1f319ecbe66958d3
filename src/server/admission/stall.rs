//! Evicts a client that makes no progress while others wait for what it holds: memory, or the
//! revisions that a compaction is to remove.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::account::Account;
use super::budget::{Action, SHARE_MIN, Use};
use crate::platform::runtime::time;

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

    /// Called once per interval while the member waits for the client. Returns whether it is
    /// evicted.
    pub(super) fn check(&mut self, account: &Account) -> bool {
        self.checks = self.checks.saturating_add(1);
        if self.checks < CHECKS_MAX {
            return false;
        }
        if account.held.sum() >= SHARE_MIN.get() && account.budget.is_exhausted() {
            let is_upload = account.uploads.load(Relaxed) > 0;
            account.report(Action::Close, if is_upload { Use::Uploads } else { Use::Responses });
            return true;
        }
        let blocks_compaction = account.blocked_compactions.load(Relaxed) > 0;
        if blocks_compaction {
            account.evict("closed a stalled connection because a compaction waits for it");
        }
        blocks_compaction
    }
}

impl Account {
    /// Closes the client's HTTP/2 connection.
    pub(crate) fn evict(&self, reason: &'static str) {
        if let (false, Some(log)) = (self.is_evicted.swap(true, Relaxed), &self.budget.log) {
            let remote = self.remote.map(|remote| remote.to_string()).unwrap_or_default();
            self.budget.count(Action::Close);
            log.warn(reason, &[("remote", (&remote).into())]);
        }
    }

    /// Resolves when an HTTP/1.1 connection must be closed. Drop it when the client reads.
    pub(crate) async fn wait_for_eviction(&self) {
        let mut stall = StallDetector::default();
        loop {
            time::sleep(CHECK_INTERVAL).await;
            if stall.check(self) {
                return;
            }
        }
    }
}
