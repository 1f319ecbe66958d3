//! Compares the revision log with an in-memory model, across all kinds of crashes.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_storage::revlog::salvage::SalvagedLog;
use norn_storage::revlog::{
    Batch, GcProgress, Recovered, RevLogError, RevLogOptions, RevisionLog, RevisionRecord,
};
use norn_storage::{BatchId, Disk, DiskBatch, DiskOp, DiskQueue, DiskRead, MemDisk};
use proptest::prelude::*;

use crate::revlog_workload::{OPTS, Workload, dir, fresh_disk, open, save_index, scan, tables};
use crate::support::{Rng, execute_ops, file_name};

#[test]
fn log_matches_model_before_and_after_restart() {
    for seed in 0..20 {
        let mut workload = Workload::new(fresh_disk(), Rng(seed)).unwrap();
        for step in 0..300 {
            workload.step().unwrap();
            if step % 10 == 0 {
                workload.assert_matches_model();
            }
        }

        assert!(workload.collected > 5, "{}", workload.collected);
        workload.restart(workload.disk.snapshot_image(), "clean");
        workload.assert_matches_model();

        for _ in 0..50 {
            workload.step().unwrap();
        }
        workload.assert_matches_model();
    }
}

#[test]
fn recovers_from_a_crash_at_every_sync_point() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);

    std::thread::scope(|scope| {
        for first in 1..=cores as u64 {
            scope.spawn(move || crash_at_syncs((first..).step_by(cores)));
        }
    });
}

/// Crashes the workload at each of these syncs, until a sync lies beyond the workload's end.
fn crash_at_syncs(syncs: impl Iterator<Item = u64>) {
    for sync_number in syncs {
        let disk = fresh_disk();
        disk.freeze_at_sync(sync_number);
        let Ok(mut workload) = Workload::new(disk.clone(), Rng(5)) else {
            for mut image in disk.crash_images() {
                let (_, recovered) = open(&mut image).unwrap();
                assert_eq!(recovered, Recovered::default());
            }
            continue;
        };

        let mut steps = 0;
        while steps < 220 && workload.step().is_ok() {
            steps += 1;
        }

        if !disk.is_frozen() {
            assert!(
                sync_number > 80 && workload.collected > 5,
                "{sync_number} syncs, {} collector steps",
                workload.collected
            );
            return;
        }

        for (at, mut image) in disk.crash_images().into_iter().enumerate() {
            let at = format!("sync {sync_number}, image {at}");
            let (mut log, model) = workload.check_recovery(&mut image, &at);

            // The log must remain usable: append, checkpoint, and find both after another crash.
            let value = Bytes::from_static(b"more");
            let more = [RevisionRecord { main: model.main + 1, sub: 0, tombstone: false, value }];
            let mut ops = Vec::new();
            let batch =
                Batch { applied_index: model.applied + 1, term: 9, revisions: &more, tables: &[] };
            log.append(&batch, &mut ops);
            let ticket = log.checkpoint(&mut ops).unwrap();
            execute_ops(&mut image, &ops).unwrap();
            log.complete_checkpoint(ticket, true);

            let mut after = image.crash_images().swap_remove(0);
            let (log, recovered) = open(&mut after).unwrap();
            assert_eq!((recovered.applied_index, recovered.term), (model.applied + 1, 9), "{at}");
            let found = log.read(model.main + 1, 0).unwrap();
            assert_eq!(found, Some((Bytes::from_static(b"more"), false)), "{at}");
            assert_eq!(
                scan(&log, (0, 0), model.main).unwrap(),
                model.live(model.applied, &model.dead),
                "{at}"
            );
        }
    }
}

