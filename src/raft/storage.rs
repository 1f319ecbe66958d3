//! The stable part of the log, kept in memory.
//!
//! `MemStorage` holds what the application has made durable. The application fills it after each
//! write to the disk, and the node reads it. It is *not* durable itself: after a restart it is
//! rebuilt from the disk.
//!
//! ```text
//!   base (snapshot or compaction point)    entries
//!   index b, term known                    b+1 ... last
//! ```

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::block_deque::BlockDeque;
use crate::codec;
use crate::compacted_terms::CompactedTerms;
use crate::types::{ConfState, Entry, HardState, Index, Snapshot, Term};

/// The stable log. Indexes `base + 1 ..= last` are contiguous and their terms never fall.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MemStorage {
    hard_state: HardState,
    /// The newest snapshot this log was restored from or that was created from it.
    snapshot: Snapshot,
    /// Index and term just before the first entry; the term outlives the entry, for log matching.
    base_index: Index,
    base_term: Term,
    /// The terms up to the base, for the entries that [`MemStorage::compact`] has dropped.
    compacted_terms: CompactedTerms,
    /// Value of `ends` just before the first entry.
    base_end: u64,
    entries: BlockDeque<Entry>,
    /// For each entry, the payload bytes of the log up to its end, compacted entries included.
    ends: BlockDeque<u64>,
    /// A snapshot made only for sending. If it is newer than `snapshot`, it is the one that
    /// followers get.
    offered: Option<Snapshot>,
    snapshot_unavailable: bool,
}

impl MemStorage {
    /// An empty log, for a node that joins or bootstraps.
    pub fn new() -> MemStorage {
        MemStorage::default()
    }

    /// A log that begins after `snapshot`. With index 0 only the membership of the snapshot counts.
    pub fn from_snapshot(snapshot: Snapshot) -> MemStorage {
        MemStorage {
            base_index: snapshot.index,
            base_term: snapshot.term,
            snapshot,
            ..MemStorage::default()
        }
    }

    /// A log as recovered from disk. `entries` must follow the snapshot without a gap.
    pub fn recovered(snapshot: Snapshot, hard_state: HardState, entries: Vec<Entry>) -> MemStorage {
        let mut storage = MemStorage::from_snapshot(snapshot);
        storage.hard_state = hard_state;
        storage.append(entries);
        storage
    }

    /// The last hard state that was made durable.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Records the hard state that has become durable.
    ///
    /// # Panics
    /// If the term decreases, which means that the application reordered its writes.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        let before = self.hard_state;
        assert!(before.term <= hard_state.term, "{hard_state:?} is written after {before:?}");

