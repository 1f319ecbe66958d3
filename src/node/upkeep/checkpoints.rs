//! Checkpoints: all that is applied becomes durable as a whole, so that a restart reads little of
//! the log.
//!
//! ```text
//!   [index image, in pieces ->] checkpoint -> recorded in the WAL
//!     -> older segments and snapshots go
//! ```

use norn_raft::{Index, RawNode, codec};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::WalSnapshot;

use crate::backend::Backend;
use crate::log::writes::{BulkPart, DiskWork};
use crate::pace::Pace;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// Bytes appended to the revision log after which a checkpoint is taken even if the entries were
/// few. A restart reads these bytes again, and the WAL is kept for them.
const CHECKPOINT_BYTES: u64 = 64 << 20;
/// Factor by which a checkpoint may be late: it waits for up to this many times
/// `Config::snapshot_count` entries, if it would come soon after the last one, or would write more
/// than was appended since. Each checkpoint writes all leases, and a busy server would do little
/// else than sync them.
const CHECKPOINT_STRETCH: u64 = 10;
/// Bytes for each revision that must be appended between two checkpoints during a compaction: four
/// times its place in a `.live` file.
const COMPACTING_BYTES_PER_REVISION: u64 = 80;
/// Revisions from which on that rule holds. The `.live` files of fewer are written in a moment.
const MANY_REVISIONS: u64 = 50_000;

#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// Applied index of the last checkpoint.
    index: Index,
    /// `RevisionLog::appended_bytes` at the last checkpoint.
    appended: u64,
    taken_at: Time,
    /// Whether a checkpoint is on its way to the disk.
    pub(crate) is_writing: bool,
    /// Whether a checkpoint is due, and the revision log's `.live` files are being written for it,
    /// a piece per turn.
    pub(crate) is_saving: bool,
    saver: Pace,
    /// Whether a checkpoint is to replace a damaged file, however little was applied.
    pub(crate) is_wanted: bool,
    /// A durable checkpoint that is to be recorded in the WAL with the next write.
    pub(crate) to_record: Option<WalSnapshot>,
}

impl Checkpoints {
    /// `index`: the applied index that is durable in the revision log.
    pub(crate) fn new(index: Index) -> Checkpoints {
        Checkpoints { index, ..Checkpoints::default() }
    }

    /// Applied index of the last checkpoint.
    pub(crate) fn index(&self) -> Index {
        self.index
    }

    /// Begins anew after the state was replaced by a snapshot, which is durable as a whole.
    pub(crate) fn replaced(&mut self, index: Index, appended: u64) {
        (self.index, self.appended, self.is_saving) = (index, appended, false);
    }

    /// Whether it is time for a checkpoint. `is_wanted`: a round of reclaiming or a repair waits for one.
    pub(super) fn is_due<R: Reader>(
        &self,
        turn: &Turn,
        raft: &RawNode,
        state: &State<R>,
        is_wanted: bool,
    ) -> bool {
        let log = &state.backend.log;
        assert!(log.appended_bytes() >= self.appended, "fewer than {} bytes", self.appended);
        let appended = log.appended_bytes() - self.appended;
        // A compaction marks deaths in all segments, and stands still while a checkpoint writes their
        // `.live` files again. With a checkpoint every second, a large one would hardly go on.
        if state.store.is_compacting() && !is_wanted {
            let revisions = log.live_revisions();
            if revisions >= MANY_REVISIONS && appended < revisions * COMPACTING_BYTES_PER_REVISION {
                return false;
            }
        }
        let entries = state.applied.since(self.index);
        let count = turn.config.snapshot_count;
        let has_rested = turn.now.since(self.taken_at) >= turn.config.checkpoint_interval_ms;
        let is_worth_it = has_rested && appended >= log.checkpoint_bytes();
        let is_its_turn =
            || self.is_its_turn(raft, state.applied, count.saturating_mul(CHECKPOINT_STRETCH));
        let is_due = is_wanted
            || (appended >= CHECKPOINT_BYTES && entries > 0)
            || (is_worth_it && entries >= count)
            || (is_its_turn() && entries >= count);
        is_due && state.applied > Index::ZERO
    }