#[test]
fn random_crashes_keep_durable_writes() {
    for seed in 0..300 {
        let mut workload = Workload::new(fresh_disk(), Rng(seed)).unwrap();
        for round in 0..4 {
            // A failed sync ends the process. The next process reads bytes that only the page cache
            // holds, and the power may fail after that.
            let fails = workload.rng.one_in(4);
            if fails {
                workload.disk.fail_sync(1 + workload.rng.below(20));
            }
            let stopped = (0..workload.rng.below(60)).any(|_| workload.step().is_err());
            assert!(fails || !stopped, "seed {seed} round {round}: a step failed on a good disk");

            let mut disk = workload.disk.clone();
            if stopped || workload.rng.one_in(5) {
                disk.kill(1);
            } else {
                disk.crash(workload.rng.next_u64());
            }

            workload.restart(disk, &format!("seed {seed} round {round}"));
            workload.assert_matches_model();
        }
    }
}

#[test]
fn reads_may_run_on_several_threads() {
    fn shared<T: Send + Sync>(_: &T) {}
    shared(&Workload::new(fresh_disk(), Rng(1)).unwrap().log);
}

#[test]
fn reads_see_submitted_but_unwritten_appends() {
    let mut workload = Workload::new(fresh_disk(), Rng(3)).unwrap();
    let revisions: Vec<_> = (1..=30)
        .map(|main| RevisionRecord {
            main,
            sub: 0,
            tombstone: false,
            value: workload.rng.bytes(200),
        })
        .collect();

    let mut waiting = Vec::new();
    for (at, revision) in revisions.chunks(3).enumerate() {
        let mut ops = Vec::new();
        let batch =
            Batch { applied_index: at as u64 + 1, term: 1, revisions: revision, tables: &[] };
        waiting.push((workload.log.append(&batch, &mut ops), ops));
    }

    let check = |log: &RevisionLog| {
        for revision in &revisions {
            let found = log.read(revision.main, 0).unwrap();
            assert_eq!(found, Some((revision.value.clone(), false)));
        }
        assert_eq!(scan(log, (0, 0), i64::MAX).unwrap().len(), 30);
    };

    check(&workload.log);
    for (id, ops) in waiting {
        execute_ops(&mut workload.disk, &ops).unwrap();
        check(&workload.log);
        workload.log.mark_written(id);
        check(&workload.log);
    }
}

#[test]
fn a_flipped_bit_is_never_served() {
    let mut workload = Workload::new(fresh_disk(), Rng(8)).unwrap();
    for _ in 0..120 {
        workload.step().unwrap();
    }
    workload.checkpoint().unwrap();

    let live = workload.model.live(workload.model.applied, &workload.model.dead);
    let mut rejected = 0;
    let mut served = 0;

    for file in workload.disk.list(&dir()).unwrap() {
        let file = file_name(&format!("{}/{file}", dir()));
        let bits = workload.disk.len(&file).unwrap().unwrap() * 8;
        for bit in (0..bits).step_by(5) {
            let mut image = workload.disk.snapshot_image();
            assert!(image.flip_bit(&file, bit / 8, (bit % 8) as u8));
            let at = format!("{file} bit {bit}");
            let assert_names_the_flip = |error: RevLogError| match error {
                RevLogError::Corrupt { file: found, offset, .. } => {
                    assert!(found == file && offset <= bit / 8, "{at}: {found} at {offset}");
                }
                error => panic!("{at}: {error}"),
            };

            let (log, recovered) = match open(&mut image) {
                Ok(opened) => opened,
                Err(error) => {
                    rejected += 1;
                    assert_names_the_flip(error);
                    continue;
                }
            };

            served += 1;
            assert_eq!(recovered.applied_index, workload.model.applied, "{at}");
            assert_eq!(tables(&log), workload.model.tables[&workload.model.applied], "{at}");
            for (revision, (tombstone, value)) in &live {
                match log.read(revision.0, revision.1) {
                    Ok(found) => assert_eq!(found, Some((value.clone(), *tombstone)), "{at}"),
                    Err(error) => assert_names_the_flip(error),
                }
            }
        }
    }

    assert!(rejected > 100 && served > 100, "refused {rejected}, opened {served}");
}

