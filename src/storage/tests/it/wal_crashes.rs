//! The WAL across all kinds of crashes.

use bytes::Bytes;
use norn_storage::wal::{Save, Wal, WalHardState, WalOptions};
use norn_storage::{BatchId, Disk, DiskBatch, DiskOp, DiskQueue, DiskRead, MemDisk};

use crate::support::execute_ops;
use crate::wal_workload::{ModelRecord, OPTS, START, Workload, dir, entry, first_file, fresh_disk};

#[test]
fn recovers_from_a_crash_at_every_sync_point() {
    for sync_number in 1.. {
        let disk = fresh_disk();
        disk.freeze_at_sync(sync_number);
        let Ok(mut workload) = Workload::new(disk.clone(), 7) else {
            for mut image in disk.crash_images() {
                if Wal::exists(&image, &dir()).unwrap() {
                    Wal::open(&mut image, dir(), START, OPTS).unwrap();
                } else {
                    Wal::create(&mut image, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();
                }
            }
            continue;
        };

        let mut steps = 0;
        while steps < 120 && workload.step().is_ok() {
            steps += 1;
        }

        if !disk.is_frozen() {
            assert!(sync_number > 60, "the workload must sync");
            assert!(
                workload.reused > 2,
                "the workload must recycle, not {} times",
                workload.reused
            );
            return;
        }

        for (at, mut image) in disk.crash_images().into_iter().enumerate() {
            let at = format!("sync {sync_number}, image {at}");
            let (mut wal, model) = workload.check_recovery(&mut image, &at);

            // Reopening finds the same entries, and the log remains usable.
            let next = model.entries.len() as u64 + 1;
            let more = entry(99, next.max(workload.start.index + 1), b"more");
            let commit = model.state.map_or(0, |state| state.commit);
            let state = Some(WalHardState { term: 99, vote: 1, commit });
            let save =
                Save { entries: std::slice::from_ref(&more), state, sync: true, ..Save::default() };
            let mut ops = Vec::new();
            wal.append(&save, &mut ops);
            execute_ops(&mut image, &ops).unwrap();

            let mut after = image.crash_images().swap_remove(0);
            let (_, replay) = Wal::open(&mut after, dir(), workload.start, OPTS).unwrap();
            let mut expected =
                model.entries[(workload.start.index as usize).min(model.entries.len())..].to_vec();
            expected.push(more);
            assert_eq!(replay.entries, expected, "{at}");
            assert_eq!(replay.repaired, None, "{at}");
        }
    }
}

#[test]
fn random_crashes_keep_synced_records() {
    for seed in 0..400 {
        let spare_pieces = 1 + seed % 3;
        let opts = WalOptions { spare_pieces, ..OPTS };
        let mut workload = Workload::with_options(fresh_disk(), seed, opts).unwrap();
        for round in 0..3 {
            // A failed sync ends the process. The next process reads bytes that only the page cache
            // holds, and the power may fail after that.
            let fails = workload.rng.one_in(4);
            if fails {
                workload.disk.fail_sync(1 + workload.rng.below(20));
            }
            let stopped = (0..workload.rng.below(25)).any(|_| workload.step().is_err());
            assert!(fails || !stopped, "seed {seed} round {round}: a step failed on a good disk");

            let mut disk = workload.disk.clone();
            // Bytes that a killed process left unsynced, and that the next process has read, must
            // survive a later power loss.
            if stopped || workload.rng.one_in(3) {
                disk.kill(0);
            } else {
                disk.crash(workload.rng.next_u64());
            }

            // The power may fail again while the log is opened and repaired.
            if workload.rng.one_in(2) {
                disk.freeze_at_sync(1 + workload.rng.below(4));
                let _ = Wal::open(&mut disk, dir(), workload.start, OPTS);
                disk = disk.snapshot_image();
                disk.crash(workload.rng.next_u64());
            }

            let (wal, model) =
                workload.check_recovery(&mut disk, &format!("seed {seed} round {round}"));
            workload.last = model.entries.len() as u64;
            workload.commit = model.state.map_or(0, |state| state.commit);
            workload.wal = wal;
            workload.durable = model;
            workload.unsynced.clear();
            workload.disk = disk;
        }
    }
}

/// The zeros written over a torn tail may themselves be torn. The half of a frame header that
/// remains must not be mistaken for corruption.
#[test]
fn interrupted_tail_repair_leaves_an_openable_log() {
    let mut disk = fresh_disk();
    let mut wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), OPTS).unwrap();

    let available = OPTS.segment_bytes as usize - first_file_used_bytes(&disk) - 60;
    let mut ops = Vec::new();
    for (index, len, sync) in [(1, available, true), (2, 100, false)] {
        let more = entry(1, index, &vec![7; len]);
        let save = Save { entries: std::slice::from_ref(&more), sync, ..Save::default() };
        wal.append(&save, &mut ops);
    }

    // Leave out only the operations that end the segment: the second entry is written, and may be
    // torn.
    let written = ops.iter().rposition(|op| matches!(op, DiskOp::SetLen { .. })).unwrap();
    execute_ops(&mut disk, &ops[..written]).unwrap();

    let mut interrupted = 0;
    for torn in disk.crash_images() {
        for sync in 1.. {
            let mut opening = torn.snapshot_image();
            opening.freeze_at_sync(sync);
            if Wal::open(&mut opening, dir(), START, OPTS).is_ok() {
                break;
            }
            for mut image in opening.crash_images() {
                let (_, replay) = Wal::open(&mut image, dir(), START, OPTS).unwrap();
                assert!(!replay.entries.is_empty());
                interrupted += 1;
            }
        }
    }

    assert!(interrupted > 1000, "{interrupted}");
}

