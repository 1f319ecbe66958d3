//! Puts new files in place without destroying existing ones.

use std::fs::File;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use tempfile::TempPath;

use crate::ownership::Owner;

/// Maximum number of old members that recoveries keep in one data directory. Each is as large as
/// the data, so a command that runs in a loop must fail before it fills the disk.
const KEPT_MAX: u32 = 10;

/// The directory that holds `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Creates an empty file `PATH.tmp.RANDOM`, which is removed when the result is dropped.
pub(crate) fn temporary_beside(path: &Path) -> Result<TempPath, String> {
    let mut prefix = path.file_name().unwrap_or_default().to_owned();
    prefix.push(".tmp.");
    let file = tempfile::Builder::new().prefix(&prefix).tempfile_in(parent(path));
    Ok(file.map_err(|error| format!("{}: {error}", parent(path).display()))?.into_temp_path())
}

/// Renames a file or directory, unless `to` exists, and syncs the directory.
pub(crate) fn rename_no_replace(from: &Path, to: &Path) -> Result<(), String> {
    let renamed = match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // Some file systems do not have the flag.
        Err(Errno::INVAL | Errno::NOSYS) if to.symlink_metadata().is_ok() => Err(Errno::EXIST),
        Err(Errno::INVAL | Errno::NOSYS) => rustix::fs::rename(from, to),
        other => other,
    };
    renamed.map_err(|error| format!("rename {} to {}: {error}", from.display(), to.display()))?;
    sync_dir(parent(to))
}

/// The first unused name `PATH.before-COMMAND-N`.
pub(crate) fn unused_backup_path(path: &Path, command: &str) -> Result<PathBuf, String> {
    let name = |n: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".before-{command}-{n}"));
        PathBuf::from(name)
    };
    (1..=KEPT_MAX).map(name).find(|path| path.symlink_metadata().is_err()).ok_or_else(|| {
        format!(
            "{} and the {} versions before it are still there: remove those that you no longer need",
            name(KEPT_MAX).display(),
            KEPT_MAX - 1
        )
    })
}

/// Atomically replaces `path` with the file that `write` fills, keeping its owner. Returns the path
/// of the backup, which the next run of the same command overwrites, because it may run on a
/// schedule.
pub(crate) fn replace_file(
    path: &Path,
    command: &str,
    write: impl FnOnce(&Path) -> Result<(), String>,
) -> Result<PathBuf, String> {
    let mut kept = path.as_os_str().to_owned();
    kept.push(format!(".before-{command}"));
    let kept = PathBuf::from(kept);
    let new = temporary_beside(path)?;
    write(&new)?;
    if let Some(owner) = Owner::for_files_at(path) {
        owner.chown_recursive(&new)?;
    }
    // If the last copy cannot be removed, the next step reports it.
    let _ = std::fs::remove_file(&kept);
    std::fs::hard_link(path, &kept)
        .or_else(|_| copy_new(path, &kept))
        .map_err(|error| format!("keep {} as {}: {error}", path.display(), kept.display()))?;
    sync_dir(parent(path))?;
    new.persist(path).map_err(|error| format!("{}: {error}", path.display()))?;
    sync_dir(parent(path))?;
    Ok(kept)
}

/// Copies a file to a new one, for file systems without hard links.
fn copy_new(from: &Path, to: &Path) -> std::io::Result<()> {
    let mut copy = tempfile::NamedTempFile::new_in(parent(to))?;
    std::io::copy(&mut File::open(from)?, &mut copy)?;
    copy.as_file().sync_all()?;
    copy.persist_noclobber(to)?;
    Ok(())
}

pub(crate) fn sync_dir(dir: &Path) -> Result<(), String> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(|error| format!("sync {}: {error}", dir.display()))
}
