//! What the log remembers of its checkpoints between their steps. `checkpoint` runs those steps.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::sealed;
use crate::disk::FileName;

/// A checkpoint whose operations have not completed.
#[derive(Serialize, Deserialize)]
pub(super) struct PendingCheckpoint {
    pub(super) ticket: u64,
    pub(super) applied_index: u64,
    /// The number of the active segment.
    pub(super) active: u64,
    /// The length of the `checkpoint` file.
    pub(super) bytes: u64,
    /// Segments at the time of the checkpoint, by uid.
    pub(super) segments: BTreeMap<u64, PendingSegment>,
    /// Uids of the segments that the checkpoint syncs.
    pub(super) synced: BTreeSet<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PendingSegment {
    pub(super) dead_count: u64,
    pub(super) live_version: u32,
    pub(super) live_records: u64,
}

/// A `.live` file that is being written incrementally, ahead of the next checkpoint.
#[derive(Serialize, Deserialize)]
pub(super) struct LiveFileWrite {
    pub(super) uid: u64,
    pub(super) version: u32,
    /// The segment state that the file describes: slot count, bytes covered, and dead-record count.
    pub(super) slots: usize,
    pub(super) covers: u64,
    pub(super) dead_count: u64,
    /// The first slot that is not in the file yet.
    pub(super) next: usize,
    pub(super) file: sealed::SealedWriter,
}

/// Index images on the disk.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct IndexImages {
    /// Oldest first; all but the last are removed with the next checkpoint.
    pub(super) files: Vec<FileName>,
    pub(super) bytes: u64,
    /// The dead-record count at the time of the newest image.
    pub(super) dead_count: Option<u64>,
}
