//! A disk that completes its work at the same moments as the recorded one.

use std::collections::BTreeMap;

use norn_files::{LayeredDisk, LayeredReader};
use norn_storage::{BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp};

pub struct RecordedDisk {
    files: LayeredDisk,
    /// Batches that were submitted and are not done.
    waiting: BTreeMap<BatchId, DiskBatch>,
    /// Completions of this turn in reverse order, each with the number of polls that return nothing
    /// before it.
    script: Vec<(u32, Completion)>,
    empty_polls: u32,
    /// Set once the member diverges from its recording. All work then completes at the next poll.
    pub(crate) is_free: bool,
}

impl RecordedDisk {
    pub fn new(files: LayeredDisk) -> RecordedDisk {
        let waiting = BTreeMap::new();
        let script = Vec::new();
        RecordedDisk { files, waiting, script, empty_polls: 0, is_free: false }
    }

    /// Adds batches that were in flight when the recording started.
    pub(crate) fn add_in_flight(&mut self, batches: impl Iterator<Item = DiskBatch>) {
        self.waiting.extend(batches.map(|batch| (batch.id, batch)));
    }

    pub fn reader(&self) -> LayeredReader {
        self.files.reader()
    }

    /// Begins a turn with these completions.
    pub(crate) fn begin_turn(&mut self, mut script: Vec<(u32, Completion)>) {
        script.reverse();
        self.script = script;
        self.empty_polls = 0;
    }

    fn next(&mut self) -> Option<Completion> {
        if self.is_free {
            let (id, batch) = self.waiting.first_key_value()?;
            return Some(Completion { id: *id, ran: batch.ops.len(), result: Ok(()) });
        }
        let (looked, _) = self.script.last()?;
        if *looked > self.empty_polls {
            return None;
        }
        self.script.pop().map(|(_, completion)| completion)
    }
}

norn_storage::reads_through! { RecordedDisk, files }

impl Disk for RecordedDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.files.execute(op)
    }

    fn submit(&mut self, batch: DiskBatch) {
        self.waiting.insert(batch.id, batch);
    }

    fn poll(&mut self) -> Option<Completion> {
        while let Some(completion) = self.next() {
            // Another build may have submitted other batches.
            let Some(batch) = self.waiting.remove(&completion.id) else { continue };
            for op in batch.ops.iter().take(completion.ran) {
                if let Err(error) = self.files.execute(op) {
                    let result = Err(error);
                    return Some(Completion { result, ..completion });
                }
            }
            return Some(completion);
        }
        self.empty_polls += 1;
        None
    }
}
