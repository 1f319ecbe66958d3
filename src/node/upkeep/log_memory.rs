//! Applied entries in memory: kept for members that are behind, and forgotten when no member in
//! reach will ask for them.

use bytes::Bytes;
use norn_raft::{Index, ProgressState};

use crate::contact::Contact;
use crate::log::Log;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// Entries that are forgotten per turn, unless more were applied: a quarter of a millisecond.
const FORGET_ENTRIES: u64 = 8_192;
/// Time for which the log is kept after a member was sent a snapshot, so that the member can go on
/// from there.
const SNAPSHOT_GRACE_MS: u64 = 30_000;
/// Bytes of the database for which that time is a second longer. A member reads its database ten
/// times as fast, and must then catch up with all that was written since the export began.
const GRACE_BYTES_PER_S: u64 = 5 << 20;
/// Megabytes of the database for each megabyte of entries that is kept, beyond
/// `Config::catch_up_entries`. Those are half a second of a busy cluster. A member that pauses a
/// little longer should not need a snapshot of gigabytes.
const DATABASE_PER_KEPT: u64 = 16;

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
    pub(super) fn forget_some<R: Reader>(
        &mut self,
        turn: &Turn,
        log: &mut Log,
        state: &State<R>,
        contact: &Contact,
    ) {
        self.choose_what_to_forget(turn, log, state, contact);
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
        let may_forget = log.work.install.is_none() && !log.work.rewrites_wal;
        may_forget && self.forget_to >= log.raft.storage().first_index()
    }

    /// Whether a member is being sent a snapshot, or catches up after one.
    fn is_awaited(&self, now: Time) -> bool {
        self.sending > 0 || now < self.keep_until
    }

    /// Limit for the bytes of applied entries.
    ///
    /// A large database travels for minutes, and its member needs all entries of that time. Without
    /// them it would be sent one snapshot after the other for ever. So they are kept until they are
    /// more than the database itself.
    pub(crate) fn bytes_max<R: Reader>(&self, turn: &Turn, state: &State<R>) -> u64 {
        let usual = turn.config.limits.log_bytes as u64;
        if self.is_awaited(turn.now) { usual.max(state.backend.log.size_in_use()) } else { usual }
    }

    fn choose_what_to_forget<R: Reader>(
        &mut self,
        turn: &Turn,
        log: &mut Log,
        state: &State<R>,
        contact: &Contact,
    ) {
        let (applied, before) = (state.applied, self.decided_at);
        assert!(before <= applied, "entry {applied} is the last applied one after {before}");
        let is_kept =
            applied.since(before) <= turn.config.memory_entries || self.is_awaited(turn.now);
        let (bytes, usual_max) = (log.applied_bytes(applied), turn.config.limits.log_bytes as u64);
        let is_full = bytes > usual_max;
        if (is_kept && !is_full) || applied > log.raft.storage().last_index() {
            return;
        }
        let mut keep_from =
            if is_kept { Index::ZERO } else { applied.minus(turn.config.catch_up_entries) };
        if state.members.iter().nth(1).is_some() {
            let megabytes = (state.backend.log.size_in_use() >> 20) / DATABASE_PER_KEPT;
            let worth = (megabytes << 20).min(usual_max / 2);
            if worth > 0 {
                keep_from = log.raft.storage().index_keeping(applied, worth).min(keep_from);
            }
        }
        if is_full {
            // The log is cut to half of its limit, so that not every entry cuts it again.
            keep_from = log.raft.storage().index_keeping(applied, usual_max / 2).max(keep_from);
            if bytes <= self.bytes_max(turn, state) {
                keep_from = places(log, contact).fold(keep_from, Index::min);
            }
        }
        self.decided_at = applied;
        let storage = log.raft.storage_mut();
        // An error means only that this was done before.
        let _ = storage.create_snapshot(applied, state.members.conf_state(), Bytes::new());
        assert!(keep_from <= applied, "entries to {keep_from} go, and {applied} is applied");
        self.forget_to = keep_from.max(self.forget_to);
    }

    /// Notes that a snapshot is no longer on its way to a member. `ok`: it has arrived.
    pub(crate) fn snapshot_sent(&mut self, now: Time, ok: bool, database_bytes: u64) {
        self.sending = self.sending.saturating_sub(1);
        if ok {
            self.keep_until = now + SNAPSHOT_GRACE_MS + database_bytes / GRACE_BYTES_PER_S * 1_000;
        }
    }
}

/// The last entry that each member has, or will have from a snapshot. Members that are not
/// connected, or cannot go on from this leader's log, are left out.
fn places<'a>(log: &'a Log, contact: &'a Contact) -> impl Iterator<Item = Index> + 'a {
    let forgotten = log.raft.storage().first_index().prev();
    let is_lost = |id| contact.peers.get(&id).is_some_and(|peer| peer.is_lost);
    let members = log.raft.progress().filter(move |(id, _)| log.raft.is_leader() && !is_lost(*id));
    let places = members.map(|(_, member)| match member.state {
        ProgressState::Replicate => member.matched,
        ProgressState::Probe | ProgressState::Snapshot => member.next.prev(),
    });
    places.filter(move |place| *place >= forgotten)
}

norn_words::fields! { LogMemory { decided_at, forget_to, forgot_at, sending, keep_until } }
