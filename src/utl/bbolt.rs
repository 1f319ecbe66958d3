//! bbolt files on disk: opening, checking, and copying them with changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, OpenOptions};
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;
use norn_mvcc::Revision;
use norn_node::{Member, Members};
use norn_storage::bbolt::{BoltError, BoltReader, BoltWriter, PageSink, PageSource};
use sha2::{Digest as _, Sha256};

use crate::files::FileError;

/// Length of the SHA-256 that `snapshot save` appends to a database, whose own size is a multiple
/// of 512 bytes.
pub(crate) const CHECKSUM_BYTES: u64 = 32;

/// Number of bytes that are written at a time.
const WRITE_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 1 << 20;
/// The most bytes that are read for a page. A value that is kept holds them all in memory.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Page size of a new database: bbolt's on nearly every machine.
const PAGE_BYTES: u32 = 4096;

/// Why a database file cannot be opened, verified or written.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The file is not a database, or cannot be written as one.
    #[error("{}: {source}", path.display())]
    Format { path: PathBuf, source: BoltError },
    #[error("snapshot missing hash but --skip-hash-check=false")]
    MissingChecksum,
    #[error("expected sha256 [{}], got [{}]", format_bytes(expected), format_bytes(found))]
    WrongChecksum { expected: [u8; CHECKSUM_BYTES as usize], found: [u8; CHECKSUM_BYTES as usize] },
    #[error("it ends within a page or within its checksum")]
    Truncated,
    /// A snapshot fails its integrity check.
    #[error(
        "{} is damaged, or was changed after it was saved ({source}): use another backup",
        path.display()
    )]
    Damaged { path: PathBuf, source: Box<DatabaseError> },
    #[error(transparent)]
    Bolt(#[from] BoltError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Formats bytes like Go's `%v`, without the brackets.
fn format_bytes(bytes: &[u8]) -> String {
    bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" ")
}

/// A database file, excluding its trailing checksum.
pub struct DatabaseFile {
    file: File,
    length: u64,
    last_read: Mutex<ReadBytes>,
}

/// Bytes of a file, and their position in it.
#[derive(Default)]
struct ReadBytes {
    offset: u64,
    bytes: Bytes,
}

impl PageSource for DatabaseFile {
    fn length(&self) -> Result<u64, BoltError> {
        Ok(self.length)
    }

    /// Reads ahead while the pages follow each other, because a system call for each page would
    /// cost more than parsing it.
    fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, BoltError> {
        let available = usize::try_from(self.length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let len = len.min(available);

        let mut last = self.last_read.lock().expect("no reader panics");
        let start = offset.checked_sub(last.offset).and_then(|start| usize::try_from(start).ok());
        let start = start.filter(|start| *start <= last.bytes.len());
        if let Some(start) = start.filter(|start| len <= last.bytes.len() - start) {
            return Ok(last.bytes.slice(start..start + len));
        }

        let ahead = if start.is_some() { READ_AHEAD_BYTES.min(2 * last.bytes.len()) } else { 0 };
        let mut buffer = vec![0; len.max(ahead).min(available)];
        self.file
            .read_exact_at(&mut buffer, offset)
            .map_err(|error| BoltError::Sink(error.to_string()))?;

        *last = ReadBytes { offset, bytes: buffer.into() };
        Ok(last.bytes.slice(..len))
    }
}

pub struct Database {
    pub reader: BoltReader<DatabaseFile>,
    /// The trailing checksum, if there is one.
    checksum: Option<[u8; CHECKSUM_BYTES as usize]>,
    /// Size of the database without the checksum.
    pub bytes: u64,
}

impl Database {
    /// # Errors
    /// The file cannot be opened or is not a database. The message matches Go's where known.
    pub fn from_file(path: &Path) -> Result<Database, DatabaseError> {
        let file = File::open(path).map_err(|source| FileError::Access {
            action: "open",
            path: path.to_owned(),
            source,
        })?;
        let read_error = FileError::during("read", path);
        let mut length = file.metadata().map_err(read_error)?.len();

        let mut checksum = None;
        if length % 512 == CHECKSUM_BYTES {
            length -= CHECKSUM_BYTES;
            let mut bytes = [0; CHECKSUM_BYTES as usize];
            file.read_exact_at(&mut bytes, length).map_err(read_error)?;
            checksum = Some(bytes);
        }

        let named = |source| DatabaseError::Format { path: path.to_owned(), source };
        let reader = BoltReader::open(DatabaseFile { file, length, last_read: Mutex::default() })
            .map_err(named)?;
        reader.check_etcd_buckets().map_err(named)?;

        Ok(Database { reader, checksum, bytes: length })
    }

