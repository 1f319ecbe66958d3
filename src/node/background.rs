//! Background tasks that no client waits for. They keep restarts fast, and disk and memory use low.

pub(crate) mod auto_compaction;
pub(crate) mod checkpoints;
pub(crate) mod collector;
pub(crate) mod compaction;
pub(crate) mod index_images;
pub(crate) mod log_memory;
pub(crate) mod reclaim;

use norn_raft::{Index, RawNode};
use norn_storage::revlog::RevisionLog;

use crate::Time;
use crate::background::auto_compaction::AutoCompactor;
use crate::background::checkpoints::Checkpoints;
use crate::background::collector::GarbageCollector;
use crate::background::compaction::CompactionTask;
use crate::background::index_images::IndexImages;
use crate::background::log_memory::LogRetention;
use crate::background::reclaim::{SpaceReclaimer, is_large_for_quota};
use crate::calls::HashQueue;
use crate::calls::quota::{is_overshoot_half_used, is_quota_used_up};
use crate::config::Config;
use crate::large_reads::LargeReads;
use crate::log::Log;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::peers::catch_up::WalCatchUp;
use crate::peers::health::DiskMonitor;
use crate::snapshot::export::{DiskSpace, Exports};
use crate::snapshot::received::ReceivedDatabases;
use crate::state::State;
use crate::turn::Turn;
use crate::watch::watchers::Watchers;

pub(crate) struct BackgroundTasks {
    pub(crate) checkpoints: Checkpoints,
    pub(crate) collector: GarbageCollector,
    pub(crate) log_memory: LogRetention,
    pub(crate) reclaim: SpaceReclaimer,
    pub(crate) images: IndexImages,
    pub(crate) compactor: AutoCompactor,
    pub(crate) compaction: CompactionTask,
}

impl BackgroundTasks {
    /// Creates the tasks, all idle. `log` is the revision log as found at startup. `images`
    /// describes where its index came from.
    pub(crate) fn new(
        config: &Config,
        now: Time,
        log: &RevisionLog,
        images: IndexImages,
    ) -> BackgroundTasks {
        BackgroundTasks {
            checkpoints: Checkpoints::new(Index(log.durable_index())),
            collector: GarbageCollector::default(),
            log_memory: LogRetention::new(Index(log.applied_index())),
            reclaim: SpaceReclaimer::default(),
            images,
            compactor: AutoCompactor::new(config.auto_compaction, now),
            compaction: CompactionTask::default(),
        }
    }

    /// Resets the tasks for `log`, the revision log of a received snapshot. `scanned` is the number
    /// of bytes read to build the state.
    pub(crate) fn on_state_replaced(&mut self, log: &RevisionLog, scanned: u64) {
        assert!(!self.checkpoints.is_writing, "a checkpoint of the old state is in flight");
        assert!(!self.collector.is_writing, "a step of the old state's collector is in flight");

        let applied = Index(log.applied_index());
        let appended = log.appended_bytes();
        self.checkpoints.on_state_replaced(applied, appended);
        self.log_memory.on_state_replaced(applied);
        self.images = IndexImages::new(appended + scanned, None);
    }

    /// Passes the duration of a turn to the tasks that run in steps.
    pub(crate) fn record_turn(&mut self, began: Time, took_ms: u64) {
        self.compaction.pace.record_turn(began, took_ms);
        self.collector.pace.record_turn(began, took_ms);
        self.checkpoints.pacer.record_turn(began, took_ms);
        self.images.pace.record_turn(began, took_ms);
    }

    /// Runs a turn's background work: purging, spare segments, checkpoints, garbage collection, and
    /// trimming the in-memory log.
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn step(
        &mut self,
        turn: &mut Turn,
        log: &mut Log,
        state: &mut State,
        catch_up: &WalCatchUp,
        disk: &mut DiskMonitor,
        exports: &Exports,
        received: &mut ReceivedDatabases,
    ) {
        if log.work.install.is_some() {
            return;
        }
        received.remove_left(log);

        // A rewrite of the WAL needs the entries after its checkpoint, so trimming pauses once that
        // checkpoint is taken. Until then, which may be long, trimming goes on.
        let has_checkpoint = self.checkpoints.is_writing || self.checkpoints.to_record.is_some();
        if !(log.work.rewrites_wal && has_checkpoint) {
            self.log_memory.trim(turn, log, state);
        }

        if !log.work.can_run_background_tasks(turn) {
            return;
        }

        let is_short = disk.is_low_on_space(turn);
        // Old WAL segments are kept for lagging members only while two more segments fit on the
        // disk: the next one and its spare.
        let has_space = !is_short
            && self.reclaim.spare_wal_bytes(turn, state) > 2 * turn.config.wal_segment_bytes;
        purge_wal(log, catch_up.segments_to_keep(turn, has_space));

        if !is_short {
            state.backend.log.lift_gc_limit();
        }

        log.wal.stagger(voter_rank(&log.raft));
        // A tool appends too little to need another segment.
        let wants_spare = !log.work.is_preparing_spare && !is_short && !turn.config.is_offline();
        if wants_spare && log.wal.prepare(log.work.next_bulk.ops()) {
            log.work.is_preparing_spare = true;
            log.work.next_bulk.end_part(BulkPart::Prepared);
        }

        let is_saving = self.checkpoints.is_writing;
        let is_removing = state.store.is_compacting() && !self.may_compaction_yield(state);
        if self.reclaim.step(turn, &mut log.work, state, is_saving, is_removing, is_short) {
            self.collector.has_more = true;
        }

        self.step_checkpoint(turn, log, state);
        // Report freed space at once, so that the spare WAL segment is prepared again. Deletions
        // need it the next time that the disk is full.
        if self.collect_garbage(turn, &mut log.work, state, exports) {
            disk.on_space_freed();
        }

        received.remove_stale(&mut log.work, state.applied);
    }