    /// Time when the next piece of the `.live` files may be written. `None`: there is none, or it
    /// must wait.
    pub(crate) fn saving_due(&self, turn: &Turn, work: &DiskWork) -> Option<Time> {
        (self.is_saving && work.may_do_upkeep(turn))
            .then(|| self.saver.due(turn, turn.config.work_pause_ms))
    }

    /// Writes the next piece of the `.live` files, if it is time. Returns whether there is more to
    /// write.
    pub(super) fn save_some<R: Reader>(
        &mut self,
        turn: &Turn,
        work: &mut DiskWork,
        backend: &mut Backend<R>,
    ) -> bool {
        assert!(!self.is_writing, "the checkpoint of {} is not durable yet", self.index);
        self.is_saving = backend.log.has_unsaved();
        if self.is_saving && self.saver.due(turn, turn.config.work_pause_ms) <= turn.now {
            self.saver.stepped(turn.now);
            let step_bytes = turn.config.image_step_bytes;
            self.is_saving = backend.log.save_some(step_bytes, work.next_bulk.ops());
            work.next_bulk.end_part(BulkPart::Other);
        }
        self.is_saving
    }

    /// Whether it is this member's turn to do what each voter does once in `period` entries. The
    /// turns are spread evenly, so that the other voters are a quorum that does not have to wait.
    fn is_its_turn(&self, raft: &RawNode, applied: Index, period: u64) -> bool {
        let voters = &raft.conf_state().voters;
        let rank = voters.iter().position(|id| *id == raft.id()).unwrap_or(0);
        let phase = period / voters.len().max(1) as u64 * rank as u64;
        let turn = |index: Index| index.0.saturating_add(phase) / period.max(1);
        turn(applied) > turn(self.index)
    }

    /// Takes a checkpoint. Returns `false` if there can be none now.
    pub(super) fn take<R: Reader>(
        &mut self,
        turn: &Turn,
        work: &mut DiskWork,
        state: &mut State<R>,
    ) -> bool {
        assert!(!self.is_writing, "two checkpoints, and that of {} is not durable", self.index);
        state.commit(turn, work);
        let mut ops = Vec::new();
        let Some(ticket) = state.backend.log.checkpoint(&mut ops) else { return false };
        let conf_state = state.members.conf_state();
        let (index, term) = (state.applied, state.applied_term);
        assert!(index >= self.index, "checkpoint of {index} after that of {}", self.index);
        let saved = state.backend.log.applied_index();
        assert!(saved == index.0, "a checkpoint of {index} has the entries up to {saved}");
        let body = codec::encode_snapshot(&state.snapshot(conf_state.clone()));
        let name = SnapName { term: term.0, index: index.0 };
        snap_file::save(&turn.config.snap_dir, name, &body, &mut ops);
        work.next_bulk.ops().append(&mut ops);
        (self.is_writing, self.is_wanted) = (true, false);
        self.index = index;
        self.appended = state.backend.log.appended_bytes();
        self.taken_at = turn.now;
        let conf_state = codec::encode_conf_state(&conf_state);
        let snapshot = WalSnapshot { index: index.0, term: term.0, conf_state };
        work.next_bulk.end_part(BulkPart::Checkpoint { ticket, snapshot });
        true
    }

    /// Notes that a checkpoint is durable. The log records it with its next write.
    pub(crate) fn written(&mut self, snapshot: WalSnapshot) {
        assert!(self.is_writing, "{snapshot:?} is durable, and was not on its way");
        assert!(snapshot.index == self.index.0, "{snapshot:?} is durable, not {}", self.index);
        self.is_writing = false;
        self.to_record = Some(snapshot);
    }
}

norn_words::fields! { Checkpoints {
    index, appended, taken_at, is_writing, is_saving, saver, is_wanted, to_record,
} }
