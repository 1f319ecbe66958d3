//! Puts the recovered member in the place of the old one.

use std::path::{Path, PathBuf};

use norn_files::entries;

use super::error::RecoveryError;
use crate::data_dir::restore_marker;
use crate::files::FileError;
use crate::files::replace::{rename_no_replace, unused_backup_path};

/// Replaces the old member by the new one. Returns the path where the old one is kept.
///
/// # Errors
/// The directories cannot be renamed. The old member is never removed: the error says where it is.
pub(crate) fn replace_member(data_dir: &Path, new: &Path) -> Result<PathBuf, RecoveryError> {
    let member = data_dir.join("member");
    let kept = unused_backup_path(&member, "recovery")?;
    let new_member = new.join("member");
    // `new` is temporary, so the old member must not pass through it.
    rename_no_replace(&new_member, &kept)?;

    // Exchange the two atomically, so that a member always exists. A server that found none would
    // bootstrap an empty cluster.
    let exchanged = entries::try_exchange(&kept, &member);
    if !matches!(exchanged, Ok(true)) {
        rename_no_replace(&kept, &new_member)?;
        if let Err(source) = exchanged {
            // For example a mount point, or a directory in a lower layer of an overlay.
            return Err(RecoveryError::NotRenamable { member, source });
        }
        rename_no_replace(&member, &kept)?;
        rename_no_replace(&new_member, &member)
            .map_err(|source| RecoveryError::PartlyReplaced { kept: kept.clone(), source })?;
    }

    restore_marker::clear(data_dir)?;
    std::fs::remove_dir(new).map_err(FileError::at(new))?;
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_keeps_the_old_member() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("new");
        for (at, text) in [(dir.path(), "old"), (&new, "new")] {
            std::fs::create_dir_all(at.join("member")).unwrap();
            std::fs::write(at.join("member/text"), text).unwrap();
        }
        let kept = replace_member(dir.path(), &new).unwrap();
        let read = |dir: &Path| std::fs::read_to_string(dir.join("text")).unwrap();
        assert_eq!(read(&kept), "old");
        assert_eq!(read(&dir.path().join("member")), "new");
        assert!(!new.exists());
    }
}
