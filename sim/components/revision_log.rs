//! Store-only runs: a revision log, with damage aimed at what is read next.
//!
//! Random damage mostly hits bytes that nobody reads again. Here each injection is followed by a
//! read, copy, scrub or start that must notice it.

// The workload and its model are those of the storage crate's tests.
#[path = "../../src/storage/tests/it/support.rs"]
mod support;
#[path = "../../src/storage/tests/it/revlog_workload.rs"]
mod workload;

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_harness::rng::mix;
use norn_harness::small_runs::{SmallRuns, Steps};
use norn_storage::revlog::{GcProgress, RevLogError, RevisionLog};
use norn_storage::scrub::ScrubTarget;
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use self::support::{Rng, execute_ops};
use self::workload::{Workload, fresh_disk, open, scan, tables};

/// A run takes about a hundredth of the time of a cluster.
const RUNS: u64 = 4;
const STEPS: usize = 60;
const RECORD_HEADER_BYTES: usize = 24;

type Revision = (i64, i64);

const INVARIANT: &str = "The store returns what was written, or names the damaged file.";

/// Runs the stores of a seed.
pub(crate) fn run_all(seed: u64, runs: &mut SmallRuns) {
    for nth in 0..RUNS {
        runs.run("the revision log", INVARIANT, |steps| {
            run(mix(seed) ^ nth, steps);
            Ok(())
        });
    }
}

fn run(seed: u64, steps: &Steps) {
    let mut store = Workload::new(fresh_disk(), Rng(mix(seed))).expect("an empty disk");
    store.acknowledges_late = store.rng.below(4) > 0;
    steps.start(0);

    for _ in 0..STEPS {
        if !steps.keeps_next(&mut store.rng.0) {
            continue;
        }

        let (name, step): (_, fn(&mut Workload)) = match store.rng.below(20) {
            0 => ("restart after entry", restart),
            1 => ("damage a record of a copy after entry", damage_record),
            2 => ("damage a file of a copy after entry", damage_file),
            3 => ("scan pinned revisions after entry", scan_pinned),
            _ => ("write after entry", |store| store.step().expect("the disk is intact")),
        };

        steps.record(name, store.model.applied);
        step(&mut store);
        steps.fold(store.disk.ops() ^ store.rng.0);
    }

    store.assert_matches_model();
}

fn restart(store: &mut Workload) {
    let mut disk = store.disk.clone();
    let seed = store.rng.next_u64();
    if store.rng.one_in(2) {
        disk.crash(seed);
    } else {
        disk.kill(seed);
    }
    store.restart(disk, "a crash");
}

/// A copy of the store after a checkpoint, with an empty cache. Damage does not reach the original.
fn cold_copy(store: &mut Workload) -> (MemDisk, RevisionLog) {
    let acknowledges_late = std::mem::take(&mut store.acknowledges_late);
    store.checkpoint().expect("the disk is intact");
    store.acknowledges_late = acknowledges_late;

    let mut disk = store.disk.snapshot_image();
    let (log, _) = open(&mut disk).expect("the disk is intact");
    (disk, log)
}

/// Compacts revisions after they were pinned, as during an export. The scan must still find them.
fn scan_pinned(store: &mut Workload) {
    let (_, mut log) = cold_copy(store);
    let live = store.model.live(store.model.applied, &store.model.dead);
    let pinned = log.pin();

    for (main, sub) in live.keys() {
        if store.rng.one_in(2) {
            log.mark_dead(*main, *sub);
        }
    }

    let scanned = log.scan_pinned_lengths(&pinned, (0, 0));
    let found: Vec<Revision> = scanned.map(|(main, sub, ..)| (main, sub)).collect();
    assert_eq!(found, live.into_keys().collect::<Vec<_>>(), "the pinned revisions");
}

/// The segment and the offset of a revision's record, found by the revision in its header.
fn locate(
    disk: &MemDisk,
    log: &RevisionLog,
    main: i64,
    sub: i64,
    value: &[u8],
) -> Option<(FileName, usize)> {
    let record = [&main.to_le_bytes()[..], &sub.to_le_bytes(), value].concat();
    let is_segment = |target: &ScrubTarget| target.file().base().ends_with(".seg");

    let mut matches = Vec::new();
    for target in ScrubTarget::for_revision_log(log).filter(is_segment) {
        let len = disk.len(target.file()).ok()??;
        let bytes = disk.read_at(target.file(), 0, len as usize).ok()?;
        for (offset, window) in bytes.windows(record.len()).enumerate() {
            if window == record {
                matches.push((target.file().clone(), offset));
            }
        }
    }

    // Other numbers may look the same, so only a single match identifies the record.
    let [(file, offset)] = <[_; 1]>::try_from(matches).ok()?;
    Some((file, offset.checked_sub(RECORD_HEADER_BYTES - 16)?))
}

