//! The file that keeps etcd out of a data directory.
//!
//! An etcd that found Norn's WAL and no database would serve an empty store. It refuses a data
//! directory that has both `member` and `proxy`, the directory of its former proxy mode.

use norn_storage::{Disk, DiskError, FileName};

use crate::marker::write_marker;

/// The name of the file in the data directory.
pub const ETCD_GUARD_FILE: &str = "proxy";

const TEXT: &str = "This file keeps etcd from starting on Norn's data, which it cannot read.
To go back to etcd: nornutl export. Remove this file once the export has replaced member.
To make a backup: nornctl snapshot save FILE
";

/// Creates the file, unless it exists.
///
/// # Errors
/// The data directory is not writable.
pub fn keep_etcd_out(disk: &mut dyn Disk) -> Result<(), DiskError> {
    let file = FileName::new(ETCD_GUARD_FILE);
    if disk.len(&file)?.is_some() {
        return Ok(());
    }

    write_marker(disk, file, TEXT)
}
