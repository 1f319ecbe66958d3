//! The digests of the records up to the last compaction, which let the next one compute its hash
//! without reading them again.
//!
//! Records are divided into small *chunks* by revision, and chunks into *groups*. The removal of a
//! record makes its chunk stale, and only stale chunks are read again:
//!
//! ```text
//!   groups   [ digest              ] [ stale               ] [ digest       ]
//!   chunks   [digest][digest][digest] [digest][stale][digest] [digest][digest]
//!                                               ^ a record was removed here
//! ```
//!
//! Invariant: a digest covers exactly the records of its range that are in the index. The cache is
//! not stored. After a start, it is one stale chunk.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::hash::record_cost;
use crate::{Error, KeyIndex, KeyValue, Revision, Values};

/// The cost at which a chunk ends: 32 small records, or 32 KiB. A removal reads that much again,
/// and a chunk takes 40 bytes of memory.
const CHUNK_COST: Knob<usize> = Knob::new(32, 1..=8);
/// Chunks per group. A store of 50 GB then has 25,000 groups, whose digests are concatenated in two
/// milliseconds.
const GROUP_CHUNKS_MAX: Knob<usize> = Knob::new(64, 1..=4);
/// The cost of starting a prefetch. A step of the usual size starts sixty.
const PREFETCH_COST: usize = 16;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DigestCache {
    /// The groups, in the order of their revisions. No group is empty.
    groups: Vec<Group>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Group {
    chunks: Vec<Chunk>,
    /// The digest of all its chunks. `None` if the group is stale.
    digest: Option<Digest>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Chunk {
    /// The first revision after the chunk. A chunk starts where the previous chunk ends.
    end: Revision,
    /// The sum of [`record_cost`] over its records.
    cost: usize,
    /// The digest of its records. `None` if the chunk is stale.
    digest: Option<Digest>,
}

/// The source from which stale chunks are read again.
pub(crate) struct Records<'a, V> {
    pub(crate) values: &'a V,
    pub(crate) index: &'a KeyIndex,
    /// Up to this main revision, `values` may still have records that the index has dropped.
    pub(crate) removed_up_to: i64,
}

/// The first revision after all of `main`.
fn after(main: i64) -> Revision {
    Revision::new(main + 1, 0)
}

impl DigestCache {
    /// Extends the cache to `main`, with a new group that is stale.
    pub(crate) fn extend_to(&mut self, main: i64) {
        let end = after(main);
        let last_end = self.groups.last().map(Group::end);
        assert!(last_end < Some(end), "the digests end at {last_end:?}, and not before {end}");

        self.groups.push(Group { chunks: vec![Chunk::stale(end)], digest: None });
    }

    /// Marks the chunk and the group of a removed revision as stale, if the cache covers it.
    pub(crate) fn invalidate(&mut self, revision: Revision) {
        let position = self.groups.partition_point(|group| group.end() <= revision);
        let Some(group) = self.groups.get_mut(position) else { return };

        let position = group.chunks.partition_point(|chunk| chunk.end <= revision);
        group.chunks[position].digest = None;
        group.digest = None;
    }

    /// Reads stale chunks after `main`, until their cost reaches `budget`. Returns whether no stale
    /// chunk is left.
    pub(crate) fn refresh_after<V: Values>(
        &mut self,
        main: i64,
        records: &Records<'_, V>,
        mut budget: usize,
    ) -> Result<bool, Error<V::Error>> {
        let mut position = self.groups_up_to(main);
        let mut is_complete = true;

        while let Some(group) = self.groups.get(position) {
            if group.digest.is_some() {
                position += 1;
                continue;
            }
            if budget == 0 {
                return Ok(false);
            }

            let previous = self.groups[..position].last();
            let start = previous.map_or(Revision::default(), Group::end);
            let chunks = group.refreshed_chunks(start, records, &mut budget)?;
            is_complete &= chunks.iter().all(|chunk| chunk.digest.is_some());

            // Reading can split a stale chunk into many, so the group may become several.
            let groups: Vec<Group> =
                chunks.chunks(GROUP_CHUNKS_MAX.get()).map(Group::new).collect();
            let count = groups.len();
            self.groups.splice(position..=position, groups);
            position += count;
        }

        Ok(is_complete)
    }

    /// The digest of the records up to `main`. A group must end at `main`, and no group up to there
    /// may be stale.
    pub(crate) fn digest_up_to(&self, main: i64) -> Digest {
        concat_groups(&self.groups[..self.groups_up_to(main)])
    }

    /// The digest of the records after `main`. A group must end at `main`, and no later group may
    /// be stale.
    pub(crate) fn digest_after(&self, main: i64) -> Digest {
        concat_groups(&self.groups[self.groups_up_to(main)..])
    }

    /// Merges small neighbouring groups. Otherwise the cache would grow by a group with each
    /// compaction.
    pub(crate) fn merge_groups(&mut self) {
        self.groups.dedup_by(|group, previous| {
            let fits = previous.chunks.len() + group.chunks.len() <= GROUP_CHUNKS_MAX.get();
            if fits {
                for chunk in &group.chunks {
                    push_merged(&mut previous.chunks, *chunk);
                }
                previous.digest = concat(previous.digest, group.digest);
            }
            fits
        });
    }

    /// The number of groups that cover no revision after `main`.
    fn groups_up_to(&self, main: i64) -> usize {
        self.groups.partition_point(|group| group.end() <= after(main))
    }

    #[cfg(test)]
    pub(crate) fn chunk_count(&self) -> usize {
        self.groups.iter().map(|group| group.chunks.len()).sum()
    }
}

impl Group {
    fn new(chunks: &[Chunk]) -> Group {
        let digest = chunks.iter().map(|chunk| chunk.digest).fold(Some(Digest::EMPTY), concat);

        Group { chunks: chunks.to_vec(), digest }
    }

    fn end(&self) -> Revision {
        self.chunks.last().expect("no group is empty").end
    }

    /// The group's chunks, with the stale ones read as far as the budget lasts. The group begins at
    /// `start`. The cost of the reads is subtracted from `budget`.
    fn refreshed_chunks<V: Values>(
        &self,
        mut start: Revision,
        records: &Records<'_, V>,
        budget: &mut usize,
    ) -> Result<Vec<Chunk>, Error<V::Error>> {
        let are_both_stale =
            |left: &Chunk, right: &Chunk| left.digest.is_none() && right.digest.is_none();
        let mut chunks = Vec::new();

        // A run is either one current chunk, or adjacent stale chunks, which are read in one scan.
        for run in self.chunks.chunk_by(are_both_stale) {
            let last = *run.last().expect("no run is empty");
            if last.digest.is_some() || *budget == 0 {
                push_merged(&mut chunks, last);
            } else {
                records.read_chunks(start, last.end, budget, &mut chunks)?;
                // Charge one more unit per chunk, because passing over removed records takes time
                // too.
                *budget = budget.saturating_sub(run.len());
            }
            start = last.end;
        }

        Ok(chunks)
    }
}

impl Chunk {
    fn stale(end: Revision) -> Chunk {
        Chunk { end, cost: 0, digest: None }
    }
}

impl<V: Values> Records<'_, V> {
    /// Appends the chunks of `start..end`. If the budget ends or a read would block, the rest is a
    /// stale chunk. The cost of the reads is subtracted from `budget`.
    fn read_chunks(
        &self,
        start: Revision,
        end: Revision,
        budget: &mut usize,
        chunks: &mut Vec<Chunk>,
    ) -> Result<(), Error<V::Error>> {
        // `end` is exclusive, but a scan takes an inclusive main revision.
        let last_main = if end.sub == 0 { end.main - 1 } else { end.main };
        let mut current = ChunkBuilder::default();
        let mut current_start = start;
        let mut paused_at = None;
        let mut damage = None;

        let mut visit = |revision: Revision, is_tombstone: bool, record: &Bytes| {
            if revision >= end {
                return ControlFlow::Break(());
            }
            if *budget == 0 {
                paused_at = Some(revision);
                return ControlFlow::Break(());
            }
            if current.cost >= CHUNK_COST.get() {
                std::mem::take(&mut current).finish(revision, chunks);
                current_start = revision;
            }

            *budget = budget.saturating_sub(record_cost(record));
            match self.is_in_index(revision, record) {
                Ok(true) => current.add(revision, is_tombstone, record),
                Ok(false) => {}
                Err(error) => {
                    damage = Some(error);
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        };
        let blocked_at =
            self.values.try_scan(start, last_main, &mut visit).map_err(Error::Values)?;
        if let Some(error) = damage {
            return Err(Error::Corrupt(error));
        }

        let blocked_at = blocked_at.filter(|revision| *revision < end);
        if blocked_at.is_some() {
            *budget = budget.saturating_sub(PREFETCH_COST);
        }

        let read_end = paused_at.or(blocked_at).unwrap_or(end);
        if read_end > current_start {
            current.finish(read_end, chunks);
        }
        if read_end < end {
            chunks.push(Chunk::stale(end));
        }
        Ok(())
    }

    /// Whether the index still has this record. Only records up to `removed_up_to` need a lookup.
    fn is_in_index(&self, revision: Revision, record: &Bytes) -> Result<bool, crate::CodecError> {
        if revision.main > self.removed_up_to {
            return Ok(true);
        }

        let key = KeyValue::decode_key(record)?;
        Ok(self.index.history(&key).is_some_and(|history| history.contains(revision)))
    }
}

#[derive(Default)]
struct ChunkBuilder {
    crc: u32,
    len: usize,
    cost: usize,
}

impl ChunkBuilder {
    /// Adds a record to the checksum as etcd hashes it: the encoded revision, and then the record.
    fn add(&mut self, revision: Revision, is_tombstone: bool, record: &Bytes) {
        let (key, key_len) = revision.to_bytes(is_tombstone);

        self.crc = crc32c::crc32c_append(self.crc, &key[..key_len]);
        self.crc = crc32c::crc32c_append(self.crc, record);
        self.len += key_len + record.len();
        self.cost += record_cost(record);
    }

    /// Appends the chunk, even if it is empty. Otherwise its successor would begin earlier, and its
    /// scan would pass over the same removed records again.
    fn finish(self, end: Revision, chunks: &mut Vec<Chunk>) {
        let digest = Some(Digest::new(self.crc, self.len));

        push_merged(chunks, Chunk { end, cost: self.cost, digest });
    }
}

/// Appends a chunk, or merges it into the last one if both are small.
fn push_merged(chunks: &mut Vec<Chunk>, chunk: Chunk) {
    if let Some(last) = chunks.last_mut()
        && last.cost + chunk.cost <= CHUNK_COST.get()
        && let Some(digest) = concat(last.digest, chunk.digest)
    {
        *last = Chunk { end: chunk.end, cost: last.cost + chunk.cost, digest: Some(digest) };
    } else {
        chunks.push(chunk);
    }
}

/// The concatenation of two digests, unless one is stale.
fn concat(first: Option<Digest>, second: Option<Digest>) -> Option<Digest> {
    Some(first?.concat(second?))
}

fn concat_groups(groups: &[Group]) -> Digest {
    let digests = groups.iter().map(|group| group.digest.expect("the groups were refreshed"));

    digests.fold(Digest::EMPTY, Digest::concat)
}
