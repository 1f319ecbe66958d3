//! Checkpoints make everything applied durable, so that a restart replays little of the log.
//!
//! ```text
//!   [index image, in steps ->] checkpoint -> recorded in the WAL
//!     -> older segments and snapshots are removed
//! ```

use norn_knobs::Knob;
use norn_raft::{Index, RawNode, codec};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::WalSnapshot;
use serde::{Deserialize, Serialize};

use super::voter_rank;
use crate::Time;
use crate::backend::Backend;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::turn::Turn;
use crate::turn::pacing::Pacer;

/// Bytes appended to the revision log after which a checkpoint is taken even if the entries were
/// few. A restart reads these bytes again, and the WAL is kept for them.
const CHECKPOINT_BYTES: Knob<u64> = Knob::new(64 << 20, 2_000..=50_000);
/// A checkpoint may be delayed up to this many times `Config::snapshot_count` entries, if it would
/// follow the previous checkpoint too soon or write more than was appended since. Each checkpoint
/// writes all leases, and a busy server would do little but sync them.
const CHECKPOINT_DELAY_FACTOR: u64 = 10;
/// Bytes per live revision that must be appended between two checkpoints during a compaction: four
/// times its entry in a `.live` file.
const COMPACTING_BYTES_PER_REVISION: u64 = 80;
/// Number of live revisions from which `COMPACTING_BYTES_PER_REVISION` applies. The `.live` files
/// of fewer revisions are written quickly.
const MANY_REVISIONS: Knob<u64> = Knob::new(50_000, 10..=200);
/// A checkpoint is due once compactions have removed at least [`MANY_REVISIONS`], and at least one
/// revision per this many live ones. A restart repeats a smaller removal quickly.
const LIVE_PER_REMOVED_REVISION: u64 = 8;
/// The voters' checkpoints begin within this time, or within the interval between two checkpoints.
const STAGGER_MS_MAX: u64 = 1_000;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Progress {
    applied: Index,
    /// `RevisionLog::appended_bytes`.
    appended: u64,
    time: Time,
}