#[test]
fn missing_file_error_names_the_file() {
    let mut workload = Workload::new(fresh_disk(), Rng(8)).unwrap();
    for _ in 0..120 {
        workload.step().unwrap();
    }
    workload.checkpoint().unwrap();

    for file in workload.disk.list(&dir()).unwrap() {
        let mut image = workload.disk.snapshot_image();
        let file = file_name(&format!("{}/{file}", dir()));
        execute_ops(&mut image, &[DiskOp::Remove { file: file.clone() }]).unwrap();
        match open(&mut image) {
            Err(RevLogError::Missing { file: found }) => assert_eq!(found, file),
            Err(error) => panic!("{file}: {error}"),
            // An image can be rebuilt, and a segment without live records may have been collected.
            Ok((log, _)) => {
                let live = workload.model.live(workload.model.applied, &workload.model.dead);
                assert_eq!(scan(&log, (0, 0), i64::MAX), Ok(live), "{file}");
            }
        }
    }
}

/// The files of a log. Those of two salts have the same names and sizes.
fn log_with_salt(salt: u32) -> MemDisk {
    let mut disk = fresh_disk();
    let reader = disk.reader();
    RevisionLog::create(&mut disk, reader, dir(), OPTS, salt).unwrap();

    let mut workload = Workload::new(disk, Rng(8)).unwrap();
    for _ in 0..300 {
        workload.step().unwrap();
    }
    workload.checkpoint().unwrap();
    workload.disk.snapshot_image()
}

/// Such a file may list other records as live, and every one of them has a valid checksum.
#[test]
fn live_file_of_another_logs_collected_segment_is_refused() {
    let [mut own, other] = [1, 2].map(log_with_salt);
    assert!(open(&mut own.snapshot_image()).is_ok());

    // A segment that was never collected has the generation 0.
    let is_collected = |name: &String| name.ends_with(".live") && !name.contains("-00000000.");
    for name in other.list(&dir()).unwrap().into_iter().filter(is_collected) {
        let file = dir().join(&name);
        let data = other.read_at(&file, 0, usize::MAX).unwrap();
        execute_ops(&mut own, &[DiskOp::Write { file, offset: 0, data }]).unwrap();
    }

    let error = open(&mut own).err().expect("the files are refused");
    assert!(error.to_string().contains("is another store's"), "{error}");
}

/// Whichever neighbours the collector has removed, and whether a start or a salvage reads it.
#[test]
fn no_segment_or_live_file_of_another_log_passes_for_data() {
    let [own, other] = [1, 2].map(log_with_salt);
    assert!(SalvagedLog::scan(&own, &dir()).damage.is_empty());

    let mut needed = 0;
    for name in other.list(&dir()).unwrap() {
        let file = dir().join(&name);

        let mut without = own.snapshot_image();
        execute_ops(&mut without, &[DiskOp::Remove { file: file.clone() }]).unwrap();
        if !(name.ends_with(".seg") || name.ends_with(".live")) || open(&mut without).is_ok() {
            continue;
        }
        needed += 1;

        let mut mixed = own.snapshot_image();
        let data = other.read_at(&file, 0, usize::MAX).unwrap();
        execute_ops(&mut mixed, &[DiskOp::Write { file, offset: 0, data }]).unwrap();

        assert!(!SalvagedLog::scan(&mixed, &dir()).mismatches.is_empty(), "{name} is salvaged");
        assert!(open(&mut mixed).is_err(), "{name} is opened");
    }
    assert!(needed > 4, "only {needed} files were tried");
}

