//! Damaged records are reported, and torn ones are repaired.

use bytes::Bytes;
use norn_storage::scrub::ScrubTarget;
use norn_storage::wal::{
    Record, RecordKind, Save, Wal, WalEntry, WalError, WalHardState, WalPosition,
};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};
use proptest::prelude::*;

use crate::support::{execute_ops, file_name};
use crate::wal_workload::{OPTS, START, Workload, dir, empty_entry, entry, first_file, fresh_disk};

fn read_records(disk: &MemDisk) -> Vec<Record> {
    let mut records = Vec::new();
    Wal::records(disk, &dir(), &mut |record| {
        records.push(record);
        Ok(())
    })
    .unwrap();

    records
}

/// Checksums do not cover a record's type, but a start refuses metadata that has become a state,
/// and a state whose commit index falls.
#[test]
fn scrub_finds_a_record_that_has_become_a_state() {
    let mut disk = fresh_disk();
    let ids = Bytes::from_static(&[0x08, 1, 0x10, 2]);
    let mut wal = Wal::create(&mut disk, dir(), ids, OPTS).unwrap();

    for index in 1..=2 {
        let entries = [empty_entry(1, index)];
        let state = Some(WalHardState { term: 1, vote: 1, commit: index });

        let mut ops = Vec::new();
        wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        execute_ops(&mut disk, &ops).unwrap();
    }

    let records = read_records(&disk);
    let target = ScrubTarget::for_wal(&wal, wal.mark()).next().unwrap();
    assert!(target.verify(&disk).is_ok());

    // The type follows the frame's header and its own tag.
    for (kind, bit) in [(RecordKind::Metadata, 1), (RecordKind::Entry, 0)] {
        let record = records.iter().rfind(|record| record.kind == kind).unwrap();
        let mut image = disk.snapshot_image();
        assert!(image.flip_bit(&record.file, record.offset + 9, bit));

        assert!(target.verify(&image).is_err(), "{kind:?}");
        assert!(Wal::open(&mut image, dir(), START, OPTS).is_err(), "{kind:?}");
    }
}

/// A flipped bit in a synced record never passes unnoticed, except in the record type. The format's
/// checksums cover data only, and an entry and a state can be read as each other.
#[test]
fn a_flipped_bit_is_reported_with_file_and_offset() {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();
    let entries: Vec<_> =
        (1..=6).map(|i| entry(1, i, b"a value that does not end in zero")).collect();
    let mut ops = Vec::new();
    let state = Some(WalHardState { term: 1, vote: 1, commit: 6 });
    wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
    let written = ops.iter().find_map(|op| match op {
        DiskOp::Write { offset, data, .. } => Some(offset + data.len() as u64),
        _ => None,
    });
    execute_ops(&mut disk, &ops).unwrap();

    let mut reported = 0;
    let mut silent = Vec::new();
    let bytes = disk.read_at(&first_file(), 0, 4096).unwrap();
    for bit in 0..written.unwrap() * 8 {
        let byte = bit / 8;
        let is_type = byte % 8 == 1 && bytes[byte as usize - 1] == 0x08;
        if is_type && matches!(bytes[byte as usize], 2 | 3) {
            continue;
        }

        let mut image = disk.snapshot_image();
        assert!(image.flip_bit(&first_file(), bit / 8, (bit % 8) as u8));
        match Wal::open(&mut image, dir(), START, OPTS) {
            Err(error @ WalError::Corrupt { .. }) => {
                let WalError::Corrupt { file, offset, .. } = &error else { unreachable!() };
                assert_eq!(*file, first_file());
                assert!(
                    *offset <= bit / 8 + 16 && bit / 8 < offset + 128,
                    "bit {bit} reported at {offset}"
                );
                assert!(error.to_string().contains("remove this member"), "{error}");
                reported += 1;
            }
            Err(WalError::EntryGap { .. } | WalError::SnapshotMismatch { .. }) => reported += 1,
            Err(error) => panic!("bit {bit}: {error}"),
            // The bit is padding, or in the upper half of a protobuf number, which readers ignore.
            Ok((_, replay)) if replay.entries == entries && replay.state == state => {}
            Ok((_, replay)) => {
                silent.push((bit, replay.repaired.map(|repair| (repair.offset, repair.reason))));
            }
        }
    }

    assert!(reported > 2000, "{reported}");
    assert!(silent.is_empty(), "flips that lost records silently: {silent:?}");
}

