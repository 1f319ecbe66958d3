//! Rewrites bytes that a failed sync has left in the page cache only.
//!
//! When a sync fails, Linux marks the pages clean. Reads still return the bytes, later syncs skip
//! them, and a power loss drops them. A restarted process cannot tell such bytes from durable ones,
//! so it rewrites them for the next sync to cover.

use std::ops::Range;

use norn_knobs::Knob;

use crate::disk::{Disk, DiskError, DiskOp, FileName};

/// Bytes that are read and written again in one step.
const STEP_BYTES: Knob<u64> = Knob::new(1 << 20, 512..=4_096);

/// Reads a range of a file and writes the same bytes again. They are durable after the next sync of
/// the file.
pub(crate) fn rewrite_range(
    disk: &mut dyn Disk,
    file: &FileName,
    range: Range<u64>,
) -> Result<(), DiskError> {
    assert!(range.start <= range.end, "{file}: the range {range:?} is reversed");

    let mut offset = range.start;
    while offset < range.end {
        let wanted = (range.end - offset).min(STEP_BYTES.get());
        let data = disk.read_at(file, offset, wanted as usize)?;
        let len = data.len() as u64;
        if len == 0 {
            break;
        }

        disk.execute(&DiskOp::Write { file: file.clone(), offset, data })?;
        offset += len;
    }
    Ok(())
}
