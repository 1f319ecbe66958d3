//! A file gets its name only when its content is durable, and the same batch makes that name
//! durable. docs/internals/data-safety.md.

use std::collections::BTreeSet;

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use norn_storage::{DiskBatch, DiskOp, FileName};

#[derive(Default)]
pub(super) struct Monitor {
    /// Files with writes that no sync has followed.
    unsynced: BTreeSet<FileName>,
    violation: Option<String>,
}

impl Monitor {
    /// Tracks the unsynced files, and stores a rename that breaks the rule for `check` to report. A
    /// rename to a temporary name is exempt.
    pub(super) fn on_batches(&mut self, batches: &[DiskBatch]) {
        for ops in batches.iter().map(|batch| &batch.ops) {
            for (at, op) in ops.iter().enumerate() {
                match op {
                    DiskOp::Write { file, .. } | DiskOp::Zero { file, .. } => {
                        self.unsynced.insert(file.clone());
                    }
                    DiskOp::Sync { file } | DiskOp::Remove { file } | DiskOp::Create { file } => {
                        self.unsynced.remove(file);
                    }
                    DiskOp::Rename { from, to } => {
                        let sync = DiskOp::SyncDir { dir: to.parent() };
                        let was_unsynced = self.unsynced.remove(from);
                        let is_durable = !was_unsynced && ops[at..].contains(&sync);
                        if !is_durable && !to.base().contains("tmp") {
                            self.violation = Some(format!("{op:?}"));
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    pub(super) fn check(&self) -> CheckResult {
        demand!(
            self.violation.is_none(),
            "A file is synced before it is renamed, and its directory after.",
            "{:?}",
            self.violation
        );
        Ok(())
    }
}
