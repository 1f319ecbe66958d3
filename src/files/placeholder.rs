//! The placeholder at the path of etcd's database, as a real file.
//!
//! A running member holds a Linux file lease on it. The kernel then makes a process that opens the
//! file wait, and sends `SIGIO` to the member, which fills the file with a database before it lets
//! the process go on. So a job that copies the file gets the data, as it does with etcd.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use norn_storage::placeholder::{
    HEADER_COPY_NAME, SNAPSHOT_OFFSET, SNAPSHOT_TEXT, TEMPORARY_NAME, TEXT,
};
use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
use rustix::io::Errno;

pub use self::appended_snapshot::{AppendedSnapshot, remove_appended_snapshot};
pub use crate::os::Access;
use crate::{entries, os};

mod appended_snapshot;

/// This much of a database holds both of its meta pages, at any page size.
const HEAD_BYTES: usize = 128 << 10;
/// The extended attribute that holds a file's access control list.
const ACL_ATTRIBUTE: &str = "system.posix_acl_access";
/// Linux's limit for an extended attribute.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Whether the file is the placeholder, with or without appended data.
pub fn is_placeholder_file(path: &Path) -> bool {
    is_bare_placeholder(path) || begins_with(path, TEXT)
}

/// Whether the file is a placeholder to which a stopping member has appended a snapshot, or a part
/// of one.
pub fn has_appended_snapshot(path: &Path) -> bool {
    !is_bare_placeholder(path) && begins_with(path, &[TEXT, SNAPSHOT_TEXT].concat())
}

/// Whether the file is a bare placeholder, or has the snapshot of the member's last stop. Any other
/// appended data may be an operator's only backup.
pub fn is_own_placeholder(path: &Path) -> bool {
    is_bare_placeholder(path) || has_snapshot_of_last_stop(path)
}

fn has_snapshot_of_last_stop(path: &Path) -> bool {
    let Ok(header) = fs::read_to_string(path.with_file_name(HEADER_COPY_NAME)) else {
        return false;
    };
    let start = [TEXT, &header].concat();

    start.len() == SNAPSHOT_OFFSET && !is_bare_placeholder(path) && begins_with(path, &start)
}

/// The length decides, because opening the file would make a running member write a database. A
/// database consists of whole pages, so none has this length.
fn is_bare_placeholder(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() == TEXT.len() as u64)
}

fn begins_with(path: &Path, text: &str) -> bool {
    let mut start = vec![0; text.len()];
    let read = File::open(path).and_then(|file| file.read_exact_at(&mut start, 0));

    read.is_ok() && start == text.as_bytes()
}

/// A placeholder that no other process can open until this is dropped.
#[derive(Debug)]
pub struct LeasedPlaceholder {
    path: PathBuf,
    file: File,
}

impl LeasedPlaceholder {
    /// Replaces the member's own placeholder with a bare, leased one. Returns `None` for any other
    /// file.
    /// The process must already handle `SIGIO`, which would otherwise end it.
    ///
    /// The file is always new, because only its owner can lease it, and only if nobody has it open.
    ///
    /// # Errors
    /// The file cannot be written, or its file system has no leases.
    pub fn install(path: &Path) -> io::Result<Option<LeasedPlaceholder>> {
        if !is_own_placeholder(path) {
            return Ok(None);
        }

        let file = replace(path, os::take_write_lease)?;
        Ok(Some(LeasedPlaceholder { path: path.to_owned(), file }))
    }

    /// Marks the file as modified, because programs such as `cp --update` skip an unchanged file.
    ///
    /// # Errors
    /// The file system does not store the time.
    pub fn touch(&self) -> io::Result<()> {
        self.file.set_modified(SystemTime::now())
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
        let copy = DatabaseCopy { file: self.file, len: 0, head: Vec::new() };
        Ok((copy, successor))
    }
}

/// Puts a new, bare placeholder at `path`. `prepare` gets it before any other process can open it.
/// The readers and other links of the old file keep its content.
fn replace(path: &Path, prepare: impl FnOnce(&File) -> io::Result<()>) -> io::Result<File> {
    let temporary = path.with_file_name(TEMPORARY_NAME);
    let file = entries::create_file(&temporary)?;

    let replaced = prepare(&file)
        .and_then(|()| copy_permissions(path, &file))
        .and_then(|()| file.write_all_at(TEXT.as_bytes(), 0))
        // A crash must not leave an empty file, which etcd would initialize.
        .and_then(|()| file.sync_data())
        .and_then(|()| fs::rename(&temporary, path));
    if replaced.is_err() {
        // The next start removes the file if this fails too.
        let _ = fs::remove_file(&temporary);
    }

    replaced.map(|()| file)
}

/// Keeps the access that an operator has given to a backup job, and gives none to anybody else.
fn copy_permissions(from: &Path, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;

    // Only a member of the group can give it the file, and no other group may get its rights.
    if fchown(to, None, Some(metadata.gid())).is_err() {
        return Ok(());
    }

    // With an ACL, the mode's bits for the group are only a mask. The ACL sets the mode too.
    let mut acl = vec![0; ATTRIBUTE_BYTES_MAX];
    match getxattr(from, ACL_ATTRIBUTE, &mut acl[..]) {
        Ok(len) => Ok(fsetxattr(to, ACL_ATTRIBUTE, &acl[..len], XattrFlags::empty())?),
        Err(Errno::NOTSUP) => to.set_permissions(metadata.permissions()),
        Err(Errno::NODATA) => {
            // The new file may have inherited an ACL from its directory.
            match fremovexattr(to, ACL_ATTRIBUTE) {
                Ok(()) | Err(Errno::NODATA) => to.set_permissions(metadata.permissions()),
                Err(errno) => Err(errno.into()),
            }
        }
        Err(errno) => Err(errno.into()),
    }
}

/// The file for which readers wait. They go on when this is dropped, when the member is killed, or
/// when the kernel ends their wait. So it begins with the placeholder's text until it is complete,
/// and no tool can take a part of a database for the whole.
#[derive(Debug)]
pub struct DatabaseCopy {
    file: File,
    len: u64,
    /// The first bytes of the database, which are written last.
    head: Vec<u8>,
}

impl DatabaseCopy {
    /// Appends the next bytes of the database.
    ///
    /// # Errors
    /// The write fails, for example because the disk is full.
    pub fn append(&mut self, data: &[Bytes]) -> io::Result<()> {
        for bytes in data {
            if self.head.len() < HEAD_BYTES {
                self.head.extend_from_slice(bytes);
            } else {
                self.file.write_all_at(bytes, self.len)?;
            }
            self.len += bytes.len() as u64;
        }
        Ok(())
    }

    /// Lets the readers have the database.
    ///
    /// # Errors
    /// The write fails, for example because the disk is full.
    pub fn complete(self) -> io::Result<()> {
        self.file.write_all_at(&self.head, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_begins_with_the_placeholder_until_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, TEXT).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        let mut copy = DatabaseCopy { file, len: 0, head: Vec::new() };
        let parts: Vec<Bytes> = (1..=5).map(|byte| vec![byte; HEAD_BYTES / 2].into()).collect();

        copy.append(&parts).unwrap();
        assert!(fs::read(&path).unwrap().starts_with(TEXT.as_bytes()));

        copy.complete().unwrap();
        assert!(fs::read(&path).unwrap() == parts.concat());
    }
}
