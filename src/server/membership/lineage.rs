//! Reads and writes `member/lineage.json`.

use norn_membership::Lineage;
use norn_node::LINEAGE_FILE;
use norn_storage::{Disk, DiskError, DiskRead, FileName, REMEDY};

use crate::log::Log;
use crate::record_file;

/// Maximum number of bytes that are read. The file holds little more than a list of members, so a
/// longer file was not written by Norn.
const FILE_BYTES_MAX: u64 = 1 << 20;

fn file() -> FileName {
    FileName::new("member").join(LINEAGE_FILE)
}

/// The file may say that the member must not serve, so a start cannot do without it.
#[derive(Debug, thiserror::Error)]
#[error(
    "member/{LINEAGE_FILE} is damaged ({0}). It records the cluster's recoveries, and whether this member has stopped \
     for another cluster. If the cluster has never been recovered or restored, move the file away. \
     Otherwise {REMEDY}"
)]
pub(crate) struct DamagedLineage(String);

/// Reads the lineage, which is empty if there is no file.
pub(crate) fn read(disk: &impl DiskRead) -> Result<Lineage, DamagedLineage> {
    let file = file();

    // The inspection reports a directory that cannot be accessed.
    let Ok(Some(len)) = disk.len(&file) else { return Ok(Lineage::default()) };

    let json = disk.read_at(&file, 0, len.min(FILE_BYTES_MAX) as usize);
    let json = json.map_err(|error| DamagedLineage(error.to_string()))?;

    Lineage::from_json(&json).map_err(|error| DamagedLineage(error.to_string()))
}

/// Replaces the lineage atomically. No batch may be in flight.
pub(crate) fn write(disk: &mut impl Disk, lineage: &Lineage) -> Result<(), DiskError> {
    record_file::replace(disk, file(), lineage.to_json().into())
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
