//! Verification of whole files while their owner keeps running.
//!
//! The owner describes a file as a [`ScrubTarget`], which any thread can verify through any reader.
//! The file may be replaced or removed meanwhile. So an error counts only if a target that was made
//! afterwards fails, too.

use std::fmt;

use crate::disk::{DiskError, DiskRead, FileName};
use crate::identity::{self, Identity};
use crate::revlog::{FileCheck, RevLogError, RevisionLog};
use crate::snap_file::{self, SnapError};
use crate::wal::{self, SegmentEnd, Wal, WalError, WalMark};

/// A file, and what it must contain.
#[derive(Clone)]
pub struct ScrubTarget {
    file: FileName,
    check: Check,
}

#[derive(Clone)]
enum Check {
    Wal(SegmentEnd),
    RevisionLog(FileCheck),
    Snap,
    Identity,
}

/// Why a file fails verification.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScrubError {
    /// The file does not have the bytes that were written.
    Corrupt {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The file could not be read.
    Disk(DiskError),
}

impl ScrubError {
    /// Whether the file is damaged or gone. Otherwise it could not be checked.
    pub fn is_damage(&self) -> bool {
        match self {
            ScrubError::Corrupt { .. } | ScrubError::Disk(DiskError::NotFound { .. }) => true,
            ScrubError::Disk(error) => error.is_media_error(),
        }
    }
}

impl fmt::Display for ScrubError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScrubError::Corrupt { file, offset, what } => {
                write!(f, "{file}: corrupt at byte {offset}: {what}")
            }
            ScrubError::Disk(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ScrubError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            ScrubError::Disk(error) => Some(error),
            ScrubError::Corrupt { .. } => None,
        }
    }
}

impl From<DiskError> for ScrubError {
    fn from(error: DiskError) -> ScrubError {
        ScrubError::Disk(error)
    }
}

impl From<RevLogError> for ScrubError {
    fn from(error: RevLogError) -> ScrubError {
        match error {
            RevLogError::Disk(error) => error.into(),
            RevLogError::Corrupt { file, offset, what } => {
                ScrubError::Corrupt { file, offset, what }
            }
            RevLogError::Missing { file } => DiskError::NotFound { file }.into(),
        }
    }
}

impl ScrubTarget {
    /// The segments of a WAL, as far as they hold the records up to `synced`.
    pub fn for_wal(wal: &Wal, synced: WalMark) -> impl Iterator<Item = ScrubTarget> {
        wal.synced_segments(synced).map(|(file, end)| ScrubTarget { file, check: Check::Wal(end) })
    }

    /// The files of a revision log that are not being replaced. Holding the target of the active
    /// segment makes the next append copy its slots, so callers should not keep more than they use.
    pub fn for_revision_log(log: &RevisionLog) -> impl Iterator<Item = ScrubTarget> {
        let checks = log.file_checks().into_iter();
        checks.map(|(file, check)| ScrubTarget { file, check: Check::RevisionLog(check) })
    }

    /// A Raft snapshot file.
    pub fn for_snap_file(file: FileName) -> ScrubTarget {
        ScrubTarget { file, check: Check::Snap }
    }

    /// The identity file of the revision log in `dir`.
    pub fn for_identity(dir: &FileName) -> ScrubTarget {
        ScrubTarget { file: dir.join(identity::FILE), check: Check::Identity }
    }

    /// The file to verify.
    pub fn file(&self) -> &FileName {
        &self.file
    }

    /// Whether the file is a WAL segment.
    pub fn is_wal(&self) -> bool {
        matches!(self.check, Check::Wal(_))
    }

    /// Reads the whole file and checks it.
    pub fn verify(&self, disk: &dyn DiskRead) -> Result<(), ScrubError> {
        let file = &self.file;
        let corrupt = |offset, what| ScrubError::Corrupt { file: file.clone(), offset, what };
        let len = disk.len(file)?.ok_or_else(|| DiskError::NotFound { file: file.clone() })?;

        match &self.check {
            Check::Wal(end) => wal::verify_segment(disk, file, end).map_err(|error| match error {
                WalError::Disk(error) => error.into(),
                WalError::Corrupt { offset, what, .. } => corrupt(offset, what),
                _ => corrupt(0, "unreadable segment"),
            }),
            Check::RevisionLog(check) => Ok(check.verify(disk, file)?),
            Check::Snap => {
                let body = disk.read_at(file, 0, usize::try_from(len).unwrap_or(usize::MAX))?;
                snap_file::decode(file, &body).map(drop).map_err(|error| match error {
                    SnapError::Disk(error) => error.into(),
                    SnapError::Corrupt { what, .. } => corrupt(0, what),
                })
            }
            Check::Identity => match Identity::read(disk, &file.parent())? {
                Some(_) => Ok(()),
                None => Err(corrupt(0, "checksum mismatch")),
            },
        }
    }

    /// Checks only the live revisions of the file, which are all that its owner does not have in
    /// memory. If they are intact, the owner can write the file again.
    pub fn verify_live_revisions(&self, disk: &dyn DiskRead) -> Result<(), ScrubError> {
        match &self.check {
            Check::RevisionLog(check) => Ok(check.verify_live_revisions(disk, &self.file)?),
            Check::Wal(_) | Check::Snap | Check::Identity => Ok(()),
        }
    }
}
