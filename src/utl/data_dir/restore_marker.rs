//! The marker by which a server refuses to bootstrap an empty cluster after a failed restore.
//!
//! It is written before the restore reads its input, and only a complete member removes it.

use std::io::{ErrorKind, Write as _};
use std::path::Path;

use norn_files::entries;
use norn_node::ETCD_GUARD_FILE;

use crate::files::FileError;
use crate::files::directories::create_missing_dirs;
use crate::files::ownership::Owner;
use crate::files::replace::sync_dir;

/// A start takes every name of this form for an unfinished restore.
const NAME: &str = "member.tmp.norn-restore";

const TEXT: &str = "A restore into this directory has not finished, so Norn refuses to start here.
Repeat the restore. To start an empty member instead, remove this file.
";

/// Writes the marker, unless the directory has a member, which a failed restore leaves as it was.
///
/// # Errors
/// The directory cannot be created, or is not writable.
pub(crate) fn write(data_dir: &Path) -> Result<(), FileError> {
    if super::has_member_files(&data_dir.join("member")) {
        return Ok(());
    }
    create_missing_dirs(data_dir, Owner::for_files_at(data_dir), &mut Vec::new())?;

    let marker = data_dir.join(NAME);
    let created = entries::create_file(&marker);
    let written = created.and_then(|mut file| file.write_all(TEXT.as_bytes()));
    written.map_err(FileError::at(&marker))?;

    sync_dir(data_dir)
}

/// Whether a new member makes this entry of its data directory obsolete. That includes the file
/// that keeps etcd out, because a new member has etcd's layout.
pub(super) fn is_obsolete(name: &str) -> bool {
    name == NAME || name == ETCD_GUARD_FILE
}

/// Removes the [obsolete](is_obsolete) files, once the directory has a new member.
///
/// # Errors
/// The directory is not writable.
pub(crate) fn clear(data_dir: &Path) -> Result<(), FileError> {
    for file in [NAME, ETCD_GUARD_FILE].map(|name| data_dir.join(name)) {
        match std::fs::remove_file(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(FileError::at(&file))?,
        }
    }

    sync_dir(data_dir)
}
