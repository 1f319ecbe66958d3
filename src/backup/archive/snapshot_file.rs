//! etcd's snapshot in a temporary file: a bbolt database, followed by its SHA-256.

use std::io;
use std::ops::ControlFlow;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use norn_membership::{Epoch, HISTORY_BUCKET, HISTORY_KEY, Lineage};
use norn_mvcc::Revision;
use norn_storage::bbolt::{BoltError, BoltReader, PageSource};

use crate::error::Error;
use crate::format::{AuthRow, AuthState, AuthVersion};
use crate::ports::{Host, RandomAccessFile};

pub(crate) const CHECKSUM_BYTES: u64 = 32;
pub(crate) const KEY_BUCKET: &[u8] = b"key";
pub(crate) const META_BUCKET: &[u8] = b"meta";
pub(crate) const AUTH_BUCKETS: [&[u8]; 3] = [b"auth", b"authRoles", b"authUsers"];
/// The keys in the bucket `meta` that hold the last accepted and the last finished compaction.
pub(crate) const COMPACTION_KEYS: [&[u8]; 2] = [b"scheduledCompactRev", b"finishedCompactRev"];

/// A temporary file that is written sequentially.
pub(crate) struct Spool {
    file: Box<dyn RandomAccessFile>,
    len: u64,
}

impl Spool {
    pub(crate) fn new(host: &dyn Host) -> io::Result<Spool> {
        Ok(Spool { file: host.temporary_file()?, len: 0 })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(self.len, bytes)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Reads up to `len` bytes; fewer only at the end.
    pub(crate) fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let len = self.len.saturating_sub(offset).min(len as u64);
        self.file.read_at(offset.min(self.len), len as usize)
    }
}

impl PageSource for &Spool {
    fn length(&self) -> Result<u64, BoltError> {
        Ok(self.len)
    }

    fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, BoltError> {
        self.read(offset, len).map_err(|error| BoltError::Sink(error.to_string()))
    }
}

impl From<BoltError> for Error {
    fn from(error: BoltError) -> Error {
        match error {
            BoltError::Sink(reason) => Error::File(io::Error::other(reason)),
            other => Error::Snapshot(other.to_string()),
        }
    }
}

/// Verifies a snapshot's checksum while its bytes pass.
pub(crate) struct ChecksumVerifier {
    hash: Context,
    /// The last bytes so far, which are the checksum if no more follow.
    held: Vec<u8>,
}

impl ChecksumVerifier {
    pub(crate) fn new() -> ChecksumVerifier {
        ChecksumVerifier { hash: Context::new(&SHA256), held: Vec::new() }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        let content = self.held.len().saturating_sub(CHECKSUM_BYTES as usize);
        self.hash.update(&self.held[..content]);
        self.held.drain(..content);
    }

    pub(crate) fn finish(self) -> Result<(), Error> {
        if self.hash.finish().as_ref() == self.held {
            Ok(())
        } else {
            Err(Error::Snapshot("its SHA-256 does not match".to_owned()))
        }
    }
}

/// The database in a snapshot.
pub(crate) struct Database<'a> {
    pub reader: BoltReader<&'a Spool>,
}

impl Database<'_> {
    pub(crate) fn open(spool: &Spool) -> Result<Database<'_>, Error> {
        // A check of all pages would block the follower. A restore reads them all anyway.
        let reader = BoltReader::open_lazily(spool)?;
        reader.check_etcd_buckets()?;

        Ok(Database { reader })
    }

    /// Visits the rows of a bucket in order. A missing bucket has none.
    pub(crate) fn scan(
        &self,
        bucket: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(bucket) = self.reader.bucket(bucket)? else { return Ok(()) };
        let mut result = Ok(());
        self.reader.scan(&bucket, &[], &mut |key, value| {
            result = visit(key, value);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result
    }

    fn value(&self, bucket: &[u8], key: &[u8]) -> Result<Bytes, Error> {
        let Some(bucket) = self.reader.bucket(bucket)? else { return Ok(Bytes::new()) };
        Ok(self.reader.value(&bucket, key)?.unwrap_or_default())
    }

    /// The epoch of the cluster `cluster_id`, as far as the snapshot records it.
    pub(crate) fn epoch(&self, cluster_id: u64) -> Result<Epoch, Error> {
        let record = self.value(HISTORY_BUCKET.as_bytes(), HISTORY_KEY)?;

        // The cluster ID shows better than a member's whether the record applies.
        let lineage = Lineage::from_snapshot_record(&record, |_| true);
        let lineage = lineage.filter(|lineage| lineage.cluster == cluster_id);

        Ok(lineage.unwrap_or_default().epoch())
    }

    /// The revision of the last compaction, finished or not. 0: none.
    pub(crate) fn compacted(&self) -> Result<i64, Error> {
        let mut compacted = 0;
        for key in COMPACTION_KEYS {
            let revision = Revision::from_bytes(&self.value(META_BUCKET, key)?);
            compacted = compacted.max(revision.map_or(0, |(revision, _)| revision.main));
        }
        Ok(compacted)
    }

    /// The revision at which a server would start. A binary search finds the last record, because
    /// a scan would block the follower for seconds.
    pub(crate) fn revision(&self) -> Result<i64, Error> {
        let missing = || Error::Snapshot("the bucket \"key\" is missing".to_owned());
        let bucket = self.reader.bucket(KEY_BUCKET)?.ok_or_else(missing)?;

        let mut present = 1;
        let mut absent = Revision::MAIN_MAX;
        while absent - present > 1 {
            let middle = present + (absent - present) / 2;
            let (key, len) = Revision::new(middle, 0).to_bytes(false);
            let mut has_later = false;
            self.reader.scan(&bucket, &key[..len], &mut |_, _| {
                has_later = true;
                ControlFlow::Break(())
            })?;
            if has_later {
                present = middle;
            } else {
                absent = middle;
            }
        }
        Ok(present.max(self.compacted()?))
    }

    pub(crate) fn auth_version(&self) -> Result<AuthVersion, Error> {
        let is_enabled = self.value(b"auth", b"authEnabled")?[..] == [1];
        let revision = <[u8; 8]>::try_from(&self.value(b"auth", b"authRevision")?[..]);

        Ok(AuthVersion { revision: revision.map_or(0, u64::from_be_bytes), is_enabled })
    }

    pub(crate) fn auth_state(&self) -> Result<AuthState, Error> {
        let mut rows = Vec::new();
        for bucket in AUTH_BUCKETS {
            self.scan(bucket, &mut |key, value| {
                let bucket = Bytes::from_static(bucket);
                rows.push(AuthRow { bucket, key: key.clone(), value: value.clone() });
                Ok(())
            })?;
        }

        Ok(AuthState { version: self.auth_version()?, rows })
    }
}
