//! `migrate`: changes the storage version in etcd's database, which determines the etcd versions
//! that may open it. It proceeds one minor version at a time.
//!
//! Nothing else in the database differs between 3.5 and 3.7. Norn's data needs no migration,
//! because Norn opens what any of its versions wrote.

use std::collections::BTreeMap;
use std::path::PathBuf;

use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_raft::EntryKind;
use norn_raft::codec::{self, CodecError};
use norn_storage::FileName;
use norn_storage::bbolt::BoltError;
use norn_storage::wal::{Wal, WalError, WalPosition};
use prost::Message as _;

use crate::bbolt::{self, BucketEdit, Database, DatabaseError};
use crate::data_dir::offline_member::{self, ETCD_DATABASE};
use crate::files::replace;
use crate::log;
use norn_files::lock::{DirectoryLock, LockError};
use norn_files::{DataDirPaths, LayeredDisk};

/// Major and minor version.
pub(crate) type Version = (u64, u64);

/// The oldest version that can be migrated.
pub(crate) const OLDEST: Version = (3, 5);
pub(crate) const NEWEST: Version = (3, 7);
/// The first version that writes its version into the database.
const FIRST_WITH_STORAGE_VERSION: Version = (3, 6);

/// Why the storage version cannot be changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrateError {
    #[error("wrong target version format, expected \"X.Y\", got {}", go::quote(text.as_bytes()))]
    InvalidVersion { text: String },
    #[error(
        "cannot create migration plan: version \"{}.{}.0\" is not supported",
        target.0, target.1
    )]
    UnsupportedVersion { target: Version },
    #[error(
        "this is a Norn data directory, which needs no migration. To start etcd on it, export it: \
         nornutl export --data-dir {} --to DIR",
        norn_membership::shell_path(data_dir)
    )]
    NornDataDir { data_dir: PathBuf },
    #[error(
        "cannot downgrade storage, WAL contains newer entries, as the target version ({}.{}.0) is \
         lower than the version ({}.{}.0) detected from WAL logs",
        target.0, target.1, needed.0, needed.1
    )]
    NewerEntries { target: Version, needed: Version },
    #[error("the database has an unreadable storage version: {text}")]
    UnreadableVersion { text: String },
    #[error(
        "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 \
         and older"
    )]
    UnknownVersion,
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Entry(#[from] CodecError),
}

/// # Errors
/// `text` is not a version. The message is etcdutl's.
pub(crate) fn parse_version(text: &str) -> Result<Version, MigrateError> {
    let parts: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
    match parts.as_deref() {
        Some([major, minor]) => Ok((*major, *minor)),
        _ => Err(MigrateError::InvalidVersion { text: text.to_owned() }),
    }
}

pub(crate) struct Migration {
    pub(crate) place: DataDirPaths,
    pub target: Version,
    /// Whether the log may have entries that the target version cannot read.
    pub(crate) force: bool,
    pub(crate) lock_timeout: std::time::Duration,
}

impl Migration {
    /// # Errors
    /// The data cannot be changed to the target version. The message is etcdutl's.
    pub(crate) fn execute(&self) -> Result<(), MigrateError> {
        let _lock = DirectoryLock::for_tool(&self.place, self.lock_timeout)?;
        let (major, minor) = self.target;
        let shown = format!("{major}.{minor}");

        if !offline_member::is_etcd_dir(&self.place) {
            if self.target == NEWEST {
                log::line("info", "storage version up-to-date", &[("storage-version", &shown)]);
                return Ok(());
            }
            return Err(MigrateError::NornDataDir { data_dir: self.place.data_dir.clone() });
        }

        let path = self.place.path(&FileName::new(ETCD_DATABASE));
        let database = Database::from_file(&path)?;
        let mut current = storage_version(&database)?;
        if current == self.target {
            log::line("info", "storage version up-to-date", &[("storage-version", &shown)]);
            return Ok(());
        }
        if self.target > NEWEST {
            return Err(MigrateError::UnsupportedVersion { target: self.target });
        }

        let allowed = if self.target < current { self.check_log() } else { Ok(()) };
        match allowed {
            Err(reason) if self.force => {
                log::line(
                    "info",
                    "normal migrate failed, trying with force",
                    &[("error", &reason.to_string())],
                );
                self.write_version(&path, self.target)?;
                log::line("info", "forcefully set storage version", &[("storage-version", &shown)]);
                return Ok(());
            }
            allowed => allowed?,
        }

        // The steps differ only in the version, so only the last one is written.
        self.write_version(&path, self.target)?;
        while current != self.target {
            current.1 = if self.target > current { current.1 + 1 } else { current.1 - 1 };
            let new = format!("{}.{}.0", current.0, current.1);
            log::line("info", "updated storage version", &[("new-storage-version", &new)]);
        }
        Ok(())
    }

    /// Checks that the target version can read all log entries since the newest snapshot.
    fn check_log(&self) -> Result<(), MigrateError> {
        let disk = LayeredDisk::plain(self.place.clone());
        let dir = FileName::new("member/wal");

        let start = Wal::newest_snapshot(&disk, &dir)?;
        let start = start.map_or(WalPosition::default(), |snapshot| WalPosition {
            index: snapshot.index,
            term: snapshot.term,
        });
        let replay = Wal::read_only(&disk, &dir, start)?;

        let mut needed = OLDEST;
        for entry in replay.entries {
            let entry = codec::decode_entry(entry.data)?;
            if entry.kind == EntryKind::Normal
                && let Ok(request) = pb::InternalRaftRequest::decode(entry.data)
            {
                needed = needed.max(min_version_for(&request));
            }
        }

        if needed <= self.target {
            return Ok(());
        }
        Err(MigrateError::NewerEntries { target: self.target, needed })
    }

    fn write_version(&self, path: &std::path::Path, version: Version) -> Result<(), MigrateError> {
        let edits = BTreeMap::from([("meta", storage_version_edit(version))]);
        let database = Database::from_file(path)?;
        let write = |to: &std::path::Path| bbolt::copy(&database.reader, to, edits);
        let kept = replace::replace_file(path, "migrate", write)?;
        log::line("info", "kept the old database", &[("path", &kept.display().to_string())]);
        Ok(())
    }
}

/// The change to the bucket `meta` that sets the storage version.
pub(crate) fn storage_version_edit(version: Version) -> BucketEdit {
    let mut meta = BucketEdit::default();
    if version >= FIRST_WITH_STORAGE_VERSION {
        return meta.put("storageVersion", format!("{}.{}.0", version.0, version.1));
    }
    meta.deletes.insert("storageVersion".into());
    meta
}

/// Returns a database's storage version. If none is stored, it is inferred from the contents.
fn storage_version(database: &Database) -> Result<Version, MigrateError> {
    if let Some(version) = database.value("meta", b"storageVersion")? {
        let version = String::from_utf8_lossy(&version).into_owned();
        return version
            .rsplit_once('.')
            .and_then(|(minor, _)| parse_version(minor).ok())
            .ok_or(MigrateError::UnreadableVersion { text: version });
    }
    if database.value("meta", b"term")?.is_some() {
        return Ok(OLDEST);
    }
    Err(MigrateError::UnknownVersion)
}

/// The first version that can read this entry.
fn min_version_for(request: &pb::InternalRaftRequest) -> Version {
    match &request.downgrade_version_test {
        Some(test) => test
            .ver
            .rsplit_once('.')
            .and_then(|(minor, _)| parse_version(minor).ok())
            .unwrap_or(OLDEST),
        None => OLDEST,
    }
}
