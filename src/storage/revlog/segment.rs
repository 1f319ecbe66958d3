//! One segment: its name, its header, and the locations of its live records.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::disk::FileName;

use super::record::{SLOT_BYTES, Slot};

pub(super) const SEGMENT_HEADER_BYTES: u64 = 40;
const MAGIC: [u8; 8] = *b"NORNREV1";
pub(super) const LIVE_MAGIC: [u8; 8] = *b"NORNLIV1";
/// Bytes of the body of a `.live` file before its slots.
const LIVE_HEAD_BYTES: usize = 40;

/// Name of a segment file: the segments whose records it holds, and how often they have been
/// collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct SegmentName {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) generation: u32,
}

impl SegmentName {
    pub(super) fn appended(number: u64) -> SegmentName {
        SegmentName { first: number, last: number, generation: 0 }
    }

    /// Parses the name of a segment file.
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        SegmentName::parse_stem(name.strip_suffix(".seg")?)
    }

    /// Parses `<first>-<last>-<generation>`, which have 16, 16 and 8 hexadecimal digits.
    pub(super) fn parse_stem(stem: &str) -> Option<SegmentName> {
        let mut parts = stem.split('-');
        let mut hex = |len: usize| {
            let part = parts.next()?;
            let is_plain = part.len() == len && part.bytes().all(|byte| byte.is_ascii_hexdigit());
            if is_plain { u64::from_str_radix(part, 16).ok() } else { None }
        };

        let name = SegmentName { first: hex(16)?, last: hex(16)?, generation: hex(8)? as u32 };
        (parts.next().is_none() && name.first <= name.last).then_some(name)
    }

    fn stem(self) -> String {
        format!("{:016x}-{:016x}-{:08x}", self.first, self.last, self.generation)
    }

    pub(super) fn file(self, dir: &FileName) -> FileName {
        FileName::new(format!("{dir}/{}.seg", self.stem()))
    }

    pub(super) fn live_file(self, dir: &FileName, version: u32) -> FileName {
        FileName::new(format!("{dir}/{}.{version:08x}.live", self.stem()))
    }

    /// Whether this file replaces `other`.
    pub(super) fn supersedes(self, other: SegmentName) -> bool {
        self.first <= other.first && other.last <= self.last && self.generation > other.generation
    }

    /// Encodes the header of this segment. `chain` is the chain value before its first batch, or
    /// the log's salt.
    pub(super) fn header(self, chain: u32) -> Bytes {
        let mut header = BytesMut::with_capacity(SEGMENT_HEADER_BYTES as usize);
        header.put_slice(&MAGIC);
        header.put_u64_le(self.first);
        header.put_u64_le(self.last);
        header.put_u32_le(self.generation);
        header.put_u32_le(chain);
        header.put_u32_le(crc32c::crc32c(&header));
        header.put_u32_le(0);

        assert_eq!(header.len() as u64, SEGMENT_HEADER_BYTES, "length of the header of {self:?}");
        header.freeze()
    }
}

/// The chain value in a segment's header, if the header belongs to this segment.
pub(super) fn chain_of_header(header: &[u8], name: SegmentName) -> Option<u32> {
    let chain = u32::from_le_bytes(header.get(28..32)?.try_into().expect("four bytes"));
    (header == name.header(chain)).then_some(chain)
}

/// Slots per 60 kB buffer of a `.live` file. The allocator reuses buffers of this size, whereas
/// megabytes at once would be fresh pages that the kernel must zero.
const LIVE_CHUNK_SLOTS: Knob<usize> = Knob::new(3_000, 1..=16);

/// The version that means that no `.live` file has been written.
pub(super) const NO_VERSION: u32 = u32::MAX;

