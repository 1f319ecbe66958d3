//! Garbage collection of the revision log: copies live records out of old segments and removes
//! those segments.

use norn_storage::revlog::CollectProgress;

use crate::log::writes::{BulkPart, DiskWork};
use crate::pace::Pace;
use crate::state::State;
use crate::turn::Turn;
use crate::{Reader, Time};

/// Bytes that the collector reads per step, on the node's thread: about a millisecond of a fast
/// disk.
const COLLECT_BYTES: u64 = 512 << 10;

#[derive(Debug, Default)]
pub(crate) struct Collector {
    /// Whether a step's write is in flight.
    pub(crate) is_writing: bool,
    /// Whether there is more to collect after the last step.
    pub(crate) goes_on: bool,
    pace: Pace,
}

impl Collector {
    /// When the collector may run next. `None` if it has nothing to do or is blocked.
    /// `is_exclusive` is true if no other task reads history.
    pub(super) fn due<R: Reader>(
        &self,
        turn: &Turn,
        state: &State<R>,
        is_alone: bool,
    ) -> Option<Time> {
        (self.goes_on && self.can_step(state, is_alone))
            .then(|| self.pace.due(turn, turn.config.work_pause_ms))
    }

    /// Records that the last step is on disk.
    pub(crate) fn written(&mut self) {
        assert!(self.is_writing, "a step of the collector completed but was not in flight");
        self.is_writing = false;
    }

    fn can_step<R: Reader>(&self, state: &State<R>, is_alone: bool) -> bool {
        !self.is_writing && is_alone && !state.store.is_compacting()
    }

    /// Runs one step if it is due. Returns whether there was nothing to collect.
    pub(super) fn step<R: Reader>(
        &mut self,
        turn: &mut Turn,
        work: &mut DiskWork,
        state: &mut State<R>,
        is_alone: bool,
    ) -> bool {
        let due = self.pace.due(turn, turn.config.work_pause_ms);
        if !self.can_step(state, is_alone) || due > turn.now {
            return false;
        }
        let progress = state.backend.log.collect(COLLECT_BYTES, work.next_bulk.ops());
        let is_idle = matches!(progress, Ok(CollectProgress::Idle));
        match progress {
            Ok(CollectProgress::Step(ticket)) => {
                self.pace.stepped(turn.now);
                self.is_writing = true;
                work.next_bulk.end_part(BulkPart::Collected(ticket));
            }
            Ok(CollectProgress::Idle | CollectProgress::Waiting) => {}
            Err(error) => turn.fail(&format!("revision log: {error}")),
        }
        self.goes_on = self.is_writing;
        is_idle
    }
}

norn_words::fields! { Collector { is_writing, goes_on, pace } }
