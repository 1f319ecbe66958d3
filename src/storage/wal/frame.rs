//! Encoding and decoding of one WAL record: frame, protobuf and running checksum.

use bytes::{BufMut, Bytes};
use norn_words::read_varint;
use serde::{Deserialize, Serialize};

use crate::gather::{GatherBuffer, SHARED_BYTES_MIN};
use crate::wire::{self, Field, Fields};

use super::{UnencodedEntry, WalHardState, WalSnapshot};

/// The unit that a disk writes atomically.
pub(super) const SECTOR_BYTES: u64 = 512;

/// Type of a record. The numbers are those on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// The member and cluster IDs, repeated in every segment.
    Metadata = 1,
    /// A Raft entry.
    Entry = 2,
    /// A Raft hard state.
    State = 3,
    /// The running checksum, carried over from the previous segment.
    Crc = 4,
    /// A snapshot marker.
    Snapshot = 5,
}

impl RecordKind {
    /// Converts the on-disk number. Returns `None` for an unknown type.
    pub fn parse(kind: u64) -> Option<RecordKind> {
        Some(match kind {
            1 => RecordKind::Metadata,
            2 => RecordKind::Entry,
            3 => RecordKind::State,
            4 => RecordKind::Crc,
            5 => RecordKind::Snapshot,
            _ => return None,
        })
    }
}

pub(super) const FRAME_HEADER_BYTES: u64 = 8;

/// Collects framed records.
#[derive(Serialize, Deserialize)]
pub(super) struct Encoder {
    /// Checksum of all data so far.
    pub(super) crc: u32,
    /// Length of the last frame, with header and padding.
    pub(super) last_frame_bytes: u64,
    #[serde(skip)]
    pub(super) buffer: GatherBuffer,
    /// Data of small records, kept for its capacity.
    #[serde(skip)]
    scratch: Vec<u8>,
}

impl Encoder {
    pub(super) fn new(crc: u32) -> Encoder {
        Encoder { crc, last_frame_bytes: 0, buffer: GatherBuffer::default(), scratch: Vec::new() }
    }

    /// Takes the records collected since the last call. None of them may be an
    /// [`entry`](Self::entry), whose payload could be shared.
    pub(super) fn take(&mut self) -> Bytes {
        assert_eq!(self.buffer.len(), self.buffer.copied.len(), "a payload would be left out");
        self.buffer.copied.split().freeze()
    }

    pub(super) fn crc_record(&mut self) {
        // Readers accept this record only at the beginning of a file.
        assert_eq!(self.buffer.len(), 0, "a checksum record follows others");
        self.frame(RecordKind::Crc, None, |_| {});
    }