#[derive(Serialize, Deserialize)]
pub(super) struct Segment {
    pub(super) name: SegmentName,
    pub(super) file: FileName,
    /// The ID of this file, unique among all segments since the log was opened.
    pub(super) uid: u64,
    /// Length with all emitted writes, and length with the completed ones only.
    pub(super) bytes: u64,
    pub(super) written: u64,
    /// Chain value at `bytes`. A collected segment has the log's salt instead.
    pub(super) chain: u32,
    /// Last revision before this segment: all revisions here are above it.
    pub(super) low: (i64, i64),
    /// Slots by revision. Dead ones are dropped when the next `.live` file is written. An
    /// [`Image`](norn_words::Image) of the log shares this list until the log or its copy changes
    /// it. It is written separately, because it may have millions of slots.
    #[serde(skip)]
    pub(super) slots: Arc<Vec<Slot>>,
    pub(super) live_records: u64,
    pub(super) live_bytes: u64,
    /// Dead-record counts: in total, in the newest `.live` file, and in the durable checkpoint.
    pub(super) dead_count: u64,
    pub(super) dead_count_saved: u64,
    pub(super) dead_count_durable: u64,
    /// Version of the `.live` file in the durable checkpoint, and of the newest one emitted.
    pub(super) live_version: u32,
    pub(super) live_version_emitted: u32,
    /// Number of bytes of the segment that the newest `.live` file describes.
    pub(super) live_covers: u64,
    /// Live records in the durable checkpoint; `None` before the first one that lists this segment
    /// as sealed.
    pub(super) live_durable: Option<u64>,
    /// Whether GC found a corrupt record here, and so leaves the segment alone.
    pub(super) is_corrupt: bool,
    /// Whether the file is damaged outside its live records, so that the collector must copy it.
    pub(super) needs_rewrite: bool,
    /// Index of the slot found last. Callers often want the next one.
    #[serde(skip)]
    last_found: AtomicU32,
}

impl Segment {
    pub(super) fn new(
        dir: &FileName,
        name: SegmentName,
        uid: u64,
        low: (i64, i64),
        chain: u32,
    ) -> Segment {
        Segment {
            name,
            file: name.file(dir),
            uid,
            bytes: SEGMENT_HEADER_BYTES,
            written: SEGMENT_HEADER_BYTES,
            chain,
            low,
            slots: Arc::default(),
            live_records: 0,
            live_bytes: 0,
            dead_count: 0,
            dead_count_saved: 0,
            dead_count_durable: 0,
            live_version: NO_VERSION,
            live_version_emitted: NO_VERSION,
            live_covers: 0,
            live_durable: None,
            is_corrupt: false,
            needs_rewrite: false,
            last_found: AtomicU32::new(0),
        }
    }

    pub(super) fn push(&mut self, slot: Slot) {
        debug_assert!(!slot.is_dead(), "{}: the dead {slot:?} is counted as live", self.file);
        self.live_records += 1;
        self.live_bytes += slot.record_len() as u64;
        Arc::make_mut(&mut self.slots).push(slot);
    }

    /// Sets all slots at once.
    pub(super) fn set_slots(&mut self, slots: Vec<Slot>) {
        self.live_records = slots.len() as u64;
        self.live_bytes = records_bytes(&slots);
        self.slots = Arc::new(slots);
    }

    /// The slot index of a live revision. The slot after the previous result is tried first,
    /// because callers often read in order.
    pub(super) fn find(&self, revision: (i64, i64)) -> Option<usize> {
        let next = self.last_found.load(Ordering::Relaxed) as usize + 1;
        let at = match self.slots.get(next) {
            Some(slot) if slot.revision() == revision => next,
            _ => self.search(revision)?,
        };
        debug_assert_eq!(self.slots[at].revision(), revision, "{}: slot {at} is found", self.file);
        self.last_found.store(at as u32, Ordering::Relaxed);
        (!self.slots[at].is_dead()).then_some(at)
    }

