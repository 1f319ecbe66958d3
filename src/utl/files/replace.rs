//! Puts new files in place without destroying existing ones.

use std::fs::File;
use std::path::{Path, PathBuf};

use norn_command::temporary::Temporary;
use norn_files::entries::{self, parent};

use super::FileError;
use super::ownership::Owner;

/// Maximum number of old members that recoveries keep in one data directory. Each is as large as
/// the data, so a command that runs in a loop must fail before it fills the disk.
const KEPT_MAX: u32 = 10;

/// Creates an empty file on the same file system as `path`, so that it can be renamed.
pub(crate) fn temporary_beside(path: &Path) -> Result<Temporary, FileError> {
    Temporary::file_beside(path).map_err(FileError::at(parent(path)))
}

/// Renames a file or directory, unless `to` exists, and syncs the directory.
pub(crate) fn rename_no_replace(from: &Path, to: &Path) -> Result<(), FileError> {
    entries::rename_no_replace(from, to).map_err(|source| FileError::Rename {
        from: from.to_owned(),
        to: to.to_owned(),
        source,
    })?;
    sync_dir(parent(to))
}

/// The first unused name `PATH.before-COMMAND-N`.
pub(crate) fn unused_backup_path(path: &Path, command: &str) -> Result<PathBuf, FileError> {
    let name = |number: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".before-{command}-{number}"));
        PathBuf::from(name)
    };
    (1..=KEPT_MAX)
        .map(name)
        .find(|path| path.symlink_metadata().is_err())
        .ok_or_else(|| FileError::TooManyBackups { newest: name(KEPT_MAX), older: KEPT_MAX - 1 })
}

/// Atomically replaces `path` with the file that `write` fills, keeping its owner. Returns the path
/// of the backup, which the next run of the same command overwrites, because it may run on a
/// schedule.
pub(crate) fn replace_file<E: From<FileError>>(
    path: &Path,
    command: &str,
    write: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<PathBuf, E> {
    let mut kept = path.as_os_str().to_owned();
    kept.push(format!(".before-{command}"));
    let kept = PathBuf::from(kept);

    let new = temporary_beside(path)?;
    write(new.path())?;
    if let Some(owner) = Owner::for_files_at(path) {
        owner.chown_recursive(new.path())?;
    }

    // If the last copy cannot be removed, the next step reports it.
    let _ = std::fs::remove_file(&kept);
    if !entries::try_link(path, &kept).unwrap_or(false) {
        copy_new(path, &kept).map_err(|error| FileError::Backup {
            path: path.to_owned(),
            backup: kept.clone(),
            source: Box::new(error),
        })?;
    }
    sync_dir(parent(path))?;

    entries::rename(new.path(), path).map_err(FileError::at(path))?;
    sync_dir(parent(path))?;
    Ok(kept)
}

/// Copies a file to a new one, for file systems without hard links.
fn copy_new(from: &Path, to: &Path) -> Result<(), FileError> {
    let copy = temporary_beside(from)?;
    File::open(from)
        .and_then(|mut from| std::io::copy(&mut from, &mut copy.as_file()))
        .and_then(|_| copy.as_file().sync_all())
        .map_err(FileError::Copy)?;
    rename_no_replace(copy.path(), to)
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), FileError> {
    entries::sync_dir(dir).map_err(FileError::during("sync", dir))
}
