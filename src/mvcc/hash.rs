//! HashKV: a checksum of the key space at a revision, equal on all members that hold the same data.
//!
//! The hash is CRC-32C over the word `key`, then over each included record in revision order: its
//! stored key (see [`Revision::to_bytes`]) and its value. Left out are:
//!
//! - records above the hashed revision;
//! - tombstones at the compacted revision;
//! - records at or below the compacted revision that a compaction at the *hashed* revision would
//!   not keep. If that compaction would keep nothing at all, the one at the compacted revision
//!   decides instead.

use std::ops::ControlFlow;

use bytes::Bytes;
use crc32c::crc32c_append;
use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use crate::history::TombstonePolicy;
use crate::{CodecError, Error, KeyIndex, KeyRange, KeyValue, Revision, Values};

/// Every this many bytes of a record count as one more record against a step's budget.
const BYTES_PER_RECORD_COST: Knob<usize> = Knob::new(1 << 10, 16..=128);

/// The bytes that every hash begins with: the name of etcd's bucket.
pub(crate) const HASH_PREFIX: &[u8] = b"key";

/// The cost of hashing a record, against a step's budget. A long record counts as several.
pub(crate) fn record_cost(record: &[u8]) -> usize {
    1 + record.len() / BYTES_PER_RECORD_COST.get()
}

/// A hash, with the two revisions it depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvHash {
    /// The CRC-32C checksum.
    pub hash: u32,
    /// Compacted revision. -1 when nothing was ever compacted.
    pub compact_revision: i64,
    /// The revision up to which records were hashed.
    pub hash_revision: i64,
}

/// An incremental HashKV computation that handles a bounded number of records per step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HashScan {
    main: i64,
    compacted: i64,
    tombstones: TombstonePolicy,
    /// Whether a compaction at `main` would keep anything. Computed at the first step.
    keeps_any: Option<bool>,
    next: Revision,
    crc: u32,
}

impl HashScan {
    pub(crate) fn new(main: i64, compacted: i64, tombstones: TombstonePolicy) -> HashScan {
        HashScan {
            main,
            compacted,
            tombstones,
            keeps_any: None,
            next: Revision::default(),
            crc: crc32c_append(0, HASH_PREFIX),
        }
    }

    /// Compacted revision when the scan began. Records above it must not be removed before the scan
    /// is done.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Hashes about `records_max` more records, or fewer if a read would block. Returns the result
    /// when all are done.
    pub fn step<V: Values>(
        &mut self,
        index: &KeyIndex,
        values: &V,
        records_max: usize,
    ) -> Result<Option<KvHash>, Error<V::Error>> {
        let keeps_any =
            *self.keeps_any.get_or_insert_with(|| keeps_any(index, self.main, self.tombstones));

        // If nothing would be kept, etcd hashes all records that it has. Here that means those
        // which the last compaction keeps: the ones that it has yet to remove differ between
        // members.
        let kept_at = if keeps_any { self.main } else { self.compacted };

        let from = self.next;
        let to_main = self.main;
        let mut cost = 0usize;
        let mut damaged = None;
        let mut paused_at = None;
        let mut visit = |revision: Revision, tombstone: bool, record: &Bytes| {
            if cost >= records_max {
                paused_at = Some(revision);
                return ControlFlow::Break(());
            }
            cost = cost.saturating_add(record_cost(record));

            match self.is_hashed(index, kept_at, revision, tombstone, record) {
                Ok(true) => {
                    let (key, len) = revision.to_bytes(tombstone);
                    self.crc = crc32c_append(self.crc, &key[..len]);
                    self.crc = crc32c_append(self.crc, record);
                }
                Ok(false) => {}
                Err(error) => {
                    damaged = Some(error);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        };
        let blocked_at = values.try_scan(from, to_main, &mut visit).map_err(Error::Values)?;
        if let Some(error) = damaged {
            return Err(Error::Corrupt(error));
        }

        if let Some(revision) = blocked_at.or(paused_at) {
            self.next = revision;
            return Ok(None);
        }
        Ok(Some(KvHash {
            hash: self.crc,
            compact_revision: self.compacted,
            hash_revision: self.main,
        }))
    }

    /// Whether a record is part of the hash. A record up to the compacted revision is part of it
    /// only if a compaction at `kept_at` would keep it.
    fn is_hashed(
        &self,
        index: &KeyIndex,
        kept_at: i64,
        revision: Revision,
        tombstone: bool,
        record: &Bytes,
    ) -> Result<bool, CodecError> {
        if revision.main > self.compacted {
            return Ok(true);
        }
        if revision.main == self.compacted && tombstone {
            sometimes!("a hash meets a tombstone at the compacted revision");
            return Ok(false);
        }

        let key = KeyValue::decode_key(record)?;
        let kept = index.history(&key).and_then(|history| history.kept(kept_at, self.tombstones));
        Ok(kept == Some(revision))
    }

    /// Hashes everything at once.
    pub fn run<V: Values>(
        mut self,
        index: &KeyIndex,
        values: &V,
    ) -> Result<KvHash, Error<V::Error>> {
        loop {
            // Even without a limit on records, a step ends early if a read would block.
            if let Some(hash) = self.step(index, values, usize::MAX)? {
                return Ok(hash);
            }
        }
    }
}

/// Whether a compaction at `main` would keep a record of that revision or an older one.
pub(crate) fn keeps_any(index: &KeyIndex, main: i64, tombstones: TombstonePolicy) -> bool {
    let mut any = false;
    index.visit_histories(&KeyRange::all(), |_, history| {
        any = history.kept(main, tombstones).is_some();
        if any { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    any
}
