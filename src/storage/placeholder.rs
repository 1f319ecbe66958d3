//! Recognizes the placeholder that versions up to 0.6.0 kept at the path of etcd's database.
//!
//! A start removes it. Copies of it may still be given to a restore, and the one that a stopping
//! member of 0.6.0 left has a snapshot appended.

use crate::disk::{DiskError, DiskRead, FileName};

/// The beginning of the file.
pub const TEXT: &str = "This is not a database. Norn keeps its data in member/rev.

This file keeps etcd from starting on the directory, and a copy of it is not a backup.
To make a backup: nornctl snapshot save FILE
To go back to etcd: nornutl export
";

/// The text that follows [`TEXT`] if a snapshot does. The ID of the stop completes its last line.
pub const SNAPSHOT_TEXT: &str = "
The exception is this file, to which a stopping member has appended a snapshot.
To restore it: nornutl snapshot restore FILE
Stop ID: ";

/// The offset of an appended snapshot. The ID has 16 digits, and a line ending.
pub const SNAPSHOT_OFFSET: usize = TEXT.len() + SNAPSHOT_TEXT.len() + 17;

/// The name under which a new placeholder was written.
pub const TEMPORARY_NAME: &str = "tmp-placeholder";

/// The name of the file beside the placeholder that has a copy of the appended text.
pub const HEADER_COPY_NAME: &str = "db-header";

/// Whether `file` is the placeholder, with or without appended data.
pub fn is_placeholder(disk: &dyn DiskRead, file: &FileName) -> Result<bool, DiskError> {
    Ok(disk.len(file)? >= Some(TEXT.len() as u64) && disk.read_at(file, 0, TEXT.len())? == TEXT)
}
