//! Marker files, by which a member tells its next start what has happened.

use bytes::Bytes;
use norn_storage::{Disk, DiskError, DiskOp, FileName};

/// Durably creates a marker file. `text` is for the operator, and is left out on a full disk.
pub(crate) fn write_marker(
    disk: &mut dyn Disk,
    file: FileName,
    text: &'static str,
) -> Result<(), DiskError> {
    // Only the file's existence matters, and that needs no space.
    disk.execute(&DiskOp::Create { file: file.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: file.parent() })?;

    let data = Bytes::from_static(text.as_bytes());
    match disk.execute(&DiskOp::Write { file, offset: 0, data }) {
        Err(DiskError::NoSpace { .. }) => Ok(()),
        other => other,
    }
}