#[test]
fn resubmitting_after_no_space_succeeds() {
    let mut workload = Workload::new(fresh_disk(), Rng(21)).unwrap();
    let mut failures = 0;

    for step in 0..120 {
        workload.disk.limit_bytes(Some(workload.disk.used_bytes() + workload.rng.below(300)));
        let mut ops = Vec::new();
        match step % 6 {
            4 => {
                workload.compact();
                let ticket = workload.log.checkpoint(&mut ops).unwrap();
                // A failed checkpoint may simply be abandoned.
                let ok = execute_ops(&mut workload.disk, &ops).is_ok();
                if !ok {
                    failures += 1;
                }
                workload.log.complete_checkpoint(ticket, ok);
                if ok {
                    workload.durable_applied = workload.model.applied;
                    workload.durable_dead = workload.model.dead.clone();
                }
            }
            5 => {
                if let GcProgress::Step(ticket) =
                    workload.log.collect_garbage(5000, &mut ops).unwrap()
                {
                    let ok = execute_ops(&mut workload.disk, &ops).is_ok();
                    if !ok {
                        failures += 1;
                    }
                    workload.log.complete_gc_step(ticket, ok);
                }
            }
            _ => {
                workload.model.applied += 1;
                workload.model.main += 1;
                let main = workload.model.main;
                let value = workload.rng.bytes(200);
                let put = (workload.model.applied, false, value.clone());
                workload.model.revisions.insert((main, 0), put);
                let tables = workload.model.tables.values().next_back().unwrap().clone();
                workload.model.tables.insert(workload.model.applied, tables);
                let revisions = [RevisionRecord { main, sub: 0, tombstone: false, value }];
                let applied_index = workload.model.applied;
                let batch = Batch { applied_index, term: 1, revisions: &revisions, tables: &[] };
                let id = workload.log.append(&batch, &mut ops);
                if execute_ops(&mut workload.disk, &ops).is_err() {
                    failures += 1;
                    workload.assert_matches_model();
                    workload.disk.limit_bytes(None);
                    execute_ops(&mut workload.disk, &ops).unwrap();
                }
                workload.log.mark_written(id);
            }
        }
        workload.disk.limit_bytes(None);
    }

    assert!(failures > 10, "{failures}");
    workload.assert_matches_model();
    workload.checkpoint().unwrap();
    workload.restart(workload.disk.snapshot_image(), "after no space");
    workload.assert_matches_model();
}

#[test]
fn collector_reclaims_space_and_merges_small_segments() {
    let mut workload = Workload::new(fresh_disk(), Rng(31)).unwrap();
    for _ in 0..400 {
        workload.append().unwrap();
    }
    workload.checkpoint().unwrap();

    let full = workload.log.size_on_disk();
    let all: Vec<_> = workload.model.revisions.keys().copied().collect();
    for (at, revision) in all.iter().enumerate().filter(|(at, _)| at % 20 != 0) {
        assert!(workload.log.mark_dead(revision.0, revision.1), "{at}");
        workload.model.dead.insert(*revision);
    }

    let mut ops = Vec::new();
    assert_eq!(
        workload.log.collect_garbage(1000, &mut ops),
        Ok(GcProgress::Idle),
        "the dead marks are not durable yet"
    );

    workload.checkpoint().unwrap();
    loop {
        let before = workload.collected;
        workload.collect().unwrap();
        workload.assert_matches_model();
        if workload.collected == before {
            break;
        }
    }

    assert!(workload.log.size_on_disk() < full / 5, "{} of {full}", workload.log.size_on_disk());
    let used: u64 = workload.disk.used_bytes();
    assert!(used < full / 4, "{used} of {full}");
    let segments =
        workload.disk.list(&dir()).unwrap().iter().filter(|name| name.ends_with(".seg")).count();
    assert!(segments < 8, "{segments} segments");

    workload.restart(workload.disk.snapshot_image(), "after collecting");
    workload.assert_matches_model();
}

/// A received database is built as a log next to the serving one, and then replaces it.
#[test]
fn a_log_moves_with_its_directory() {
    let mut workload = Workload::new(fresh_disk(), Rng(4)).unwrap();
    for _ in 0..100 {
        workload.append().unwrap();
    }

    for (from, to) in [(dir(), file_name("member/other")), (file_name("member/other"), dir())] {
        execute_ops(&mut workload.disk, &[DiskOp::Rename { from, to: to.clone() }]).unwrap();
        workload.log.set_dir(to);
        workload.assert_matches_model();
    }

    for _ in 0..100 {
        workload.step().unwrap();
    }
    workload.restart(workload.disk.snapshot_image(), "after moving");
    workload.assert_matches_model();
}