/// Flips a bit of a live record or cuts its file there, and reads it in two of all the ways.
fn damage_record(store: &mut Workload) {
    let (mut disk, mut log) = cold_copy(store);
    let live = store.model.live(store.model.applied, &store.model.dead);
    let rng = &mut store.rng;

    let index = rng.below(live.len() as u64 + 1) as usize;
    let Some((&revision, (_, value))) = live.iter().nth(index) else { return };
    let (main, sub) = revision;
    let Some((file, start)) = locate(&disk, &log, main, sub, value) else { return };

    let offset = start as u64 + rng.below((RECORD_HEADER_BYTES + value.len()) as u64);
    if rng.one_in(4) {
        let cut = DiskOp::SetLen { file: file.clone(), len: offset };
        execute_ops(&mut disk, &[cut]).expect("the disk works");
    } else {
        assert!(disk.flip_bit(&file, offset, rng.below(8) as u8));
    }

    let target = ScrubTarget::for_revision_log(&log).find(|target| *target.file() == file);
    assert!(target.expect("it was found there").verify_live_revisions(&disk).is_err());

    // A failed read must not make the next one succeed.
    for way in [rng.below(7), rng.below(7)] {
        let all = live.keys().copied();
        let mut bytes_left = usize::MAX;
        let mut visit = |_, _, _, _: &Bytes| ControlFlow::Continue(());
        let result = match way {
            0 => log.read(main, sub).map(drop),
            1 => log.try_read(revision, &mut bytes_left).map(drop),
            2 => log.read_all(all, &mut Vec::new()).map(drop),
            3 => log.try_read_all(all, &mut Vec::new(), &mut bytes_left).map(drop),
            4 => log.scan(revision, main, &mut visit),
            5 => log.try_scan((0, 0), i64::MAX, &mut visit).map(drop),
            // The collector does not touch the active segment.
            _ => rewrite(&mut disk, &mut log, &file).and(log.read(main, sub).map(drop)),
        };

        let at = format!("way {way} to {revision:?}, with damage at byte {offset} of {file}");
        let error = result.expect_err(&at);
        assert_names(&error, &file, offset);
        assert_eq!(log.take_damage(), Some(error), "{at}");
    }
}

/// Flips a bit of any file that a start reads. A scrub must find it. Then either the running store
/// replaces the file, or a start meets it.
fn damage_file(store: &mut Workload) {
    let (mut disk, mut log) = cold_copy(store);
    let targets: Vec<_> = ScrubTarget::for_revision_log(&log).collect();
    let rng = &mut store.rng;
    assert!(targets.iter().all(|target| target.verify(&disk).is_ok()));

    let target = &targets[rng.below(targets.len() as u64) as usize];
    let file = target.file();
    let len = disk.len(target.file()).ok().flatten().expect("it is verified");
    // Half of the flips hit the file's header.
    let offset = if rng.one_in(2) { rng.below(len.min(36)) } else { rng.below(len) };
    assert!(disk.flip_bit(file, offset, rng.below(8) as u8));

    let at = format!("byte {offset} of {file}");
    assert!(target.verify(&disk).is_err_and(|error| error.is_damage()), "a scrub missed {at}");

    let mut is_repaired = false;
    if rng.one_in(2) && target.verify_live_revisions(&disk).is_ok() {
        rewrite(&mut disk, &mut log, file).expect("the live records are intact");
        is_repaired = !log.has_segment_to_rewrite();
        let is_intact =
            ScrubTarget::for_revision_log(&log).all(|target| target.verify(&disk).is_ok());
        assert_eq!(is_intact, is_repaired, "after the rewrite of {at}");
    }

    let model = &store.model;
    match open(&mut disk).and_then(|(log, _)| Ok((scan(&log, (0, 0), i64::MAX)?, tables(&log)))) {
        Ok((revisions, tables)) => {
            assert_eq!(revisions, model.live(model.applied, &model.dead), "{at}");
            assert_eq!(tables, model.tables[&model.applied], "{at}");
        }
        Err(error) => {
            assert!(!is_repaired, "{error}, after the rewrite of {at}");
            assert_names(&error, file, offset);
        }
    }
}

/// Replaces a file as a node does after a scrub.
fn rewrite(disk: &mut MemDisk, log: &mut RevisionLog, file: &FileName) -> Result<(), RevLogError> {
    let mut ops = Vec::new();
    log.rewrite(file, &mut ops);
    let ticket = log.checkpoint(&mut ops).expect("nothing is in flight");
    execute_ops(disk, &std::mem::take(&mut ops))?;
    log.complete_checkpoint(ticket, true);

    while let GcProgress::Step(ticket) = log.collect_garbage(500, &mut ops)? {
        execute_ops(disk, &std::mem::take(&mut ops))?;
        log.complete_gc_step(ticket, true);
    }
    Ok(())
}

#[track_caller]
fn assert_names(error: &RevLogError, damaged: &FileName, at: u64) {
    let is_right = match error {
        RevLogError::Corrupt { file, offset, .. } => file == damaged && *offset <= at,
        _ => false,
    };
    assert!(is_right, "{error}, but the damage is at byte {at} of {damaged}");
}
