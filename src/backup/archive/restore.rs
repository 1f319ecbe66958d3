//! Writes a history as a snapshot. Records are copied, and no server or clock is involved, so no
//! lease can expire and no quota or request limit applies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use norn_mvcc::Revision;
use norn_proto::leasepb;
use norn_storage::bbolt::{BoltError, BoltWriter, PageSink};
use prost::Message as _;

use crate::error::Error;
use crate::history::{History, decode_record};
use crate::point::Point;
use crate::ports::RandomAccessFile;
use crate::snapshot_file::{
    AUTH_BUCKETS, CHECKSUM_BYTES, COMPACTION_KEYS, Database, KEY_BUCKET, META_BUCKET,
};

const LEASE_BUCKET: &[u8] = b"lease";
const ALARM_BUCKET: &[u8] = b"alarm";
/// bbolt's page size on nearly every machine.
const PAGE_BYTES: u32 = 4096;
/// The size of reads and writes of the output.
const BUFFER_BYTES: usize = 1 << 20;
/// The TTL in seconds of a lease that expired before the follower could ask for it. Such a lease
/// was short. Without any lease, its keys would never expire.
const UNKNOWN_TTL: i64 = 60;
/// Added to the highest known revision, to cover the writes that the backup missed.
const REVISION_MARGIN: i64 = 1_000_000_000;

/// Facts about a snapshot that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The length of the file.
    pub bytes: u64,
    /// The revision at which the history is compacted. 0: none.
    pub compacted: i64,
    /// The number of leases whose TTL is unknown, and was replaced by a short one.
    pub unknown_ttls: usize,
    /// The `--bump-revision` that lifts the new cluster above every revision of the old one.
    pub revision_bump: i64,
    /// The snapshot that the leases without keys are from.
    pub snapshot: Point,
    /// Whether authentication is enabled.
    pub is_auth_enabled: bool,
    /// The number of alarms in that snapshot. They are left out.
    pub dropped_alarms: usize,
}

impl History {
    /// Writes a snapshot into the empty file `output`, without syncing it. The history is compacted
    /// at `compact_revision`, or else where the cluster's was.
    ///
    /// # Errors
    /// `compact_revision` is out of range, or a file failed.
    ///
    /// # Panics
    /// The history comes from [`History::load_keys`].
    pub fn write_snapshot(
        &self,
        output: &dyn RandomAccessFile,
        compact_revision: Option<i64>,
    ) -> Result<RestoreSummary, Error> {
        let auth = self.auth.as_ref().expect("a restore loads the users and roles");
        let database = Database::open(&self.snapshot)?;
        let oldest = database.compacted()?;
        let newest = self.point().revision;
        let compacted = match compact_revision {
            Some(revision) if (oldest..=newest).contains(&revision) => revision,
            Some(_) => return Err(Error::CompactRevision { oldest, newest }),
            None => self
                .compactions
                .range(..=newest)
                .next_back()
                .map_or(oldest, |revision| oldest.max(*revision)),
        };

        // Find the records that a compaction after the snapshot has removed.
        let mut dead = Vec::new();
        let mut meta = BTreeMap::new();
        if compacted > oldest {
            let mut index = self.index(compacted)?;
            let rest = index.compact(compacted, None, usize::MAX, &mut |at| dead.push(at));
            assert!(rest.is_none(), "a compaction without a limit stopped at {rest:?}");
            dead.sort_unstable();
            let (value, len) = Revision::new(compacted, 0).to_bytes(false);
            meta.extend(COMPACTION_KEYS.map(|key| (key.to_vec(), value[..len].to_vec())));
        }

        let mut sink = BufferedSink { output, offset: 0, buffer: Vec::new() };
        let mut writer = BoltWriter::new(&mut sink, PAGE_BYTES, 1);
        let attached = self.write_records(&mut writer, &dead)?;
        let (leases, unknown_ttls) = self.new_leases(&database, attached)?;
        copy_bucket(&database, &mut writer, LEASE_BUCKET, leases)?;
        copy_bucket(&database, &mut writer, META_BUCKET, meta)?;

        // An alarm may have been disarmed since, and names a member that a restore replaces. If its
        // cause persists, the new cluster raises it again.
        let mut dropped_alarms = 0;
        database.scan(ALARM_BUCKET, &mut |_, _| {
            dropped_alarms += 1;
            Ok(())
        })?;
        writer.bucket(ALARM_BUCKET)?;

        for bucket in AUTH_BUCKETS {
            writer.bucket(bucket)?;
            for row in auth.rows.iter().filter(|row| row.bucket == bucket) {
                writer.put(&row.key, &row.value)?;
            }
        }

        let written = [KEY_BUCKET, LEASE_BUCKET, META_BUCKET, ALARM_BUCKET];
        for (name, _) in database.reader.buckets()? {
            if !written.iter().chain(&AUTH_BUCKETS).any(|bucket| name == *bucket) {
                copy_bucket(&database, &mut writer, &name, BTreeMap::new())?;
            }
        }

        let (_, len) = writer.finish()?;
        sink.flush()?;
        self.append_checksum(output, len)?;

        let revision_bump = (self.highest_revision - newest).max(0) + REVISION_MARGIN;
        Ok(RestoreSummary {
            bytes: len + CHECKSUM_BYTES,
            compacted,
            unknown_ttls,
            revision_bump,
            snapshot: self.snapshot_point,
            is_auth_enabled: auth.version.is_enabled,
            dropped_alarms,
        })
    }

