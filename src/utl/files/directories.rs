//! Creates directories that only their owner can read, as the servers do.

use std::path::{Path, PathBuf};

use norn_files::entries::{self, parent};

use super::FileError;
use super::ownership::Owner;
use super::replace::sync_dir;

/// Creates `dir` with its parents, and appends those that were missing to `created`.
pub(crate) fn create_missing_dirs(
    dir: &Path,
    owner: Option<Owner>,
    created: &mut Vec<PathBuf>,
) -> Result<(), FileError> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();

    for dir in missing.into_iter().rev() {
        entries::create_dir(dir).map_err(FileError::at(dir))?;
        created.push(dir.to_owned());
        if let Some(owner) = owner {
            owner.chown(dir)?;
        }
        sync_dir(parent(dir))?;
    }
    Ok(())
}
