//! The reasons why a recovery fails.

use std::io;
use std::path::PathBuf;

use norn_storage::bbolt::BoltError;

use crate::bbolt::DatabaseError;
use crate::data_dir::MemberError;
use crate::files::FileError;
use crate::snapshot::restore::RestoreError;
use norn_files::lock::LockError;

/// Why a copy cannot be read or chosen, or the new member cannot be put in place.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    #[error("nothing to recover from")]
    NoCandidates,
    #[error("{}: {source}", path.display())]
    UnreadableSnapshot { path: PathBuf, source: BoltError },
    /// The old member is still in its place.
    #[error(
        "{} cannot be renamed, and is unchanged: {source}. Pass --data-dir to write the new member \
         elsewhere",
        member.display()
    )]
    NotRenamable { member: PathBuf, source: io::Error },
    /// The old member was moved away, but the new one is not in its place.
    #[error("{source}; the old member is in {}", kept.display())]
    PartlyReplaced { kept: PathBuf, source: FileError },
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    File(#[from] FileError),
}
