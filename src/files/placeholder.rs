//! The placeholder at the path of etcd's database, as a real file.
//!
//! A running member holds a Linux file lease on it. The kernel then makes a process that opens the
//! file wait, and sends `SIGIO` to the member, which fills the file with a database before it lets
//! the process go on. So a job that copies the file gets the data, as it does with etcd.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_storage::placeholder::{TEMPORARY_NAME, TEXT};

use crate::{entries, os};

/// Whether the file is the placeholder. Its length decides, because opening it would make a running
/// member write a database. A database consists of whole pages, so none has this length.
pub fn is_placeholder_file(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() == TEXT.len() as u64)
}

/// The purpose for which another process waits to open a leased file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A placeholder that no other process can open until this is dropped.
#[derive(Debug)]
pub struct LeasedPlaceholder {
    path: PathBuf,
    file: File,
}

impl LeasedPlaceholder {
    /// Replaces the placeholder with a leased one. Returns `None` if `path` is not a placeholder.
    /// The process must already handle `SIGIO`, which would otherwise end it.
    ///
    /// The file is always new, because only its owner can lease it, and only if nobody has it open.
    ///
    /// # Errors
    /// The file cannot be written, or its file system has no leases.
    pub fn install(path: &Path) -> io::Result<Option<LeasedPlaceholder>> {
        if !is_placeholder_file(path) {
            return Ok(None);
        }

        let temporary = path.with_file_name(TEMPORARY_NAME);
        let file = entries::create_file(&temporary)?;
        let installed = os::take_write_lease(&file)
            .and_then(|()| file.write_all_at(TEXT.as_bytes(), 0))
            // A crash must not leave an empty file, which etcd would initialize.
            .and_then(|()| file.sync_data())
            .and_then(|()| fs::rename(&temporary, path));
        if let Err(error) = installed {
            // The next start removes the file if this fails too.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }

        Ok(Some(LeasedPlaceholder { path: path.to_owned(), file }))
    }

    /// The access for which another process is waiting, if one is.
    ///
    /// # Errors
    /// The kernel does not report the state of the lease.
    pub fn awaited_access(&self) -> io::Result<Option<Access>> {
        os::awaited_access(&self.file)
    }

    /// Gives this file to the waiting readers, and installs its successor. The readers' file has no
    /// name afterwards, so no database can stay in the directory and become stale.
    ///
    /// # Errors
    /// The successor cannot be installed. The readers then get the placeholder.
    pub fn detach(self) -> io::Result<(DatabaseCopy, Option<LeasedPlaceholder>)> {
        let successor = LeasedPlaceholder::install(&self.path)?;
        let copy = DatabaseCopy { file: self.file, len: 0, is_complete: false };
        Ok((copy, successor))
    }
}

/// The file for which readers wait. They go on when this is dropped.
#[derive(Debug)]
pub struct DatabaseCopy {
    file: File,
    len: u64,
    is_complete: bool,
}

impl DatabaseCopy {
    /// Appends the next bytes of the database.
    ///
    /// # Errors
    /// The write fails, for example because the disk is full.
    pub fn append(&mut self, data: &[Bytes]) -> io::Result<()> {
        for bytes in data {
            self.file.write_all_at(bytes, self.len)?;
            self.len += bytes.len() as u64;
        }
        Ok(())
    }

    /// Lets the readers have the database.
    pub fn complete(mut self) {
        self.is_complete = true;
    }
}

impl Drop for DatabaseCopy {
    /// Readers get the placeholder instead of a part of a database, because the tools recognise it.
    fn drop(&mut self) {
        if !self.is_complete {
            let _ = self.file.set_len(TEXT.len() as u64);
            let _ = self.file.write_all_at(TEXT.as_bytes(), 0);
        }
    }
}