/// End of the last record in the first file.
fn first_file_used_bytes(disk: &MemDisk) -> usize {
    let bytes = disk.read_at(&first_file(), 0, OPTS.segment_bytes as usize).unwrap();
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

/// With several saves in flight, a crash leaves a prefix of those whose completion was not polled.
#[test]
fn saves_in_flight_are_whole_or_absent() {
    for seed in 0..200 {
        let spare_pieces = 1 + seed % 3;
        let opts = WalOptions { spare_pieces, ..OPTS };
        let mut workload = Workload::with_options(fresh_disk(), seed, opts).unwrap();
        let mut disk = workload.disk.clone();
        disk.defer(true);

        let mut saved = Vec::new();
        let mut submitted = 0;
        let mut index = 0;
        for _ in 0..workload.rng.below(30) {
            match workload.rng.below(6) {
                0..=2 => {
                    let mut ops = Vec::new();
                    index += 1;
                    let more = entry(1, index, &workload.rng.bytes(600));
                    let save = Save {
                        entries: std::slice::from_ref(&more),
                        sync: true,
                        ..Save::default()
                    };
                    workload.wal.append(&save, &mut ops);
                    submitted += 1;
                    disk.submit(DiskBatch { id: BatchId(submitted), queue: DiskQueue::Log, ops });
                    saved.push((submitted, ModelRecord::Entry(more)));
                }
                3 => {
                    let mut ops = Vec::new();
                    if workload.wal.prepare(&mut ops) {
                        // Batches of this queue have their own IDs.
                        disk.submit(DiskBatch {
                            id: BatchId(1 << 32),
                            queue: DiskQueue::Bulk,
                            ops,
                        });
                    }
                }
                4 => {
                    disk.step(DiskQueue::Bulk);
                    disk.step(DiskQueue::Log);
                }
                _ => {
                    disk.complete_next(DiskQueue::Log);
                }
            }

            while let Some(done) = disk.poll() {
                done.result.unwrap();
                if done.id.0 == 1 << 32 {
                    workload.wal.complete_prepare(true);
                    continue;
                }
                let (id, change) = saved.remove(0);
                assert_eq!(id, done.id.0, "completions come in order");
                workload.durable.apply(&change);
            }
        }

        workload.unsynced = saved.into_iter().map(|(_, change)| change).collect();
        if workload.rng.one_in(2) {
            disk.crash(seed);
        } else {
            disk.kill(seed);
        }
        workload.check_recovery(&mut disk, &format!("seed {seed}"));
    }
}