/// If only one byte of a record is in its last sector, one flipped bit can zero it. That looks like
/// a lost sector, except that another record follows in it.
#[test]
fn zeroed_last_byte_is_corruption_if_a_record_follows() {
    for bytes in 300..=600 {
        let mut disk = fresh_disk();
        let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();
        let mut ops = Vec::new();
        let entries = [entry(1, 1, &vec![1; bytes]), entry(1, 2, b"behind")];
        wal.append(&Save { entries: &entries, sync: true, ..Save::default() }, &mut ops);
        execute_ops(&mut disk, &ops).unwrap();

        let mut offsets = Vec::new();
        let mut note = |record: norn_storage::wal::Record| {
            offsets.push((record.offset, record.data.len() as u64));
            Ok(())
        };
        Wal::records(&disk, &dir(), &mut note).unwrap();
        let (offset, _) = offsets[offsets.len() - 2];
        let (next, _) = offsets[offsets.len() - 1];
        let image = disk.read_at(&first_file(), offset, (next - offset) as usize).unwrap();
        let last = offset + image.iter().rposition(|byte| *byte != 0).unwrap() as u64;

        assert!(disk.flip_bit(&first_file(), last, 0));
        match Wal::open(&mut disk, dir(), START, OPTS) {
            Err(WalError::Corrupt { file, offset: at, .. }) => {
                assert_eq!((file, at), (first_file(), offset));
            }
            other => panic!("{bytes}: {:?}", other.map(|(_, replay)| replay)),
        }
    }
}

/// An entry without data has the same fields as a state.
#[test]
fn swapped_entry_and_state_types_are_detected() {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();
    let mut ops = Vec::new();
    for term in 1..=5u64 {
        // A vote is the id of a member, or 0 if there was none.
        let vote = if term.is_multiple_of(2) { 0 } else { 0x8a39_58d1_7982_0ab0 };
        let state = Some(WalHardState { term, vote, commit: term - 1 });
        let entries = [empty_entry(term, term)];
        wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
    }
    execute_ops(&mut disk, &ops).unwrap();

    let mut records = Vec::new();
    Wal::records(&disk, &dir(), &mut |record| {
        records.push((record.offset, record.kind));
        Ok(())
    })
    .unwrap();

    records.retain(|(_, kind)| matches!(kind, RecordKind::Entry | RecordKind::State));
    assert_eq!(records.len(), 10);
    for (offset, kind) in &records {
        // An entry has the type 2, a state 3, and a snapshot 5.
        let to_snapshot: &[u8] = if *kind == RecordKind::Entry { &[0, 1, 2] } else { &[1, 2] };

        for bits in [&[0], to_snapshot] {
            let mut image = disk.snapshot_image();
            for bit in bits {
                // The record type follows the frame's length and the field's tag.
                assert!(image.flip_bit(&first_file(), offset + 9, *bit));
            }

            let opened = Wal::open(&mut image, dir(), START, OPTS).map(|(_, replay)| replay);
            assert!(opened.is_err(), "{kind:?} at {offset}, bits {bits:?}: {opened:?}");
        }
    }
}

