//! Ownership of the files that root writes for a server. They are private, so a server running as
//! another user cannot open them unless they are chowned to that user.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use norn_files::entries;
use norn_membership::shell_word;

use super::FileError;
use crate::log;
use norn_files::DataDirPaths;

const ROOT: u32 = 0;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    uid: u32,
    gid: u32,
}

impl Owner {
    /// The owner of `path`, or of its nearest existing ancestor. Returns `None` if no chown is
    /// needed because this process is not root or that owner is.
    pub(crate) fn for_files_at(path: &Path) -> Option<Owner> {
        let path = std::path::absolute(path).ok()?;
        let metadata = path.ancestors().find_map(|path| path.metadata().ok())?;
        let owner = Owner { uid: metadata.uid(), gid: metadata.gid() };
        (rustix::process::geteuid().is_root() && owner.uid != ROOT).then_some(owner)
    }

    /// Recursively chowns everything that root owns at `path`. Links are skipped, because they
    /// could lead outside the member. A directory is chowned last, so that its new owner cannot
    /// change it in the meantime.
    pub(crate) fn chown_recursive(self, path: &Path) -> Result<(), FileError> {
        let failed = FileError::during("chown", path);
        let metadata = path.symlink_metadata().map_err(failed)?;
        if metadata.is_dir() {
            for entry in std::fs::read_dir(path).map_err(failed)? {
                self.chown_recursive(&entry.map_err(failed)?.path())?;
            }
        }

        let is_plain = metadata.is_dir() || (metadata.is_file() && metadata.nlink() == 1);
        if is_plain && metadata.uid() == ROOT {
            self.chown(path)?;
        }
        Ok(())
    }

    /// Chowns `path` only, not its contents.
    pub(crate) fn chown(self, path: &Path) -> Result<(), FileError> {
        // If this has no effect, `log_ownership` prints the command.
        entries::set_owner(path, self.uid, self.gid).map_err(FileError::during("chown", path))
    }
}

/// If this process is root, logs who owns the member that it has written, or how to change that.
pub(crate) fn log_ownership(place: &DataDirPaths) {
    if !rustix::process::geteuid().is_root() {
        return;
    }

    let wal = place.wal_dir.iter().map(|dir| (dir, dir.clone()));
    for (dir, written) in [(&place.data_dir, place.data_dir.join("member"))].into_iter().chain(wal)
    {
        let dir = dir.display().to_string();
        match written.metadata() {
            Ok(metadata) if metadata.uid() != ROOT => {
                let owner = format!("{}:{}", metadata.uid(), metadata.gid());
                let fields = [("dir", &*dir), ("owner", &owner)];
                log::line(
                    "info",
                    "the new files have the owner of the existing directory",
                    &fields,
                );
            }
            _ => log::line(
                "warn",
                "the new files belong to root; if the server runs as another user, run this command before you start it",
                &[("command", &format!("chown -R USER: {}", shell_word(&dir)))],
            ),
        }
    }
}
