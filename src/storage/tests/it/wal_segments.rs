//! WAL segments and spares: preparing, using and purging them, and a full disk.

use bytes::Bytes;
use norn_storage::wal::{Save, Wal, WalOptions};
use norn_storage::{DiskOp, DiskRead, MemDisk};

use crate::support::{execute_ops, file_name};
use crate::wal_workload::{ModelRecord, START, Workload, dir, entry, first_file, fresh_disk};

#[test]
fn resubmitting_after_no_space_succeeds() {
    let mut workload = Workload::new(fresh_disk(), 11).unwrap();
    let mut failures = 0;
    for step in 0..40u64 {
        let more = entry(1, step + 1, &[9; 500]);
        let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
        let mut ops = Vec::new();
        workload.wal.append(&save, &mut ops);
        workload.unsynced.push(ModelRecord::Entry(more));
        workload.disk.limit_bytes(Some(workload.disk.used_bytes() + workload.rng.below(600)));
        if execute_ops(&mut workload.disk, &ops).is_err() {
            failures += 1;
            workload.disk.limit_bytes(None);
            execute_ops(&mut workload.disk, &ops).unwrap();
        }

        workload.mark_synced();
        if step % 3 == 0 {
            ops.clear();
            workload.disk.limit_bytes(Some(workload.disk.used_bytes() + 100));
            if workload.wal.prepare(&mut ops) {
                let ok = execute_ops(&mut workload.disk, &ops).is_ok();
                workload.wal.complete_prepare(ok);
            }
            workload.disk.limit_bytes(None);
        }
    }

    assert!(failures > 5, "{failures}");
    let mut image = workload.disk.snapshot_image();
    workload.check_recovery(&mut image, "after no space");
}

#[test]
fn prepared_spare_is_used_at_the_cut() {
    let mut workload = Workload::new(fresh_disk(), 13).unwrap();
    let mut ops = Vec::new();
    assert!(workload.wal.prepare(&mut ops));
    assert!(!workload.wal.prepare(&mut ops));
    execute_ops(&mut workload.disk, &ops).unwrap();
    workload.wal.complete_prepare(true);

    let more = entry(1, 1, &[9; 2100]);
    ops.clear();
    let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
    workload.wal.append(&save, &mut ops);
    execute_ops(&mut workload.disk, &ops).unwrap();

    assert!(!ops.iter().any(|op| matches!(op, DiskOp::Create { .. })), "{ops:?}");
    let second = file_name("member/wal/0000000000000001-0000000000000002.wal");
    assert_eq!(workload.disk.len(&second), Ok(Some(2048)));
}

/// A spare is zeroed only slightly faster than the log grows. Zeroing it all at once would delay
/// the log's syncs.
#[test]
fn spare_is_zeroed_incrementally_as_the_tail_fills() {
    let mut disk = fresh_disk();
    let opts = WalOptions { segment_bytes: 64 << 10, spare_pieces: 8 };
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), opts).unwrap();

    let mut steps = Vec::new();
    for index in 1..=70 {
        let more = entry(1, index, &[9; 1000]);
        let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
        let mut ops = Vec::new();
        wal.append(&save, &mut ops);
        execute_ops(&mut disk, &ops).unwrap();

        ops.clear();
        let mut count = 0;
        while wal.prepare(&mut ops) {
            assert!(!wal.prepare(&mut ops), "one step is in flight");
            execute_ops(&mut disk, &ops).unwrap();
            wal.complete_prepare(true);
            count += 1;
        }
        steps.push(count);
    }

    // The first segment has only 4 kB of zeros. Writes beyond them cost more to sync, so its spare
    // is prepared quickly.
    assert_eq!(steps[..4].iter().sum::<usize>(), 8 + 1, "{steps:?}");
    assert_eq!(wal.segment_count(), 3, "{steps:?}");

    // 52 kB of 64 kB are filled. The eighth step runs when the segment is 70% full.
    let second = &steps[4..4 + 52];
    assert_eq!(second.iter().sum::<usize>(), 7, "{steps:?}");
    assert_eq!(second[..40].iter().sum::<usize>(), 6, "{steps:?}");
    assert!(second.iter().all(|count| *count <= 1), "{steps:?}");

    let (_, replay) = Wal::open(&mut disk, dir(), START, opts).unwrap();
    assert_eq!(replay.entries.len(), 70);
}

