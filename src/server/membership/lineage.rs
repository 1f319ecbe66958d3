//! Reads and writes `member/lineage.json`.

use norn_membership::Lineage;
use norn_node::LINEAGE_FILE;
use norn_storage::{Disk, DiskError, DiskOp, DiskRead, FileName};

use crate::log::Log;

/// Maximum number of bytes that are read. The file holds little more than a list of members, so a
/// longer file was not written by Norn.
const FILE_BYTES_MAX: usize = 1 << 20;

fn file() -> FileName {
    FileName::new("member").join(LINEAGE_FILE)
}

/// Reads the lineage. A start does not depend on it, so an unreadable file counts as absent.
pub(crate) fn read(disk: &impl DiskRead, log: &Log) -> Option<Lineage> {
    let file = file();
    let len = usize::try_from(disk.len(&file).ok()??).ok()?;

    let parsed = disk
        .read_at(&file, 0, len.min(FILE_BYTES_MAX))
        .map_err(|error| error.to_string())
        .and_then(|json| Lineage::from_json(&json).map_err(|error| error.to_string()));

    match parsed {
        Ok(lineage) => Some(lineage),
        Err(error) => {
            let fields = [("file", file.as_str().into()), ("error", (&error).into())];
            log.warn("ignoring the record of where this cluster comes from", &fields);
            None
        }
    }
}

/// Replaces the lineage atomically. No batch may be in flight.
pub(crate) fn write(disk: &mut impl Disk, lineage: &Lineage) -> Result<(), DiskError> {
    let file = file();
    let temporary = FileName::new(format!("{file}.tmp"));

    let ops = [
        DiskOp::MakeDir { dir: file.parent() },
        DiskOp::Create { file: temporary.clone() },
        DiskOp::Write { file: temporary.clone(), offset: 0, data: lineage.to_json().into() },
        DiskOp::Sync { file: temporary.clone() },
        DiskOp::Close { file: temporary.clone() },
        DiskOp::Rename { from: temporary, to: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ];
    ops.iter().try_for_each(|op| disk.execute(op))
}

/// Like [`write`], but only logs a full disk, which must not prevent a start.
pub(crate) fn write_if_space(
    disk: &mut impl Disk,
    lineage: &Lineage,
    log: &Log,
) -> Result<(), DiskError> {
    match write(disk, lineage) {
        Err(error @ DiskError::NoSpace { .. }) => {
            let text = "cannot record where this cluster comes from";
            log.warn(text, &[("error", (&error.to_string()).into())]);
            Ok(())
        }
        result => result,
    }
}
