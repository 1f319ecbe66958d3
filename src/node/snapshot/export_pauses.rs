//! The pauses between exports. An export writes the whole database, and no space is reclaimed
//! meanwhile, so exports that followed each other at once would make the store grow without bound.
//! Each pause is a multiple of the last export's duration, so a small store has none to speak of.

use std::collections::BTreeMap;

use norn_raft::NodeId;
use serde::{Deserialize, Serialize};

use crate::Time;

/// The longest pause after a failed transfer, in durations of the last export. A member that cannot
/// receive a snapshot thus costs at most a tenth of the leader's time.
const BACKOFF_FACTOR_MAX: u64 = 9;
/// The longest pause. Without it, one export on a hung disk would delay the next for very long.
const PAUSE_MS_MAX: u64 = 60_000;

#[derive(Debug, Default, Serialize, Deserialize)]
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

    /// Until when the next export waits if a compaction or the garbage collector has work.
    pub(super) fn yields_until(&self) -> Time {
        self.last_end + self.last_duration_ms.min(PAUSE_MS_MAX)
    }

    /// Sets when the next export for `member` may begin. The first failure is retried at once, and
    /// each further one adds the last export's duration to the pause.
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
