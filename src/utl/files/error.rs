//! Errors of file operations. Each names the file.

use std::io;
use std::path::{Path, PathBuf};

/// Why a file or directory cannot be read, written or put in place.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Like `Io`, with the name of the operation.
    #[error("{action} {}: {source}", path.display())]
    Operation { action: &'static str, path: PathBuf, source: io::Error },
    /// A file that the user has named is inaccessible. The message is etcdutl's.
    #[error("{action} {}: {}", path.display(), go_error_message(source))]
    Access { action: &'static str, path: PathBuf, source: io::Error },
    #[error("rename {} to {}: {source}", from.display(), to.display())]
    Rename { from: PathBuf, to: PathBuf, source: io::Error },
    #[error("{}: {source}; TMPDIR can name another directory", path.display())]
    TemporaryDir { path: PathBuf, source: io::Error },
    /// The backup of a file that is about to be replaced cannot be created.
    #[error("keep {} as {}: {source}", path.display(), backup.display())]
    Backup { path: PathBuf, backup: PathBuf, source: Box<FileError> },
    /// The cause of a `Backup` error, which names the files.
    #[error(transparent)]
    Copy(io::Error),
    #[error(
        "{} and the {older} versions before it are still there: remove those that you no longer \
         need",
        newest.display()
    )]
    TooManyBackups { newest: PathBuf, older: u32 },
}

impl FileError {
    /// For `map_err`: adds the path to an I/O error.
    pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> FileError + Copy {
        move |source| FileError::Io { path: path.to_owned(), source }
    }

    /// For `map_err`: adds the operation and the path to an I/O error.
    pub(crate) fn during(
        action: &'static str,
        path: &Path,
    ) -> impl Fn(io::Error) -> FileError + Copy {
        move |source| FileError::Operation { action, path: path.to_owned(), source }
    }
}

/// Formats an I/O error like Go, for the kinds whose wording is known.
pub(crate) fn go_error_message(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}