#[test]
fn index_image_is_invalidated_by_later_dead_revisions() {
    let mut workload = Workload::new(fresh_disk(), Rng(9)).unwrap();
    for _ in 0..40 {
        workload.append().unwrap();
    }

    let reopen =
        |workload: &Workload| open(&mut workload.disk.snapshot_image()).unwrap().1.index_image;
    let save = |workload: &mut Workload| {
        let mut ops = Vec::new();
        let image = workload.image();
        save_index(&mut workload.log, image, &mut ops);
        execute_ops(&mut workload.disk, &ops).unwrap();
    };
    let checkpoint = |workload: &mut Workload| {
        let mut ops = Vec::new();
        let ticket = workload.log.checkpoint(&mut ops).unwrap();
        execute_ops(&mut workload.disk, &ops).unwrap();
        workload.log.complete_checkpoint(ticket, true);
    };

    save(&mut workload);
    let main = workload.model.main;
    assert_eq!(reopen(&workload), Some((main, Bytes::from_static(b"deaths 0"))));

    workload.append().unwrap();
    checkpoint(&mut workload);
    assert_eq!(reopen(&workload).map(|(main, _)| main), Some(main), "older than the log, and good");

    let first = *workload.model.revisions.keys().next().unwrap();
    assert!(workload.log.mark_dead(first.0, first.1));
    workload.model.dead.insert(first);
    assert!(reopen(&workload).is_some(), "dead marks that are not durable do not matter");
    checkpoint(&mut workload);
    assert_eq!(reopen(&workload), None);

    save(&mut workload);
    checkpoint(&mut workload);
    assert_eq!(reopen(&workload), Some((workload.model.main, Bytes::from_static(b"deaths 1"))));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn mutated_files_are_read_or_refused(
        which in any::<u16>(),
        edits in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..8),
        cut in proptest::option::of(any::<u16>()),
    ) {
        let mut workload = Workload::new(fresh_disk(), Rng(2)).unwrap();
        for _ in 0..40 {
            workload.step().unwrap();
        }

        let files = workload.disk.list(&dir()).unwrap();
        let file = file_name(&format!("{}/{}", dir(), files[which as usize % files.len()]));
        let len = workload.disk.len(&file).unwrap().unwrap();
        for (at, value) in edits {
            let write = DiskOp::Write {
                file: file.clone(),
                offset: u64::from(at) % len,
                data: Bytes::copy_from_slice(&[value]),
            };
            execute_ops(&mut workload.disk, &[write]).unwrap();
        }

        if let Some(cut) = cut {
            execute_ops(&mut workload.disk, &[DiskOp::SetLen { file, len: u64::from(cut) % (2 * len) }]).unwrap();
        }

        if let Ok((log, _)) = open(&mut workload.disk) {
            let _ = scan(&log, (0, 0), i64::MAX);
        }
    }
}