    /// Compares the database with its checksum.
    ///
    /// # Errors
    /// The checksum is missing or wrong. The message is etcdutl's.
    pub fn verify_checksum(&self, path: &Path) -> Result<(), DatabaseError> {
        let Some(expected) = self.checksum else {
            return Err(DatabaseError::MissingChecksum);
        };

        let found = File::open(path)
            .and_then(|file| sha256(&file, self.bytes))
            .map_err(FileError::during("read", path))?;
        if found == expected {
            return Ok(());
        }
        Err(DatabaseError::WrongChecksum { expected, found })
    }

    /// Opens a database, and verifies its checksum if it has one.
    pub(crate) fn open_verified(path: &Path) -> Result<Database, DatabaseError> {
        let database = Database::from_file(path)?;
        database.check_integrity(path)?;
        Ok(database)
    }

    /// Verifies the checksum, if there is one. A database from a data directory has none.
    pub(crate) fn check_integrity(&self, path: &Path) -> Result<(), DatabaseError> {
        let verified = match self.checksum {
            Some(_) => self.verify_checksum(path),
            None if self.bytes.is_multiple_of(512) => Ok(()),
            None => Err(DatabaseError::Truncated),
        };
        verified.map_err(|source| DatabaseError::Damaged {
            path: path.to_owned(),
            source: Box::new(source),
        })
    }

    pub(crate) fn has_checksum(&self) -> bool {
        self.checksum.is_some()
    }

