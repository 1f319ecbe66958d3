//! The path `member/snap/db`, where etcd has its database and Norn has no file. Versions up to
//! 0.6.0 kept a placeholder there, which is a text file or an empty directory.

use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use norn_files::entries::{self, parent};
use norn_storage::placeholder::{HEADER_COPY_NAME, SNAPSHOT_OFFSET, SNAPSHOT_TEXT, TEXT};

use super::MemberError;
use crate::bbolt::Database;
use crate::files::FileError;

/// Whether `path`, at which a database is expected, is a placeholder of either form.
pub(crate) fn is_placeholder(path: &Path) -> bool {
    path.is_dir() || begins_with(path, TEXT)
}

/// Whether the file is a placeholder to which a stopping member has appended a snapshot, or a part
/// of one.
pub(crate) fn has_appended_snapshot(path: &Path) -> bool {
    begins_with(path, &[TEXT, SNAPSHOT_TEXT].concat())
}

/// Whether the file has the snapshot of the last stop of the member in whose directory it is.
pub(crate) fn has_snapshot_of_last_stop(path: &Path) -> bool {
    let header = std::fs::read_to_string(path.with_file_name(HEADER_COPY_NAME));
    let start = [TEXT, &header.unwrap_or_default()].concat();

    start.len() == SNAPSHOT_OFFSET && begins_with(path, &start)
}

fn begins_with(path: &Path, text: &str) -> bool {
    let mut start = vec![0; text.len()];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut start, 0));

    read.is_ok() && start == text.as_bytes()
}

/// Resolves the path that a command operates on. Runbooks for etcd name `DATA/member/snap/db`,
/// which means the data directory `DATA` unless there is a database.
///
/// # Errors
/// `path` is a copy of a placeholder file that has no snapshot.
pub(crate) fn resolve(path: &Path) -> Result<PathBuf, MemberError> {
    if path.exists() && !is_placeholder(path) {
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
        None if !path.is_file() || has_appended_snapshot(path) => Ok(path.to_owned()),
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