impl Progress {
    fn now(turn: &Turn, state: &State) -> Progress {
        let appended = state.backend.log.appended_bytes();

        Progress { applied: state.applied, appended, time: turn.now }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoints {
    /// Applied index of the last checkpoint.
    index: Index,
    /// The point from which the next checkpoint's period counts. A wait for other voters is not
    /// part of the last period, or their checkpoints would drift into each other.
    period_start: Progress,
    /// The point at which the next checkpoint began to wait for those of other voters.
    waits_since: Option<Progress>,
    /// Whether a checkpoint write is in flight.
    pub(crate) is_writing: bool,
    /// Whether a checkpoint is due and the revision log's `.live` files are being written for it,
    /// one step per turn.
    pub(crate) is_saving: bool,
    pub(super) pacer: Pacer,
    /// Whether a checkpoint is needed however little was applied, such as for a repair.
    pub(crate) is_wanted: bool,
    /// A durable checkpoint that is to be recorded in the WAL with the next write.
    pub(crate) to_record: Option<WalSnapshot>,
}

impl Checkpoints {
    /// Starts from a checkpoint at `index`, the applied index that is durable in the revision log.
    pub(crate) fn new(index: Index) -> Checkpoints {
        let period_start = Progress { applied: index, ..Progress::default() };

        Checkpoints { index, period_start, ..Checkpoints::default() }
    }

    /// Applied index of the last checkpoint.
    pub(crate) fn index(&self) -> Index {
        self.index
    }

    /// Resets after the state was replaced by a snapshot, which is already durable.
    pub(crate) fn on_state_replaced(&mut self, index: Index, appended: u64) {
        self.index = index;
        self.period_start = Progress { applied: index, appended, ..self.period_start };
        self.waits_since = None;
        self.is_saving = false;

        // Recorded after the snapshot, it would send the next start back to before the gap.
        self.to_record = None;
    }

    /// Whether a checkpoint is due. `is_wanted` is true if space reclamation or a repair waits for
    /// one.
    pub(super) fn is_due(&self, turn: &Turn, state: &State, is_wanted: bool) -> bool {
        let log = &state.backend.log;
        let start = self.period_start;
        assert!(log.appended_bytes() >= start.appended, "fewer than {} bytes", start.appended);
        let appended = log.appended_bytes() - start.appended;

        // A compaction marks records dead in all segments, and pauses while a checkpoint rewrites
        // their `.live` files. With a checkpoint every second, a large compaction would barely
        // progress. So a large store takes fewer checkpoints while it compacts.
        if state.store.is_compacting() && !is_wanted {
            let revisions = log.live_revisions();
            if revisions >= MANY_REVISIONS.get()
                && appended < revisions * COMPACTING_BYTES_PER_REVISION
            {
                return false;
            }
        }

        let has_new_entries = state.applied > self.index;
        let entries = if has_new_entries { state.applied.since(start.applied) } else { 0 };
        let count = turn.config.snapshot_count;
        let has_interval_passed = turn.now.since(start.time) >= turn.config.checkpoint_interval_ms;
        let is_worth_it = has_interval_passed && appended >= log.checkpoint_bytes();

        let removed_min =
            MANY_REVISIONS.get().max(log.live_revisions() / LIVE_PER_REMOVED_REVISION);
        let has_removed_much =
            !state.store.is_compacting() && log.dead_records_since_checkpoint() >= removed_min;

        let is_due = is_wanted
            || (has_interval_passed && has_removed_much)
            || (appended >= CHECKPOINT_BYTES.get() && entries > 0)
            || (is_worth_it && entries >= count)
            || entries >= count.saturating_mul(CHECKPOINT_DELAY_FACTOR);
        is_due && state.applied > Index::ZERO
    }

    /// Whether a checkpoint that is due may begin. It becomes due on all members at once, because
    /// they apply the same entries and compactions. While clients are active, each voter therefore
    /// waits according to its rank, so that the others form a quorum that is not delayed.
    pub(super) fn may_begin(
        &mut self,
        turn: &Turn,
        raft: &RawNode,
        state: &State,
        is_urgent: bool,
    ) -> bool {
        let voters = raft.membership().voters.incoming.len().max(1) as u64;
        let window_ms = turn.config.checkpoint_interval_ms.min(STAGGER_MS_MAX);
        let delay_ms = window_ms / voters * voter_rank(raft);
        if delay_ms == 0 || is_urgent || !turn.has_recent_requests() {
            return true;
        }

        let since = self.waits_since.get_or_insert_with(|| Progress::now(turn, state));
        turn.now.since(since.time) >= delay_ms
    }

    /// Forgets the wait of a checkpoint that a compaction has postponed.
    pub(super) fn stop_waiting(&mut self) {
        self.waits_since = None;
    }

    /// When the next chunk of the `.live` files may be written. `None` if there is none or it is
    /// blocked.
    pub(crate) fn saving_due(&self, turn: &Turn, work: &WriteQueues) -> Option<Time> {
        (self.is_saving && work.can_run_background_tasks(turn))
            .then(|| self.pacer.due(turn, turn.config.work_pause_ms))
    }

    /// Writes the next chunk of the `.live` files if it is due. Returns whether more remains.
    pub(super) fn step_live_files(
        &mut self,
        turn: &Turn,
        work: &mut WriteQueues,
        backend: &mut Backend,
    ) -> bool {
        assert!(!self.is_writing, "the checkpoint of {} is not durable yet", self.index);
        self.is_saving = backend.log.has_outdated_live_files();

        if self.is_saving && self.pacer.due(turn, turn.config.work_pause_ms) <= turn.now {
            self.pacer.record_step(turn.now);
            let step_bytes = turn.config.image_step_bytes;
            self.is_saving = backend.log.write_live_files_step(step_bytes, work.next_bulk.ops());
            work.next_bulk.end_part(BulkPart::Other);
        }
        self.is_saving
    }

    /// Queues the writes of a checkpoint and its `.snap` file. Returns `false` if the revision log
    /// cannot take a checkpoint now.
    pub(super) fn take(&mut self, turn: &Turn, work: &mut WriteQueues, state: &mut State) -> bool {
        assert!(!self.is_writing, "two checkpoints, and that of {} is not durable", self.index);
        state.commit(turn, work);
        let mut ops = Vec::new();
        let Some(ticket) = state.backend.log.checkpoint(&mut ops) else { return false };

        let conf_state = state.members.conf_state();
        let index = state.applied;
        let term = state.applied_term;
        assert!(index >= self.index, "checkpoint of {index} after that of {}", self.index);
        let saved = state.backend.log.applied_index();
        assert!(saved == index.0, "a checkpoint of {index} has the entries up to {saved}");

        let body = codec::encode_snapshot(&state.snapshot(conf_state.clone()));
        let name = SnapName { term: term.0, index: index.0 };
        snap_file::save(&turn.config.snap_dir, name, &body, &mut ops);
        work.next_bulk.ops().append(&mut ops);

        self.is_writing = true;
        self.is_wanted = false;
        self.index = index;
        self.period_start = self.waits_since.take().unwrap_or(Progress::now(turn, state));

        let conf_state = codec::encode_conf_state(&conf_state);
        let snapshot = WalSnapshot { index: index.0, term: term.0, conf_state };
        work.next_bulk.end_part(BulkPart::Checkpoint { ticket, snapshot });
        true
    }

    /// Marks the checkpoint as durable. The WAL records it with its next write.
    pub(crate) fn on_durable(&mut self, snapshot: WalSnapshot) {
        assert!(self.is_writing, "{snapshot:?} is durable, but was not in flight");
        assert!(snapshot.index == self.index.0, "{snapshot:?} is durable, not {}", self.index);
        self.is_writing = false;
        self.to_record = Some(snapshot);
    }
}
