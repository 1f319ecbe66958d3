//! The storage workloads' support module, with a choice of where their operations go.

#[path = "../../../../src/storage/tests/it/support.rs"]
mod original;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, mpsc};

use norn_server::platform::disk::FileDisk;
use norn_storage::{BatchId, Disk as _, DiskBatch, DiskError, DiskOp, DiskQueue, MemDisk};

pub(super) use self::original::{Rng, file_name};
use super::system_calls::{self, SystemCall};

pub(super) enum Target {
    /// Each batch also runs on real files.
    Real { disk: Box<FileDisk>, queue: DiskQueue, completions: mpsc::Receiver<()> },
    /// Each batch is replaced with its system calls.
    Recorded(VecDeque<Vec<SystemCall>>),
}

thread_local! {
    static TARGET: RefCell<Option<Target>> = const { RefCell::new(None) };
}

/// Keeps a target active on this thread.
pub(super) struct TargetGuard;

impl Drop for TargetGuard {
    fn drop(&mut self) {
        TARGET.take();
    }
}

impl Target {
    pub(super) fn real_copy_of(disk: &MemDisk, dir: &Path, queue: DiskQueue) -> Target {
        norn_files::copy_to_dir(disk, dir).unwrap();
        let (sender, completions) = mpsc::channel();
        let wake = move || _ = sender.send(());
        let disk = Box::new(FileDisk::open(dir, None, false, Arc::default(), wake).unwrap());
        system_calls::mark_boundary();
        Target::Real { disk, queue, completions }
    }

    pub(super) fn activate(self) -> TargetGuard {
        TARGET.set(Some(self));
        TargetGuard
    }
}

pub(super) fn execute_ops(model: &mut MemDisk, ops: &[DiskOp]) -> Result<(), DiskError> {
    TARGET.with_borrow_mut(|target| match target {
        None => original::execute_ops(model, ops),
        Some(Target::Real { disk, queue, completions }) => {
            disk.submit(DiskBatch { id: BatchId(model.ops()), queue: *queue, ops: ops.to_vec() });
            completions.recv().unwrap();
            disk.poll().expect("the only batch has completed").result?;
            system_calls::mark_boundary();
            original::execute_ops(model, ops)
        }
        Some(Target::Recorded(batches)) => {
            let calls = batches.pop_front().expect("the child has run the same batches");
            calls.iter().try_for_each(|call| call.replay(model))
        }
    })
}
