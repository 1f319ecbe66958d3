//! A copy of a segment does not wait for space, because only the collector can free any. It is
//! retried once, with the space of the spare WAL segment. docs/failover.md.

use norn_storage::{Completion, DiskBatch, DiskError, DiskOp, FileName};

use crate::event_log::history::CheckResult;

#[derive(Default)]
pub(super) struct Monitor {
    /// The copy that last lacked space, and how often it has since it was created.
    failures: Option<(FileName, u32)>,
}

impl Monitor {
    pub(super) fn on_completion(&mut self, completion: &Completion) {
        if let Err(DiskError::NoSpace { file }) = &completion.result
            && file.base().ends_with(".seg.tmp")
        {
            let before = self.failures.take().filter(|(copy, _)| copy == file);
            self.failures = Some((file.clone(), before.map_or(1, |(_, count)| count + 1)));
        }
    }

    pub(super) fn on_batches(&mut self, batches: &[DiskBatch]) {
        for op in batches.iter().flat_map(|batch| &batch.ops) {
            if let DiskOp::Remove { file } = op {
                self.failures.take_if(|(copy, _)| copy == file);
            }
        }
    }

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
