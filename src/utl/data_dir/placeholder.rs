//! The placeholder that Norn keeps at `member/snap/db`, where etcd has its database. It is a text
//! file, or an empty directory if an earlier version wrote it.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use norn_files::entries::parent;
use norn_files::placeholder::is_placeholder_file;
use norn_storage::placeholder::TEXT;

use super::MemberError;

/// Whether `path`, at which a database is expected, is a placeholder of either form.
pub(crate) fn is_placeholder(path: &Path) -> bool {
    path.is_dir() || is_placeholder_file(path) || is_incomplete_copy(path)
}

/// Whether a member has begun to replace the placeholder with a database, and has not finished.
fn is_incomplete_copy(path: &Path) -> bool {
    let mut start = [0; TEXT.len()];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == TEXT.as_bytes()
}

/// Resolves the path that a command operates on. Runbooks for etcd name `DATA/member/snap/db`,
/// which for a placeholder means the data directory `DATA`.
///
/// # Errors
/// `path` is a copy of the placeholder file.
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
        None if path.is_dir() => Ok(path.to_owned()),
        None => Err(MemberError::Placeholder { path: path.to_owned() }),
    }
}
