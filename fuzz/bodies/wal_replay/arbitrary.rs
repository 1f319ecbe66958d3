//! Opens segments of any bytes. They have no history, so a refusal is always permitted.

use norn_storage::wal::{Wal, WalError, WalPosition};

use super::checks;
use super::layout::Layout;
use crate::choices::FuzzInput;
use crate::wal_reference;

/// Opens up to three segments. A replay must have exactly the records with valid checksums.
pub(super) fn check(choices: &mut FuzzInput<'_>) {
    let mut disk = wal_reference::disk_with_wal_dir();
    let start = WalPosition { index: choices.below(4) as u64, term: choices.below(4) as u64 };

    let mut sequence = 0;
    let mut index = 0;
    for _ in 0..=choices.below(3) {
        let switches = choices.byte();
        let len = usize::from(choices.u16()) % 1024;
        let bytes = if switches & 1 == 1 { choices.take(len) } else { choices.rest() };
        wal_reference::put_file(&mut disk, &wal_reference::segment(sequence, index), bytes);

        let skips_sequence = switches == 255;
        sequence += 1 + u64::from(skips_sequence);
        index += u64::from(switches >> 1 & 3);
    }

    let layout = Layout::read(&disk);
    match Wal::read_only(&disk, &wal_reference::dir(), start) {
        Ok(replay) => assert_eq!(replay.entries, layout.replay(start).entries),
        Err(error) => check_error_location(&error, &layout),
    }

    checks::check_repair(disk, start);
}

/// Checks that an error names a record of a segment, or the end of its records.
fn check_error_location(error: &WalError, layout: &Layout) {
    match error {
        WalError::Corrupt { file, offset, .. }
        | WalError::EntryGap { file, offset, .. }
        | WalError::SnapshotMismatch { file, offset, .. } => {
            let segment = layout.segments.iter().find(|segment| segment.file == *file);
            let end = segment.expect("a file that is there").records_end();
            assert!(*offset <= end as u64, "{error}: records are whole up to {end}");
        }
        WalError::NotFound { .. } | WalError::Gap { .. } => {}
        other => panic!("{other:?}"),
    }
}
