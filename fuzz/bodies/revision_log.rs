//! Opens the revision log with arbitrary files, with corruption, and after power losses during
//! garbage collection.

use std::ops::ControlFlow;

use norn_storage::revlog::{RevLogError, RevLogOptions, RevisionLog};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
// The workload imports its helpers from `super::support`.
use crate::support::{self, Rng};
use crate::{memory, wal_reference};
use revlog_workload::{Workload, dir, fresh_disk, scan, tables};

#[path = "../../src/storage/tests/it/revlog_workload.rs"]
mod revlog_workload;

/// Options without a cache, because its memory would count as the input's cost.
const OPTS: RevLogOptions = RevLogOptions { segment_bytes: 2000, cache_bytes: 0 };
const STEPS_MAX: usize = 150;

const MEMORY_FACTOR: usize = 64;
const FIXED_MEMORY_BYTES: usize = 64 << 10;
/// The length that the memory limit assumes for a file written by the workload.
const ASSUMED_FILE_BYTES: usize = 4096;

/// Opens any files, a damaged log, or a log after power losses. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 3 {
        0 => check_arbitrary_files(&mut choices),
        1 => check_corruption(&mut choices),
        _ => check_crashes(&mut choices),
    }
}

/// Opens files that have valid names and any content.
fn check_arbitrary_files(choices: &mut FuzzInput<'_>) {
    let mut disk = fresh_disk();
    wal_reference::run(&mut disk, &[DiskOp::MakeDir { dir: dir() }]);

    let mut total_bytes = 0;
    for _ in 0..=choices.below(4) {
        let name = generate_file_name(choices);
        let len = usize::from(choices.u16()) % 600;
        let bytes = choices.take(len);

        wal_reference::put_file(&mut disk, &file_in_log(&name), bytes);
        total_bytes += bytes.len();
    }

    check_open(&disk, total_bytes, &mut |_, _, _, _| {});
}

fn generate_file_name(choices: &mut FuzzInput<'_>) -> String {
    match choices.byte() % 6 {
        0 => "checkpoint".to_owned(),
        1 => format!("{}.seg", segment_stem(0, 0, 0)),
        2 => {
            let first = choices.below(4);
            let last = choices.below(4);
            format!("{}.seg", segment_stem(first, last, 1))
        }
        3 => {
            let last = choices.below(3);
            let version = choices.below(3);
            format!("{}.{version:08x}.live", segment_stem(0, last, 0))
        }
        4 => format!("index-{:016x}.idx", choices.below(9)),
        _ => "x.tmp".to_owned(),
    }
}

fn segment_stem(first: usize, last: usize, generation: usize) -> String {
    format!("{first:016x}-{last:016x}-{generation:08x}")
}

fn file_in_log(name: &str) -> FileName {
    FileName::new(format!("{}/{name}", dir()))
}

/// Callback for every revision that is read: main, sub, whether it is a tombstone, and the record.
type RevisionVisitor<'a> = &'a mut dyn FnMut(i64, i64, bool, &[u8]);

/// Opens the log and reads all of it. An error must name a file and an offset in it. Opening the
/// log again must give the same result.
fn check_open(disk: &MemDisk, total_bytes: usize, visit: RevisionVisitor<'_>) {
    let mut copy = disk.snapshot_image();
    let reader = copy.clone();
    let opened = memory::with_limit(total_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        RevisionLog::open(&mut copy, reader, dir(), OPTS)
    });
    let (log, recovered) = match opened {
        Ok(opened) => opened,
        Err(error) => return check_error_location(&error, disk),
    };
    assert!(recovered.applied_index >= recovered.checkpoint_index, "{recovered:?}");

    let mut previous = (-1, -1);
    let scanned = log.scan((0, 0), i64::MAX, &mut |main, sub, is_tombstone, value| {
        assert!((main, sub) > previous, "{main}.{sub} after {previous:?}");
        previous = (main, sub);
        visit(main, sub, is_tombstone, value);
        ControlFlow::Continue(())
    });
    if let Err(error) = scanned {
        return check_error_location(&error, disk);
    }

    let reader = copy.clone();
    let reopened = RevisionLog::open(&mut copy, reader, dir(), OPTS);
    let (_, again) = reopened.expect("what was opened once");
    assert_eq!(again.truncation, None, "cut twice");
    assert_eq!(again.applied_index, recovered.applied_index);
    assert_eq!(again.last_main, recovered.last_main);
}

fn check_error_location(error: &RevLogError, disk: &MemDisk) {
    match error {
        RevLogError::Corrupt { file, offset, .. } => {
            let len = disk.len(file).expect("a healthy disk");
            assert!(len.is_some_and(|len| *offset <= len), "{error}: {len:?}");
        }
        RevLogError::Missing { file } => assert_eq!(disk.len(file), Ok(None), "{error}"),
        RevLogError::Disk(error) => panic!("{error}"),
    }
}

/// Damages one byte in one file of a valid log. Every revision that is still read was written.
fn check_corruption(choices: &mut FuzzInput<'_>) {
    // The damage is chosen first, because the workload takes the rest of the input.
    let steps = choices.below(40);
    let offset = usize::from(choices.u16());
    let bit = choices.byte() % 8;
    let file_number = usize::from(choices.byte());
    let zeroes_byte = choices.bool();

    let mut workload = Workload::new(fresh_disk(), Rng::new(choices)).expect("a healthy disk");
    for _ in 0..steps {
        workload.step().expect("a healthy disk");
    }

    let mut disk = workload.disk.snapshot_image();
    let names = disk.list(&dir()).expect("a healthy disk");
    let Some(name) = names.get(file_number % names.len().max(1)) else { return };
    let file = file_in_log(name);
    let mut bytes = wal_reference::read_file(&disk, &file);
    if bytes.is_empty() {
        return;
    }

    let offset = offset % bytes.len();
    let original = bytes[offset];
    bytes[offset] = if zeroes_byte { 0 } else { original ^ (1 << bit) };
    wal_reference::put_file(&mut disk, &file, &bytes);

    let written = &workload.model.revisions;
    check_open(&disk, ASSUMED_FILE_BYTES * names.len(), &mut |main, sub, is_tombstone, value| {
        let (_, was_tombstone, written_value) = &written[&(main, sub)];
        let is_same = *was_tombstone == is_tombstone && written_value == value;
        assert!(is_same, "{main}.{sub} is not what was written");
    });
}

/// Runs the workload, interrupted by power losses and kills of the process.
fn check_crashes(choices: &mut FuzzInput<'_>) {
    let mut workload = Workload::new(fresh_disk(), Rng::new(choices)).expect("a healthy disk");

    let mut steps = 0;
    while !workload.rng.is_done() && steps < STEPS_MAX {
        steps += 1;
        if workload.rng.one_in(12) {
            crash_and_restart(&mut workload);
        } else {
            workload.step().expect("a healthy disk");
        }
    }
    workload.assert_matches_model();

    let disk = workload.disk.snapshot_image();
    workload.restart(disk, "at the end");

    let model = &workload.model;
    let live = model.live(model.applied, &model.dead);
    assert_eq!(scan(&workload.log, (0, 0), i64::MAX), Ok(live));
    assert_eq!(tables(&workload.log), model.tables[&model.applied]);
}

fn crash_and_restart(workload: &mut Workload) {
    let is_kill = workload.rng.one_in(4);
    let seed = workload.rng.next_u64();

    let mut disk = workload.disk.clone();
    if is_kill {
        disk.kill(seed);
    } else {
        disk.crash(seed);
    }

    workload.restart(disk, "after a crash");
}