    /// All keys and values of a small bucket.
    pub(crate) fn rows(&self, bucket: &str) -> Result<Vec<(Bytes, Bytes)>, BoltError> {
        let mut rows = Vec::new();
        self.scan(bucket, &[], &mut |key, value| {
            rows.push((key.clone(), value.clone()));
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    }

    /// Visits the records from the main revision `from` on: revision, whether it is a tombstone,
    /// and value.
    pub(crate) fn scan_revisions(
        &self,
        from: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), BoltError> {
        let (from, len) = Revision::new(from, 0).to_bytes(false);
        self.scan("key", &from[..len], &mut |key, value| match Revision::from_bytes(key) {
            Some((revision, is_tombstone)) => visit(revision, is_tombstone, value),
            None => ControlFlow::Continue(()),
        })
    }

    fn scan(
        &self,
        bucket: &str,
        from: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), BoltError> {
        match self.reader.bucket(bucket.as_bytes())? {
            Some(bucket) => self.reader.scan(&bucket, from, visit),
            None => Ok(()),
        }
    }

    /// A number in the bucket `meta`; 0 if it is absent.
    pub(crate) fn meta_number(&self, key: &[u8]) -> Result<u64, BoltError> {
        let value = self.value("meta", key)?;
        Ok(<[u8; 8]>::try_from(&value.unwrap_or_default()[..]).map_or(0, u64::from_be_bytes))
    }

    /// The revision of the last compaction, finished or not; 0 if there was none.
    pub(crate) fn compacted(&self) -> Result<i64, BoltError> {
        let value = self.value("meta", b"scheduledCompactRev")?;
        Ok(value.and_then(|value| Revision::from_bytes(&value)).map_or(0, |(at, _)| at.main))
    }

    /// The present and the removed members.
    pub(crate) fn members(&self) -> Result<Members, BoltError> {
        let present = self.rows("members")?;
        let present = present.iter().filter_map(|(_, json)| Member::from_json(json).ok());
        let removed = self.rows("members_removed")?;
        let removed = removed
            .iter()
            .filter_map(|(id, _)| u64::from_str_radix(str::from_utf8(id).ok()?, 16).ok());
        Ok(Members::new(present, removed.collect()))
    }

    /// A value of a bucket that has no other buckets in it.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn value(&self, bucket: &str, key: &[u8]) -> Result<Option<Bytes>, BoltError> {
        match self.reader.bucket(bucket.as_bytes())? {
            Some(bucket) => self.reader.value(&bucket, key),
            None => Ok(None),
        }
    }
}

/// The SHA-256 of the first `len` bytes of a file.
fn sha256(file: &File, len: u64) -> std::io::Result<[u8; CHECKSUM_BYTES as usize]> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    for at in (0..len).step_by(READ_BYTES) {
        let chunk = &mut buffer[..(len - at).min(READ_BYTES as u64) as usize];
        file.read_exact_at(chunk, at)?;
        hash.update(chunk);
    }
    Ok(hash.finalize().into())
}

/// Turns a database into a snapshot by appending its checksum, and syncs it.
pub(crate) fn append_checksum(path: &Path) -> Result<(), FileError> {
    let append = || {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let len = file.metadata()?.len();
        file.write_all_at(&sha256(&file, len)?, len)?;
        file.sync_all()
    };
    append().map_err(FileError::at(path))
}

/// Changes to a bucket in a copy.
#[derive(Default)]
pub struct BucketEdit {
    /// Whether the original content of the bucket is dropped.
    pub(crate) clears: bool,
    pub(crate) deletes: BTreeSet<Bytes>,
    pub(crate) puts: BTreeMap<Bytes, Bytes>,
}

impl BucketEdit {
    pub fn put(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> BucketEdit {
        self.puts.insert(key.into(), value.into());
        self
    }
}

pub(crate) struct FileSink {
    file: File,
    at: u64,
    buffer: Vec<u8>,
}

impl FileSink {
    fn flush(&mut self) -> Result<(), BoltError> {
        let written = self.file.write_all_at(&self.buffer, self.at);
        self.at += self.buffer.len() as u64;
        self.buffer.clear();
        written.map_err(|error| BoltError::Sink(error.to_string()))
    }
}

impl PageSink for FileSink {
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), BoltError> {
        if offset != self.at + self.buffer.len() as u64 || self.buffer.len() >= WRITE_BYTES {
            self.flush()?;
            self.at = offset;
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }
}

/// Copies `from` with the changes, and syncs the copy. An existing file `to` is overwritten.
///
/// # Errors
/// The disk is full, or the database is damaged.
pub fn copy(
    from: &BoltReader<DatabaseFile>,
    to: &Path,
    mut edits: BTreeMap<&str, BucketEdit>,
) -> Result<(), DatabaseError> {
    write_file(to, from.page_bytes().clamp(1024, 1 << 16), from.txid().max(1), |writer| {
        for (name, bucket) in from.buckets()? {
            let edit = std::str::from_utf8(&name).ok().and_then(|name| edits.remove(name));
            let BucketEdit { clears, deletes, mut puts } = edit.unwrap_or_default();
            writer.bucket(&name)?;

            let mut failed = None;
            if !clears {
                from.scan(&bucket, &[], &mut |key, value| {
                    let mut write = || -> Result<(), BoltError> {
                        while let Some(first) =
                            puts.first_entry().filter(|entry| entry.key() <= key)
                        {
                            let (new, value) = first.remove_entry();
                            writer.put(&new, &value)?;
                            if new == key {
                                return Ok(());
                            }
                        }
                        if deletes.contains(key) {
                            return Ok(());
                        }
                        writer.put(key, value)
                    };
                    match write() {
                        Ok(()) => ControlFlow::Continue(()),
                        Err(error) => {
                            failed = Some(error);
                            ControlFlow::Break(())
                        }
                    }
                })?;
            }
            if let Some(error) = failed {
                return Err(error);
            }

            for (key, value) in puts {
                writer.put(&key, &value)?;
            }
        }

        for (name, edit) in std::mem::take(&mut edits) {
            writer.bucket(name.as_bytes())?;
            for (key, value) in edit.puts {
                writer.put(&key, &value)?;
            }
        }
        Ok(())
    })
}

/// Writes a new database with the buckets that `fill` adds.
pub(crate) fn create(
    to: &Path,
    fill: impl FnOnce(&mut BoltWriter<FileSink>) -> Result<(), BoltError>,
) -> Result<(), DatabaseError> {
    write_file(to, PAGE_BYTES, 1, fill)
}

fn write_file(
    to: &Path,
    page_bytes: u32,
    txid: u64,
    fill: impl FnOnce(&mut BoltWriter<FileSink>) -> Result<(), BoltError>,
) -> Result<(), DatabaseError> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(to)
        .map_err(FileError::at(to))?;