    /// Appends a record with `data` to the buffer, and advances the running checksum.
    pub(super) fn record(&mut self, kind: RecordKind, data: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, data);
        self.frame(kind, Some(data.len()), |out| out.copied.put_slice(data));
    }

    /// Encodes an entry as `raftpb.Entry`. The buffer begins at `offset` of its file.
    pub(super) fn entry(&mut self, entry: &UnencodedEntry<'_>, offset: u64) {
        let mut head = std::mem::take(&mut self.scratch);
        let payload = entry.payload;
        head.clear();
        wire::put_varint_field(&mut head, 1, entry.kind.into());
        wire::put_varint_field(&mut head, 2, entry.term);
        wire::put_varint_field(&mut head, 3, entry.index);
        if !payload.is_empty() {
            wire::put_bytes_head(&mut head, 4, payload.len());
        }

        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, &head), payload);
        self.frame(RecordKind::Entry, Some(head.len() + payload.len()), |out| {
            out.copied.put_slice(&head);
            put_payload(out, payload, offset);
        });
        self.scratch = head;
    }

    /// Appends a record with a `raftpb.HardState` to the buffer.
    pub(super) fn state(&mut self, state: &WalHardState) {
        let mut data = std::mem::take(&mut self.scratch);
        data.clear();

        wire::put_varint_field(&mut data, 1, state.term);
        wire::put_varint_field(&mut data, 2, state.vote);
        wire::put_varint_field(&mut data, 3, state.commit);

        self.record(RecordKind::State, &data);
        self.scratch = data;
    }

    /// Appends a record with a `walpb.Snapshot` to the buffer.
    pub(super) fn snapshot(&mut self, snapshot: &WalSnapshot) {
        let mut data = std::mem::take(&mut self.scratch);

        data.clear();
        wire::put_varint_field(&mut data, 1, snapshot.index);
        wire::put_varint_field(&mut data, 2, snapshot.term);
        // etcd refuses a snapshot record without a `conf_state`, except for the empty state at
        // index 0.
        if snapshot.index > 0 || !snapshot.conf_state.is_empty() {
            wire::put_bytes_field(&mut data, 3, &snapshot.conf_state);
        }

        self.record(RecordKind::Snapshot, &data);
        self.scratch = data;
    }

    /// Frames a record with the current checksum. `put_data` adds its `data_len` bytes.
    fn frame(
        &mut self,
        kind: RecordKind,
        data_len: Option<usize>,
        put_data: impl FnOnce(&mut GatherBuffer),
    ) {
        let crc = self.crc;
        // Type and checksum take two tags, one byte for the type, and the checksum's varint.
        let data_field = data_len.map_or(0, |len| 1 + wire::varint_len(len as u64) + len);
        let len = 3 + wire::varint_len(u64::from(crc)) + data_field;
        let padding = len.wrapping_neg() % 8;
        let mut header = len as u64;
        if padding != 0 {
            header |= (0x80 | padding as u64) << 56;
        }
        debug_assert!(
            FrameHeader::parse(header).well_formed,
            "readers refuse the header {header:#x}"
        );

        let out = &mut self.buffer;
        let body_at = out.len() + FRAME_HEADER_BYTES as usize;
        out.copied.put_u64_le(header);
        wire::put_varint_field(&mut out.copied, 1, kind as u64);
        wire::put_varint_field(&mut out.copied, 2, u64::from(crc));
        if let Some(len) = data_len {
            wire::put_bytes_head(&mut out.copied, 3, len);
        }
        put_data(out);

        assert_eq!(out.len() - body_at, len, "length of a record of the kind {kind:?}");
        out.copied.put_bytes(0, padding);
        self.last_frame_bytes = FRAME_HEADER_BYTES + (len + padding) as u64;
    }
}

/// Shares the whole sectors of a large payload, and copies the rest.
///
/// The writes must meet at sector boundaries. If two writes met within a sector, a power loss could
/// keep only the first write's part of that sector, and also keep later sectors. Recovery would not
/// recognize such a record as torn.
fn put_payload(out: &mut GatherBuffer, payload: &Bytes, offset: u64) {
    let to_boundary = ((offset + out.len() as u64).wrapping_neg() % SECTOR_BYTES) as usize;
    let sectors = payload.len().saturating_sub(to_boundary) / SECTOR_BYTES as usize;
    let shared = to_boundary..to_boundary + sectors * SECTOR_BYTES as usize;

    if shared.len() < SHARED_BYTES_MIN.get() {
        out.copied.put_slice(payload);
        return;
    }

    out.copied.put_slice(&payload[..shared.start]);
    out.share(payload.slice(shared.clone()));
    out.copied.put_slice(&payload[shared.end..]);
}

/// The frame's first 8 bytes: record length and padding.
pub(super) struct FrameHeader {
    pub(super) len: u64,
    pub(super) padding: u64,
    /// Whether length, padding and flag agree.
    pub(super) well_formed: bool,
}