    /// Writes all records except the `dead` ones, which are sorted. Returns the leases of the live
    /// keys that were written after the snapshot.
    fn write_records(
        &self,
        writer: &mut BoltWriter<impl PageSink>,
        dead: &[Revision],
    ) -> Result<BTreeSet<i64>, Error> {
        let mut dead = dead.iter().peekable();
        let mut attached = BTreeMap::<Vec<u8>, i64>::new();
        writer.bucket(KEY_BUCKET)?;
        self.scan("writing", i64::MAX, &mut |revision, is_tombstone, record| {
            if revision.main > self.snapshot_point.revision {
                let kv = decode_record(revision, record)?;
                match kv.lease {
                    0 => attached.remove(&kv.key[..]),
                    lease => attached.insert(kv.key.to_vec(), lease),
                };
            }

            if dead.next_if_eq(&&revision).is_none() {
                let (key, len) = revision.to_bytes(is_tombstone);
                writer.put(&key[..len], record)?;
            }
            Ok(())
        })?;
        Ok(attached.into_values().collect())
    }

    /// The rows for the `attached` leases, and how many have no known TTL. One that was read after
    /// the snapshot replaces the snapshot's, because a lease ID may be granted again. Further rows
    /// clear the remaining TTLs of lease checkpoints: the log does not have the later renewals.
    fn new_leases(
        &self,
        database: &Database<'_>,
        mut attached: BTreeSet<i64>,
    ) -> Result<(Rows, usize), Error> {
        let mut rows = Rows::new();
        database.scan(LEASE_BUCKET, &mut |key, value| {
            let lease = leasepb::Lease::decode(&value[..])
                .map_err(|error| Error::Snapshot(format!("a lease is invalid: {error}")))?;
            if lease.remaining_ttl != 0 {
                let renewed = leasepb::Lease { remaining_ttl: 0, ..lease };
                rows.insert(key.to_vec(), renewed.encode_to_vec());
            }
            if let Ok(id) = key[..].try_into().map(i64::from_be_bytes)
                && !self.leases.contains_key(&id)
            {
                attached.remove(&id);
            }
            Ok(())
        })?;

        let row = |id: &i64| {
            let ttl = self.leases.get(id).copied().unwrap_or(UNKNOWN_TTL);
            let lease = leasepb::Lease { id: *id, ttl, remaining_ttl: 0 };
            (id.to_be_bytes().to_vec(), lease.encode_to_vec())
        };
        let unknown = attached.iter().filter(|id| !self.leases.contains_key(id)).count();
        rows.extend(attached.iter().map(row));
        Ok((rows, unknown))
    }

    /// Appends the checksum. That needs a second pass, because bbolt's first pages are written
    /// last.
    fn append_checksum(&self, output: &dyn RandomAccessFile, len: u64) -> io::Result<()> {
        let mut hash = Context::new(&SHA256);
        for offset in (0..len).step_by(BUFFER_BYTES) {
            hash.update(&output.read_at(offset, (len - offset).min(BUFFER_BYTES as u64) as usize)?);
            self.host.progress("computing the checksum", offset, len);
        }
        output.write_at(len, hash.finish().as_ref())
    }
}

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Copies a bucket. The rows of `edits` are added, or replace those with the same key.
fn copy_bucket(
    database: &Database<'_>,
    writer: &mut BoltWriter<impl PageSink>,
    bucket: &[u8],
    edits: Rows,
) -> Result<(), Error> {
    let mut edits = edits.into_iter().peekable();
    writer.bucket(bucket)?;
    database.scan(bucket, &mut |key: &Bytes, value: &Bytes| {
        while let Some((key, value)) = edits.next_if(|(edited, _)| edited[..] < key[..]) {
            writer.put(&key, &value)?;
        }
        if edits.peek().is_none_or(|(edited, _)| edited[..] != key[..]) {
            writer.put(key, value)?;
        }
        Ok(())
    })?;

    for (key, value) in edits {
        writer.put(&key, &value)?;
    }
    Ok(())
}

/// Combines consecutive pages into large writes.
struct BufferedSink<'a> {
    output: &'a dyn RandomAccessFile,
    offset: u64,
    buffer: Vec<u8>,
}

impl BufferedSink<'_> {
    fn flush(&mut self) -> io::Result<()> {
        self.output.write_at(self.offset, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

impl PageSink for BufferedSink<'_> {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), BoltError> {
        if offset != self.offset + self.buffer.len() as u64 || self.buffer.len() >= BUFFER_BYTES {
            self.flush().map_err(|error| BoltError::Sink(error.to_string()))?;
            self.offset = offset;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}
