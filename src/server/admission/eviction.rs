//! Evicts a client that makes no progress while others wait for the memory that it holds.

use std::sync::atomic::Ordering::Relaxed;

use super::account::Account;
use super::budget::{Action, SHARE_MIN, Use};
use super::stall::{CHECK_INTERVAL, StallDetector};
use crate::platform::runtime::time;

impl Account {
    /// Whether a client that has stalled must go.
    pub(super) fn evicts_stalled(&self) -> bool {
        let is_needed = self.held.sum() >= SHARE_MIN.get() && self.budget.needs(&self.held);
        if is_needed {
            let is_upload = self.uploads.load(Relaxed) > 0;
            self.report(Action::Close, if is_upload { Use::Uploads } else { Use::Responses });
        }
        is_needed
    }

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
            if stall.check() && self.evicts_stalled() {
                return;
            }
        }
    }
}