impl FrameHeader {
    /// Splits a header. The low 56 bits are the length. If the record is padded to a multiple of 8
    /// bytes, the top byte is 0x80 plus the padding.
    pub(super) fn parse(raw: u64) -> FrameHeader {
        let len = raw & ((1 << 56) - 1);
        let top = raw >> 56;
        // etcd ignores the padding bits unless the flag is set.
        let padding = if top & 0x80 != 0 { top & 7 } else { 0 };
        let expected = len.wrapping_neg() % 8;
        let expected_top = if expected == 0 { 0 } else { 0x80 | expected };
        let well_formed = top == expected_top;
        FrameHeader { len, padding, well_formed }
    }
}

/// A parsed but unverified record.
pub(super) struct RawRecord {
    pub(super) kind: u64,
    pub(super) crc: u32,
    pub(super) data: Bytes,
}

/// Decodes a `walpb.Record` without verifying its checksum. `None` if it is malformed.
pub(super) fn parse_record(record: Bytes) -> Option<RawRecord> {
    let mut kind = None;
    let mut crc = None;
    let mut data = Bytes::new();
    let mut fields = Fields::new(record);

    while let Some(field) = fields.next().ok()? {
        match field {
            Field::Varint(1, value) => kind = Some(value),
            // Protobuf readers ignore the upper half of the number. No writer sets it, so it is
            // damage.
            Field::Varint(2, value) => crc = Some(u32::try_from(value).ok()?),
            Field::Bytes(3, value) => data = value,
            _ => {}
        }
    }

    // Every writer writes both fields, even if they are zero. Otherwise a record whose damaged
    // length leaves only its type could pass, with the checksum of no data.
    Some(RawRecord { kind: kind?, crc: crc?, data })
}

/// The length of the record that starts here, derived from its own fields instead of its frame
/// header. `None` if this is not the start of a data record or a CRC record.
pub(super) fn self_described_len(start: &Bytes) -> Option<u64> {
    let mut at = 0;
    let mut kind = 0;

    // These are the protobuf tags of type, checksum and data. Each is followed by a varint.
    for tag in [0x08, 0x10, 0x1a] {
        if *start.get(at)? != tag {
            return None;
        }
        at += 1;

        let (value, len) = read_varint(&start[at..]).ok()?;
        at += len;

        match tag {
            0x08 => kind = value,
            0x10 if kind == RecordKind::Crc as u64 => return Some(at as u64),
            0x1a => return (at as u64).checked_add(value),
            _ => {}
        }
    }
    None
}

pub(super) fn parse_state(data: Bytes) -> Option<WalHardState> {
    let mut state = WalHardState::default();
    let mut fields = Fields::new(data);
    while let Some(field) = fields.next().ok()? {
        match field {
            Field::Varint(1, term) => state.term = term,
            Field::Varint(2, vote) => state.vote = vote,
            Field::Varint(3, commit) => state.commit = commit,
            // Checksums do not cover the record type: this may be an entry whose type has a flipped
            // bit.
            _ => return None,
        }
    }
    Some(state)
}

pub(super) fn parse_snapshot(data: Bytes) -> Option<WalSnapshot> {
    let mut snapshot = WalSnapshot { index: 0, term: 0, conf_state: Bytes::new() };
    let mut fields = Fields::new(data);
    while let Some(field) = fields.next().ok()? {
        match field {
            Field::Varint(1, index) => snapshot.index = index,
            Field::Varint(2, term) => snapshot.term = term,
            Field::Bytes(3, conf_state) => snapshot.conf_state = conf_state,
            // This may be an entry or a state whose type is damaged.
            _ => return None,
        }
    }
    Some(snapshot)
}

/// Term and index of an encoded raftpb.Entry.
pub(super) fn parse_entry(data: Bytes) -> Option<(u64, u64)> {
    let mut term = 0;
    let mut index = 0;
    let mut fields = Fields::new(data);
    while let Some(field) = fields.next().ok()? {
        match field {
            // The entry types are Normal, ConfChange and ConfChangeV2. Any other number may belong
            // to a state record whose type has a flipped bit.
            Field::Varint(1, 3..) => return None,
            Field::Varint(2, value) => term = value,
            Field::Varint(3, value) => index = value,
            _ => {}
        }
    }
    Some((term, index))
}
