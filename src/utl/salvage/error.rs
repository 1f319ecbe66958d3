//! The reasons why a salvage fails.

use std::path::PathBuf;

use norn_raft::codec::CodecError;
use norn_storage::bbolt::BoltError;
use norn_storage::salvage::Damage;

use crate::bbolt::DatabaseError;
use crate::data_dir::MemberError;
use crate::data_dir::bootstrap::BootstrapError;
use crate::files::FileError;

/// Why a data directory cannot be salvaged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// The directory has no key and no WAL entry that can be used.
    #[error(
        "{}: no readable data in member/rev or member/snap, and no WAL that begins with the \
         cluster's first entry. Check the path and --wal-dir, or restore a backup",
        data_dir.display()
    )]
    NothingReadable { data_dir: PathBuf },
    /// Files of another store were copied into the directory.
    #[error(
        "{} has files of two stores: {}. Nothing shows which are this member's. Move those that \
         were copied there to another place, and run this command again",
        data_dir.display(),
        pairs.join("; ")
    )]
    TwoStores { data_dir: PathBuf, pairs: Vec<String> },
    /// The result would have authentication off, and the member may have had it on.
    #[error(
        "{path}: changes to users and roles are lost, and authentication may have been on. The \
         salvaged data would have it off, so that every client can read and write all keys. To \
         accept that, run: nornutl salvage {path} --output FILE --accept-auth-loss",
        path = data_dir.display()
    )]
    AuthLost { data_dir: PathBuf },
    #[error("--output {} exists: name a new file", output.display())]
    OutputExists { output: PathBuf },
    #[error(
        "--output {} is in the directory that is salvaged: name a file elsewhere, if possible on \
         another disk",
        output.display()
    )]
    OutputInDataDir { output: PathBuf },
    /// A record that was intact during the scan cannot be read again.
    #[error("{}: {}; copy the directory to a healthy disk first", damage.file, damage.what)]
    UnstableRecord { damage: Damage },
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    AppendedSnapshot(#[from] MemberError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Why WAL entries cannot be replayed. The salvage continues without them.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    #[error("WAL entry {index}: {source}")]
    Entry { index: u64, source: CodecError },
    #[error("{count} WAL entries could not be applied")]
    Unapplied { count: u64 },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    File(#[from] FileError),
}
