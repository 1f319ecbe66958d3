//! The errors that stop a replica.

use std::fmt;

use norn_raft::codec::CodecError;
use norn_raft::{ConfigError, NodeId, StepError};
use norn_storage::DiskError;
use norn_storage::snap_file::SnapError;
use norn_storage::wal::WalError;

/// Why a state machine cannot read a snapshot.
pub type RestoreError = Box<dyn std::error::Error + Send + Sync>;

/// An error after which the replica must be dropped. [`Replica::open`](crate::Replica::open) then
/// recovers what is durable, or fails too.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A write has failed, and its effect is unknown.
    Disk(DiskError),
    /// The WAL cannot be opened.
    Wal(WalError),
    /// The newest snapshot file is missing or corrupt.
    SnapshotFile(SnapError),
    /// An intact record does not contain what this crate writes.
    Codec(CodecError),
    /// The options are invalid.
    Config(ConfigError),
    /// A message shows that acknowledged entries were lost, here or on a majority.
    Safety(StepError),
    /// The state machine has rejected a snapshot.
    Restore(RestoreError),
    /// The log on the disk does not belong to the member with this ID.
    ForeignLog(NodeId),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Disk(error) => error.fmt(f),
            Error::Wal(error) => error.fmt(f),
            Error::SnapshotFile(error) => error.fmt(f),
            Error::Codec(error) => write!(f, "cannot decode an entry or a snapshot: {error}"),
            Error::Config(error) => error.fmt(f),
            Error::Safety(error) => error.fmt(f),
            Error::Restore(error) => write!(f, "the state machine cannot read a snapshot: {error}"),
            Error::ForeignLog(id) => {
                write!(f, "the WAL is not that of member {id}; give each member its own directory")
            }
        }
    }
}

impl std::error::Error for Error {}

macro_rules! conversions {
    ($($variant:ident($source:ty)),*) => {$(
        impl From<$source> for Error {
            fn from(error: $source) -> Error {
                Error::$variant(error)
            }
        }
    )*};
}

conversions!(
    Disk(DiskError),
    Wal(WalError),
    SnapshotFile(SnapError),
    Codec(CodecError),
    Config(ConfigError)
);
