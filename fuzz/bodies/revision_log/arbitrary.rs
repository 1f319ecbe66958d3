//! Opens files of any bytes. They have no history, so a refusal is always permitted.

use norn_storage::revlog::RevLogError;
use norn_storage::{DiskOp, DiskRead, MemDisk};

use super::layout::{Layout, segment_stem};
use super::open_with_memory_limit;
use super::revlog_workload::{dir, fresh_disk, open, scan};
use crate::choices::FuzzInput;
use crate::wal_reference;

/// Opens files that have valid names and any content.
pub(super) fn check(choices: &mut FuzzInput<'_>) {
    let mut disk = fresh_disk();
    wal_reference::run(&mut disk, &[DiskOp::MakeDir { dir: dir() }]);

    for _ in 0..=choices.below(4) {
        let name = generate_file_name(choices);
        let len = usize::from(choices.u16()) % 600;
        let bytes = choices.take(len);

        wal_reference::put_file(&mut disk, &dir().join(&name), bytes);
    }

    check_open(&disk);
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

/// Opens the log and reads all of it. An error must name a file and an offset in it. Opening the
/// log again must give the same result.
fn check_open(disk: &MemDisk) {
    let mut copy = disk.snapshot_image();
    let (log, recovered) = match open_with_memory_limit(&mut copy, &Layout::read(disk)) {
        Ok(opened) => opened,
        Err(error) => return check_error_location(&error, disk),
    };
    assert!(recovered.applied_index >= recovered.checkpoint_index, "{recovered:?}");

    if let Err(error) = scan(&log, (0, 0), i64::MAX) {
        return check_error_location(&error, disk);
    }

    let (_, again) = open(&mut copy).expect("what was opened once");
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
