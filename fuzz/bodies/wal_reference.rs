//! A minimal reference reader of etcd's WAL format, to check the real one against.

use bytes::Bytes;
use norn_storage::wal::WalEntry;
use norn_storage::{Disk, DiskOp, DiskRead, FileName, MemDisk};

// These are the record types on disk.
pub(crate) const METADATA_RECORD: u64 = 1;
pub(crate) const ENTRY_RECORD: u64 = 2;
pub(crate) const STATE_RECORD: u64 = 3;
pub(crate) const CRC_RECORD: u64 = 4;
pub(crate) const SNAPSHOT_RECORD: u64 = 5;

// These are the field numbers of `walpb.Record`.
const RECORD_TYPE_FIELD: u64 = 1;
const RECORD_CRC_FIELD: u64 = 2;
const RECORD_DATA_FIELD: u64 = 3;

// These are the field numbers of `raftpb.Entry`.
const ENTRY_TYPE_FIELD: u64 = 1;
pub(crate) const ENTRY_TERM_FIELD: u64 = 2;
pub(crate) const ENTRY_INDEX_FIELD: u64 = 3;
const ENTRY_DATA_FIELD: u64 = 4;

// These are protobuf's wire types.
const WIRE_VARINT: u64 = 0;
const WIRE_FIXED64: u64 = 1;
const WIRE_BYTES: u64 = 2;
const WIRE_FIXED32: u64 = 5;

/// A frame begins with a little-endian header. Its low seven bytes are the record's length, and its
/// top byte describes the padding to a multiple of eight bytes.
pub(crate) const FRAME_HEADER_BYTES: usize = 8;
const FRAME_LENGTH_MASK: u64 = 0x00ff_ffff_ffff_ffff;
/// Set in the header's top byte, together with the padding's length, if there is padding.
const FRAME_PADDED: u64 = 0x80;

/// A record with a complete frame and a valid checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReferenceRecord {
    pub(crate) kind: u64,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

/// The records at the beginning of a file, and the offset of the first damaged one or of the end.
/// `crc` is the running checksum: it is read and updated.
pub(crate) fn records(file: &[u8], crc: &mut u32) -> (Vec<ReferenceRecord>, u64) {
    let mut found = Vec::new();
    let mut offset = 0usize;
    while let Some((encoded, next_offset)) = read_frame(file, offset) {
        let Some((kind, stored_crc, data)) = decode_record(encoded) else { break };

        let is_valid = match kind {
            CRC_RECORD => offset == 0 && (*crc == 0 || *crc == stored_crc),
            METADATA_RECORD | ENTRY_RECORD | STATE_RECORD | SNAPSHOT_RECORD => {
                crc32c::crc32c_append(*crc, &data) == stored_crc
            }
            _ => false,
        };
        if !is_valid {
            break;
        }

        *crc = stored_crc;
        found.push(ReferenceRecord { kind, offset: offset as u64, data });
        offset = next_offset;
    }
    (found, offset as u64)
}

/// The length of the record that a frame's header announces.
pub(crate) fn record_len(header: &[u8]) -> usize {
    let header = u64::from_le_bytes(header.try_into().expect("eight bytes"));

    (header & FRAME_LENGTH_MASK) as usize
}

/// The encoded record in the frame at `offset`, and the offset of the next frame. `None` if the
/// frame is malformed or incomplete.
fn read_frame(file: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    let start = offset + FRAME_HEADER_BYTES;
    let header = file.get(offset..start)?;
    let header = u64::from_le_bytes(header.try_into().expect("eight bytes"));

    let len = header & FRAME_LENGTH_MASK;
    let padding = (8 - len % 8) % 8;
    let expected_top_byte = if padding == 0 { 0 } else { FRAME_PADDED | padding };
    if header == 0 || header >> 56 != expected_top_byte || len > file.len() as u64 {
        return None;
    }

    let end = start + len as usize + padding as usize;
    let padded = file.get(start..end)?;
    Some((&padded[..len as usize], end))
}

/// Type, checksum and data of an encoded `walpb.Record`. `None` if type or checksum is missing.
fn decode_record(bytes: &[u8]) -> Option<(u64, u32, Vec<u8>)> {
    let mut kind = None;
    let mut crc = None;
    let mut data = Vec::new();
    for (number, value) in decode_fields(bytes)? {
        match (number, value) {
            (RECORD_TYPE_FIELD, Value::Varint(value)) => kind = Some(value),
            (RECORD_CRC_FIELD, Value::Varint(value)) => crc = Some(u32::try_from(value).ok()?),
            (RECORD_DATA_FIELD, Value::Bytes(value)) => data = value.to_vec(),
            _ => {}
        }
    }
    Some((kind?, crc?, data))
}

/// The value of a protobuf field.
pub(crate) enum Value<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// A fixed-width value. No message that is read here has one, so it is skipped.
    Fixed,
}