    /// Takes a checkpoint if one is due. First the revision log's `.live` files are written
    /// incrementally, then an index image if that is due too.
    fn step_checkpoint(&mut self, turn: &Turn, log: &mut Log, state: &mut State) {
        let BackgroundTasks { checkpoints, images, .. } = self;
        if checkpoints.is_writing {
            return;
        }

        if images.is_busy() {
            // The revision log refuses a checkpoint while the last step of a garbage collection is
            // in flight, so the image waits for any such step.
            if images.step(turn, &mut log.work, state) && !self.collector.is_writing {
                // A segment may have become full while the image was written, and its `.live` file
                // must be written before the checkpoint, too.
                if !checkpoints.step_live_files(turn, &mut log.work, &mut state.backend) {
                    images.finish(&mut log.work, &mut state.backend);
                    self.take_checkpoint(turn, &mut log.work, state);
                }
            }
            return;
        }

        let is_wanted = self.reclaim.wants_checkpoint()
            || checkpoints.is_wanted
            || images.wants_checkpoint(turn, state)
            || (log.work.rewrites_wal && checkpoints.to_record.is_none());
        if !checkpoints.is_saving {
            if !checkpoints.is_due(turn, state, is_wanted) {
                checkpoints.stop_waiting();
                return;
            }

            let is_urgent = checkpoints.is_wanted
                || log.work.rewrites_wal
                || self.reclaim.waiting_count() > 0
                || self.reclaim.is_tight(turn, state);
            if !checkpoints.may_begin(turn, &log.raft, state, is_urgent) {
                return;
            }
        }

        if checkpoints.step_live_files(turn, &mut log.work, &mut state.backend) {
            return;
        }
        if images.is_due(turn, state) {
            images.begin(turn, &mut log.work, state);
        } else {
            self.take_checkpoint(turn, &mut log.work, state);
        }
    }

    fn take_checkpoint(&mut self, turn: &Turn, work: &mut WriteQueues, state: &mut State) {
        assert!(!self.images.is_busy(), "a checkpoint without the image that was begun for it");
        if self.checkpoints.take(turn, work, state) {
            self.reclaim.checkpoint_taken();
        }
    }

    /// Runs a step of the garbage collector if one is due. Returns whether a round of space
    /// reclamation has ended that reclaimed all the space that it could.
    fn collect_garbage(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &mut State,
        exports: &Exports,
    ) -> bool {
        let is_exclusive = self.are_other_tasks_idle(state, exports);
        self.collector.is_urgent = is_large_for_quota(turn, state);

        let is_idle = self.collector.step(turn, work, state, is_exclusive);
        is_idle && self.reclaim.on_collector_idle(turn, state)
    }

    /// Whether no other task is running that reads history or relies on the set of dead records.
    fn are_other_tasks_idle(&self, state: &State, exports: &Exports) -> bool {
        !exports.is_busy()
            && !self.images.is_busy()
            && !self.checkpoints.is_saving
            && !self.compaction.has_begun(state)
    }

    /// Whether there is work to free space, which an export would hold back.
    pub(crate) fn is_reclaiming(&self, state: &State) -> bool {
        state.store.is_compacting() || self.collector.has_more
    }

    pub(crate) fn disk_space(&self, turn: &Turn, state: &State, disk: &DiskMonitor) -> DiskSpace {
        DiskSpace {
            is_reclaiming: self.is_reclaiming(state),
            is_needed: is_space_short(turn, state, disk) || self.reclaim.is_disk_tight(turn, state),
            is_requested: self.reclaim.waiting_count() > 0,
            spare_bytes: self.reclaim.spare_bytes(turn, state),
        }
    }