    /// Finds a revision's slot by interpolation followed by galloping search. Revisions are nearly
    /// evenly spaced, so the first guess lands close, and the probes around it hit the CPU cache,
    /// unlike a binary search of a large segment.
    fn search(&self, revision: (i64, i64)) -> Option<usize> {
        let (guess, last) = self.interpolate(revision)?;

        let mut from = guess;
        let mut to = guess;
        let mut step = 4;
        while from > 0 && self.slots[from].revision() > revision {
            from = from.saturating_sub(step);
            step *= 2;
        }

        step = 4;
        while to < last && self.slots[to].revision() < revision {
            to = (to + step).min(last);
            step *= 2;
        }

        let found = self.slots[from..=to].binary_search_by_key(&revision, Slot::revision).ok()?;
        Some(from + found)
    }

    /// The interpolated slot index of a revision, and the last index. `None`: not in this segment.
    fn interpolate(&self, revision: (i64, i64)) -> Option<(usize, usize)> {
        let last = self.slots.len().checked_sub(1)?;
        let low = self.slots[0].revision().0;
        let high = self.slots[last].revision().0;
        if revision.0 < low || revision.0 > high {
            return None;
        }

        // The changes of a transaction follow its first slot, unless some were collected.
        let last_first = last.saturating_sub(self.slots[last].revision().1 as usize);
        let share = (revision.0 - low) as f64 / (high - low).max(1) as f64;
        let first = (share * last_first as f64).round() as usize;

        let guess = first.saturating_add(revision.1 as usize);
        Some((guess.min(last), last))
    }

    /// Loads the slot that [`Segment::find`] probes first into the CPU cache. The result only keeps
    /// the compiler from removing the load.
    pub(super) fn prefetch(&self, revision: (i64, i64)) -> u32 {
        self.interpolate(revision).map_or(0, |(guess, _)| self.slots[guess].offset)
    }

    /// An offset before which all records up to this main revision end.
    pub(super) fn end_of(&self, main: i64) -> u64 {
        let later = self.slots.partition_point(|slot| slot.revision().0 <= main);

        self.slots.get(later).map_or(self.bytes, |slot| slot.offset.into())
    }

    /// Bytes that are neither live revisions nor the header of the file: dead revisions, and
    /// everything else in batches.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes + SEGMENT_HEADER_BYTES)
    }

    /// Marks a revision as dead. Returns false if the segment has no such live revision.
    pub(super) fn mark_dead(&mut self, revision: (i64, i64)) -> bool {
        let Some(at) = self.find(revision) else {
            return false;
        };

        let slot = &mut Arc::make_mut(&mut self.slots)[at];
        slot.mark_dead();
        self.dead_count += 1;
        self.live_records -= 1;
        self.live_bytes -= slot.record_len() as u64;
        true
    }

    /// Whether the next checkpoint needs a new `.live` file for this segment. `active` is the uid
    /// of the active segment.
    pub(super) fn needs_live_file(&self, active: u64) -> bool {
        let has_grown = self.uid != active && self.live_covers < self.bytes;
        has_grown || self.dead_count != self.dead_count_saved
    }

    /// Version of the next `.live` file. Collected segments begin with version 0. `NO_VERSION` is
    /// never reached.
    pub(super) fn next_live_version(&self) -> u32 {
        match self.live_version_emitted {
            NO_VERSION => 1,
            newest => newest + 1,
        }
    }

    /// Drops dead slots, and returns the header of a `.live` file for the rest.
    pub(super) fn live_head(&mut self, version: u32) -> Bytes {
        let slots = Arc::make_mut(&mut self.slots);
        slots.retain(|slot| !slot.is_dead());
        // Shrink only if half of the list is unused, because shrinking copies all slots that are
        // left.
        if slots.len() <= slots.capacity() / 2 {
            slots.shrink_to(slots.len() * 5 / 4);
        }

        assert_eq!(self.slots.len() as u64, self.live_records, "{}: live records", self.file);
        debug_assert_eq!(records_bytes(&self.slots), self.live_bytes, "{}: live bytes", self.file);
        live_head(self.name, version, self.bytes, self.chain, self.slots.len())
    }

    /// The part of a `.live` file with these slots.
    pub(super) fn live_slots(&self, slots: Range<usize>) -> Bytes {
        live_slots(&self.slots[slots])
    }

    /// Drops dead slots, and returns the body of a `.live` file for the rest, in chunks.
    pub(super) fn live_body(&mut self, version: u32) -> Vec<Bytes> {
        let head = self.live_head(version);
        let count = self.slots.len();
        let parts = (0..count).step_by(LIVE_CHUNK_SLOTS.get());
        let slots = parts.map(|at| self.live_slots(at..count.min(at + LIVE_CHUNK_SLOTS.get())));
        std::iter::once(head).chain(slots).collect()
    }

    /// Takes over the contents of a `.live` file. `None` if the file is malformed, or belongs to
    /// another segment or version.
    pub(super) fn load_live(&mut self, version: u32, mut body: Bytes) -> Option<()> {
        assert_eq!(self.slots.len(), 0, "{}: list {version} is added to other slots", self.file);

        if body.len() < LIVE_HEAD_BYTES {
            return None;
        }

        let name = SegmentName {
            first: body.get_u64_le(),
            last: body.get_u64_le(),
            generation: body.get_u32_le(),
        };
        let found_version = body.get_u32_le();
        let covers = body.get_u64_le();
        let chain = body.get_u32_le();
        let count = body.get_u32_le();

        if name != self.name
            || found_version != version
            || body.len() != count as usize * SLOT_BYTES
        {
            return None;
        }

        Arc::make_mut(&mut self.slots).reserve_exact(count as usize);
        let mut previous = self.low;
        for _ in 0..count {
            let slot = Slot::decode(&mut body);
            let end = u64::from(slot.offset) + slot.record_len() as u64;
            if slot.revision() <= previous || end > covers {
                return None;
            }
            previous = slot.revision();
            self.push(slot);
        }

        self.chain = chain;
        self.bytes = covers;
        self.written = covers;
        self.live_covers = covers;
        self.live_version = version;
        self.live_version_emitted = version;
        Some(())
    }
}

