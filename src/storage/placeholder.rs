//! A placeholder file at the path of etcd's database.
//!
//! Without it, an etcd that is started on Norn's directory would create an empty database and
//! serve it. It is a regular file, because start scripts use `test -f member/snap/db` to ask
//! whether a member has data. It is never empty, because etcd would initialize an empty file.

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

/// Whether `file` is the placeholder.
pub fn is_placeholder(disk: &impl DiskRead, file: &FileName) -> Result<bool, DiskError> {
    Ok(disk.len(file)? == Some(TEXT.len() as u64) && disk.read_at(file, 0, TEXT.len())? == TEXT)
}

/// Creates the placeholder, unless a file has its name. It replaces the empty directory that older
/// versions used.
pub fn create(disk: &mut impl Disk, file: &FileName) -> Result<(), DiskError> {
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
