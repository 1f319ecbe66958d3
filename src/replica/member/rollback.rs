//! The file `rolled-back`. Only the leader that has counted a member's lost entries can tell it of
//! them. After a restart, the member could otherwise elect another one that lacks them too.

use norn_raft::{SafetyViolation, StepError};
use norn_storage::{Disk, DiskOp, DiskRead, FileName};

use crate::error::Error;

fn file() -> FileName {
    FileName::new("rolled-back")
}

/// Passes on an error with which the member stops, after recording a rollback that it shows.
pub(super) fn record(disk: &mut impl Disk, error: Error) -> Result<(), Error> {
    if let Error::Safety(StepError::SafetyViolation(SafetyViolation::Lost { .. })) = error {
        disk.execute(&DiskOp::Create { file: file() })?;
        disk.execute(&DiskOp::SyncDir { dir: FileName::new("") })?;
    }
    Err(error)
}

pub(super) fn check(disk: &impl DiskRead) -> Result<(), Error> {
    match disk.len(&file())? {
        Some(_) => Err(Error::RolledBack),
        None => Ok(()),
    }
}
