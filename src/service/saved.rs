//! Backups, and the directories of members that have stopped.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_files::{DataDirPaths, LayeredDisk, entries};
use norn_replica::member::{self, BACKUP_HEADER, Program, downcast};
use norn_replica::{Difference, Service};

use crate::error::ServerError;
use crate::threads::on_large_stack;

pub(crate) const LOCK_FILE: &str = "lock";

/// The state in a backup, or in the directory of a member that has stopped.
#[derive(Debug)]
#[non_exhaustive]
pub struct Saved<S> {
    /// The state, converted if it has an earlier version.
    pub state: S,
    /// The version in which it is stored.
    pub version: u32,
    /// The term and the index of its last entry. Of the copies of one group, that with the highest
    /// pair is the most recent.
    pub last_entry: (u64, u64),
    /// The group's time at that entry.
    pub time: Duration,
    /// Present if this program has not arrived at the outputs or the state that the group had.
    pub difference: Option<Difference>,
}

impl<S: Service> Saved<S> {
    /// Reads a backup or a directory, and changes neither. It needs no group.
    ///
    /// # Errors
    /// It is damaged or has a version that this program lacks, or its member is running.
    pub async fn read(source: impl Into<PathBuf>) -> Result<Saved<S>, ServerError> {
        let source = source.into();

        on_large_stack(move || {
            let mut saved = read(&Program::of::<S>(), &source)?;

            Ok(Saved {
                version: saved.version(),
                last_entry: (saved.term.0, saved.index.0),
                time: saved.time(),
                difference: saved.difference.take(),
                state: downcast(saved.into_newest()),
            })
        })
        .await
    }
}

pub(crate) fn read(program: &Program, path: &Path) -> Result<member::Saved, ServerError> {
    let failed = |source| ServerError::Directory { dir: path.to_owned(), source };

    let saved = if path.is_dir() {
        let _lock = lock_for_reading(path)?;
        member::Saved::from_directory(program, &LayeredDisk::plain(DataDirPaths::new(path)))
    } else {
        member::Saved::from_backup(program, fs::read(path).map_err(failed)?.into())
    };
    saved.map_err(|source| ServerError::Member { dir: path.to_owned(), source })
}

/// A member that runs would replace its files meanwhile. A copy may lack the file, and be
/// read-only.
fn lock_for_reading(dir: &Path) -> Result<Option<File>, ServerError> {
    let failed = |source| ServerError::Directory { dir: dir.to_owned(), source };

    let lock = match File::open(dir.join(LOCK_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };

    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Err(ServerError::Locked(dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(failed(source)),
    }
}

/// A backup under a temporary name, which is removed unless the backup is completed.
pub(crate) struct PartialBackup {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl PartialBackup {
    pub(crate) fn create(target: PathBuf) -> io::Result<PartialBackup> {
        check_is_replaceable(&target)?;

        let suffix = format!("{:016x}.part", rand::random::<u64>());
        let temporary = target.with_added_extension(suffix);

        let file = entries::create_file(&temporary)?;
        let mut backup = PartialBackup { file, temporary, target };

        backup.append(BACKUP_HEADER)?;
        Ok(backup)
    }

    pub(crate) fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        self.file.write_all(piece)
    }

    /// An earlier backup is replaced only by one that is durable and intact.
    pub(crate) fn complete(self) -> io::Result<()> {
        self.file.sync_all()?;
        member::check_backup(fs::read(&self.temporary)?.into()).map_err(io::Error::other)?;

        entries::rename(&self.temporary, &self.target)?;
        entries::sync_dir(entries::parent(&self.target))
    }
}

impl Drop for PartialBackup {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

/// A mistyped name must not cost another file. An empty one may be a temporary file.
fn check_is_replaceable(target: &Path) -> io::Result<()> {
    let is_file = match fs::metadata(target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?.is_file(),
    };

    let mut head = Vec::new();
    if is_file {
        File::open(target)?.take(BACKUP_HEADER.len() as u64).read_to_end(&mut head)?;
    }

    if is_file && BACKUP_HEADER.starts_with(&head) {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::AlreadyExists,
        "it exists, and is no backup. Name a new file",
    ))
}
