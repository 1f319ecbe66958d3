//! Cache for blocks of segments. It is bounded, and evicts by the CLOCK algorithm.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_knobs::Knob;

use super::record::RECORD_HEADER_BYTES;

pub(super) const BLOCK_BYTES: Knob<u64> = Knob::new(8192, 64..=512);

/// The CPU's cache line size.
pub(super) const CACHE_LINE_BYTES: usize = 64;

/// Key of a block: its segment's `uid`, and its number in the segment.
pub(super) type BlockKey = (u64, u32);

struct Frame {
    key: BlockKey,
    bytes: Bytes,
    verified: VerifiedRecords,
    /// CLOCK's reference bit.
    referenced: bool,
}

/// A bitmap of the records verified since the block was read. One bit per 24 bytes suffices,
/// because no record is shorter.
#[derive(Default)]
struct VerifiedRecords(
    [u64; (BLOCK_BYTES.production() as usize / RECORD_HEADER_BYTES).div_ceil(64)],
);

impl VerifiedRecords {
    /// The word and the mask for the record that starts at this offset of the block.
    fn bit(start: usize) -> (usize, u64) {
        let record = start / RECORD_HEADER_BYTES;
        (record / 64, 1 << (record % 64))
    }

    fn has(&self, start: usize) -> bool {
        let (word, bit) = VerifiedRecords::bit(start);
        self.0[word] & bit != 0
    }

    fn add(&mut self, start: usize) {
        let (word, bit) = VerifiedRecords::bit(start);
        self.0[word] |= bit;
    }
}

pub(super) struct BlockCache {
    frames: Vec<Frame>,
    /// Each block's index in `frames` plus one, by segment and block number. 0: not cached.
    frame_indexes: BTreeMap<u64, Vec<u32>>,
    /// CLOCK's hand: the next frame to consider for eviction.
    hand: usize,
    frames_max: usize,
}

impl BlockCache {
    pub(super) fn new(cache_bytes: usize) -> BlockCache {
        let frames_max = (cache_bytes / BLOCK_BYTES.get() as usize).max(1);
        BlockCache { frames: Vec::new(), frame_indexes: BTreeMap::new(), hand: 0, frames_max }
    }

    /// An upper bound on the memory that cached blocks use now.
    pub(super) fn bytes(&self) -> usize {
        self.frames.len() * BLOCK_BYTES.get() as usize
    }

    /// The block, if at least its first `len` bytes are cached: the last block of a growing segment
    /// may have been read short.
    pub(super) fn block(&mut self, key: BlockKey, len: usize) -> Option<Bytes> {
        let index = self.frame_index(key)?;
        let frame = &mut self.frames[index];
        frame.referenced = true;
        (frame.bytes.len() >= len).then(|| frame.bytes.clone())
    }

    /// The cached part of a record, for prefetching. Does not set the reference bit.
    pub(super) fn peek(&self, key: BlockKey, start: usize, len: usize) -> &[u8] {
        let Some(index) = self.frame_index(key) else { return &[] };
        let bytes = &self.frames[index].bytes;
        bytes.get(start..bytes.len().min(start + len)).unwrap_or_default()
    }

    /// The record at `start..end` of a block, if it is cached, and whether it has been verified.
    pub(super) fn record(
        &mut self,
        key: BlockKey,
        start: usize,
        end: usize,
    ) -> Option<(Bytes, bool)> {
        debug_assert!(
            start + RECORD_HEADER_BYTES <= end && end <= BLOCK_BYTES.get() as usize,
            "{start}..{end} is not a record within block {key:?}"
        );
        let index = self.frame_index(key)?;
        let frame = &mut self.frames[index];
        frame.referenced = true;
        if frame.bytes.len() < end {
            return None;
        }

        Some((frame.bytes.slice(start..end), frame.verified.has(start)))
    }

    /// Marks the record at `start` of this block as verified.
    pub(super) fn mark_verified(&mut self, key: BlockKey, start: usize) {
        if let Some(index) = self.frame_index(key) {
            self.frames[index].verified.add(start);
        }
    }

    /// Caches a block, whose records all count as unverified. A full cache evicts another block.
    pub(super) fn insert(&mut self, key: BlockKey, bytes: Bytes) {
        assert!(
            bytes.len() <= BLOCK_BYTES.get() as usize,
            "block {key:?} has {} bytes",
            bytes.len()
        );

        let frame = Frame { key, bytes, verified: VerifiedRecords::default(), referenced: false };
        if let Some(index) = self.frame_index(key) {
            self.frames[index] = Frame { referenced: true, ..frame };
            return;
        }

        if self.frames.len() < self.frames_max {
            self.set_frame_index(key, self.frames.len() as u32 + 1);
            self.frames.push(frame);
            return;
        }

        // The cache is full. The hand clears reference bits until it finds a frame without one.
        while std::mem::take(&mut self.frames[self.hand].referenced) {
            self.hand = (self.hand + 1) % self.frames.len();
        }

        // The entry 0 marks the evicted block as not cached.
        self.set_frame_index(self.frames[self.hand].key, 0);
        self.set_frame_index(key, self.hand as u32 + 1);
        self.frames[self.hand] = frame;
        self.hand = (self.hand + 1) % self.frames.len();
    }

    /// Frees the memory of a segment's blocks. Their frames are the next to be reused.
    pub(super) fn evict_segment(&mut self, uid: u64) {
        let entries = self.frame_indexes.remove(&uid).unwrap_or_default();
        for entry in entries.into_iter().filter(|entry| *entry > 0) {
            let frame = &mut self.frames[entry as usize - 1];
            assert_eq!(frame.key.0, uid, "a block of another segment is freed");
            frame.bytes = Bytes::new();
            frame.referenced = false;
        }
    }

    /// The position of a cached block in `frames`. The map stores it plus one, and 0 for none.
    fn frame_index(&self, key: BlockKey) -> Option<usize> {
        let (uid, block) = key;
        let entry = *self.frame_indexes.get(&uid)?.get(block as usize)?;
        let index = (entry as usize).checked_sub(1)?;

        debug_assert_eq!(self.frames[index].key, (uid, block), "frame {index} has another block");
        Some(index)
    }

    /// Sets a block's entry in `frame_indexes`: its frame's index plus one, or 0 for none.
    fn set_frame_index(&mut self, key: BlockKey, entry: u32) {
        let (uid, block) = key;
        if entry == 0 && !self.frame_indexes.contains_key(&uid) {
            return;
        }

        let blocks = self.frame_indexes.entry(uid).or_default();
        if blocks.len() <= block as usize {
            blocks.resize(block as usize + 1, 0);
        }
        blocks[block as usize] = entry;
    }
}