    let mut writer =
        BoltWriter::new(FileSink { file, at: 0, buffer: Vec::new() }, page_bytes, txid);
    let failed = |source| DatabaseError::Format { path: to.to_owned(), source };
    fill(&mut writer).map_err(failed)?;

    let (mut sink, length) = writer.finish().map_err(failed)?;
    sink.flush().map_err(failed)?;
    sink.file.set_len(length).and_then(|()| sink.file.sync_all()).map_err(FileError::at(to))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(path: &Path, bucket: &str) -> Vec<(Bytes, Bytes)> {
        let db = Database::from_file(path).unwrap();
        let bucket = db.reader.bucket(bucket.as_bytes()).unwrap().unwrap();
        let mut rows = Vec::new();
        db.reader
            .scan(&bucket, &[], &mut |key, value| {
                rows.push((key.clone(), value.clone()));
                ControlFlow::Continue(())
            })
            .unwrap();
        rows
    }

    #[test]
    fn copy_applies_edits_and_keeps_other_keys() {
        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("a");
        let second = dir.path().join("b");
        let mut writer = BoltWriter::new(Vec::new(), 4096, 7);
        for bucket in ["members", "meta"] {
            writer.bucket(bucket.as_bytes()).unwrap();
            for key in ["a", "c", "e"] {
                writer.put(key.as_bytes(), bucket.as_bytes()).unwrap();
            }
        }
        std::fs::write(&first, writer.finish().unwrap().0).unwrap();
        let edits = BTreeMap::from([
            ("members", BucketEdit { clears: true, ..BucketEdit::default() }.put("x", "y")),
            (
                "meta",
                BucketEdit { deletes: BTreeSet::from(["a".into()]), ..BucketEdit::default() }
                    .put("b", "new")
                    .put("c", "other")
                    .put("f", "last"),
            ),
            ("more", BucketEdit::default().put("k", "v")),
        ]);
        copy(&Database::from_file(&first).unwrap().reader, &second, edits).unwrap();
        let pairs = |pairs: &[(&'static str, &'static str)]| -> Vec<(Bytes, Bytes)> {
            pairs.iter().map(|(k, v)| (Bytes::from(*k), Bytes::from(*v))).collect()
        };
        assert_eq!(rows(&second, "members"), pairs(&[("x", "y")]));
        let meta = [("b", "new"), ("c", "other"), ("e", "meta"), ("f", "last")];
        assert_eq!(rows(&second, "meta"), pairs(&meta));
        assert_eq!(rows(&second, "more"), pairs(&[("k", "v")]));
    }
}