/// Decodes the fields of a protobuf message, or returns `None` if the bytes are not one.
pub(crate) fn decode_fields(mut bytes: &[u8]) -> Option<Vec<(u64, Value<'_>)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let tag = take_varint(&mut bytes)?;
        let number = tag >> 3;
        if number == 0 || number > u64::from(u32::MAX) {
            return None;
        }

        let value = match tag & 7 {
            WIRE_VARINT => Value::Varint(take_varint(&mut bytes)?),
            WIRE_FIXED64 => skip_fixed(&mut bytes, 8)?,
            WIRE_FIXED32 => skip_fixed(&mut bytes, 4)?,
            WIRE_BYTES => Value::Bytes(take_length_delimited(&mut bytes)?),
            _ => return None,
        };
        fields.push((number, value));
    }
    Some(fields)
}

/// The last varint with this field number. 0 if there is none, or if `message` is malformed.
pub(crate) fn varint_field(message: &[u8], number: u64) -> u64 {
    let fields = decode_fields(message).unwrap_or_default();
    let last = fields.into_iter().rev().find_map(|field| match field {
        (found, Value::Varint(value)) if found == number => Some(value),
        _ => None,
    });
    last.unwrap_or(0)
}

fn skip_fixed<'a>(bytes: &mut &[u8], len: usize) -> Option<Value<'a>> {
    *bytes = bytes.get(len..)?;
    Some(Value::Fixed)
}

fn take_length_delimited<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_varint(bytes)?;
    if len > bytes.len() as u64 {
        return None;
    }

    let (value, rest) = bytes.split_at(len as usize);
    *bytes = rest;
    Some(value)
}

/// Takes a varint of at most ten bytes. `None` if it is incomplete or exceeds 64 bits.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u128;
    for shift in (0..70).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;

        value |= u128::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return u64::try_from(value).ok();
        }
    }
    None
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_tag(out: &mut Vec<u8>, number: u64, wire_type: u64) {
    put_varint(out, number << 3 | wire_type);
}

fn put_varint_field(out: &mut Vec<u8>, number: u64, value: u64) {
    put_tag(out, number, WIRE_VARINT);
    put_varint(out, value);
}

/// An entry whose data is an encoded `raftpb.Entry` with this term, index and payload.
pub(crate) fn entry(term: u64, index: u64, payload: &[u8]) -> WalEntry {
    let mut data = Vec::new();
    put_varint_field(&mut data, ENTRY_TYPE_FIELD, 0);
    put_varint_field(&mut data, ENTRY_TERM_FIELD, term);
    put_varint_field(&mut data, ENTRY_INDEX_FIELD, index);

    if !payload.is_empty() {
        put_tag(&mut data, ENTRY_DATA_FIELD, WIRE_BYTES);
        put_varint(&mut data, payload.len() as u64);
        data.extend_from_slice(payload);
    }

    WalEntry { term, index, data: Bytes::from(data) }
}

pub(crate) fn dir() -> FileName {
    FileName::new("member/wal")
}

pub(crate) fn segment(sequence: u64, index: u64) -> FileName {
    FileName::new(format!("member/wal/{sequence:016x}-{index:016x}.wal"))
}

/// A disk that has only the directory `member`.
pub(crate) fn empty_disk() -> MemDisk {
    disk_with_dir(FileName::new("member"))
}

/// A disk that has only the directory `member/wal`.
pub(crate) fn disk_with_wal_dir() -> MemDisk {
    disk_with_dir(dir())
}

fn disk_with_dir(dir: FileName) -> MemDisk {
    let mut disk = MemDisk::new();
    run(&mut disk, &[DiskOp::MakeDir { dir }]);
    for parent in ["member", ""] {
        run(&mut disk, &[DiskOp::SyncDir { dir: FileName::new(parent) }]);
    }
    disk
}

/// Writes a file and syncs it, so that it survives a crash.
pub(crate) fn put_file(disk: &mut MemDisk, file: &FileName, bytes: &[u8]) {
    let dir = file.as_str().rsplit_once('/').map_or("", |(dir, _)| dir);
    let ops = [
        DiskOp::Create { file: file.clone() },
        DiskOp::Write { file: file.clone(), offset: 0, data: Bytes::copy_from_slice(bytes) },
        DiskOp::Sync { file: file.clone() },
        DiskOp::SyncDir { dir: FileName::new(dir) },
    ];
    run(disk, &ops);
}

pub(crate) fn run(disk: &mut MemDisk, ops: &[DiskOp]) {
    for op in ops {
        disk.execute(op).expect("a healthy disk");
    }
}

pub(crate) fn read_file(disk: &MemDisk, name: &FileName) -> Vec<u8> {
    let len = disk.len(name).expect("a healthy disk").unwrap_or(0);
    disk.read_at(name, 0, len as usize).expect("a healthy disk").to_vec()
}
