//! The reasons why a salvage fails.

use std::fmt;
use std::path::PathBuf;

#[derive(Debug)]
pub(crate) enum SalvageError {
    /// The directory has no key and no WAL entry that can be used.
    NothingReadable {
        data_dir: PathBuf,
    },
    /// The result would have authentication off, and the member may have had it on.
    AuthLost {
        data_dir: PathBuf,
    },
    OutputExists {
        output: PathBuf,
    },
    OutputInDataDir {
        output: PathBuf,
    },
    /// A temporary file or the output cannot be written or read. The message names the file.
    File(String),
}

impl fmt::Display for SalvageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SalvageError::NothingReadable { data_dir } => write!(
                f,
                "{}: no readable data in member/rev or member/snap, and no WAL that begins with the cluster's first entry. \
                 Check the path and --wal-dir, or restore a backup",
                data_dir.display()
            ),
            SalvageError::AuthLost { data_dir } => write!(
                f,
                "{0}: changes to users and roles are lost, and authentication may have been on. The salvaged data would have it \
                 off, so that every client can read and write all keys. To accept that, run: \
                 nornutl salvage {0} --output FILE --accept-auth-loss",
                data_dir.display()
            ),
            SalvageError::OutputExists { output } => {
                write!(f, "--output {} exists: name a new file", output.display())
            }
            SalvageError::OutputInDataDir { output } => write!(
                f,
                "--output {} is in the directory that is salvaged: name a file elsewhere, if possible on another disk",
                output.display()
            ),
            SalvageError::File(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for SalvageError {}

impl From<String> for SalvageError {
    fn from(reason: String) -> SalvageError {
        SalvageError::File(reason)
    }
}
