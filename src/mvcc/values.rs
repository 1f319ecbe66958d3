//! The interface to value storage, and its simplest implementation.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::Revision;

/// Storage of values, by revision.
pub trait Values {
    /// The error of a failed read.
    type Error;

    /// The encoded `KeyValue` of a kept revision.
    fn read(&self, revision: Revision) -> Result<Bytes, Self::Error>;

    /// Appends the encoded `KeyValue`s of retained revisions, in the given order. An implementation
    /// can overlap the reads, or even their cache misses.
    fn read_all(&self, revisions: &[Revision], out: &mut Vec<Bytes>) -> Result<(), Self::Error> {
        for revision in revisions {
            out.push(self.read(*revision)?);
        }
        Ok(())
    }

    /// Like [`Values::read`], but `None` if it would block. The value is then prefetched.
    fn try_read(&self, revision: Revision) -> Result<Option<Bytes>, Self::Error> {
        self.read(revision).map(Some)
    }

    /// Length of the encoded `KeyValue` of a kept revision.
    fn record_bytes(&self, revision: Revision) -> Result<usize, Self::Error> {
        self.read(revision).map(|record| record.len())
    }

    /// Announces calls of [`Values::record_bytes`], so that their CPU cache misses can overlap.
    fn prefetch_lengths(&self, _revisions: &mut dyn Iterator<Item = Revision>) {}

    /// Visits the retained revisions from `from` up to `to_main`, in order, until `visit` breaks.
    /// The flag marks tombstones.
    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Self::Error>;

    /// Like [`Values::scan`], but stops at the first revision whose read would block. That
    /// revision is returned, and its record is prefetched.
    fn try_scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<Option<Revision>, Self::Error> {
        self.scan(from, to_main, visit).map(|()| None)
    }
}

/// Values in memory, for tests and small stores.
#[derive(Clone, Debug, Default)]
pub struct MemoryValues {
    /// By revision: whether the record is a tombstone, and the record.
    records: BTreeMap<Revision, (bool, Bytes)>,
}

impl MemoryValues {
    /// Stores a record, such as that of a [`Change`](crate::Change).
    pub fn insert(&mut self, revision: Revision, is_tombstone: bool, record: Bytes) {
        self.records.insert(revision, (is_tombstone, record));
    }

    /// Drops a record that a compaction has reported as dead. Returns whether it was there.
    pub fn remove(&mut self, revision: Revision) -> bool {
        self.records.remove(&revision).is_some()
    }
}

impl Values for MemoryValues {
    /// The revision that is missing.
    type Error = Revision;

    fn read(&self, revision: Revision) -> Result<Bytes, Revision> {
        self.records.get(&revision).map(|(_, record)| record.clone()).ok_or(revision)
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Revision> {
        for (revision, (is_tombstone, record)) in self.records.range(from..) {
            if revision.main > to_main || visit(*revision, *is_tombstone, record).is_break() {
                break;
            }
        }
        Ok(())
    }
}
