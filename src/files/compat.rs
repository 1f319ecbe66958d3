//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `DataDirPaths`")]
pub type Place = crate::DataDirPaths;
#[deprecated(note = "renamed to `copy_to_dir`")]
pub fn copy_out(
    disk: &impl norn_storage::disk::DiskRead,
    to: &std::path::Path,
) -> std::io::Result<()> {
    crate::copy_to_dir(disk, to)
}
#[deprecated(note = "renamed to `to_disk_error`")]
pub fn failed(
    file: &norn_storage::disk::FileName,
    action: &'static str,
    error: &std::io::Error,
) -> norn_storage::disk::DiskError {
    crate::to_disk_error(file, action, error)
}

pub(crate) mod in_lock {
    #[deprecated(note = "renamed to `RETRY_INTERVAL`")]
    pub const RETRY: std::time::Duration = crate::lock::RETRY_INTERVAL;
}

#[doc(hidden)]
impl crate::lock::DirectoryLock {
    #[deprecated(note = "renamed to `for_server`")]
    pub fn of_server(
        paths: crate::DataDirPaths,
    ) -> Result<crate::lock::DirectoryLock, crate::lock::LockError> {
        Self::for_server(paths)
    }
    #[deprecated(note = "renamed to `for_tool`")]
    pub fn of_tool(
        paths: &crate::DataDirPaths,
        timeout: std::time::Duration,
    ) -> Result<crate::lock::DirectoryLock, crate::lock::LockError> {
        Self::for_tool(paths, timeout)
    }
    #[deprecated(note = "renamed to `refresh`")]
    pub fn keep_up(&self) -> Result<(), crate::lock::LockError> {
        self.refresh()
    }
}

#[doc(hidden)]
impl crate::LayeredDisk {
    #[deprecated(note = "renamed to `overlay`")]
    pub fn above(lower: crate::DataDirPaths, scratch: &std::path::Path) -> crate::LayeredDisk {
        Self::overlay(lower, scratch)
    }
    #[deprecated(note = "renamed to `display_path`")]
    pub fn shown(&self) -> &std::path::Path {
        self.display_path()
    }
}
