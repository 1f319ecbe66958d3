//! The records of a WAL's files as the reference reader finds them, and the log that they describe.

use std::ops::Range;

use bytes::Bytes;
use norn_storage::wal::{Replay, WalEntry, WalHardState, WalPosition};
use norn_storage::{DiskRead, FileName, MemDisk};

use crate::wal_reference::{
    self, ENTRY_INDEX_FIELD, ENTRY_RECORD, ENTRY_TERM_FIELD, FRAME_HEADER_BYTES, METADATA_RECORD,
    SNAPSHOT_RECORD, STATE_RECORD,
};

/// The offset of a record's type in the record. Only its tag comes before it.
pub(super) const TYPE_OFFSET: usize = 1;

// These are the field numbers of `walpb.Snapshot`.
const SNAPSHOT_INDEX_FIELD: u64 = 1;
const SNAPSHOT_TERM_FIELD: u64 = 2;

// These are the field numbers of `raftpb.HardState`.
const STATE_TERM_FIELD: u64 = 1;
const STATE_VOTE_FIELD: u64 = 2;
const STATE_COMMIT_FIELD: u64 = 3;

#[derive(Clone)]
pub(super) struct Layout {
    pub(super) segments: Vec<Segment>,
}

#[derive(Clone)]
pub(super) struct Segment {
    pub(super) file: FileName,
    pub(super) sequence: u64,
    /// The first index that the file's name admits.
    index: u64,
    pub(super) bytes: Bytes,
    pub(super) frames: Vec<Frame>,
}

#[derive(Clone)]
pub(super) struct Frame {
    pub(super) offset: usize,
    /// The encoded record, between the header and the padding.
    pub(super) record: Range<usize>,
    pub(super) content: Content,
}

#[derive(Clone)]
pub(super) enum Content {
    Checksum,
    Metadata(Bytes),
    Entry(WalEntry),
    State(WalHardState),
    Snapshot(WalPosition),
}

impl Layout {
    pub(super) fn read(disk: &MemDisk) -> Layout {
        let names = disk.list(&wal_reference::dir()).expect("a healthy disk");
        let stems = names.iter().filter_map(|name| name.strip_suffix(".wal"));

        Layout { segments: stems.map(|stem| Segment::read(disk, stem)).collect() }
    }

    /// The position of the segment at which a replay from `start` begins.
    pub(super) fn first_needed(&self, start: WalPosition) -> Option<usize> {
        self.segments.iter().rposition(|segment| segment.index <= start.index)
    }

    /// The position of a segment, and an offset in one of its frames. Both choices wrap around. The
    /// free space of the last segment counts as a frame.
    pub(super) fn locate(&self, frames_from_end: usize, byte_in_frame: usize) -> (usize, usize) {
        let mut ranges = Vec::new();
        for (position, segment) in self.segments.iter().enumerate() {
            ranges.extend(segment.frames.iter().map(|frame| (position, frame.offset..frame.end())));
            ranges.push((position, segment.records_end()..segment.bytes.len()));
        }
        ranges.retain(|(_, range)| !range.is_empty());
        ranges.reverse();

        let (position, range) = &ranges[frames_from_end % ranges.len()];
        (*position, range.start + byte_in_frame % range.len())
    }

    /// The contents of all records, from the segment at `position` on.
    pub(super) fn contents_from(&self, position: usize) -> impl Iterator<Item = &Content> {
        let frames = self.segments[position..].iter().flat_map(|segment| &segment.frames);

        frames.map(|frame| &frame.content)
    }

    /// The log after `start`, if these records are all there is.
    pub(super) fn replay(&self, start: WalPosition) -> Replay {
        let mut replay = Replay {
            metadata: Bytes::new(),
            state: None,
            entries: Vec::new(),
            snapshot_found: false,
            repaired: None,
        };

        let first = self.first_needed(start).expect("a segment that covers the start");
        for content in self.contents_from(first) {
            match content {
                Content::Metadata(metadata) => replay.metadata = metadata.clone(),
                Content::State(state) => replay.state = Some(*state),
                Content::Entry(entry) => {
                    replay.entries.retain(|earlier| earlier.index < entry.index);
                    replay.entries.extend((entry.index > start.index).then(|| entry.clone()));
                }
                Content::Snapshot(snapshot) if snapshot.index == start.index => {
                    replay.snapshot_found = true;

                    // Entries of an earlier term cannot follow the snapshot, so it replaced them.
                    if replay.entries.first().is_some_and(|entry| entry.term < snapshot.term) {
                        replay.entries.clear();
                    }
                }
                Content::Snapshot(_) | Content::Checksum => {}
            }
        }
        replay
    }
}

impl Segment {
    /// The offset after the last frame.
    pub(super) fn records_end(&self) -> usize {
        self.frames.last().map_or(0, Frame::end)
    }

    /// Reads the file whose name has the stem `<sequence>-<index>`.
    fn read(disk: &MemDisk, stem: &str) -> Segment {
        let (sequence, index) = stem.split_once('-').expect("a sequence and an index");
        let sequence = u64::from_str_radix(sequence, 16).expect("hex digits");
        let index = u64::from_str_radix(index, 16).expect("hex digits");

        let file = wal_reference::segment(sequence, index);
        let bytes = Bytes::from(wal_reference::read_file(disk, &file));
        let (records, _) = wal_reference::records(&bytes, &mut 0);

        let frames = records.into_iter().map(|record| {
            let offset = record.offset as usize;
            let start = offset + FRAME_HEADER_BYTES;
            let len = wal_reference::record_len(&bytes[offset..start]);
            let content = Content::decode(record.kind, record.data.into());
            Frame { offset, record: start..start + len, content }
        });
        let frames = frames.collect();

        Segment { file, sequence, index, bytes, frames }
    }
}

impl Frame {
    /// The offset after the padding.
    pub(super) fn end(&self) -> usize {
        self.record.end.next_multiple_of(8)
    }
}

impl Content {
    fn decode(kind: u64, data: Bytes) -> Content {
        let field = |number| wal_reference::varint_field(&data, number);

        match kind {
            METADATA_RECORD => Content::Metadata(data),
            ENTRY_RECORD => Content::Entry(WalEntry {
                term: field(ENTRY_TERM_FIELD),
                index: field(ENTRY_INDEX_FIELD),
                data,
            }),
            STATE_RECORD => Content::State(WalHardState {
                term: field(STATE_TERM_FIELD),
                vote: field(STATE_VOTE_FIELD),
                commit: field(STATE_COMMIT_FIELD),
            }),
            SNAPSHOT_RECORD => Content::Snapshot(WalPosition {
                index: field(SNAPSHOT_INDEX_FIELD),
                term: field(SNAPSHOT_TERM_FIELD),
            }),
            _ => Content::Checksum,
        }
    }
}
