//! What the log remembers of a garbage collection between its steps. `gc` runs those steps.

use serde::{Deserialize, Serialize};

use super::record::Slot;
use super::sealed;
use super::segment::SegmentName;
use crate::disk::FileName;

/// A garbage collection run in progress.
#[derive(Serialize, Deserialize)]
pub(super) struct GcRun {
    /// Uids of the segments being replaced, with their dead-record counts at the start of the run.
    pub(super) sources: Vec<(u64, u64)>,
    pub(super) target: SegmentName,
    pub(super) tmp: FileName,
    /// Next record to copy: source, and slot in it.
    pub(super) source: usize,
    pub(super) slot: usize,
    /// Locations of the copied records in the target.
    pub(super) slots: Vec<Slot>,
    pub(super) bytes: u64,
    pub(super) stage: GcStage,
    /// The target's `.live` file, and the first slot that is not in it yet.
    pub(super) live_file: Option<(sealed::SealedWriter, usize)>,
    /// Ticket of the step that has not been acknowledged.
    pub(super) waiting: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum GcStage {
    Copying,
    /// All records are copied. The target's `.live` file is being written.
    WritingLiveFile,
    /// The rename is emitted.
    Finishing,
    /// There is no target: the step only removes files.
    Removing,
}

impl GcRun {
    pub(super) fn is_finishing(&self) -> bool {
        self.stage == GcStage::Finishing
    }

    /// Bytes of the unfinished file.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// A run without a copy. It holds the ticket of a step that only removes files.
    pub(super) fn removing() -> GcRun {
        GcRun {
            sources: Vec::new(),
            target: SegmentName::appended(0),
            tmp: FileName::new(""),
            source: 0,
            slot: 0,
            slots: Vec::new(),
            bytes: 0,
            stage: GcStage::Removing,
            live_file: None,
            waiting: None,
        }
    }
}
