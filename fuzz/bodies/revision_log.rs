//! Opens the revision log with arbitrary files, with corruption, and after power losses during
//! garbage collection.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_storage::revlog::{RevLogError, RevLogOptions, RevisionLog};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::support::{self, Rng};
use crate::{memory, wal_reference};
use revlog_workload::{Workload, dir, fresh_disk, scan, tables};

#[path = "../../src/storage/tests/it/revlog_workload.rs"]
mod revlog_workload;

/// Options without a cache, because its memory would count as the input's cost.
const OPTS: RevLogOptions = RevLogOptions { segment_bytes: 2000, cache_bytes: 0 };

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
    let mut len = 0;
    for _ in 0..=choices.below(4) {
        let base = match choices.byte() % 6 {
            0 => "checkpoint".to_owned(),
            1 => format!("{:016x}-{:016x}-{:08x}.seg", 0, 0, 0),
            2 => format!("{:016x}-{:016x}-{:08x}.seg", choices.below(4), choices.below(4), 1),
            3 => format!(
                "{:016x}-{:016x}-{:08x}.{:08x}.live",
                0,
                choices.below(3),
                0,
                choices.below(3)
            ),
            4 => format!("index-{:016x}.idx", choices.below(9)),
            _ => "x.tmp".to_owned(),
        };
        let size = choices.u16() as usize % 600;
        let bytes = choices.take(size);
        len += bytes.len();
        wal_reference::put_file(&mut disk, &FileName::new(format!("{}/{base}", dir())), bytes);
    }
    check_open(&disk, len, &mut |_, _, _, _| {});
}

/// Callback for every revision that is read: main, sub, whether it is a tombstone, and the record.
type RevisionVisitor<'a> = &'a mut dyn FnMut(i64, i64, bool, &[u8]);

/// Opens the log and reads all of it. An error must name a file and an offset in it. Opening the
/// log again must give the same result.
fn check_open(disk: &MemDisk, len: usize, seen: RevisionVisitor<'_>) {
    let mut first = disk.snapshot_image();
    let reader = first.clone();
    let opened = memory::with_limit(len, 64, 64 << 10, || {
        RevisionLog::open(&mut first, reader, dir(), OPTS)
    });
    let (log, recovered) = match opened {
        Ok(opened) => opened,
        Err(error) => return check_error_location(&error, disk),
    };
    assert!(recovered.applied_index >= recovered.checkpoint_index, "{recovered:?}");
    let mut last = (-1, -1);
    let read = log.scan((0, 0), i64::MAX, &mut |main, sub, tombstone, value| {
        assert!((main, sub) > last, "{main}.{sub} after {last:?}");
        last = (main, sub);
        seen(main, sub, tombstone, value);
        ControlFlow::Continue(())
    });
    if let Err(error) = read {
        return check_error_location(&error, disk);
    }
    let reader = first.clone();
    let (_, again) =
        RevisionLog::open(&mut first, reader, dir(), OPTS).expect("what was opened once");
    assert_eq!(again.truncation, None, "cut twice");
    assert_eq!(
        (again.applied_index, again.last_main),
        (recovered.applied_index, recovered.last_main)
    );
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

/// Damages one byte in one file of a good log. Every revision that is still read was written.
fn check_corruption(choices: &mut FuzzInput<'_>) {
    let steps = choices.below(40);
    let at = choices.u16() as usize;
    let bit = choices.byte() % 8;
    let pick = choices.byte() as usize;
    let zeros = choices.bool();
    let mut load = Workload::new(fresh_disk(), Rng::new(choices)).expect("a healthy disk");
    for _ in 0..steps {
        load.step().expect("a healthy disk");
    }
    let disk = load.disk.snapshot_image();
    let files = disk.list(&dir()).expect("a healthy disk");
    let Some(base) = files.get(pick % files.len().max(1)) else { return };
    let file = FileName::new(format!("{}/{base}", dir()));
    let mut bytes = wal_reference::read_file(&disk, &file);
    if bytes.is_empty() {
        return;
    }
    let at = at % bytes.len();
    let before = bytes[at];
    bytes[at] = if zeros { 0 } else { before ^ 1 << bit };
    let mut disk = disk;
    wal_reference::put_file(&mut disk, &file, &bytes);
    let written: BTreeMap<(i64, i64), (bool, Bytes)> = load
        .model
        .revisions
        .iter()
        .map(|(revision, (_, tombstone, value))| (*revision, (*tombstone, value.clone())))
        .collect();
    check_open(&disk, 4096 * files.len(), &mut |main, sub, tombstone, value| {
        let (was_tombstone, was) = &written[&(main, sub)];
        assert!(
            *was_tombstone == tombstone && was == value,
            "{main}.{sub} is not what was written"
        );
    });
}

fn check_crashes(choices: &mut FuzzInput<'_>) {
    let mut load = Workload::new(fresh_disk(), Rng::new(choices)).expect("a healthy disk");
    let mut steps = 0;
    while !load.rng.is_done() && steps < 150 {
        steps += 1;
        if load.rng.one_in(12) {
            let mut disk = load.disk.clone();
            if load.rng.one_in(4) {
                disk.kill(load.rng.next_u64());
            } else {
                disk.crash(load.rng.next_u64());
            }
            load.restart(disk, "after a crash");
        } else {
            load.step().expect("a healthy disk");
        }
    }
    load.assert_matches_model();
    load.restart(load.disk.snapshot_image(), "at the end");
    let live = load.model.live(load.model.applied, &load.model.dead);
    assert_eq!(scan(&load.log, (0, 0), i64::MAX), Ok(live));
    assert_eq!(tables(&load.log), load.model.tables[&load.model.applied]);
}
