//! `migrate`: changes the storage version in etcd's database, which determines the etcd versions
//! that may open it. It proceeds one minor version at a time.
//!
//! Nothing else in the database differs between 3.5 and 3.7. Norn's data needs no migration,
//! because Norn opens what any of its versions wrote.

use std::collections::BTreeMap;

use norn_go as go;
use norn_proto::etcdserverpb as pb;
use norn_raft::{EntryKind, codec};
use norn_storage::FileName;
use norn_storage::wal::{Wal, WalPosition};
use prost::Message as _;

use crate::bbolt::{self, BucketEdit, Database};
use crate::data_dir::offline_member::{self, ETCD_DATABASE};
use crate::files::replace;
use crate::layered_disk::lock::DirectoryLock;
use crate::layered_disk::{DataDirPaths, LayeredDisk};
use crate::log;

/// Major and minor version.
pub type Version = (u64, u64);

/// The oldest version that can be migrated.
pub const OLDEST: Version = (3, 5);
pub const NEWEST: Version = (3, 7);
/// The first version that writes its version into the database.
const FIRST_WITH_STORAGE_VERSION: Version = (3, 6);

/// # Errors
/// `text` is not a version. The message is etcdutl's.
pub fn parse_version(text: &str) -> Result<Version, String> {
    let parts: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
    match parts.as_deref() {
        Some([major, minor]) => Ok((*major, *minor)),
        _ => Err(format!(
            "wrong target version format, expected \"X.Y\", got {}",
            go::quote(text.as_bytes())
        )),
    }
}

pub struct Migration {
    pub place: DataDirPaths,
    pub target: Version,
    /// Whether the log may have entries that the target version cannot read.
    pub force: bool,
    #[doc(alias = "lock_timeout")]
    pub patience: std::time::Duration,
}

impl Migration {
    /// # Errors
    /// The data cannot be changed to the target version. The message is etcdutl's.
    pub fn run(&self) -> Result<(), String> {
        let _lock = DirectoryLock::for_tool(&self.place, self.patience)?;
        let (major, minor) = self.target;
        let shown = format!("{major}.{minor}");
        if !offline_member::is_etcd_dir(&self.place) {
            if self.target == NEWEST {
                log::line("info", "storage version up-to-date", &[("storage-version", &shown)]);
                return Ok(());
            }
            return Err(format!(
                "this is a Norn data directory, which needs no migration. To start etcd on it, export it: nornutl export --data-dir {} --to DIR",
                self.place.data_dir.display()
            ));
        }
        let path = self.place.path(&FileName::new(ETCD_DATABASE));
        let database = Database::open(&path)?;
        let mut now = storage_version(&database)?;
        if now == self.target {
            log::line("info", "storage version up-to-date", &[("storage-version", &shown)]);
            return Ok(());
        }
        if self.target > NEWEST {
            return Err(format!(
                "cannot create migration plan: version \"{shown}.0\" is not supported"
            ));
        }
        let allowed = if self.target < now { self.check_log() } else { Ok(()) };
        match allowed {
            Err(reason) if self.force => {
                log::line(
                    "info",
                    "normal migrate failed, trying with force",
                    &[("error", &reason)],
                );
                self.write_version(&path, self.target)?;
                log::line("info", "forcefully set storage version", &[("storage-version", &shown)]);
                return Ok(());
            }
            allowed => allowed?,
        }
        // The steps differ only in the version, so only the last one is written.
        self.write_version(&path, self.target)?;
        while now != self.target {
            now.1 = if self.target > now { now.1 + 1 } else { now.1 - 1 };
            let new = format!("{}.{}.0", now.0, now.1);
            log::line("info", "updated storage version", &[("new-storage-version", &new)]);
        }
        Ok(())
    }

    /// Checks that the target version can read all log entries since the newest snapshot.
    fn check_log(&self) -> Result<(), String> {
        let disk = LayeredDisk::plain(self.place.clone());
        let dir = FileName::new("member/wal");
        let text = |error: norn_storage::wal::WalError| error.to_string();
        let start = Wal::newest_snapshot(&disk, &dir).map_err(text)?;
        let start =
            start.map_or(WalPosition::default(), |s| WalPosition { index: s.index, term: s.term });
        let replay = Wal::read_only(&disk, &dir, start).map_err(text)?;
        let mut needed = OLDEST;
        for entry in replay.entries {
            let entry = codec::decode_entry(entry.data).map_err(|error| error.to_string())?;
            if entry.kind == EntryKind::Normal
                && let Ok(request) = pb::InternalRaftRequest::decode(entry.data)
            {
                needed = needed.max(min_version_for(&request));
            }
        }
        if needed <= self.target {
            return Ok(());
        }
        let version = |(major, minor): Version| format!("{major}.{minor}.0");
        Err(format!(
            "cannot downgrade storage, WAL contains newer entries, as the target version ({}) is lower than the version ({}) detected from WAL logs",
            version(self.target),
            version(needed)
        ))
    }

    fn write_version(&self, path: &std::path::Path, version: Version) -> Result<(), String> {
        let edits = BTreeMap::from([("meta", storage_version_edit(version))]);
        let database = Database::open(path)?;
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
fn storage_version(database: &Database) -> Result<Version, String> {
    let text = |error: norn_storage::bbolt::BoltError| error.to_string();
    if let Some(version) = database.value("meta", b"storageVersion").map_err(text)? {
        let version = String::from_utf8_lossy(&version).into_owned();
        return version
            .rsplit_once('.')
            .and_then(|(minor, _)| parse_version(minor).ok())
            .ok_or_else(|| format!("the database has an unreadable storage version: {version}"));
    }
    if database.value("meta", b"term").map_err(text)?.is_some() {
        return Ok(OLDEST);
    }
    Err("failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older".to_owned())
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
