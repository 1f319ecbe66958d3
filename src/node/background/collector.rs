//! Garbage collection of the revision log: copies live records out of old segments and removes
//! those segments.

use norn_knobs::Knob;
use norn_storage::revlog::GcProgress;
use serde::{Deserialize, Serialize};

use super::compaction::PAUSE_DIVISOR;
use crate::Time;
use crate::log::writes::{BulkPart, WriteQueues};
use crate::state::State;
use crate::turn::Turn;
use crate::turn::pacing::Pacer;

/// Bytes that the collector reads per step, on the node's thread: about a millisecond of a fast
/// disk.
const COLLECT_BYTES: Knob<u64> = Knob::new(512 << 10, 200..=4_000);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GarbageCollector {
    /// Whether a step's write is in flight.
    pub(crate) is_writing: bool,
    /// Whether there is more to collect after the last step.
    pub(crate) has_more: bool,
    /// Whether a write has lacked space during the current copy.
    has_lacked_space: bool,
    /// Whether the space is needed soon, so that the pauses are shorter.
    pub(super) is_urgent: bool,
    pub(super) pace: Pacer,
}

impl GarbageCollector {
    /// When the collector may run next. `None` if it has nothing to do or is blocked.
    /// `is_exclusive` is true if no other task reads or removes history.
    pub(super) fn due(&self, turn: &Turn, is_exclusive: bool) -> Option<Time> {
        (self.has_more && !self.is_writing && is_exclusive).then(|| self.end_of_pause(turn))
    }

    fn end_of_pause(&self, turn: &Turn) -> Time {
        let divisor = if self.is_urgent { PAUSE_DIVISOR } else { 1 };

        self.pace.due(turn, turn.config.work_pause_ms.div_ceil(divisor))
    }

    /// Records that the last step is on disk.
    pub(crate) fn on_step_written(&mut self) {
        assert!(self.is_writing, "a step of the collector completed but was not in flight");
        self.is_writing = false;
    }

    /// Records a write that has lacked space. Returns whether an earlier write has also lacked
    /// space during the collector's current copy.
    pub(crate) fn on_no_space(&mut self, is_copying: bool) -> bool {
        let has_retried = self.has_lacked_space && is_copying;
        self.has_lacked_space = is_copying;

        has_retried
    }

    /// Runs one step if it is due. Returns whether there was nothing to collect. A step that was
    /// not due, or was blocked, returns `false`.
    pub(super) fn step(
        &mut self,
        turn: &mut Turn,
        work: &mut WriteQueues,
        state: &mut State,
        is_exclusive: bool,
    ) -> bool {
        if self.is_writing || !is_exclusive || self.end_of_pause(turn) > turn.now {
            return false;
        }

        if !state.backend.log.is_gc_copying() {
            self.has_lacked_space = false;
        }

        let progress = state.backend.log.collect_garbage(COLLECT_BYTES.get(), work.next_bulk.ops());
        let is_idle = matches!(progress, Ok(GcProgress::Idle));
        match progress {
            Ok(GcProgress::Step(ticket)) => {
                self.pace.record_step(turn.now);
                self.is_writing = true;
                work.next_bulk.end_part(BulkPart::Collected(ticket));
            }
            Ok(GcProgress::Idle | GcProgress::Waiting) => {}
            Err(error) => turn.fail(&format!("revision log: {error}")),
        }

        self.has_more = self.is_writing;
        is_idle
    }
}

/// Handles a full disk while the collector copies. The copy first gets the space of the spare WAL
/// segment, and is aborted if no spare was freed. Returns whether there was a copy to retry or to
/// abort.
pub(crate) fn give_way(
    turn: &mut Turn,
    work: &mut WriteQueues,
    state: &mut State,
    has_freed_spare: bool,
) -> bool {
    let log = &mut state.backend.log;
    if has_freed_spare {
        return log.is_gc_copying();
    }

    let is_aborted = work.failed_bulk_ops().is_some_and(|remaining| log.abort_gc_copy(remaining));
    if is_aborted {
        let fields = vec![("dir", turn.config.rev_dir.to_string())];
        turn.warn("no space to rewrite a segment; trying smaller ones", fields);
    }
    is_aborted
}
