//! Deprecated names from earlier releases.

use crate::*;

norn_alias::ty! { Place = DataDirPaths }
norn_alias::function! { copy_out = copy_to_dir(disk: &impl norn_storage::disk::DiskRead, to: &std::path::Path) -> std::io::Result<()> }
norn_alias::function! { failed = to_disk_error(file: &norn_storage::disk::FileName, action: &'static str, error: &std::io::Error) -> norn_storage::disk::DiskError }

pub(crate) mod in_lock {
    use crate::lock::*;
    norn_alias::constant! { RETRY = RETRY_INTERVAL: std::time::Duration }
}

mod methods {
    use crate::DataDirPaths;
    use crate::lock::{DirectoryLock, LockError};
    norn_alias::method! { DirectoryLock: of_server = for_server(paths: DataDirPaths) -> Result<Self, LockError> }
    norn_alias::method! { DirectoryLock: of_tool = for_tool(paths: &DataDirPaths, timeout: std::time::Duration) -> Result<Self, LockError> }
    norn_alias::method! { DirectoryLock: keep_up = refresh(self: &Self) -> Result<(), LockError> }
    norn_alias::method! { crate::LayeredDisk: above = overlay(lower: DataDirPaths, scratch: &std::path::Path) -> Self }
    norn_alias::method! { crate::LayeredDisk: shown = display_path(self: &Self) -> &std::path::Path }
}
