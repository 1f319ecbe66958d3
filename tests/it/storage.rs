//! The data directory and its disk.

pub(crate) mod data_dir;
pub(crate) mod disk_crashes;
pub(crate) mod file_systems;
pub(crate) mod restart;
pub(crate) mod resumed_transfers;
pub(crate) mod space_reuse;
pub(crate) mod temporary_files;
