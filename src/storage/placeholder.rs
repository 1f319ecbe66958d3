//! A placeholder file at the path of etcd's database.
//!
//! Without it, an etcd that is started on Norn's directory would create an empty database and
//! serve it. It is a regular file, because start scripts use `test -f member/snap/db` to ask
//! whether a member has data. It is never empty, because etcd would initialize an empty file.
//!
//! A member that stops appends a [header](snapshot_header) and a snapshot, so that a copy of the
//! file is a backup. The file still begins with [`TEXT`], so neither etcd nor Norn starts from it.

use bytes::Bytes;

use crate::disk::{Disk, DiskError, DiskOp, DiskRead, FileName};

/// Content of the file.
pub const TEXT: &str = "This is not a database. Norn keeps its data in member/rev.

This file keeps etcd from starting on the directory, and a copy of it is not a backup.
To make a backup: nornctl snapshot save FILE
To go back to etcd: nornutl export
";

/// The name under which a new placeholder is written.
pub const TEMPORARY_NAME: &str = "tmp-placeholder";

/// The text that follows [`TEXT`] if a snapshot does. The ID of the stop completes its last line.
pub const SNAPSHOT_TEXT: &str = "
The exception is this file, to which a stopping member has appended a snapshot.
To restore it: nornutl snapshot restore FILE
Stop ID: ";

/// The offset of an appended snapshot. The ID has 16 digits, and a line ending.
pub const SNAPSHOT_OFFSET: usize = TEXT.len() + SNAPSHOT_TEXT.len() + 17;

/// The name of the file beside the placeholder that has a copy of the appended header.
pub const HEADER_COPY_NAME: &str = "db-header";

/// What stands between [`TEXT`] and a snapshot. `stop_id` distinguishes it from earlier snapshots.
pub fn snapshot_header(stop_id: u64) -> String {
    format!("{SNAPSHOT_TEXT}{stop_id:016x}\n")
}

/// Whether `file` is the placeholder, with or without appended data.
pub fn is_placeholder(disk: &dyn DiskRead, file: &FileName) -> Result<bool, DiskError> {
    Ok(disk.len(file)? >= Some(TEXT.len() as u64) && disk.read_at(file, 0, TEXT.len())? == TEXT)
}

/// Creates the placeholder, unless a file has its name. It replaces the empty directory that older
/// versions used.
pub fn create(disk: &mut dyn Disk, file: &FileName) -> Result<(), DiskError> {
    if disk.len(file)?.is_some() {
        return Ok(());
    }

    let tmp = file.parent().join(TEMPORARY_NAME);
    let ops = [
        DiskOp::Create { file: tmp.clone() },
        DiskOp::Write { file: tmp.clone(), offset: 0, data: Bytes::from_static(TEXT.as_bytes()) },
        DiskOp::Sync { file: tmp.clone() },
        DiskOp::Close { file: tmp.clone() },
        DiskOp::Remove { file: file.clone() },
        DiskOp::Rename { from: tmp, to: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ];
    ops.iter().try_for_each(|op| disk.execute(op))
}
