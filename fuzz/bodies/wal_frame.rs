//! Frames of one WAL segment: any bytes, and good frames with one flipped bit. Several files and
//! repairs are tested in `wal_replay`.

use bytes::Bytes;
use norn_storage::wal::{
    Record, RecordKind, Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalSnapshot,
};
use norn_storage::{DiskOp, MemDisk};

use crate::choices::FuzzInput;
use crate::memory;
use crate::wal_reference::{self, ReferenceRecord};

const OPTS: WalOptions = WalOptions { segment_bytes: 4096, spare_pieces: 1 };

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
    let mut disk = wal_reference::empty_disk(true);
    let file = wal_reference::segment(0, 0);
    wal_reference::put_file(&mut disk, &file, bytes);
    let (found, end) = read_records(&disk, bytes.len());
    let (expected, stops) = wal_reference::records(bytes, &mut 0);
    assert_same_records(&found, &expected);
    if let Err(error) = end {
        let WalError::Corrupt { file: named, offset, .. } = &error else { panic!("{error:?}") };
        assert_eq!((named, *offset), (&file, stops), "{error}");
    }
}

/// Writes a segment and reads it back. After one bit is flipped, only a prefix of its records is
/// read.
fn check_written_segment(choices: &mut FuzzInput<'_>) {
    let (disk, mut expected, len) = write_segment(choices);
    let (found, end) = read_records(&disk, OPTS.segment_bytes as usize);
    end.expect("nothing was damaged");
    assert_same_records(&found, &expected);

    let at = u64::from(choices.u16()) % len;
    let bit = choices.byte() % 8;
    let file = wal_reference::segment(0, 0);
    let before = wal_reference::read_file(&disk, &file);
    // The file always has a byte at `at`, because new segments are filled with zeros.
    assert!(disk.flip_bit(&file, at, bit), "{at} of {}", before.len());
    let (found, end) = read_records(&disk, OPTS.segment_bytes as usize);
    let hit = expected.iter().rposition(|record| record.offset <= at).expect("the first is at 0");
    // Checksums do not cover a record's type, so the record that was hit may have another type now.
    if let (Some(hit_record), Some(read)) = (expected.get_mut(hit), found.get(hit)) {
        hit_record.kind = read.kind as u64;
    }
    assert!(found.len() >= hit, "a record before the damage at {at} is missing");
    assert_same_records(&found, &expected[..found.len().min(expected.len())]);
    if found.len() < expected.len().saturating_sub(1) {
        // Valid records follow the corruption, so it is not a torn tail and must be reported.
        let error =
            end.expect_err(&format!("bit {bit} of byte {at}: unnoticed before a good record"));
        let WalError::Corrupt { file: named, offset, .. } = &error else { panic!("{error:?}") };
        assert!(
            *named == file && (*offset <= at || found.len() > hit),
            "{error}, the bit is at {at}"
        );
    }
    // The reference reader finds as many records, so the fault is in the bytes and not in the
    // reader.
    let after = wal_reference::read_file(&disk, &file);
    assert_eq!(wal_reference::records(&after, &mut 0).0.len(), found.len());
}

/// Writes a segment with the real writer. Returns its disk, the expected records, and the offset at
/// which they end. No data ends in a zero or has a sector of zeros, so that damage cannot look like
/// a torn write.
fn write_segment(choices: &mut FuzzInput<'_>) -> (MemDisk, Vec<ReferenceRecord>, u64) {
    let mut disk = wal_reference::empty_disk(false);
    let metadata = Bytes::from(nonzero(choices.bytes(40)));
    let mut wal =
        Wal::create(&mut disk, wal_reference::dir(), metadata, OPTS).expect("a healthy disk");
    let mut index = 0;
    for _ in 0..choices.below(12) {
        let mut ops = Vec::new();
        let mut entries: Vec<WalEntry> = Vec::new();
        for _ in 0..choices.below(3) {
            index += 1;
            entries.push(wal_reference::entry(1, index, &nonzero(choices.bytes(60))));
        }
        let state =
            WalHardState { term: 1 + choices.u64() % 1000, vote: choices.u64(), commit: index + 1 };
        let conf_state = Bytes::from(nonzero(choices.bytes(8)));
        let snapshot = WalSnapshot { index: index + 1, term: 1, conf_state };
        let save = Save {
            entries: &entries,
            state: choices.bool().then_some(state),
            snapshot: choices.one_in(4).then_some(snapshot),
            sync: true,
        };
        wal.append(&save, &mut ops);
        let cut = ops.iter().any(|op| matches!(op, DiskOp::Rename { .. }));
        wal_reference::run(&mut disk, &ops);
        if cut {
            break;
        }
    }
    // Only the first segment is tested.
    let file = wal_reference::segment(0, 0);
    let mut only = wal_reference::empty_disk(true);
    let bytes = wal_reference::read_file(&disk, &file);
    wal_reference::put_file(&mut only, &file, &bytes);
    let (expected, stops) = wal_reference::records(&bytes, &mut 0);
    assert!(expected.len() >= 3, "crc, metadata and the empty snapshot: {expected:?}");
    (only, expected, stops)
}

/// The same bytes with every zero replaced by a one, and a one added at the end.
fn nonzero(bytes: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = bytes.iter().map(|byte| (*byte).max(1)).collect();
    bytes.push(1);
    bytes
}

fn read_records(disk: &MemDisk, len: usize) -> (Vec<Record>, Result<(), WalError>) {
    memory::with_limit(len, 40, 16 << 10, || {
        let mut found = Vec::new();
        let end = Wal::records(disk, &wal_reference::dir(), &mut |record| {
            found.push(record);
            Ok(())
        });
        (found, end)
    })
}

fn assert_same_records(found: &[Record], expected: &[ReferenceRecord]) {
    let twin = |record: &Record| ReferenceRecord {
        kind: match record.kind {
            RecordKind::Metadata => 1,
            RecordKind::Entry => 2,
            RecordKind::State => 3,
            RecordKind::Crc => 4,
            RecordKind::Snapshot => 5,
        },
        offset: record.offset,
        data: record.data.to_vec(),
    };
    let found: Vec<_> = found.iter().map(twin).collect();
    assert_eq!(found, expected);
}
