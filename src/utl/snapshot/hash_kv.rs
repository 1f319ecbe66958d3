//! `hashkv`: the hash of a file's key space, which is the hash that members use to compare their
//! data.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{CodecError, KeyIndex, KeyValue, KvHash, Revision, Store, Values};
use norn_storage::bbolt::{BoltError, Bucket};

use crate::bbolt::Database;

/// Why the hash of a key space cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum HashError {
    #[error("not an etcd database: bucket \"key\" is missing")]
    NoKeyBucket,
    #[error("revision {}.{}: {source}", revision.main, revision.sub)]
    Record { revision: Revision, source: CodecError },
    /// For example, the revision is compacted or in the future.
    #[error(transparent)]
    Store(#[from] norn_mvcc::Error<BoltError>),
    #[error(transparent)]
    Bolt(#[from] BoltError),
}

/// The revisions in a database.
struct Revisions<'a> {
    database: &'a Database,
    bucket: Bucket,
}

impl Values for Revisions<'_> {
    type Error = BoltError;

    fn read(&self, revision: Revision) -> Result<Bytes, BoltError> {
        let mut found = Bytes::new();
        self.scan(revision, revision.main, &mut |_, _, record| {
            found = record.clone();
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), BoltError> {
        let (key, len) = from.to_bytes(false);
        self.database.reader.scan(&self.bucket, &key[..len], &mut |key, value| {
            match Revision::from_bytes(key) {
                Some((revision, tombstone)) if revision.main <= to_main => {
                    visit(revision, tombstone, value)
                }
                _ => ControlFlow::Break(()),
            }
        })
    }
}

/// Computes the hash at `revision`, where 0 means the latest.
///
/// # Errors
/// The file is damaged, or does not have this revision.
pub fn hash_kv(database: &Database, revision: i64) -> Result<KvHash, HashError> {
    let Some(bucket) = database.reader.bucket(b"key")? else {
        return Err(HashError::NoKeyBucket);
    };
    let values = Revisions { database, bucket };

    let mut index = KeyIndex::new();
    let mut last = 1;
    let mut damaged = None;
    values.scan(Revision::default(), i64::MAX, &mut |revision, tombstone, record| {
        match KeyValue::decode(record) {
            Ok(kv) => {
                index.restore(&kv.key, revision, tombstone, kv.create_revision, kv.version);
                last = revision.main;
                ControlFlow::Continue(())
            }
            Err(source) => {
                damaged = Some(HashError::Record { revision, source });
                ControlFlow::Break(())
            }
        }
    })?;
    if let Some(error) = damaged {
        return Err(error);
    }

    let meta_revision = |key: &[u8]| -> Result<i64, BoltError> {
        let value = database.value("meta", key)?;
        Ok(value
            .and_then(|value| Revision::from_bytes(&value))
            .map_or(-1, |(stored, _)| stored.main))
    };
    let finished = meta_revision(b"finishedCompactRev")?;
    let scheduled = meta_revision(b"scheduledCompactRev")?;
    let store = Store::restore(index, last.max(finished).max(scheduled), finished, scheduled);

    match store.hash(revision)? {
        Ok(hash) => Ok(hash),
        Err(scan) => Ok(scan.run(store.index(), &values)?),
    }
}
