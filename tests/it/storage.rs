//! The data directory and its disk.

pub mod data_dir;
pub mod disk_crashes;
pub mod file_systems;
pub mod restart;
pub mod resumed_transfers;
pub mod space_reuse;
pub mod temporary_files;
