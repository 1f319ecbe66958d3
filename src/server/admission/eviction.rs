//! Evicts a client that makes no progress while others wait for the memory that it holds.

use std::sync::atomic::Ordering::Relaxed;

use super::account::Account;
use super::budget::{Action, SHARE_MIN, Use};
use super::stall::{CHECK_INTERVAL, StallDetector};
use crate::platform::runtime::time;

impl Account {
    /// Whether a client that has stalled must be evicted. If so, this reports the eviction.
    pub(super) fn evicts_stalled(&self) -> bool {
        let is_needed = self.held.sum() >= SHARE_MIN.get() && self.budget.needs(&self.held);
        if is_needed {
            let uses = [Use::Uploads, Use::Responses, Use::Streaming, Use::Sorts, Use::Events];
            let largest = uses.into_iter().max_by_key(|what| self.held.of(*what));
            self.report(Action::Close, largest.expect("there are uses"));
        }
        is_needed
    }

    /// Closes the client's HTTP/2 connection.
    pub(crate) fn evict(&self, reason: &'static str) {
        let was_evicted = self.is_evicted.swap(true, Relaxed);
        if !was_evicted && let Some(log) = &self.budget.log {
            let remote = self.remote.map(|remote| remote.to_string()).unwrap_or_default();
            self.budget.count(Action::Close);
            log.warn(reason, &[("remote", (&remote).into())]);
        }
    }

    /// Resolves when an HTTP/1.1 connection must be closed. Drop the future when the client reads.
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
