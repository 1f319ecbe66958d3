//! Puts the new member's WAL into a `--wal-dir` that exists. That may be a mount point, so its
//! files are exchanged, and not the directory.
//!
//! The old WAL leaves before the member is replaced, and the new one arrives after that. So a start
//! in between finds no WAL, and is refused.

use std::path::{Path, PathBuf};

use norn_command::exit::{CommandResult, bad_args};
use norn_command::temporary::Temporary;
use norn_files::entries;
use norn_membership::shell_path;

use super::location::{children, is_same_file};
use crate::files::FileError;
use crate::files::replace::{rename_no_replace, sync_dir, unused_backup_path};

/// Refuses a directory with files, unless `member` links to it: they may be another member's.
pub(super) fn check_reusable(wal_dir: &Path, member: &Path) -> CommandResult {
    let link = member.join("wal");
    let is_linked = is_same_file(wal_dir, &link);

    // A waiting member leaves a temporary file.
    let is_needed = |file: &PathBuf| file.extension().is_none_or(|ending| ending != "tmp");

    if (is_linked && !link.is_symlink()) || is_same_file(wal_dir, entries::parent(member)) {
        return bad_args("--wal-dir must name a directory of its own. For the default, omit it");
    }
    if !is_linked && files(wal_dir).iter().any(is_needed) {
        return bad_args(format!(
            "--wal-dir {} is not empty. If it has the WAL of the member in --data-dir, link it: ln \
             -sT {} {}. Otherwise name another directory",
            wal_dir.display(),
            shell_path(wal_dir),
            shell_path(&link)
        ));
    }
    Ok(())
}

/// A new WAL that is written beside the old one.
pub(super) struct NewWal<'a> {
    wal_dir: &'a Path,
    building: Temporary,
}

impl NewWal<'_> {
    pub(super) fn create(wal_dir: &Path) -> Result<NewWal<'_>, FileError> {
        let building =
            Temporary::dir_beside(&wal_dir.join("wal")).map_err(FileError::at(wal_dir))?;

        Ok(NewWal { wal_dir, building })
    }

    /// The directory to write it into, which does not exist yet.
    pub(super) fn path(&self) -> PathBuf {
        self.building.path().join("wal")
    }

    /// Moves the old files into a subdirectory, to which the old `member` then links.
    pub(super) fn move_old_aside(&self, member: &Path) -> Result<(), FileError> {
        let old_files = files(self.wal_dir);
        if old_files.is_empty() {
            return Ok(());
        }

        let kept = unused_backup_path(&self.wal_dir.join("wal"), "recovery")?;
        entries::create_dir(&kept).map_err(FileError::at(&kept))?;

        // The link must lead to a whole WAL at every moment.
        for file in &old_files {
            entries::link_or_copy(file, &in_dir(&kept, file)).map_err(FileError::at(file))?;
        }
        sync_dir(&kept)?;
        sync_dir(self.wal_dir)?;

        if is_same_file(self.wal_dir, &member.join("wal")) {
            replace_link(&member.join("wal"), &kept)?;
        }

        for file in &old_files {
            std::fs::remove_file(file).map_err(FileError::at(file))?;
        }
        sync_dir(self.wal_dir)
    }

    pub(super) fn move_in(&self) -> Result<(), FileError> {
        for file in files(&self.path()) {
            rename_no_replace(&file, &in_dir(self.wal_dir, &file))?;
        }
        sync_dir(self.wal_dir)
    }
}

fn replace_link(link: &Path, target: &Path) -> Result<(), FileError> {
    let new = link.with_extension("new");
    let replace = || {
        // An interrupted command may have left it.
        let _ = std::fs::remove_file(&new);

        std::os::unix::fs::symlink(target.canonicalize()?, &new)?;
        entries::rename(&new, link)
    };

    replace().map_err(FileError::at(link))?;
    sync_dir(entries::parent(link))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    children(dir).into_iter().filter(|path| path.is_file()).collect()
}

fn in_dir(dir: &Path, file: &Path) -> PathBuf {
    dir.join(file.file_name().expect("it was listed in a directory"))
}
