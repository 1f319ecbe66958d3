//! `snapshot status`: a snapshot's statistics, and a hash that distinguishes snapshots.

use std::collections::HashSet;
use std::ops::ControlFlow;

use norn_mvcc::{KeyValue, Revision};
use norn_storage::bbolt::BoltError;

use crate::bbolt::Database;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of the names and the contents of all buckets.
    pub(crate) hash: u32,
    pub revision: i64,
    pub keys: usize,
    pub bytes: u64,
    /// Storage version. Empty before etcd 3.6.
    pub version: String,
}

/// The database is damaged.
#[derive(Debug, thiserror::Error)]
#[error("snapshot file integrity check failed. 1 errors found.\n{source}")]
pub struct StatusError {
    pub source: BoltError,
}

/// Reads the whole database.
///
/// # Errors
/// The database is damaged. The message is etcdutl's.
pub fn status(database: &Database) -> Result<SnapshotStatus, StatusError> {
    read(database).map_err(|source| StatusError { source })
}

fn read(database: &Database) -> Result<SnapshotStatus, BoltError> {
    let mut status =
        SnapshotStatus { bytes: database.reader.used_bytes(), ..SnapshotStatus::default() };
    let mut keys = HashSet::<Box<[u8]>>::new();
    for (name, bucket) in database.reader.buckets()? {
        status.hash = crc32c::crc32c_append(status.hash, &name);
        let is_keys = name == "key";
        database.reader.scan(&bucket, &[], &mut |key, value| {
            status.hash = crc32c::crc32c_append(status.hash, key);
            status.hash = crc32c::crc32c_append(status.hash, value);
            if is_keys && let Some((revision, tombstone)) = Revision::from_bytes(key) {
                status.revision = revision.main;
                if let Ok(key) = KeyValue::decode_key(value) {
                    if tombstone {
                        keys.remove(&key[..]);
                    } else {
                        keys.insert(key[..].into());
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
    }

    status.keys = keys.len();
    let version = database.value("meta", b"storageVersion")?.unwrap_or_default();
    status.version = String::from_utf8_lossy(&version).into_owned();
    Ok(status)
}
