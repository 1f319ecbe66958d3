//! Rewrites bytes that a failed sync has left in the page cache only.
//!
//! When a sync fails, Linux marks the pages as clean. Reads still show the bytes, later syncs leave
//! them out, and a power loss takes them. A process that reads such bytes at its start cannot tell
//! them from durable ones. So it writes them again, and the next sync covers them.

use std::ops::Range;

use crate::disk::{Disk, DiskError, DiskOp, FileName};

/// Bytes that are read and written again in one step.
const STEP_BYTES: u64 = 1 << 20;

/// Reads a range of a file and writes the same bytes again. They are durable after the next sync of
/// the file.
pub(crate) fn write_again(
    disk: &mut impl Disk,
    file: &FileName,
    range: Range<u64>,
) -> Result<(), DiskError> {
    assert!(range.start <= range.end, "{file}: the range {range:?} is reversed");
    let mut offset = range.start;
    while offset < range.end {
        let data = disk.read_at(file, offset, (range.end - offset).min(STEP_BYTES) as usize)?;
        let len = data.len() as u64;
        if len == 0 {
            break;
        }
        disk.execute(&DiskOp::Write { file: file.clone(), offset, data })?;
        offset += len;
    }
    Ok(())
}
