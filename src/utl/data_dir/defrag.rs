//! `defrag`: frees the disk space of deleted and compacted data. The member must not run.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::Method;
use norn_storage::FileName;

use super::MemberError;
use crate::bbolt::{self, Database, DatabaseError};
use crate::data_dir::offline_member::{self, OfflineMember};
use crate::files::FileError;
use crate::files::ownership::Owner;
use crate::files::replace;
use crate::log;
use norn_files::DataDirPaths;
use norn_files::lock::{DirectoryLock, LockError};

/// Why a data directory cannot be defragmented.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DefragError {
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// etcd's database is replaced by a smaller copy, and kept under another name, which is logged.
///
/// # Errors
/// The directory is in use or damaged, or the disk is full. The data stays as it was.
pub(crate) fn defragment(
    place: DataDirPaths,
    timeout: std::time::Duration,
) -> Result<(), DefragError> {
    let _lock = DirectoryLock::for_tool(&place, timeout)?;
    if !offline_member::is_etcd_dir(&place) {
        return defragment_norn(&place);
    }

    let db = place.path(&FileName::new(offline_member::ETCD_DATABASE));
    let database = Database::from_file(&db)?;
    let write = |to: &std::path::Path| bbolt::copy(&database.reader, to, BTreeMap::new());
    let kept = replace::replace_file(&db, "defrag", write)?;

    let text = "kept the old database; remove it to free its disk space";
    log::line("info", text, &[("path", &kept.display().to_string())]);
    Ok(())
}

/// Runs the member's own garbage collection, which removes only compacted revisions.
fn defragment_norn(place: &DataDirPaths) -> Result<(), DefragError> {
    let member = place.path(&FileName::new("member"));
    let owner = Owner::for_files_at(&member).filter(|_| member.is_dir());
    let defragmented = OfflineMember::writable(place.clone())
        .and_then(|mut member| member.request(Method::Defragment, Bytes::new()))
        .map_err(|error| error.with_salvage_hint(place));
    // A failed run may have created files, too.
    let chowned = match owner {
        Some(owner) => owner.chown_recursive(&member),
        None => Ok(()),
    };
    defragmented?;
    Ok(chowned?)
}
