//! The data that a command works on: a snapshot, a database, or the data directory of a member of
//! Norn or etcd.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use norn_command::temporary::Temporary;

use super::MemberError;
use crate::data_dir::offline_member::{EntryScope, OfflineMember};
use crate::data_dir::placeholder;
use crate::files::FileError;
use norn_files::DataDirPaths;
use norn_files::lock::{DirectoryLock, lock_for_reading};

/// A database file. If it was exported or extracted, it is in a temporary directory.
pub struct SourceDatabase {
    pub path: PathBuf,
    /// Whether the database was just exported or verified, in which case it needs no checksum.
    pub(crate) is_fresh: bool,
    _scratch: Option<Temporary>,
    /// The file, if it existed before. It stays locked.
    _file: Option<File>,
}

impl SourceDatabase {
    /// Opens the data at `path`. A data directory is not modified: its content is exported to a
    /// temporary database.
    ///
    /// # Errors
    /// The data is damaged, a member is running with it, or the disk is full.
    pub fn from_path(
        path: &Path,
        entries: EntryScope,
        timeout: Duration,
    ) -> Result<SourceDatabase, MemberError> {
        let path = &placeholder::resolve(path)?;
        if placeholder::has_appended_snapshot(path) {
            let scratch = temporary_dir()?;
            let snapshot = placeholder::extract_snapshot(path, scratch.path())?;
            return Ok(SourceDatabase::temporary(snapshot, scratch));
        }

        if !path.is_dir() {
            // A file that cannot be opened is reported later, when it is read.
            let file = File::open(path).ok();
            if let Some(file) = &file {
                lock_for_reading(file, path, timeout)?;
            }
            let path = path.to_owned();
            return Ok(SourceDatabase { path, is_fresh: false, _scratch: None, _file: file });
        }

        let place = DataDirPaths::new(path);
        let _lock = DirectoryLock::for_tool(&place, timeout)?;
        SourceDatabase::from_locked_dir(&place, entries)
            .map_err(|error| error.with_salvage_hint(&place))
    }

    /// Reads a data directory that the caller has locked.
    pub(crate) fn from_locked_dir(
        place: &DataDirPaths,
        entries: EntryScope,
    ) -> Result<SourceDatabase, MemberError> {
        let scratch = temporary_dir()?;
        let mut member = OfflineMember::read_only(place.clone(), entries, scratch.path())?;
        member.export_with_history();

        Ok(SourceDatabase::temporary(member.export_database()?, scratch))
    }

    /// A database that was just written into `scratch`.
    pub(crate) fn temporary(path: PathBuf, scratch: Temporary) -> SourceDatabase {
        SourceDatabase { path, is_fresh: true, _scratch: Some(scratch), _file: None }
    }
}

/// Creates a temporary directory for databases under `TMPDIR`.
pub(crate) fn temporary_dir() -> Result<Temporary, FileError> {
    let path = std::env::temp_dir();
    Temporary::dir_beside(&path.join("nornutl"))
        .map_err(|source| FileError::TemporaryDir { path, source })
}