        self.hard_state = hard_state;
    }

    /// Membership of the newest snapshot: where a restarted node begins.
    pub fn conf_state(&self) -> &ConfState {
        &self.snapshot.conf_state
    }

    /// The newest snapshot this log was restored from or that was created from it: what a restart
    /// needs.
    pub fn own_snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// The index of the oldest entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> Index {
        self.base_index.next()
    }

    /// Index of the newest entry, or of the snapshot if there is none.
    pub fn last_index(&self) -> Index {
        self.base_index.plus(self.entries.len())
    }

    /// Term of the entry at `index`. Also known for `first_index() - 1`.
    pub fn term(&self, index: Index) -> Result<Term, StorageError> {
        if index < self.base_index {
            return Err(StorageError::Compacted);
        }
        if index == self.base_index {
            return Ok(self.base_term);
        }

        match self.entries.get(index.distance_from(self.first_index())) {
            Some(entry) => Ok(entry.term),
            None => Err(StorageError::Unavailable),
        }
    }

    /// Entries `low..high`, cut so that their encoded size stays within `bytes_max`, but at least
    /// one.
    pub fn entries(
        &self,
        low: Index,
        high: Index,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut out = Vec::new();
        self.entries_into(low, high, bytes_max, &mut out)?;
        Ok(out)
    }

    /// Appends to `out` what [`MemStorage::entries`] would return. Returns its encoded size.
    pub(crate) fn entries_into(
        &self,
        low: Index,
        high: Index,
        bytes_max: u64,
        out: &mut Vec<Entry>,
    ) -> Result<u64, StorageError> {
        if low <= self.base_index {
            return Err(StorageError::Compacted);
        }
        if high > self.last_index().next() || low > high {
            return Err(StorageError::Unavailable);
        }

        let from = low.distance_from(self.first_index());
        let to = high.distance_from(self.first_index());
        Ok(take_limited(self.entries.slices(from..to), bytes_max, out))
    }

    /// Adds durable entries. They replace everything from their first index on. Entries that are
    /// already compacted are skipped.
    ///
    /// # Panics
    /// If the entries would leave a gap, which means that the application lost a write.
    #[inline]
    pub fn append(&mut self, mut entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        let mut first = first.index;

        if first <= self.base_index {
            let compacted = self.base_index.next().distance_from(first).min(entries.len());
            entries.drain(..compacted);
            if entries.is_empty() {
                return;
            }
            first = self.base_index.next();
        }
        assert!(
            first <= self.last_index().next(),
            "append at {first} leaves a gap after {}",
            self.last_index()
        );

        // Cut off the entries that are replaced.
        let kept = first.distance_from(self.first_index());
        if kept < self.entries.len() {
            self.entries.truncate(kept);
            self.ends.truncate(kept);
        }

        let mut end = self.ends.last().copied().unwrap_or(self.base_end);
        self.ends.append(entries.iter().map(|entry| {
            end += entry.data.len() as u64;
            end
        }));
        self.entries.append(entries.into_iter());
        assert_eq!(self.ends.len(), self.entries.len(), "each entry has an end");
    }

    /// Replaces everything by `snapshot`. The hard state stays. Fails unless `snapshot` is newer
    /// than the log's own, where index 0 means that the log has none.
    pub fn apply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), StorageError> {
        if self.snapshot.index != Index::ZERO && self.snapshot.index >= snapshot.index {
            return Err(StorageError::SnapshotOutOfDate);
        }

        self.base_index = snapshot.index;
        self.base_term = snapshot.term;
        self.compacted_terms = CompactedTerms::default();
        self.entries.clear();
        self.ends.clear();
        self.base_end = 0;
        self.snapshot = snapshot;
        Ok(())
    }

    /// Notes that the state at `index` has been saved. The log is not cut: see
    /// [`MemStorage::compact`].
    pub fn create_snapshot(
        &mut self,
        index: Index,
        conf_state: ConfState,
        data: Bytes,
    ) -> Result<&Snapshot, StorageError> {
        if index <= self.snapshot.index {
            return Err(StorageError::SnapshotOutOfDate);
        }

        let term = self.term(index)?;
        self.snapshot = Snapshot { data, index, term, conf_state };
        Ok(&self.snapshot)
    }

    /// Drops the entries up to and including `index`. The term at `index` stays known.
    pub fn compact(&mut self, index: Index) -> Result<(), StorageError> {
        if index <= self.base_index {
            return Err(StorageError::Compacted);
        }
        let term = self.term(index)?;
        let dropped = index.distance_from(self.base_index);

        // Remember the terms of the dropped entries. Terms never fall, so if the last entry has the
        // base's term, all of them do.
        self.compacted_terms.push(self.base_index, self.base_term);
        if term != self.base_term {
            for entry in self.entries.range(0..dropped) {
                self.compacted_terms.push(entry.index, entry.term);
            }
        }

        self.base_end = self.end_of(index);
        self.entries.drop_first(dropped);
        self.ends.drop_first(dropped);
        self.base_index = index;
        self.base_term = term;
        Ok(())
    }

    /// The term of an entry that [`MemStorage::compact`] has dropped, if it is still known.
    pub(crate) fn compacted_term(&self, index: Index) -> Option<Term> {
        self.compacted_terms.get(index).filter(|_| index <= self.base_index)
    }

    pub(crate) fn compacted_terms(&self) -> &CompactedTerms {
        &self.compacted_terms
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let position = index.0.checked_sub(self.base_index.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Payload bytes of the entries after `after` up to and including `to`. Entries that are not in
    /// the log count as zero.
    pub fn payload_bytes(&self, after: Index, to: Index) -> u64 {
        self.end_of(to).saturating_sub(self.end_of(after))
    }

    /// Value of `ends` at `index`. Outside of the log, the value at its nearer end.
    fn end_of(&self, index: Index) -> u64 {
        let count = index.min(self.last_index()).0.saturating_sub(self.base_index.0) as usize;
        let last = count.checked_sub(1).and_then(|last| self.ends.get(last));
        last.copied().unwrap_or(self.base_end)
    }

    /// The lowest index after which there are at most `bytes` of payload up to `to`.
    pub fn compaction_index_for_bytes(&self, to: Index, bytes: u64) -> Index {
        let end = self.base_end + self.payload_bytes(self.base_index, to);
        if self.base_end + bytes >= end {
            return self.base_index;
        }

        let last_dropped = self.ends.partition_point(|kept| *kept + bytes < end);
        let index = Index(self.base_index.0 + last_dropped as u64 + 1).min(to);

        let kept = self.payload_bytes(index, to);
        assert!(kept <= bytes, "{kept} bytes lie between {index} and {to}, not {bytes}");
        index
    }

    /// The snapshot to send to a follower that is too far behind.
    pub fn snapshot(&self) -> Result<&Snapshot, StorageError> {
        if self.snapshot_unavailable {
            return Err(StorageError::SnapshotTemporarilyUnavailable);
        }

        match &self.offered {
            Some(offered) if offered.index > self.snapshot.index => Ok(offered),
            _ => Ok(&self.snapshot),
        }
    }

    /// Offers a snapshot that is newer than the log's own, made for sending.
    pub fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.offered = Some(snapshot);
    }

    /// Sets whether snapshots are unavailable. While they are, the node sends none, and asks again
    /// later.
    pub fn set_snapshot_unavailable(&mut self, unavailable: bool) {
        self.snapshot_unavailable = unavailable;
    }
}

