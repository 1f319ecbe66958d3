//! A copy of a segment does not wait for space, because only the collector can free any. It is
//! retried once, with the space of the spare WAL segment. docs/internals/failover.md.

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use norn_storage::{BatchId, Completion, DiskBatch, DiskError, DiskOp, FileName};

#[derive(Default)]
pub(super) struct Monitor {
    /// The batch that writes a copy. Any of its operations may be the one that lacks space.
    in_flight: Option<(BatchId, FileName)>,
    /// The copy that last lacked space, and the number of its failed writes.
    failures: Option<(FileName, u32)>,
}

impl Monitor {
    /// Counts a batch of the copy that has lacked space. The count restarts for another copy.
    pub(super) fn on_completion(&mut self, completion: &Completion) {
        if let Some((_, file)) = self.in_flight.take_if(|(id, _)| *id == completion.id)
            && let Err(DiskError::NoSpace { .. }) = &completion.result
        {
            let before = self.failures.take().filter(|(copy, _)| *copy == file);
            self.failures = Some((file, before.map_or(1, |(_, count)| count + 1)));
        }
    }

    /// Remembers the batch that writes a copy. The removal of a copy clears its failures.
    pub(super) fn on_batches(&mut self, batches: &[DiskBatch]) {
        // A checkpoint may have released segments of the WAL since the last attempt. Their space is
        // worth another retry.
        if let Some((_, count)) = &mut self.failures
            && batches.iter().flat_map(|batch| &batch.ops).any(purges_wal_segment)
        {
            *count = (*count).min(1);
        }

        for (id, op) in batches.iter().flat_map(|batch| batch.ops.iter().map(|op| (batch.id, op))) {
            let Some(file) = op.file().filter(|file| file.base().ends_with(".seg.tmp")) else {
                continue;
            };
            if let DiskOp::Remove { .. } = op {
                self.failures.take_if(|(copy, _)| copy == file);
            } else {
                self.in_flight = Some((id, file.clone()));
            }
        }
    }

    /// Allows a copy two failures: the first attempt, and one retry.
    pub(super) fn check(&self) -> CheckResult {
        demand!(
            self.failures.as_ref().is_none_or(|(_, count)| *count <= 2),
            "A copy that does not fit on the disk is removed.",
            "{:?}",
            self.failures
        );
        Ok(())
    }
}

fn purges_wal_segment(op: &DiskOp) -> bool {
    match op {
        DiskOp::Remove { file } | DiskOp::Rename { from: file, .. } => {
            file.base().ends_with(".wal")
        }
        _ => false,
    }
}
