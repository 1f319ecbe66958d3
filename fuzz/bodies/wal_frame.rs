//! Frames of one WAL segment: any bytes, and good frames with one flipped bit. Several files and
//! repairs are tested in `wal_replay`.

use bytes::Bytes;
use norn_storage::wal::{
    Record, RecordKind, Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalSnapshot,
};
use norn_storage::{DiskOp, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::memory;
use crate::wal_reference::{self, ReferenceRecord};

const OPTS: WalOptions = WalOptions { segment_bytes: 4096, spare_pieces: 1 };

const MEMORY_FACTOR: usize = 40;
const FIXED_MEMORY_BYTES: usize = 16 << 10;

/// Reads any bytes as a segment, or writes a segment and damages it. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    if choices.bool() {
        check_written_segment(&mut choices);
    } else {
        check_arbitrary_bytes(choices.rest());
    }
}

/// Reads arbitrary bytes. The reader must return exactly the records before the first corruption,
/// and an error must name its offset.
fn check_arbitrary_bytes(bytes: &[u8]) {
    let disk = disk_with_segment(bytes);
    let (found, result) = read_records(&disk, bytes.len());

    let (expected, end_offset) = wal_reference::records(bytes, &mut 0);
    assert_same_records(&found, &expected);

    if let Err(error) = result {
        let WalError::Corrupt { file, offset, .. } = &error else { panic!("{error:?}") };
        assert_eq!((file, *offset), (&first_segment(), end_offset), "{error}");
    }
}

/// Writes a segment, reads it back, and reads it again with one flipped bit.
fn check_written_segment(choices: &mut FuzzInput<'_>) {
    let bytes = write_segment(choices);
    let disk = disk_with_segment(&bytes);
    let (expected, end_offset) = wal_reference::records(&bytes, &mut 0);
    assert!(expected.len() >= 3, "crc, metadata and the empty snapshot: {expected:?}");

    let (found, result) = read_records(&disk, OPTS.segment_bytes as usize);
    result.expect("nothing was damaged");
    assert_same_records(&found, &expected);

    let at = u64::from(choices.u16()) % end_offset;
    let bit = choices.byte() % 8;
    // The file always has a byte at `at`, because new segments are filled with zeros.
    assert!(disk.flip_bit(&first_segment(), at, bit), "{at} of {}", bytes.len());
    check_flipped_bit(&disk, expected, at, bit);
}

/// Reads a segment in which `bit` of the byte at offset `at` is flipped. Only a prefix of the
/// written records is read, and it includes all those before the damage.
fn check_flipped_bit(disk: &MemDisk, mut written: Vec<ReferenceRecord>, at: u64, bit: u8) {
    let (found, result) = read_records(disk, OPTS.segment_bytes as usize);

    // Checksums do not cover a record's type, so the damaged record may have another type now.
    let damaged = written.iter().rposition(|record| record.offset <= at);
    let damaged = damaged.expect("the first is at 0");
    if let (Some(record), Some(read)) = (written.get_mut(damaged), found.get(damaged)) {
        record.kind = read.kind as u64;
    }

    assert!(found.len() >= damaged, "a record before the damage at {at} is missing");
    assert_same_records(&found, &written[..found.len().min(written.len())]);

    // If valid records follow the corruption, it is not a torn tail and must be reported.
    if found.len() < written.len().saturating_sub(1) {
        let error =
            result.expect_err(&format!("bit {bit} of byte {at}: unnoticed before a good record"));
        let WalError::Corrupt { file, offset, .. } = &error else { panic!("{error:?}") };
        let is_plausible_offset = *offset <= at || found.len() > damaged;
        assert!(*file == first_segment() && is_plausible_offset, "{error}, the bit is at {at}");
    }

    // The reference reader finds as many records, so the fault is in the bytes and not in the
    // reader.
    let bytes = wal_reference::read_file(disk, &first_segment());
    let (reference_records, _) = wal_reference::records(&bytes, &mut 0);
    assert_eq!(reference_records.len(), found.len());
}

/// Writes a log with the real writer, and returns the bytes of its first segment. No data ends in a
/// zero or has a sector of zeros, so that damage cannot look like a torn write.
fn write_segment(choices: &mut FuzzInput<'_>) -> Vec<u8> {
    let mut disk = wal_reference::empty_disk();
    let metadata = Bytes::from(nonzero(choices.bytes(40)));
    let mut wal =
        Wal::create(&mut disk, wal_reference::dir(), metadata, OPTS).expect("a healthy disk");

    let mut last_index = 0;
    for _ in 0..choices.below(12) {
        let ops = append_records(&mut wal, &mut last_index, choices);
        wal_reference::run(&mut disk, &ops);

        let starts_next_segment = ops.iter().any(|op| matches!(op, DiskOp::Rename { .. }));
        if starts_next_segment {
            break;
        }
    }

    wal_reference::read_file(&disk, &first_segment())
}

/// Appends up to two entries, and possibly a hard state and a snapshot. Returns the operations that
/// write them.
fn append_records(wal: &mut Wal, last_index: &mut u64, choices: &mut FuzzInput<'_>) -> Vec<DiskOp> {
    let mut entries: Vec<WalEntry> = Vec::new();
    for _ in 0..choices.below(3) {
        *last_index += 1;
        let payload = nonzero(choices.bytes(60));
        entries.push(wal_reference::entry(1, *last_index, &payload));
    }

    let next_index = *last_index + 1;
    let term = 1 + choices.u64() % 1000;
    let vote = choices.u64();
    let state = WalHardState { term, vote, commit: next_index };

    let conf_state = Bytes::from(nonzero(choices.bytes(8)));
    let snapshot = WalSnapshot { index: next_index, term: 1, conf_state };

    let state = choices.bool().then_some(state);
    let snapshot = choices.one_in(4).then_some(snapshot);
    let mut ops = Vec::new();
    wal.append(&Save { entries: &entries, state, snapshot, sync: true }, &mut ops);
    ops
}

/// The same bytes with every zero replaced by a one, and a one added at the end.
fn nonzero(bytes: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = bytes.iter().map(|byte| (*byte).max(1)).collect();
    bytes.push(1);
    bytes
}

fn first_segment() -> FileName {
    wal_reference::segment(0, 0)
}

/// A disk whose only segment has these bytes.
fn disk_with_segment(bytes: &[u8]) -> MemDisk {
    let mut disk = wal_reference::disk_with_wal_dir();
    wal_reference::put_file(&mut disk, &first_segment(), bytes);
    disk
}

/// The records that the real reader finds, and the error that stopped it, if any.
fn read_records(disk: &MemDisk, file_bytes: usize) -> (Vec<Record>, Result<(), WalError>) {
    memory::with_limit(file_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        let mut found = Vec::new();
        let result = Wal::records(disk, &wal_reference::dir(), &mut |record| {
            found.push(record);
            Ok(())
        });
        (found, result)
    })
}

fn assert_same_records(found: &[Record], expected: &[ReferenceRecord]) {
    let found: Vec<_> = found.iter().map(to_reference).collect();
    assert_eq!(found, expected);
}

fn to_reference(record: &Record) -> ReferenceRecord {
    let kind = match record.kind {
        RecordKind::Metadata => wal_reference::METADATA_RECORD,
        RecordKind::Entry => wal_reference::ENTRY_RECORD,
        RecordKind::State => wal_reference::STATE_RECORD,
        RecordKind::Crc => wal_reference::CRC_RECORD,
        RecordKind::Snapshot => wal_reference::SNAPSHOT_RECORD,
    };
    ReferenceRecord { kind, offset: record.offset, data: record.data.to_vec() }
}