/// Clones entries into `out` until the next one would exceed `bytes_max` encoded bytes. The first
/// entry is always taken. Returns the encoded size of the entries taken.
pub(crate) fn take_limited<'a>(
    slices: impl Iterator<Item = &'a [Entry]>,
    bytes_max: u64,
    out: &mut Vec<Entry>,
) -> u64 {
    let mut bytes = 0u64;

    for slice in slices {
        let mut count = 0;
        for entry in slice {
            // No entry has the size 0, so that total means that this is the first.
            let total = bytes.saturating_add(codec::entry_len(entry) as u64);
            if bytes > 0 && total > bytes_max {
                break;
            }

            bytes = total;
            count += 1;
        }

        out.extend_from_slice(&slice[..count]);
        if count < slice.len() {
            break;
        }
    }

    bytes
}

/// Why the log cannot serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StorageError {
    /// The index precedes the compaction point.
    Compacted,
    /// The index is beyond the end of the log.
    Unavailable,
    /// The snapshot is not newer than the existing one.
    SnapshotOutOfDate,
    /// No snapshot can be sent now. Retry later.
    SnapshotTemporarilyUnavailable,
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StorageError::Compacted => "requested index is unavailable due to compaction",
            StorageError::Unavailable => "requested entry at index is unavailable",
            StorageError::SnapshotOutOfDate => {
                "requested index is older than the existing snapshot"
            }
            StorageError::SnapshotTemporarilyUnavailable => "snapshot is temporarily unavailable",
        })
    }
}

impl std::error::Error for StorageError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, bytes: usize) -> Entry {
        let data = Bytes::from(vec![7; bytes]);
        Entry { index: Index(index), term: Term(1), data, ..Entry::default() }
    }

    /// Compares with sums over the entries themselves, through appends that replace, compactions
    /// and a snapshot.
    #[test]
    fn payload_bytes_match_naive_sum() {
        let sizes = [3, 0, 10, 7, 0, 0, 25, 1, 4, 2];
        let all = |from: u64| (from..=10).map(|i| entry(i, sizes[i as usize - 1])).collect();
        let mut storage = MemStorage::new();
        storage.append((1..=6).map(|i| entry(i, 100)).collect());
        storage.append(all(1));
        storage.append((8..=9).map(|i| entry(i, 50)).collect());
        storage.append(all(8));

        for compacted in [0, 1, 4, 7, 10] {
            if compacted > 0 {
                storage.compact(Index(compacted)).unwrap();
            }

            let naive = |after: u64, to: u64| -> u64 {
                let here = storage
                    .entries
                    .range(0..storage.entries.len())
                    .filter(|entry| entry.index.0 > after && entry.index.0 <= to);
                here.map(|entry| entry.data.len() as u64).sum()
            };

            for to in compacted..=10 {
                for after in 0..=12 {
                    let bytes = storage.payload_bytes(Index(after), Index(to));
                    assert_eq!(bytes, naive(after, to), "{after}..={to} after {compacted}");
                }
                for bytes in 0..60 {
                    let first = (compacted..=to).find(|after| naive(*after, to) <= bytes);
                    let found = storage.compaction_index_for_bytes(Index(to), bytes);
                    assert_eq!(Some(found.0), first, "{bytes} to {to} after {compacted}");
                }
            }
        }

        let snapshot = Snapshot { index: Index(20), term: Term(2), ..Snapshot::default() };
        storage.apply_snapshot(snapshot).unwrap();
        storage.append(vec![entry(21, 5)]);
        assert_eq!(storage.payload_bytes(Index(0), Index(30)), 5);
    }
}
