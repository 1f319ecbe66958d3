//! Appends a snapshot to the placeholder of a member that stops, and removes it at the next start.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use norn_storage::placeholder::{HEADER_COPY_NAME, TEXT, snapshot_header};

use super::{LeasedPlaceholder, has_snapshot_of_last_stop, is_bare_placeholder, replace};
use crate::entries;

/// A snapshot that is being appended. Dropping an incomplete one leaves the bare placeholder.
///
/// It is not synced, because the member never reads it, and the next start usually removes it
/// before the kernel has written it. Its checksum reveals the effect of a power loss.
#[derive(Debug)]
pub struct AppendedSnapshot {
    file: File,
    len: u64,
    is_complete: bool,
}

impl AppendedSnapshot {
    /// Appends the header to the placeholder at `path`. With `leased`, readers wait until the
    /// snapshot is complete. Returns `None` if `path` is not a bare placeholder.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn begin(
        path: &Path,
        leased: Option<LeasedPlaceholder>,
        stop_id: u64,
    ) -> io::Result<Option<AppendedSnapshot>> {
        if !is_bare_placeholder(path) {
            return Ok(None);
        }

        let header = snapshot_header(stop_id);
        let mut header_copy = entries::create_file(&path.with_file_name(HEADER_COPY_NAME))?;
        header_copy.write_all(header.as_bytes())?;
        header_copy.sync_data()?;

        let file = match leased {
            Some(leased) => leased.file,
            None => File::options().write(true).open(path)?,
        };
        let mut snapshot = AppendedSnapshot { file, len: TEXT.len() as u64, is_complete: false };
        snapshot.append(header.as_bytes())?;
        Ok(Some(snapshot))
    }

    /// Appends the next bytes of the database.
    ///
    /// # Errors
    /// The write fails, for example because the disk is full.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.len)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// Appends the database's SHA-256 checksum, and lets the readers have the file.
    ///
    /// # Errors
    /// The write fails, for example because the disk is full.
    pub fn complete(mut self, checksum: &[u8]) -> io::Result<()> {
        self.append(checksum)?;
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for AppendedSnapshot {
    fn drop(&mut self) {
        if !self.is_complete {
            // The next start frees the space if this fails.
            let _ = self.file.set_len(TEXT.len() as u64);
        }
    }
}

/// Durably removes the snapshot of the last stop, unless a lease has replaced its file already.
///
/// # Errors
/// The file can be neither replaced nor truncated.
pub fn remove_appended_snapshot(path: &Path) -> io::Result<()> {
    let header_copy = path.with_file_name(HEADER_COPY_NAME);
    if !header_copy.exists() {
        return Ok(());
    }

    // A full disk has no space for a new file.
    if has_snapshot_of_last_stop(path) && replace(path, |_| Ok(())).is_err() {
        let file = File::options().write(true).open(path)?;
        file.set_len(TEXT.len() as u64)?;
        file.sync_data()?;
    }

    entries::sync_dir(entries::parent(path))?;
    fs::remove_file(header_copy)
}

#[cfg(test)]
mod tests {
    use norn_storage::placeholder::TEMPORARY_NAME;

    use super::*;

    #[test]
    fn incomplete_snapshot_leaves_the_bare_placeholder() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, TEXT).unwrap();

        let mut snapshot = AppendedSnapshot::begin(&path, None, 1).unwrap().unwrap();
        snapshot.append(b"a part of a database").unwrap();
        drop(snapshot);

        assert_eq!(fs::read_to_string(&path).unwrap(), TEXT);
    }

    #[test]
    fn snapshot_is_removed_even_if_no_file_can_be_created() {
        for can_create in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            fs::write(&path, TEXT).unwrap();
            let snapshot = AppendedSnapshot::begin(&path, None, 1).unwrap().unwrap();
            snapshot.complete(b"checksum").unwrap();
            if !can_create {
                fs::create_dir(path.with_file_name(TEMPORARY_NAME)).unwrap();
            }

            remove_appended_snapshot(&path).unwrap();

            assert_eq!(fs::read_to_string(&path).unwrap(), TEXT);
        }
    }

    #[test]
    fn nothing_is_appended_to_another_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, "an operator's file").unwrap();

        assert!(AppendedSnapshot::begin(&path, None, 1).unwrap().is_none());

        assert_eq!(fs::read_to_string(&path).unwrap(), "an operator's file");
    }
}