/// Metadata also reads as a snapshot. The last segment then seemed to have lost its head in a
/// crash, and the repair removed all its records.
#[test]
fn damaged_type_in_the_head_of_the_last_segment_is_refused() {
    let mut disk = fresh_disk();
    let ids = Bytes::from_static(&[0x08, 100, 0x10, 100]);
    let mut wal = Wal::create(&mut disk, dir(), ids, OPTS).unwrap();

    let mut index = 0;
    let mut entries_in_last = 0;
    while entries_in_last < 2 {
        entries_in_last += wal.segment_count() - 1;
        index += 1;

        let entries = [entry(1, index, b"acknowledged")];
        let state = Some(WalHardState { term: 1, vote: 1, commit: index });
        let mut ops = Vec::new();
        wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        execute_ops(&mut disk, &ops).unwrap();
    }

    let mut head = Vec::new();
    Wal::records(&disk, &dir(), &mut |record| {
        let is_in_head = matches!(record.kind, RecordKind::Crc | RecordKind::Metadata);
        if is_in_head && record.file != first_file() {
            head.push(record);
        }
        Ok(())
    })
    .unwrap();
    assert_eq!(head.len(), 2);

    for record in head {
        for bit in 0..8 {
            let mut image = disk.snapshot_image();
            assert!(image.flip_bit(&record.file, record.offset + 9, bit));

            let opened = Wal::open(&mut image, dir(), START, OPTS);
            assert!(opened.is_err(), "bit {bit} of the type {:?}", record.kind);
        }
    }
}

/// Writes a WAL of three entries, each followed by a state of term 2 with `vote`.
fn wal_with_vote(vote: u64) -> (MemDisk, Wal, Vec<Record>) {
    let mut disk = fresh_disk();
    let ids = Bytes::from_static(&[0x08, 100, 0x10, 100]);
    let mut wal = Wal::create(&mut disk, dir(), ids, OPTS).unwrap();

    for index in 1..=3 {
        let entries = [entry(2, index, b"acknowledged")];
        let state = Some(WalHardState { term: 2, vote, commit: index - 1 });

        let mut ops = Vec::new();
        wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        execute_ops(&mut disk, &ops).unwrap();
    }

    let records = read_records(&disk);
    (disk, wal, records)
}

/// Writes a WAL whose only file ends with its last record, a state of term 2 with a vote.
fn wal_without_free_space() -> (MemDisk, Wal, Vec<Record>) {
    let (mut disk, wal, records) = wal_with_vote(0x0039_58d1_7982_0ab0);

    let last = records.last().unwrap().offset;
    let header = disk.read_at(&first_file(), last, 8).unwrap();
    let len = (last + 8 + u64::from(header[0])).next_multiple_of(8);
    let shrink = [DiskOp::SetLen { file: first_file(), len }, DiskOp::Sync { file: first_file() }];
    execute_ops(&mut disk, &shrink).unwrap();
    assert!(!header[0].is_multiple_of(8), "the last record has no padding");

    (disk, wal, records)
}

