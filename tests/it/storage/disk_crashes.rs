//! The storage crate's crash tests, for the server's real disk.
//!
//! A child process runs a workload on real files under `strace`. The parent runs it again on a
//! `MemDisk`, which gets the child's system calls instead of the workload's operations. So a crash
//! there keeps only what the adapter has really synced.

#[path = "../../../src/storage/tests/it/revlog_workload.rs"]
mod revlog_workload;
mod support;
mod system_calls;
#[path = "../../../src/storage/tests/it/wal_workload.rs"]
#[allow(dead_code, reason = "the storage crate's tests use the rest")]
mod wal_workload;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_storage::{DiskQueue, MemDisk};
use norn_tests::command::run;

use self::support::{Rng, Target};

/// Set in the child: the directory of its files.
const CHILD_DIR: &str = "NORN_TEST_TRACED_DIR";
const SEED: u64 = 7;
const STEPS: usize = 120;
const CRASH_POINTS_MIN: u64 = 30;

/// `step` returns false if the disk has stopped. `check` recovers from a disk image.
fn crash_at_every_sync<W>(
    test: &str,
    queue: DiskQueue,
    start: impl Fn() -> (W, MemDisk),
    step: impl Fn(&mut W) -> bool,
    check: impl Fn(&W, &mut MemDisk, &str),
) {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        let (mut workload, disk) = start();
        let _target = Target::real_copy_of(&disk, Path::new(&dir), queue).activate();
        return assert!((0..STEPS).all(|_| step(&mut workload)));
    }
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap();
    let dir = root.join("data");
    let trace = root.join("trace");
    let mut child = Command::new("strace");
    child.args(system_calls::STRACE_OPTIONS).arg("-o").arg(&trace);
    child.arg(std::env::current_exe().unwrap()).arg("--exact");
    child.arg(format!("storage::disk_crashes::{test}")).env(CHILD_DIR, &dir);
    run(&mut child, Duration::from_secs(120)).ok();
    let batches = system_calls::parse_batches(&std::fs::read_to_string(trace).unwrap(), &dir);

    for sync in 1.. {
        let (mut workload, disk) = start();
        disk.freeze_at_sync(sync);
        let target = Target::Recorded(batches.clone()).activate();
        let has_ended = (0..STEPS).all(|_| step(&mut workload));
        drop(target);
        for (nth, mut image) in disk.crash_images().into_iter().enumerate() {
            check(&workload, &mut image, &format!("before sync {sync}, image {nth}"));
        }
        if has_ended {
            return assert!(sync > CRASH_POINTS_MIN, "only {sync} syncs");
        }
        assert!(disk.is_frozen(), "a step failed before sync {sync}");
    }
}

#[test]
fn wal_recovers() {
    let start = || {
        let disk = wal_workload::fresh_disk();
        (wal_workload::Workload::new(disk.clone(), SEED).unwrap(), disk)
    };
    crash_at_every_sync(
        "wal_recovers",
        DiskQueue::Log,
        start,
        |workload| workload.step().is_ok(),
        |workload, image, at| drop(workload.check_recovery(image, at)),
    );
}

#[test]
fn revision_log_recovers() {
    let start = || {
        let disk = revlog_workload::fresh_disk();
        (revlog_workload::Workload::new(disk.clone(), Rng(SEED)).unwrap(), disk)
    };
    crash_at_every_sync(
        "revision_log_recovers",
        DiskQueue::Bulk,
        start,
        |workload| workload.step().is_ok(),
        |workload, image, at| drop(workload.check_recovery(image, at)),
    );
}
