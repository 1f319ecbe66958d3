//! Space reclamation: returns the space freed by compactions to the file system, even when there
//! are no more writes.
//!
//! The garbage collector only takes full segments whose dead records are in a durable checkpoint,
//! and both normally come with writes. So a round starts a new segment, takes a checkpoint, and
//! runs the collector to completion:
//!
//! ```text
//!   a client defragments, much is dead, or little is free
//!     -> new segment -> checkpoint -> full garbage collection -> response
//! ```

use bytes::Bytes;
use norn_knobs::Knob;
use norn_raft::Index;
use serde::{Deserialize, Serialize};

use super::compaction::POSTPONED;
use crate::Error;
use crate::ids::CallId;
use crate::log::writes::WriteQueues;
use crate::state::State;
use crate::turn::Turn;

/// Dead bytes that trigger a round without a Defragment call.
const DEAD_BYTES_MIN: Knob<u64> = Knob::new(1 << 20, 100..=10_000);
/// The size of the files, in percent of the quota, from which the collector is eager, and it and
/// compactions pause less.
const EAGER_QUOTA_PERCENT: u64 = 50;
/// The size from which a round begins. Common alert rules for etcd fire at 80, and the files still
/// grow by a copy and by the writes during the round.
const TIGHT_QUOTA_PERCENT: u64 = 70;
/// A round runs before the next compaction if this fraction of the quota is dead. Otherwise a queue
/// of compactions that is never empty would let the files grow without bound.
const OVERDUE_QUOTA_DIVISOR: u64 = 4;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SpaceReclaimer {
    stage: ReclaimStage,
    /// Calls of Defragment that wait for the end of a round, each with the last compaction before
    /// it. Later compactions do not delay it.
    callers: Vec<(CallId, i64)>,
    /// Whether a round is due for calls that already have their response.
    is_postponed: bool,
    /// Number of leading `callers` that the current round serves.
    served: usize,
    /// The revision log's dead record count at the start of the last round, if there was one.
    dead_record_count: Option<u64>,
    /// The size in bytes at which the store fills its disk, if that is known.
    capacity: Option<u64>,
    /// The free bytes on the WAL's disk, if it has one of its own.
    free_wal_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum ReclaimStage {
    #[default]
    Idle,
    /// A checkpoint has to be taken, or to become durable.
    Saving {
        is_taken: bool,
    },
    Collecting,
}

impl SpaceReclaimer {
    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.stage == ReclaimStage::Saving { is_taken: false }
    }

    pub(super) fn is_running(&self) -> bool {
        self.stage != ReclaimStage::Idle
    }

    pub(crate) fn checkpoint_taken(&mut self) {
        if self.wants_checkpoint() {
            self.stage = ReclaimStage::Saving { is_taken: true };
        }
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        let served = self.callers.iter().take(self.served);
        self.served -= served.filter(|(other, _)| *other == call_id).count();
        self.callers.retain(|(other, _)| *other != call_id);
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.callers.len()
    }

    /// Derives the store's capacity from the `bytes` that are free on its disk now.
    pub(crate) fn set_free_space(&mut self, state: &State, bytes: u64) {
        self.capacity = Some(state.backend.log.size_on_disk().saturating_add(bytes));
    }

    pub(crate) fn set_free_wal_space(&mut self, bytes: u64) {
        self.free_wal_bytes = Some(bytes);
    }

    /// The bytes by which the WAL can grow without taking space that the store needs.
    pub(super) fn spare_wal_bytes(&self, turn: &Turn, state: &State) -> u64 {
        self.free_wal_bytes.unwrap_or_else(|| self.spare_bytes(turn, state))
    }

    /// Whether the dead bytes exceed the disk space that would be free after copying one segment.
    /// `false` if the disk's capacity is unknown. The collector needs space before it frees any, so
    /// a round must not wait until the disk is full.
    pub(super) fn is_disk_tight(&self, turn: &Turn, state: &State) -> bool {
        let log = &state.backend.log;
        let needed = log.size_on_disk() + log.dead_bytes() + turn.config.revlog_segment_bytes;
        self.capacity.is_some_and(|capacity| needed > capacity)
    }

    /// Whether the disk or the quota leaves little room for dead space.
    pub(super) fn is_tight(&self, turn: &Turn, state: &State) -> bool {
        self.is_disk_tight(turn, state) || exceeds_percent(turn, state, TIGHT_QUOTA_PERCENT)
    }

    /// The largest size of a temporary file that leaves space for a segment of the store and of the
    /// WAL. `u64::MAX` if the disk's capacity is unknown.
    pub(crate) fn spare_bytes(&self, turn: &Turn, state: &State) -> u64 {
        let segments = turn.config.revlog_segment_bytes + turn.config.wal_segment_bytes;
        let needed = || state.backend.log.size_on_disk() + segments;
        self.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(needed()))
    }

    /// Queues a Defragment call. It gets its response when all dead space has been reclaimed.
    pub(crate) fn enqueue_defragment(
        &mut self,
        turn: &mut Turn,
        state: &mut State,
        call_id: CallId,
    ) {
        turn.info("defragmenting", size_log_fields(turn, state));

        // The operator may have freed space, so the collector may retry copies that did not fit.
        state.backend.log.lift_gc_limit();
        self.callers.push((call_id, state.store.compacted()));
    }

    /// Number of leading `callers` whose compactions have ended.
    fn ready_count(&self, state: &State) -> usize {
        // Without a pending compaction, `i64::MAX` makes every caller ready.
        let next = state.store.next_compaction().unwrap_or(i64::MAX);
        self.callers.iter().take_while(|(_, compacted)| *compacted < next).count()
    }

    /// Responds to the calls now, and runs their round when the compaction has ended.
    pub(super) fn postpone(&mut self, turn: &mut Turn) {
        self.served = 0;
        for (call_id, _) in self.callers.drain(..) {
            self.is_postponed = true;
            turn.warn(POSTPONED, Vec::new());
            turn.reply(call_id, Ok(Bytes::new()));
        }
    }

    /// Starts a round or advances it. Returns whether the collector should run. `is_saving` is true
    /// while a checkpoint is in flight, `is_removing` if a compaction goes first, and `is_short` if
    /// the disk was full recently.
    pub(super) fn step(
        &mut self,
        turn: &Turn,
        work: &mut WriteQueues,
        state: &mut State,
        is_saving: bool,
        is_removing: bool,
        is_short: bool,
    ) -> bool {
        let is_eager = is_large_for_quota(turn, state);
        state.backend.log.set_eager_gc(is_eager);

        match self.stage {
            ReclaimStage::Idle
                if !is_saving && !is_removing && self.should_reclaim(turn, state, is_short) =>
            {
                self.dead_record_count = Some(state.backend.log.dead_record_count());
                self.served = self.ready_count(state);
                if !state.store.is_compacting() {
                    self.is_postponed = false;
                }
                self.stage = ReclaimStage::Saving { is_taken: false };

                // An empty batch begins the new segment, so that the one before it can be
                // collected.
                state.backend.log.roll_segment();
                work.has_applied = true;
                state.commit(turn, work);
                false
            }
            ReclaimStage::Saving { is_taken: true } if !is_saving => {
                self.stage = ReclaimStage::Collecting;
                state.backend.log.set_aggressive_gc(true);
                true
            }
            ReclaimStage::Idle | ReclaimStage::Saving { .. } | ReclaimStage::Collecting => false,
        }
    }

    /// Ends the round, because the collector found nothing more to do. Returns `false` if there was
    /// no round, or if a copy did not fit on the disk.
    pub(super) fn on_collector_idle(&mut self, turn: &mut Turn, state: &mut State) -> bool {
        if self.stage != ReclaimStage::Collecting {
            return false;
        }

        self.stage = ReclaimStage::Idle;
        let is_complete = !state.backend.log.is_gc_short_of_space();
        state.backend.log.set_aggressive_gc(false);

        let served = std::mem::take(&mut self.served);
        assert!(served <= self.callers.len(), "{served} of {} callers", self.callers.len());
        let result = if is_complete { Ok(Bytes::new()) } else { Err(no_space_error(turn)) };
        match &result {
            _ if served == 0 => {}
            Ok(_) => turn.info("finished defragmenting directory", size_log_fields(turn, state)),
            Err(error) => turn.warn("failed to defragment", vec![("error", error.to_string())]),
        }

        for (call_id, _) in self.callers.drain(..served) {
            turn.reply(call_id, result.clone());
        }
        is_complete
    }

    /// Whether the next compaction must wait for a round: a Defragment call is ready for one, much
    /// space is dead, or space is tight.
    pub(super) fn is_overdue(&self, turn: &Turn, state: &State) -> bool {
        if self.ready_count(state) > 0 {
            return true;
        }

        let log = &state.backend.log;
        let quota = turn.config.quota();
        let dead_max = quota.map_or(log.size_in_use(), |quota| quota / OVERDUE_QUOTA_DIVISOR);

        // A new round frees nothing unless a record has died since the last one began.
        let has_work = self.is_running() || self.dead_record_count != Some(log.dead_record_count());

        // If space is tight, a running round goes on, but a new one starts only before the last
        // queued compaction. A round before each compaction would let their queue grow.
        let is_last = state.store.next_compaction() == Some(state.store.compacted());
        let is_tight = (self.is_running() || is_last) && self.is_tight(turn, state);
        let dead = log.dead_bytes();
        has_work && dead > DEAD_BYTES_MIN.get() && (is_tight || dead > dead_max)
    }

    /// Whether a round should start. `is_short` is true if the disk was full recently.
    fn should_reclaim(&self, turn: &Turn, state: &State, is_short: bool) -> bool {
        if state.applied == Index::ZERO {
            return false;
        }
        if state.store.is_compacting() {
            return self.is_overdue(turn, state);
        }
        if !self.callers.is_empty()
            || self.is_postponed
            || (state.backend.log.has_segment_to_rewrite() && !is_short)
        {
            return true;
        }

        let log = &state.backend.log;
        let dead = log.dead_bytes();
        let on_disk = log.size_on_disk();
        // If no record has died since the last round began, another round would free nothing.
        if self.dead_record_count == Some(log.dead_record_count()) || dead < DEAD_BYTES_MIN.get() {
            return false;
        }

        // Unless space is tight, only an idle server starts a round. A busy one reclaims space
        // through its own writes, and with fewer files.
        let is_tight = is_short || self.is_tight(turn, state);
        is_tight || (dead > on_disk / 2 && !turn.has_recent_requests())
    }
}

/// Whether the files take so much of the quota that their growth would soon raise alerts.
pub(super) fn is_large_for_quota(turn: &Turn, state: &State) -> bool {
    exceeds_percent(turn, state, EAGER_QUOTA_PERCENT)
}

/// Whether the files take more than this percentage of the quota.
fn exceeds_percent(turn: &Turn, state: &State, percent: u64) -> bool {
    let size = state.backend.log.size_on_disk();

    turn.config.quota().is_some_and(|quota| size > quota / 100 * percent)
}

fn no_space_error(turn: &Turn) -> Error {
    Error::Storage(format!(
        "no space left on device to rewrite a segment in {}: free {} MB on the disk, or delete \
         more keys and compact",
        turn.config.rev_dir,
        turn.config.revlog_segment_bytes.div_ceil(1_000_000)
    ))
}

fn size_log_fields(turn: &Turn, state: &State) -> Vec<(&'static str, String)> {
    let (on_disk, in_use) = state.db_bytes();
    vec![
        ("path", turn.config.rev_dir.to_string()),
        ("current-db-size-bytes", on_disk.to_string()),
        ("current-db-size-in-use-bytes", in_use.to_string()),
    ]
}