/// The last state of term 2 was read as a membership change whose term was the vote, and replaced
/// the last entries. A damaged length of its padding made it look torn.
#[test]
fn damaged_frame_header_or_type_is_found_by_a_start_and_a_scrub() {
    let (disk, wal, records) = wal_without_free_space();
    let target = ScrubTarget::for_wal(&wal, wal.mark()).next().unwrap();
    let saved = records
        .iter()
        .filter(|record| matches!(record.kind, RecordKind::Entry | RecordKind::State));

    assert!(target.verify(&disk).is_ok());
    assert!(Wal::open(&mut disk.snapshot_image(), dir(), START, OPTS).is_ok());

    let mut missed = Vec::new();
    for record in saved {
        for (byte, bit) in (0..8).chain([9]).flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
            let mut image = disk.snapshot_image();
            assert!(image.flip_bit(&record.file, record.offset + byte, bit));

            let is_found = target.verify(&image).is_err();
            if !is_found || Wal::open(&mut image, dir(), START, OPTS).is_ok() {
                missed.push((record.kind, record.offset, byte, bit));
            }
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn scrub_finds_a_damaged_type_in_the_head_of_a_segment() {
    let (disk, wal, records) = wal_without_free_space();
    let target = ScrubTarget::for_wal(&wal, wal.mark()).next().unwrap();

    for record in &records[..2] {
        for bit in 0..8 {
            let image = disk.snapshot_image();
            assert!(image.flip_bit(&record.file, record.offset + 9, bit));
            assert!(target.verify(&image).is_err(), "bit {bit} of {:?}", record.kind);
        }
    }
}

/// A replicated service may have IDs that are as small as its terms. With the vote as its term, the
/// last state replaced a committed entry of the same term, and the members diverged.
#[test]
fn state_with_a_small_vote_is_not_read_as_an_entry() {
    for vote in 1..=3 {
        let (disk, wal, records) = wal_with_vote(vote);
        let target = ScrubTarget::for_wal(&wal, wal.mark()).next().unwrap();

        for record in records.iter().filter(|record| record.kind == RecordKind::State) {
            let mut image = disk.snapshot_image();
            assert!(image.flip_bit(&record.file, record.offset + 9, 0));

            let flip = format!("vote {vote}, offset {}", record.offset);
            assert!(Wal::open(&mut image, dir(), START, OPTS).is_err(), "{flip}");
            assert!(target.verify(&image).is_err(), "{flip}");
        }
    }
}

/// Raft leaves a joint configuration with such an entry.
#[test]
fn membership_change_without_data_is_read_in_its_leaders_term() {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();

    let data = Bytes::from_static(&[0x08, 2, 0x10, 7, 0x18, 2]);
    let entries = [empty_entry(7, 1), WalEntry { term: 7, index: 2, data }];
    let mut ops = Vec::new();
    wal.append(&Save { entries: &entries, state: None, snapshot: None, sync: true }, &mut ops);
    execute_ops(&mut disk, &ops).unwrap();

    let (_, replay) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
    assert_eq!(replay.entries, entries);
}

/// Raft writes no such entry, but another user of the WAL may.
#[test]
fn membership_change_without_data_is_read_if_it_extends_the_log() {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();

    let entries = [(7, 1), (8, 2)].map(|(term, index)| WalEntry {
        term: term.into(),
        index: index.into(),
        data: Bytes::from(vec![0x08, 2, 0x10, term, 0x18, index]),
    });
    let mut ops = Vec::new();
    wal.append(&Save { entries: &entries, state: None, snapshot: None, sync: true }, &mut ops);
    execute_ops(&mut disk, &ops).unwrap();

    let target = ScrubTarget::for_wal(&wal, wal.mark()).next().unwrap();
    assert!(target.verify(&disk).is_ok());

    let (_, replay) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
    assert_eq!(replay.entries, entries);
}

/// Before the first checksum, any checksum is accepted. One flipped bit ends the metadata early, so
/// that its last bytes read as a checksum record with the value 1.
#[test]
fn a_checksum_record_within_a_file_is_refused() {
    const METADATA: &[u8] = b"thirty-five bytes of metadata, then\x08\x04\x10\x01";
    let mut disk = fresh_disk();
    Wal::create(&mut disk, dir(), Bytes::from_static(METADATA), OPTS).unwrap();

    let bytes = disk.read_at(&first_file(), 0, 4096).unwrap();
    let at = bytes.windows(METADATA.len()).position(|window| window == METADATA).unwrap() - 1;
    assert_eq!((usize::from(bytes[at]), METADATA.len() ^ 4), (39, 35));
    assert!(disk.flip_bit(&first_file(), at as u64, 2));

    match Wal::open(&mut disk, dir(), START, OPTS) {
        Err(WalError::Corrupt { offset: 16, .. }) => {}
        other => panic!("{:?}", other.map(|(_, replay)| replay)),
    }
}

#[test]
fn damage_before_the_last_file_is_never_a_torn_tail() {
    let mut workload = Workload::new(fresh_disk(), 3).unwrap();
    while workload.wal.segment_count() < 3 {
        workload.step().unwrap();
    }

    let mut names = workload.disk.list(&dir()).unwrap();
    names.retain(|name| name.ends_with(".wal"));
    let file = file_name(&format!("{}/{}", dir(), names[names.len() - 2]));
    let mut disk = workload.disk.snapshot_image();
    let len = disk.len(&file).unwrap().unwrap();
    execute_ops(&mut disk, &[DiskOp::SetLen { file: file.clone(), len: len - 8 }]).unwrap();
    let start = WalPosition { index: workload.start.index, term: workload.start.term };

    match Wal::open(&mut disk, dir(), start, OPTS) {
        Err(WalError::Corrupt { file: found, .. }) => assert_eq!(found, file),
        other => panic!("{:?}", other.map(|(_, replay)| replay)),
    }
}

#[test]
fn missing_segment_is_reported_as_a_gap() {
    let mut workload = Workload::new(fresh_disk(), 5).unwrap();
    let mut ops = Vec::new();
    for index in 1..40 {
        let more = entry(1, index, &[7; 200]);
        let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
        workload.wal.append(&save, &mut ops);
    }
    execute_ops(&mut workload.disk, &ops).unwrap();

    let names = workload.disk.list(&dir()).unwrap();
    assert!(names.len() >= 4, "{names:?}");
    let file = file_name(&format!("{}/{}", dir(), names[1]));
    execute_ops(&mut workload.disk, &[DiskOp::Remove { file }]).unwrap();

    let opened = Wal::open(&mut workload.disk, dir(), START, OPTS);
    assert_eq!(opened.err(), Some(WalError::Gap { dir: dir(), before: 0, after: 2 }));
}

/// A WAL whose second entry is torn.
fn disk_with_torn_tail() -> MemDisk {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();
    let mut ops = Vec::new();
    for index in 1..=2 {
        let more = entry(1, index, &[7; 400]);
        let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
        wal.append(&save, &mut ops);
    }
    execute_ops(&mut disk, &ops).unwrap();
    execute_ops(&mut disk, &[DiskOp::Zero { file: first_file(), offset: 700, len: 400 }]).unwrap();
    disk
}

#[test]
fn torn_tail_is_truncated_without_a_copy_on_a_full_disk() {
    for free in [0, 1000] {
        let mut disk = disk_with_torn_tail();
        disk.limit_bytes(Some(disk.used_bytes() + free));
        let (_, replay) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
        assert_eq!((replay.entries.len(), replay.repaired.unwrap().copy.as_str()), (1, ""));
        assert_eq!(disk.list(&dir()).unwrap(), [first_file().base()]);
    }
}

#[test]
fn torn_tail_is_backed_up_and_truncated() {
    let mut disk = disk_with_torn_tail();
    let file = first_file();
    let read = Wal::read_only(&disk, &dir(), START).unwrap();
    assert_eq!(read.entries.len(), 1);

    let (_, replay) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
    let repair = replay.repaired.unwrap();
    assert_eq!((replay.entries.len(), &repair.file), (1, &file));
    assert_eq!(disk.len(&repair.copy), Ok(Some(2048)));
    assert_eq!(disk.len(&file), Ok(Some(2048)));

    let (_, again) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
    assert_eq!((again.entries.len(), again.repaired), (1, None));
}

fn disk_with(file: &FileName, bytes: Vec<u8>) -> MemDisk {
    let mut disk = fresh_disk();
    let ops = [
        DiskOp::MakeDir { dir: dir() },
        DiskOp::Create { file: file.clone() },
        DiskOp::Write { file: file.clone(), offset: 0, data: Bytes::from(bytes) },
    ];
    execute_ops(&mut disk, &ops).unwrap();
    disk
}

fn valid_segment_bytes() -> Vec<u8> {
    let mut workload = Workload::new(fresh_disk(), 17).unwrap();
    for _ in 0..4 {
        workload.step().unwrap();
    }
    workload.disk.read_at(&first_file(), 0, 1 << 20).unwrap().to_vec()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn arbitrary_bytes_are_replayed_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut disk = disk_with(&first_file(), bytes);
        let _ = Wal::valid_snapshots(&disk, &dir());
        let _ = Wal::open(&mut disk, dir(), START, OPTS);
    }

    #[test]
    fn mutated_logs_are_replayed_or_refused(
        edits in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..6),
        cut in any::<u16>(),
    ) {
        let mut bytes = valid_segment_bytes();
        for (at, value) in edits {
            let at = at as usize % bytes.len();
            bytes[at] = value;
        }
        bytes.truncate(1 + cut as usize % (2 * bytes.len()));
        let mut disk = disk_with(&first_file(), bytes);
        if let Ok((_, replay)) = Wal::open(&mut disk, dir(), START, OPTS) {
            // A log that has been opened opens again, with the same contents.
            let (_, again) = Wal::open(&mut disk, dir(), START, OPTS).unwrap();
            prop_assert_eq!(again.entries, replay.entries);
            prop_assert_eq!(again.repaired, None);
        }
    }
}
