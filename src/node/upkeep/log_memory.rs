//! Applied entries in memory: kept for members that are behind, and forgotten when no member in
//! reach will ask for them.

use bytes::Bytes;
use norn_planted::planted;
use norn_raft::Index;

use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// Entries that are forgotten per turn, unless more were applied: a quarter of a millisecond.
const FORGET_ENTRIES: u64 = 8_192;
/// Time for which the log is kept after a member was sent a snapshot, so that the member can go on
/// from there.
const SNAPSHOT_GRACE_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct LogMemory {
    /// Applied index when it was last decided what to keep.
    decided_at: Index,
    /// Last entry that is to be forgotten. Each turn forgets some.
    forget_to: Index,
    /// Applied index when entries were last forgotten.
    forgot_at: Index,
    /// Number of snapshots on their way to members.
    pub(crate) sending: usize,
    /// Time until which the log is kept for the member that was last sent a snapshot.
    keep_until: Time,
}

impl LogMemory {
    pub(crate) fn new(applied: Index) -> LogMemory {
        LogMemory { decided_at: applied, forgot_at: applied, ..LogMemory::default() }
    }

    /// Begins anew after the state was replaced by a snapshot.
    pub(crate) fn replaced(&mut self, applied: Index) {
        self.decided_at = applied;
    }

    /// Forgets entries that no member in reach will ask for.
    pub(super) fn forget_some<R: Reader>(&mut self, turn: &Turn, log: &mut Log, state: &State<R>) {
        self.choose_what_to_forget(turn, log, state);
        let (to, applied) = (self.forget_to, state.applied);
        assert!(to <= applied, "entries up to {to} are to be forgotten, and {applied} is applied");
        // At least twice as many entries are forgotten as came, or the log in memory would grow.
        let forgot_at = std::mem::replace(&mut self.forgot_at, state.applied);
        let came = state.applied.since(forgot_at);
        let count = FORGET_ENTRIES.max(2 * came);
        let storage = log.raft.storage_mut();
        let base = storage.first_index().prev();
        if self.forget_to > base {
            // An error means only that this was done before.
            let _ = storage.compact(Index(base.0 + count).min(self.forget_to));
        }
    }

    /// Whether there are still entries to forget.
    pub(crate) fn forgets_more(&self, log: &Log) -> bool {
        self.forget_to >= log.raft.storage().first_index() && log.work.install.is_none()
    }

    fn choose_what_to_forget<R: Reader>(&mut self, turn: &Turn, log: &mut Log, state: &State<R>) {
        let (applied, before) = (state.applied, self.decided_at);
        assert!(before <= applied, "entry {applied} is the last applied one after {before}");
        let is_kept = applied.since(self.decided_at) <= turn.config.memory_entries
            || self.sending > 0
            || turn.now < self.keep_until;
        let bytes_max = turn.config.limits.log_bytes as u64;
        let is_full = log.applied_bytes(applied) > bytes_max && !planted!(LogBytesUnread);
        if is_kept && !is_full {
            return;
        }
        let storage = log.raft.storage_mut();
        if applied > storage.last_index() {
            return;
        }
        self.decided_at = applied;
        // An error means only that this was done before.
        let _ = storage.create_snapshot(applied, state.members.conf_state(), Bytes::new());
        let mut keep_from = Index::ZERO;
        if !is_kept {
            keep_from = applied.minus(turn.config.catch_up_entries);
        }
        if is_full {
            // The log is cut to half of its limit, so that not every entry cuts it again.
            keep_from = storage.index_keeping(applied, bytes_max / 2).max(keep_from);
        }
        assert!(keep_from <= applied, "entries to {keep_from} go, and {applied} is applied");
        self.forget_to = keep_from.max(self.forget_to);
    }

    /// Notes that a snapshot is no longer on its way to a member. `ok`: it has arrived.
    pub(crate) fn snapshot_sent(&mut self, now: Time, ok: bool) {
        self.sending = self.sending.saturating_sub(1);
        if ok {
            self.keep_until = now + SNAPSHOT_GRACE_MS;
        }
    }
}

norn_words::fields! { LogMemory { decided_at, forget_to, forgot_at, sending, keep_until } }
