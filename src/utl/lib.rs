//! Offline tools: inspect and restore snapshots, and repair, convert and compare data directories.
//!
//! All commands operate on a bbolt database. A snapshot already is one. For a data directory, one
//! is exported by opening the member without clients, peers or a real clock.

pub mod arguments;
pub mod bootstrap;
pub mod commands;
mod compat;
pub mod database;
pub mod defrag;
pub mod export;
pub mod flag_defaults;
pub mod hash_kv;
pub mod log;
pub mod migrate;
pub mod offline_member;
pub mod output;
mod ownership;
mod placeholder;
pub mod recover;
pub mod recovery;
mod recovery_input;
mod replace;
pub mod restore;
mod restored_id;
mod salvage;
pub mod source;
pub mod status;

pub use norn_files as layered_disk;

#[doc(hidden)]
pub use compat::*;

// The old name, for programs that were written for earlier versions.
#[doc(hidden)]
pub mod lock {
    use std::time::Duration;

    use norn_files::DataDirPaths;
    use norn_files::lock::DirectoryLock;

    #[derive(Debug)]
    pub struct Lock {
        _directory: DirectoryLock,
    }

    impl Lock {
        /// # Errors
        /// The same as for [`DirectoryLock::for_tool`].
        pub fn take(place: &DataDirPaths, timeout: Duration) -> Result<Lock, String> {
            Ok(Lock { _directory: DirectoryLock::for_tool(place, timeout)? })
        }
    }
}