/// Only the start of the first segment is zeroed. Once that is used up and a spare is ready, the
/// log cuts over to the spare.
#[test]
fn first_segment_is_cut_once_its_zeroed_prefix_is_used() {
    let mut disk = fresh_disk();
    let opts = WalOptions { segment_bytes: 16 << 10, spare_pieces: 1 };
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), opts).unwrap();
    assert_eq!(disk.len(&first_file()), Ok(Some(16 << 10)));

    let append = |wal: &mut Wal, disk: &mut MemDisk, index| {
        let more = entry(1, index, &[9; 1000]);
        let save = Save { entries: std::slice::from_ref(&more), sync: true, ..Save::default() };
        let mut ops = Vec::new();
        wal.append(&save, &mut ops);
        execute_ops(disk, &ops).unwrap();
        wal.segment_count()
    };
    assert_eq!(append(&mut wal, &mut disk, 1), 1, "no spare yet");

    let mut ops = Vec::new();
    assert!(wal.prepare(&mut ops));
    execute_ops(&mut disk, &ops).unwrap();
    assert_eq!(append(&mut wal, &mut disk, 2), 1, "not known to be there");
    wal.complete_prepare(true);
    assert_eq!(append(&mut wal, &mut disk, 3), 2);

    ops.clear();
    assert!(wal.prepare(&mut ops));
    execute_ops(&mut disk, &ops).unwrap();
    wal.complete_prepare(true);
    let counts: Vec<_> = (4..=19).map(|index| append(&mut wal, &mut disk, index)).collect();
    assert_eq!(counts[..14], [2; 14], "the others are filled");
    assert_eq!(counts.last(), Some(&3));

    let (_, replay) = Wal::open(&mut disk, dir(), START, opts).unwrap();
    assert_eq!(replay.entries.len(), 19);
}

/// A purged segment full of valid records is recycled as a spare. None of its bytes may remain, and
/// on a full disk it is the only space available.
#[test]
fn recycled_segment_is_fully_zeroed() {
    let mut workload = Workload::new(fresh_disk(), 29).unwrap();
    // The first segment was cut early, so it is shorter than a spare.
    while workload.recycled < 2 {
        workload.step().unwrap();
    }

    workload.disk.limit_bytes(Some(workload.disk.used_bytes()));
    let mut ops = Vec::new();
    while !workload.wal.prepare(&mut ops) {
        // A spare is ready already. Use it up first.
        workload.disk.limit_bytes(None);
        workload.step().unwrap();
        workload.disk.limit_bytes(Some(workload.disk.used_bytes()));
    }

    let Some(DiskOp::SetLen { file, len: 2048 }) = ops.first().cloned() else { panic!("{ops:?}") };
    let before = workload.disk.read_at(&file, 0, 4096).unwrap();
    assert!(before.iter().any(|byte| *byte != 0), "it held records");
    execute_ops(&mut workload.disk, &ops).unwrap();
    assert_eq!(workload.disk.read_at(&file, 0, 4096).unwrap(), vec![0; 2048]);

    // Run the operations again, as a retry after a full disk does.
    execute_ops(&mut workload.disk, &ops).unwrap();
    for mut image in workload.disk.crash_images() {
        workload.check_recovery(&mut image, "a spare is ready");
        assert!(image.list(&dir()).unwrap().iter().all(|name| name.ends_with(".wal")));
    }
}

#[test]
fn opens_without_space_to_zero_the_tail() {
    let mut workload = Workload::new(fresh_disk(), 11).unwrap();
    let entries = [entry(1, 1, b"kept")];
    let mut ops = Vec::new();
    workload.wal.append(&Save { entries: &entries, sync: true, ..Save::default() }, &mut ops);
    execute_ops(&mut workload.disk, &ops).unwrap();

    let mut disk = workload.disk.snapshot_image();
    disk.limit_bytes(Some(disk.used_bytes()));
    let (_, replay) = Wal::open(&mut disk, dir(), START, WalOptions::default()).unwrap();
    assert_eq!(replay.entries, entries);
    assert!(disk.len(&first_file()).unwrap().unwrap() < 512, "the zeros keep no space");
}