/// With appends and checkpoints in flight on a slow disk that runs one operation at a time, reads
/// are correct and a crash leaves a prefix of what was submitted.
#[test]
fn appends_in_flight_are_read_and_found_in_whole_batches() {
    for seed in 0..150 {
        let mut workload = Workload::new(fresh_disk(), Rng(seed)).unwrap();
        let mut disk = workload.disk.clone();
        disk.defer(true);
        let mut submitted = 0;
        let mut appends = VecDeque::new();
        let mut checkpoint = None;

        for _ in 0..workload.rng.below(60) {
            let mut ops = Vec::new();
            submitted += 1;
            match workload.rng.below(8) {
                0..=3 => {
                    let model = &mut workload.model;
                    model.applied += 1;
                    model.main += 1;
                    let value = workload.rng.bytes(400);
                    model.revisions.insert((model.main, 0), (model.applied, false, value.clone()));
                    let tables = model.tables.values().next_back().unwrap().clone();
                    model.tables.insert(model.applied, tables);
                    let put =
                        [RevisionRecord { main: model.main, sub: 0, tombstone: false, value }];
                    let applied_index = model.applied;
                    let batch = Batch { applied_index, term: 1, revisions: &put, tables: &[] };
                    appends.push_back((submitted, workload.log.append(&batch, &mut ops)));
                }
                4 => workload.compact(),
                5 if checkpoint.is_none() => {
                    let ticket =
                        workload.log.checkpoint(&mut ops).expect("no checkpoint is in flight");
                    workload.pending_dead = Some(workload.model.dead.clone());
                    checkpoint = Some((submitted, ticket));
                }
                _ => {
                    for _ in 0..workload.rng.below(20) {
                        disk.step(DiskQueue::Bulk);
                    }
                }
            }

            if !ops.is_empty() {
                disk.submit(DiskBatch { id: BatchId(submitted), queue: DiskQueue::Bulk, ops });
            }

            while let Some(done) = disk.poll() {
                done.result.unwrap();
                if let Some(&(batch, id)) = appends.front()
                    && batch == done.id.0
                {
                    appends.pop_front();
                    workload.log.mark_written(id);
                } else if let Some((_, ticket)) =
                    checkpoint.take_if(|(batch, _)| *batch == done.id.0)
                {
                    workload.durable_applied = workload.log.complete_checkpoint(ticket, true);
                    workload.durable_dead = workload.pending_dead.take().unwrap();
                }
            }
            workload.assert_matches_model();
        }

        if workload.rng.one_in(2) {
            disk.crash(seed);
        } else {
            disk.kill(seed);
        }
        workload.restart(disk, &format!("seed {seed}"));
        workload.assert_matches_model();
    }
}

#[test]
fn output_is_deterministic() {
    let contents = || {
        let mut workload = Workload::new(fresh_disk(), Rng(23)).unwrap();
        for _ in 0..200 {
            workload.step().unwrap();
        }

        let names = workload.disk.list(&dir()).unwrap();
        let read = |file: &String| {
            workload.disk.read_at(&file_name(&format!("{}/{file}", dir())), 0, 1 << 20).unwrap()
        };
        let files: Vec<_> = names.iter().map(|file| (file.clone(), read(file))).collect();
        (files, workload.disk.ops(), workload.disk.syncs())
    };
    assert_eq!(contents(), contents());
}

#[test]
fn a_revision_that_dies_during_the_last_step_of_a_collection_stays_dead() {
    let mut disk = fresh_disk();
    let options = RevLogOptions { segment_bytes: 2_000, cache_bytes: 1 << 20 };
    let (mut log, _) = RevisionLog::open(&mut disk.clone(), disk.reader(), dir(), options).unwrap();
    let mut ops = Vec::new();
    let mut write = |ops: &mut Vec<DiskOp>| execute_ops(&mut disk, &std::mem::take(ops)).unwrap();

    for main in 1..=20 {
        let revisions =
            &[RevisionRecord { main, sub: 0, tombstone: false, value: vec![7; 100].into() }];
        let batch = Batch { applied_index: main as u64, term: 1, revisions, tables: &[] };
        let id = log.append(&batch, &mut ops);
        write(&mut ops);
        log.mark_written(id);
    }

    assert!((1..=9).all(|main| log.mark_dead(main, 0)));
    let ticket = log.checkpoint(&mut ops).unwrap();
    write(&mut ops);
    log.complete_checkpoint(ticket, true);

    while let GcProgress::Step(ticket) = log.collect_garbage(1 << 20, &mut ops).unwrap() {
        if ops.iter().any(|op| matches!(op, DiskOp::Rename { .. })) {
            assert!(log.mark_dead(10, 0));
            log.write_live_files_step(1 << 20, &mut ops);
        }
        write(&mut ops);
        log.complete_gc_step(ticket, true);
    }

    assert_eq!(log.read(10, 0).unwrap(), None);
}
