//! A minimal reference reader of an intact revision log: which files recovery needs, and where each
//! batch and record is. `norn_storage::revlog` describes the format.

use std::collections::BTreeMap;
use std::ops::Range;

use norn_storage::{DiskRead, MemDisk};

use super::revlog_workload::dir;
use crate::wal_reference;

pub(super) const CHECKPOINT: &str = "checkpoint";
pub(super) const SEGMENT_HEADER_BYTES: usize = 40;
const SEALED_HEADER_BYTES: usize = 24;
const BATCH_HEADER_BYTES: usize = 32;
const RECORD_HEADER_BYTES: usize = 24;
const CHECKPOINT_HEAD_BYTES: usize = 72;
const LISTED_SEGMENT_BYTES: usize = 48;
const TOMBSTONE: usize = 1 << 31;
const NO_LIVE_FILE: usize = u32::MAX as usize;

pub(super) type Revision = (i64, i64);

/// The files of a log, by name.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) files: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Copy)]
pub(super) struct SegmentName {
    pub(super) first: usize,
    last: usize,
    generation: usize,
}

/// A segment that the checkpoint needs.
pub(super) struct NeededSegment {
    pub(super) name: String,
    pub(super) live_file: Option<String>,
}

pub(super) struct BatchExtent {
    pub(super) bytes: Range<usize>,
    pub(super) applied_index: u64,
}

impl Layout {
    pub(super) fn read(disk: &MemDisk) -> Layout {
        let names = disk.list(&dir()).expect("a healthy disk");
        let read = |name: String| {
            let bytes = wal_reference::read_file(disk, &dir().join(&name));
            (name, bytes)
        };

        Layout { files: names.into_iter().map(read).collect() }
    }

    /// The number of the segment that was active at the checkpoint, and its length then.
    pub(super) fn checkpoint_position(&self) -> (usize, usize) {
        let body = self.sealed_body(CHECKPOINT);

        (u64_at(body, 40), u64_at(body, 48))
    }

    /// The segments that hold the checkpoint's live records, and its active one. A collected
    /// segment stands in for those that it replaces.
    pub(super) fn needed_segments(&self) -> Vec<NeededSegment> {
        let body = self.sealed_body(CHECKPOINT);
        let (active, _) = self.checkpoint_position();
        let list = body[CHECKPOINT_HEAD_BYTES..].chunks(LISTED_SEGMENT_BYTES);

        let mut needed = Vec::new();
        for item in list.take(u32_at(body, 60)) {
            let first = u64_at(item, 0);
            let last = u64_at(item, 8);
            let listed = SegmentName { first, last, generation: u32_at(item, 16) };
            let has_live_records = u64_at(item, 24) > 0;

            let replacements = self.segment_names().filter(|name| name.replaces(listed));
            match replacements.max_by_key(|name| name.generation) {
                Some(collected) => needed.push(collected.with_live_version(0)),
                None if has_live_records || last == active => {
                    needed.push(listed.with_live_version(u32_at(item, 20)));
                }
                None => {}
            }
        }
        needed
    }

    /// The number of bytes of a segment that its `.live` file describes.
    pub(super) fn described_bytes(&self, segment: &NeededSegment) -> usize {
        let live_file = segment.live_file.as_ref();

        live_file.map_or(SEGMENT_HEADER_BYTES, |name| u64_at(self.sealed_body(name), 24))
    }

    /// The batches of a file. Only a segment that was appended to has any.
    pub(super) fn batches(&self, name: &str) -> Vec<BatchExtent> {
        if SegmentName::parse(name).is_none_or(|name| name.generation > 0) {
            return Vec::new();
        }

        let bytes = &self.files[name];
        let mut batches = Vec::new();

        let mut start = SEGMENT_HEADER_BYTES;
        while start < bytes.len() {
            let end = start + BATCH_HEADER_BYTES + u32_at(bytes, start);
            let applied_index = u64_at(bytes, start + 8) as u64;
            batches.push(BatchExtent { bytes: start..end, applied_index });
            start = end;
        }
        batches
    }

    /// The start of the batch that has the byte at `offset`, if the file has such a batch.
    pub(super) fn batch_start(&self, name: &str, offset: usize) -> Option<usize> {
        let batch = self.batches(name).into_iter().find(|batch| batch.bytes.contains(&offset))?;

        Some(batch.bytes.start)
    }

    /// The revision records of a segment, live or not.
    pub(super) fn records(&self, name: &str) -> Vec<(Revision, Range<usize>)> {
        let bytes = &self.files[name];
        if SegmentName::parse(name).is_some_and(|name| name.generation > 0) {
            return records_from(bytes, SEGMENT_HEADER_BYTES).collect();
        }

        let in_batch = |batch: BatchExtent| {
            let count = u32_at(bytes, batch.bytes.start + 24);
            records_from(bytes, batch.bytes.start + BATCH_HEADER_BYTES).take(count)
        };
        self.batches(name).into_iter().flat_map(in_batch).collect()
    }

    fn segment_names(&self) -> impl Iterator<Item = SegmentName> {
        self.files.keys().filter_map(|name| SegmentName::parse(name))
    }

    fn sealed_body(&self, name: &str) -> &[u8] {
        &self.files[name][SEALED_HEADER_BYTES..]
    }
}

impl SegmentName {
    pub(super) fn appended(number: usize) -> SegmentName {
        SegmentName { first: number, last: number, generation: 0 }
    }

    /// `None` if `name` is that of another kind of file.
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        let parts = name.strip_suffix(".seg")?.split('-');
        let mut numbers = parts.map(|part| usize::from_str_radix(part, 16).expect("hex digits"));

        let first = numbers.next()?;
        let last = numbers.next()?;
        Some(SegmentName { first, last, generation: numbers.next()? })
    }

    pub(super) fn file_name(self) -> String {
        format!("{}.seg", self.stem())
    }

    fn stem(self) -> String {
        segment_stem(self.first, self.last, self.generation)
    }

    fn replaces(self, other: SegmentName) -> bool {
        self.first <= other.first && other.last <= self.last && self.generation > other.generation
    }

    fn with_live_version(self, version: usize) -> NeededSegment {
        let live_file = format!("{}.{version:08x}.live", self.stem());

        NeededSegment {
            name: self.file_name(),
            live_file: (version != NO_LIVE_FILE).then_some(live_file),
        }
    }
}

pub(super) fn segment_stem(first: usize, last: usize, generation: usize) -> String {
    format!("{first:016x}-{last:016x}-{generation:08x}")
}

fn records_from(bytes: &[u8], mut start: usize) -> impl Iterator<Item = (Revision, Range<usize>)> {
    std::iter::from_fn(move || {
        let header = bytes.get(start..start + RECORD_HEADER_BYTES)?;
        let revision = (u64_at(header, 8) as i64, u64_at(header, 16) as i64);
        let range = start..start + RECORD_HEADER_BYTES + (u32_at(header, 4) & !TOMBSTONE);

        start = range.end;
        Some((revision, range))
    })
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes")) as usize
}

fn u64_at(bytes: &[u8], at: usize) -> usize {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes")) as usize
}