fn records_bytes(slots: &[Slot]) -> u64 {
    slots.iter().map(|slot| slot.record_len() as u64).sum()
}

/// The header of a `.live` file that lists `slots` records in the first `bytes` bytes of a segment,
/// with the chained CRC at that offset.
pub(super) fn live_head(
    name: SegmentName,
    version: u32,
    bytes: u64,
    chain: u32,
    slots: usize,
) -> Bytes {
    let mut head = BytesMut::with_capacity(LIVE_HEAD_BYTES);
    head.put_u64_le(name.first);
    head.put_u64_le(name.last);
    head.put_u32_le(name.generation);
    head.put_u32_le(version);
    head.put_u64_le(bytes);
    head.put_u32_le(chain);
    head.put_u32_le(slots as u32);
    assert_eq!(head.len(), LIVE_HEAD_BYTES, "length of the head of the list of {name:?}");
    head.freeze()
}

/// The part of a `.live` file with these slots.
pub(super) fn live_slots(slots: &[Slot]) -> Bytes {
    let mut part = Vec::with_capacity(slots.len() * SLOT_BYTES);
    for slot in slots {
        part.extend_from_slice(&slot.encoded());
    }
    part.into()
}

/// Bytes of a segment that were read ahead, and their offset.
#[derive(Default)]
pub(super) struct ReadAhead {
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_nothing_else_parses() {
        let name = SegmentName { first: 3, last: 0x1f, generation: 2 };
        let file = name.file(&FileName::new("norn"));
        assert_eq!(file.as_str(), "norn/0000000000000003-000000000000001f-00000002.seg");
        assert_eq!(SegmentName::parse(file.base()), Some(name));
        assert_eq!(SegmentName::parse("0000000000000003-0000000000000002-00000002.seg"), None);
        assert_eq!(SegmentName::parse("checkpoint"), None);
        assert!(name.supersedes(SegmentName { first: 4, last: 4, generation: 1 }));
        assert!(!name.supersedes(SegmentName { first: 4, last: 0x20, generation: 1 }));
    }
}
