//! Helpers for salvaging the WAL and the revision log: reading files with unreadable sectors, and
//! describing damage.

use std::fmt;

use bytes::Bytes;

use crate::disk::{DiskError, DiskRead, FileName};

/// Longest file that is read. Offsets in a segment have 32 bits, so no longer file is a segment.
const FILE_BYTES_MAX: u64 = u32::MAX as u64;
/// Bytes per read, and per retry after a failed read. Reads fail in units of a page.
const CHUNK_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 4096;

/// A file, or a part of one, that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The affected file or directory.
    pub file: FileName,
    /// Where the damage begins. `None`: the whole file is affected.
    pub offset: Option<u64>,
    /// A description for the operator.
    pub what: String,
}

impl Damage {
    /// Damage that affects a whole file.
    pub fn whole_file(file: &FileName, what: impl fmt::Display) -> Damage {
        Damage { file: file.clone(), offset: None, what: what.to_string() }
    }

    pub(crate) fn at(file: &FileName, offset: usize, what: impl fmt::Display) -> Damage {
        Damage { offset: Some(offset as u64), ..Damage::whole_file(file, what) }
    }
}

/// Reads a whole file. Pages that cannot be read become zeros, which no checksum accepts. `None`:
/// the file is missing or unusable. All failures are added to `damage`.
pub(crate) fn read_file(
    disk: &dyn DiskRead,
    file: &FileName,
    damage: &mut Vec<Damage>,
) -> Option<Bytes> {
    let len = match disk.len(file) {
        Ok(Some(len)) if len <= FILE_BYTES_MAX => Ok(len as usize),
        Ok(Some(_)) => Err("too long to be a segment".to_owned()),
        Ok(None) => Err("missing".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let len = match len {
        Ok(len) => len,
        Err(what) => {
            damage.push(Damage::whole_file(file, what));
            return None;
        }
    };

    let mut bytes = vec![0; len];
    let read = |at: usize, into: &mut [u8]| -> Result<(), DiskError> {
        let data = disk.read_at(file, at as u64, into.len())?;
        into[..data.len()].copy_from_slice(&data);
        Ok(())
    };

    let mut was_readable = true;
    for (at, chunk) in (0..).step_by(CHUNK_BYTES).zip(bytes.chunks_mut(CHUNK_BYTES)) {
        if read(at, chunk).is_ok() {
            was_readable = true;
            continue;
        }

        // The chunk is retried page by page. Each run of unreadable pages is reported once.
        for (at, page) in (at..).step_by(PAGE_BYTES).zip(chunk.chunks_mut(PAGE_BYTES)) {
            let result = read(at, page);
            if was_readable && let Err(error) = &result {
                damage.push(Damage::at(file, at, error));
            }
            was_readable = result.is_ok();
        }
    }
    Some(bytes.into())
}

/// The names in a directory. A failure is added to `damage`.
pub(crate) fn list(disk: &dyn DiskRead, dir: &FileName, damage: &mut Vec<Damage>) -> Vec<String> {
    match disk.list(dir) {
        Ok(names) => names,
        Err(error) => {
            damage.push(Damage::whole_file(dir, error));
            Vec::new()
        }
    }
}