    /// When the garbage collector may run next. `None` if it has nothing to do or is blocked.
    pub(crate) fn collector_due(
        &self,
        turn: &Turn,
        work: &WriteQueues,
        state: &State,
        exports: &Exports,
    ) -> Option<Time> {
        if !work.can_run_background_tasks(turn) {
            return None;
        }
        self.collector.due(turn, self.are_other_tasks_idle(state, exports))
    }

    /// Limits how long a compaction waits for readers. Neither an operator nor the space that the
    /// member needs waits for a slow client.
    pub(crate) fn limit_wait_for_readers(
        &mut self,
        turn: &mut Turn,
        state: &State,
        disk: &DiskMonitor,
        large_reads: &mut LargeReads,
        watchers: &Watchers,
    ) {
        // If the space is needed, abort the readers. `urgent_until` makes that happen once per
        // compaction.
        if self.compaction.is_held()
            && self.compaction.urgent_until < state.store.compacted()
            && (is_overshoot_half_used(turn, state)
                || (self.compaction.is_held_too_long(turn) && is_space_short(turn, state, disk)))
        {
            self.compaction.urgent_until = state.store.compacted();
            large_reads.abandon_below(state.store.compacted());
            let text = "aborting unread responses, because the space of their revisions is needed";
            turn.warn(text, vec![("compact-revision", state.store.compacted().to_string())]);
        }

        // After a long wait, Compact and Defragment calls get their response early.
        let is_held = state.store.next_compaction().is_some_and(|revision| {
            large_reads.reads_below(revision, turn.now)
                || self.waits_for_watchers(turn, watchers, revision)
        });
        if self.compaction.release_callers(turn, is_held) {
            self.reclaim.postpone(turn);
        }
    }

    /// When the next compaction step may run. `None` if there is none or it is blocked.
    ///
    /// Hashes, large ranges and index images read history, so the revisions that they still need
    /// must not be removed. A step also waits while a checkpoint writes its `.live` files, because
    /// the step would outdate them.
    pub(crate) fn next_compaction_step_at(
        &self,
        turn: &Turn,
        state: &State,
        exports: &Exports,
        hashes: &HashQueue,
        large_reads: &LargeReads,
        watchers: &Watchers,
    ) -> Option<Time> {
        let revision = state.store.next_compaction()?;

        let are_others_idle = !self.images.is_busy() && !self.checkpoints.is_saving;
        let is_read = hashes.reads_below(revision)
            || large_reads.reads_below(revision, turn.now)
            || self.waits_for_watchers(turn, watchers, revision);

        // The collector cannot run during an export, so the compaction does not wait for it then.
        let may_yield = self.may_compaction_yield(state) && !exports.is_busy();
        let must_yield = may_yield && self.reclaim.is_overdue(turn, state);
        let can_run = !turn.is_failed && are_others_idle && !is_read && !must_yield;

        // The step is urgent if another compaction is queued, or if its space is needed soon.
        let is_urgent = revision < state.store.compacted()
            || is_large_for_quota(turn, state)
            || self.reclaim.is_disk_tight(turn, state);
        can_run.then(|| self.compaction.due(turn, is_urgent))
    }

    fn may_compaction_yield(&self, state: &State) -> bool {
        self.compaction.may_yield(state, self.reclaim.is_running())
    }

    /// Whether the compaction at this revision waits for watchers that still read its history.
    fn waits_for_watchers(&self, turn: &Turn, watchers: &Watchers, compaction: i64) -> bool {
        compaction > self.compaction.urgent_until && watchers.reads_below(compaction, turn.now)
    }
}

/// This member's place among the voters, from 0. A learner is in no quorum, and gets 0.
fn voter_rank(raft: &RawNode) -> u64 {
    let voters = &raft.membership().voters.incoming;

    voters.iter().position(|id| *id == raft.id()).unwrap_or(0) as u64
}

/// Removes the WAL segments beyond `kept_segments`. This is part of a turn's background work,
/// because operations that are emitted there are submitted in the same turn. Installing a snapshot
/// discards unsubmitted operations.
fn purge_wal(log: &mut Log, kept_segments: usize) {
    let emitted = log.work.next_bulk.ops().len();
    log.wal.purge(kept_segments, log.work.next_bulk.ops());

    if log.work.next_bulk.ops().len() > emitted {
        log.work.next_bulk.end_part(BulkPart::Other);
    }
}

/// Whether the disk or the quota has no room, even for a request of cost 0.
fn is_space_short(turn: &Turn, state: &State, disk: &DiskMonitor) -> bool {
    state.alarms.has_no_space() || disk.is_low_on_space(turn) || is_quota_used_up(turn, state, 0)
}
