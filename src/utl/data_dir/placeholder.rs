//! The placeholder that Norn keeps at `member/snap/db`, where etcd has its database. It is a text
//! file, or an empty directory if an earlier version wrote it.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use norn_files::entries::{self, parent};
use norn_files::placeholder::{has_appended_snapshot, is_placeholder_file};
use norn_storage::placeholder::SNAPSHOT_OFFSET;

use super::MemberError;
use crate::bbolt::Database;
use crate::files::FileError;

/// Whether `path`, at which a database is expected, is a placeholder of either form.
pub(crate) fn is_placeholder(path: &Path) -> bool {
    path.is_dir() || is_placeholder_file(path)
}

/// Resolves the path that a command operates on. Runbooks for etcd name `DATA/member/snap/db`,
/// which for a placeholder means the data directory `DATA`.
///
/// # Errors
/// `path` is a copy of a placeholder file that has no snapshot.
pub(crate) fn resolve(path: &Path) -> Result<PathBuf, MemberError> {
    if !is_placeholder(path) {
        return Ok(path.to_owned());
    }

    let data_dir = |path: PathBuf| {
        let member = parent(parent(&path));
        // A copy of the snap directory alone has no data.
        let has_data = ["rev", "wal"].iter().any(|name| member.join(name).exists());
        (path.ends_with("member/snap/db") && has_data).then(|| parent(member).to_owned())
    };
    match data_dir(path.to_owned()).or_else(|| data_dir(path.canonicalize().ok()?)) {
        Some(data_dir) => Ok(data_dir),
        None if path.is_dir() || has_appended_snapshot(path) => Ok(path.to_owned()),
        None => Err(MemberError::Placeholder { path: path.to_owned() }),
    }
}

/// Writes the snapshot that is appended to a placeholder into `dir`, and verifies it. Returns its
/// path.
///
/// # Errors
/// The snapshot is incomplete or damaged, or the disk is full.
pub(crate) fn extract_snapshot(placeholder: &Path, dir: &Path) -> Result<PathBuf, MemberError> {
    let snapshot = dir.join("snapshot.db");

    let mut source = File::open(placeholder).map_err(FileError::at(placeholder))?;
    source.seek(SeekFrom::Start(SNAPSHOT_OFFSET as u64)).map_err(FileError::at(placeholder))?;

    let copied =
        entries::create_file(&snapshot).and_then(|mut file| io::copy(&mut source, &mut file));
    copied.map_err(|source| FileError::TemporaryDir { path: snapshot.clone(), source })?;

    // This ignores --skip-hash-check, which runbooks pass for every copy of that file.
    let verified =
        Database::from_file(&snapshot).and_then(|database| database.verify_checksum(&snapshot));
    verified.map_err(|_| MemberError::DamagedAppendedSnapshot { path: placeholder.to_owned() })?;

    Ok(snapshot)
}
