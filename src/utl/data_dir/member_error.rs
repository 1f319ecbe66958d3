//! Errors of opening and reading the data of a member that is not running.

use std::path::PathBuf;

use norn_node::BootError;
use norn_storage::wal::WalError;
use norn_storage::{DiskError, FileName};

use crate::files::FileError;
use norn_files::DataDirPaths;
use norn_files::lock::LockError;

/// Why a member's data cannot be opened or read.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error(
        "{} is not a backup: it is a copy of the placeholder that Norn kept at member/snap/db, \
         and has no data. Take a backup with nornctl snapshot save FILE, or name the member's \
         whole data directory",
        path.display()
    )]
    Placeholder { path: PathBuf },
    #[error(
        "{}: the snapshot in this copy of member/snap/db is incomplete or damaged. Use another \
         backup, or name the member's whole data directory",
        path.display()
    )]
    DamagedAppendedSnapshot { path: PathBuf },
    #[error(
        "{}: not a member's data directory: it has no member/wal (a log in another directory can \
         be symlinked there)",
        data_dir.display()
    )]
    NoWal { data_dir: PathBuf },
    /// The member cannot start with this data.
    #[error("{}: {source}", data_dir.display())]
    Start { data_dir: PathBuf, source: Box<MemberError> },
    /// Reading has failed, and `salvage` may help.
    #[error(
        "{source}. To recover what is readable in a damaged directory, run: nornutl salvage {} \
         --output FILE",
        norn_membership::shell_path(data_dir)
    )]
    Damaged { data_dir: PathBuf, source: Box<MemberError> },
    /// The node has stopped. It reports the reason as text.
    #[error("{reason}")]
    Stopped { reason: String },
    /// The node has responded to a request with an error.
    #[error(transparent)]
    Refused(norn_node::Error),
    #[error("this requires other members")]
    NeedsQuorum,
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    File(#[from] FileError),
}

impl MemberError {
    /// Adds the remedy to an error from reading the member in `place`.
    pub(crate) fn with_salvage_hint(self, place: &DataDirPaths) -> MemberError {
        if !place.path(&FileName::new("member")).is_dir() {
            return self;
        }
        MemberError::Damaged { data_dir: place.data_dir.clone(), source: Box::new(self) }
    }
}
