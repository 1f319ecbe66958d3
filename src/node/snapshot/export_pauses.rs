//! The pauses between exports. An export writes the whole database, and no space is reclaimed
//! meanwhile, so exports that followed each other at once would make the store grow without bound.
//! Each pause is a multiple of the last export's duration, so a small store has none to speak of.

use std::collections::BTreeMap;

use norn_raft::NodeId;

use crate::Time;

/// A member that cannot receive a snapshot ends up costing a tenth of the leader's time.
const BACKOFF_FACTOR_MAX: u64 = 9;
/// Bounds the wait of a member that could receive one again, even after an export on a hung disk.
const PAUSE_MS_MAX: u64 = 60_000;

#[derive(Debug, Default, norn_words::Codec)]
pub(super) struct ExportPauses {
    last_duration_ms: u64,
    last_end: Time,
    /// By member: the transfers that have failed in a row, and when the next may begin.
    failures: BTreeMap<NodeId, (u64, Time)>,
}

impl ExportPauses {
    pub(super) fn on_exported(&mut self, began: Time, now: Time) {
        self.last_duration_ms = now.since(began);
        self.last_end = now;
    }

    /// Until when the next export leaves the store to a compaction or the collector.
    pub(super) fn yields_until(&self) -> Time {
        self.last_end + self.last_duration_ms.min(PAUSE_MS_MAX)
    }

    /// The first failure is retried at once, and each further one waits one duration longer.
    pub(super) fn on_transfer_failed(&mut self, member: NodeId, now: Time) {
        let (count, retry_at) = self.failures.entry(member).or_default();
        *retry_at = now + (*count * self.last_duration_ms).min(PAUSE_MS_MAX);
        *count = BACKOFF_FACTOR_MAX.min(*count + 1);
    }

    pub(super) fn reset_backoff(&mut self, member: NodeId) {
        self.failures.remove(&member);
    }

    pub(super) fn is_backing_off(&self, member: NodeId, now: Time) -> bool {
        self.failures.get(&member).is_some_and(|(_, retry_at)| now < *retry_at)
    }
}
