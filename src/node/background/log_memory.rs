//! Retention of applied entries in memory, for members that lag a little. The limit does not depend
//! on any member: those that lag further are served [from the WAL](crate::peers::catch_up).

use bytes::Bytes;
use norn_raft::Index;
use serde::{Deserialize, Serialize};

use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;
use crate::versions::{CLUSTER_VERSION, parse_version};

/// Entries trimmed per turn, unless more were applied: a quarter of a millisecond.
const TRIM_ENTRIES_PER_TURN: u64 = 8_192;
/// One megabyte of entries is retained per this many megabytes of database, beyond
/// `Config::catch_up_entries`. Those cover half a second of a busy cluster, and a slightly longer
/// pause should not cost a snapshot of gigabytes.
const DATABASE_TO_LOG_RATIO: u64 = 16;
/// A member without peers retains this fraction of the usual bytes. Only a new member could use its
/// entries, and only if none was ever trimmed.
const SOLE_MEMBER_DIVISOR: u64 = 16;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogRetention {
    /// Applied index at the last retention decision.
    decided_at: Index,
    /// The last entry to trim. Each turn trims some.
    trim_to: Index,
    /// Applied index at the last trim.
    trimmed_at: Index,
}

impl LogRetention {
    pub(crate) fn new(applied: Index) -> LogRetention {
        LogRetention { decided_at: applied, trimmed_at: applied, ..LogRetention::default() }
    }

    /// Resets after the state was replaced by a snapshot.
    pub(crate) fn on_state_replaced(&mut self, applied: Index) {
        self.decided_at = applied;
    }

    /// Trims the entries beyond the limits.
    pub(super) fn trim(&mut self, turn: &Turn, log: &mut Log, state: &State) {
        self.update_trim_target(turn, log, state);

        let to = self.trim_to;
        let applied = state.applied;
        assert!(to <= applied, "entries up to {to} are to be trimmed, and {applied} is applied");

        // Trim at least twice as many entries as were applied, or the in-memory log would grow.
        let trimmed_at = std::mem::replace(&mut self.trimmed_at, state.applied);
        let newly_applied = state.applied.since(trimmed_at);
        let count = TRIM_ENTRIES_PER_TURN.max(2 * newly_applied);

        let storage = log.raft.storage_mut();
        let base = storage.first_index().prev();
        if self.trim_to > base {
            // An error means only that these entries are already trimmed.
            let _ = storage.compact(Index(base.0 + count).min(self.trim_to));
        }
    }

    /// Whether entries remain to be trimmed.
    pub(crate) fn has_more_to_trim(&self, log: &Log) -> bool {
        let may_trim = log.work.install.is_none() && !log.work.rewrites_wal;
        may_trim && self.trim_to >= log.raft.storage().first_index()
    }

    /// Advances `trim_to` if enough entries were applied since the last decision, or if the log
    /// exceeds its byte limit. It then also moves raft's snapshot to the applied index.
    fn update_trim_target(&mut self, turn: &Turn, log: &mut Log, state: &State) {
        let applied = state.applied;
        let before = self.decided_at;
        assert!(before <= applied, "entry {applied} is the last applied one after {before}");

        // The limit on the number of entries is only enforced once per `memory_entries` entries.
        let is_kept = applied.since(before) <= turn.config.memory_entries;
        let has_peers = state.members.iter().nth(1).is_some();
        let divisor = if has_peers { 1 } else { SOLE_MEMBER_DIVISOR };
        let bytes = log.applied_bytes(applied);
        let usual_max = turn.config.limits.log_bytes as u64 / divisor;
        let is_full = bytes > usual_max;
        let drops_first = self.trim_to == Index::ZERO && admits_older_servers(state);
        if (is_kept && !is_full && !drops_first) || applied > log.raft.storage().last_index() {
            return;
        }

        // Keep the most that any rule asks for, unless the log is full. Index 0 keeps everything.
        let mut keep_from =
            if is_kept { Index::ZERO } else { applied.minus(turn.config.catch_up_entries) };
        if has_peers {
            let megabytes = (state.backend.log.size_in_use() >> 20) / DATABASE_TO_LOG_RATIO;
            let worth = (megabytes << 20).min(usual_max / 2);
            if worth > 0 {
                let by_bytes = log.raft.storage().compaction_index_for_bytes(applied, worth);
                keep_from = keep_from.min(by_bytes);
            }
        }

        if is_full {
            // The log is cut to half of its limit, so that not every entry cuts it again.
            let by_bytes = log.raft.storage().compaction_index_for_bytes(applied, usual_max / 2);
            keep_from = keep_from.max(by_bytes);
        }

        if !is_kept || is_full {
            self.decided_at = applied;
        }

        let storage = log.raft.storage_mut();
        // An error means only that raft's snapshot is already at this index.
        let _ = storage.create_snapshot(applied, state.members.conf_state(), Bytes::new());

        assert!(keep_from <= applied, "entries to {keep_from} go, and {applied} is applied");
        self.trim_to = self.trim_to.max(keep_from);
        if drops_first {
            self.trim_to = self.trim_to.max(Index(1));
        }
    }
}

/// Whether an older server may join. It must start from a snapshot, so the first entry is trimmed:
/// the log may have set a newer cluster version before a downgrade, and etcd panics at that entry.
fn admits_older_servers(state: &State) -> bool {
    let version = state.cluster_version.as_deref().and_then(parse_version);
    // A cluster version below 3.5 does not count: it only means that the version of some member is
    // not known yet.
    (Some((3, 5))..parse_version(CLUSTER_VERSION)).contains(&version)
}
