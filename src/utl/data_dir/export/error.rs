//! The reasons why an export fails.

use norn_storage::bbolt::BoltError;

use crate::bbolt::DatabaseError;
use crate::data_dir::MemberError;
use crate::data_dir::bootstrap::BootstrapError;
use crate::files::FileError;
use norn_files::lock::LockError;

/// Why a member cannot be exported for etcd.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error(
        "entry {index} raises the cluster version to {version}, and is not applied yet: run the \
         member until it has caught up, then export it again"
    )]
    PendingUpgrade { index: norn_raft::Index, version: String },
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    File(#[from] FileError),
}
