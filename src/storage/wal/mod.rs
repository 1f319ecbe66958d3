//! Raft's log on disk, in etcd's format: segments that etcd's own tools read, and that etcd can
//! take over.
//!
//! # Files
//!
//! `<dir>/<sequence>-<index>.wal`, both 16 hex digits; sequences are consecutive, `index` is the
//! first raft index that may be in the file. `<n>.tmp` is the next segment, which is being
//! prepared, or a purged one that will become it. `*.broken` is a copy that a repair has kept.
//!
//! # Frame (8-byte aligned)
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | little endian: bits 0..56 length `n` of the record, bits 56..59 padding `p`, bit 63 set iff `p != 0`; all zero: end |
//! | 8 | n | record |
//! | 8 + n | p | zeros, up to the next multiple of 8 |
//!
//! # Record (protobuf walpb.Record)
//!
//! | # | field | |
//! |---|---|---|
//! | 1 | type | 1 metadata, 2 entry, 3 state, 4 crc, 5 snapshot |
//! | 2 | crc | CRC-32C of all data bytes so far, over all files; of a crc record: carried over from the file before |
//! | 3 | data | absent in crc records |
//!
//! A file begins with crc, metadata and (after a cut) state.
//!
//! # Why acknowledged records are recovered
//!
//! 1. Nothing is acknowledged before a sync of the tail has completed, and replay stops at the
//!    first frame that the sync did not cover. Segments are new or zeroed before use, so unsynced
//!    sectors are zero: a torn record either has a sector of zeros (etcd's rule), or ends in zeros
//!    with nothing after it (a short write).
//! 2. Every file but the last was fully synced before the next one was renamed into place, so any
//!    error in it is corruption, never a torn tail. The next file was synced before that rename.
//! 3. Opening syncs the tail and the directory: data that a killed process left in the page cache
//!    must not vanish after we have acted on it. After a failed sync, Linux marks pages clean that
//!    are not on disk, and the next sync skips them. So opening first rewrites what the last sync
//!    may have missed.
//! 4. A purged segment may be recycled as a spare. It is durably renamed before it is modified, and
//!    fully zeroed and synced before a cut can use it. The next open removes files with the
//!    intermediate name. So replay never sees its old records, whose checksums are valid.
//! 5. The tail is zeroed after the last record before the first append, so that leftovers of a torn
//!    write are never read as the successor of a new record.
//! 6. A synced sector that reads as zeros looks like the end of the log, or like a torn record. The
//!    records after it reveal the difference (`hole.rs`), and so does a [`WalMark`] kept outside
//!    the WAL.

mod cursor;
mod frame;
mod hole;
mod inspect;
mod log;
pub mod salvage;
mod scan;
mod segment;
mod synced;
mod term_check;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::REMEDY;
use crate::disk::{DiskError, FileName};

pub use cursor::{WalCursor, WalRead};
pub use frame::RecordKind;
pub use inspect::InspectedWal;
pub use log::Wal;
pub use scan::Record;
pub(crate) use scan::{SegmentEnd, verify_segment};
pub use synced::SyncedWal;

/// Segment size and preallocation of a WAL.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WalOptions {
    /// A segment is cut once this many bytes are written to it.
    pub segment_bytes: u64,
    /// Number of steps in which the spare segment is zeroed while the tail fills.
    pub spare_pieces: u64,
}

impl Default for WalOptions {
    /// etcd's segment size of 64,000,000 bytes. Zeroing that at once would block the log's syncs
    /// for a third of a second, so it is done in steps.
    fn default() -> WalOptions {
        WalOptions { segment_bytes: 64_000_000, spare_pieces: 64 }
    }
}

/// Position at which reading starts: the snapshot that the state machine has. (0, 0) is the
/// beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalPosition {
    /// The snapshot's index.
    pub index: u64,
    /// The snapshot's term.
    pub term: u64,
}

/// Identifies a record, and through its running checksum everything before it. A WAL that lacks a
/// record which was once synced is damaged, or is an older copy, or is another WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalMark {
    pub(crate) sequence: u64,
    /// Offset of the record's frame in its segment.
    pub(crate) offset: u64,
    pub(crate) crc: u32,
}

impl fmt::Display for WalMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {} of segment {:016x}", self.offset, self.sequence)
    }
}

/// raftpb.HardState.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalHardState {
    /// The current term.
    pub term: u64,
    /// The member voted for in that term, or 0.
    pub vote: u64,
    /// The commit index.
    pub commit: u64,
}

/// An entry; `data` is the whole encoded raftpb.Entry, written as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalEntry {
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
    /// The encoded `raftpb.Entry`.
    pub data: Bytes,
}

/// An entry that [`Wal::append_unencoded`] encodes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct UnencodedEntry<'a> {
    /// The number of its `raftpb.EntryType`.
    pub kind: u8,
    /// The entry's term.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
    /// The application's data.
    pub payload: &'a Bytes,
}

impl UnencodedEntry<'_> {
    /// Creates an entry from its fields.
    pub fn new(kind: u8, term: u64, index: u64, payload: &Bytes) -> UnencodedEntry<'_> {
        UnencodedEntry { kind, term, index, payload }
    }
}

/// walpb.Snapshot; `conf_state` is an encoded raftpb.ConfState.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalSnapshot {
    /// Index of the snapshot's last entry.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The encoded membership.
    pub conf_state: Bytes,
}

/// One append. Its parts are written in the order snapshot, entries, state.
#[derive(Clone, Debug, Default)]
pub struct Save<'a> {
    /// The entries to append. They replace any at the same or a higher index.
    pub entries: &'a [WalEntry],
    /// The state, if it has changed.
    pub state: Option<WalHardState>,
    /// A snapshot marker to record.
    pub snapshot: Option<WalSnapshot>,
    /// Must be true for entries, a changed term or vote, and snapshots; a commit-only change needs
    /// no sync. A start relies on this to tell a torn write from damage.
    pub sync: bool,
}

/// Contents of the WAL as they were found when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The metadata record's contents.
    pub metadata: Bytes,
    /// The last hard state written, if any.
    pub state: Option<WalHardState>,
    /// Entries after the start position: contiguous, later writes have replaced earlier ones.
    pub entries: Vec<WalEntry>,
    /// Whether the snapshot record of the start position was there.
    pub snapshot_found: bool,
    /// The torn tail that was cut off, if any: normal after a power loss. In read-only mode nothing
    /// was changed, and `copy` names no file.
    pub repaired: Option<Repair>,
}

/// A torn tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The segment with the torn tail.
    pub file: FileName,
    /// End of the last whole record.
    pub offset: u64,
    /// Copy of the file as it was. The name is empty if the copy did not fit.
    pub copy: FileName,
    /// Why the record counts as torn.
    pub reason: &'static str,
}

/// Why a WAL cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WalError {
    /// A disk operation failed.
    Disk(DiskError),
    /// No segment covers the start position.
    NotFound {
        /// The directory.
        dir: FileName,
        /// The index of the start position.
        index: u64,
    },
    /// `create` was called for a directory that has segments.
    Exists {
        /// The directory.
        dir: FileName,
    },
    /// Sequences are not consecutive.
    Gap {
        /// The directory.
        dir: FileName,
        /// The sequence number before the gap.
        before: u64,
        /// The sequence number after the gap.
        after: u64,
    },
    /// The bytes at `offset` are corrupt, and not a torn tail.
    Corrupt {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// An entry does not follow the one before it.
    EntryGap {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// The index that should follow.
        expected: u64,
        /// The index of the entry.
        found: u64,
    },
    /// The snapshot record of the start position has another term.
    SnapshotMismatch {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// The term of the start position.
        expected: u64,
        /// The term in the record.
        found: u64,
    },
}

impl fmt::Display for WalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WalError::Disk(error) => error.fmt(f),
            WalError::NotFound { dir, index } => {
                write!(f, "{dir}: no WAL file begins at or before index {index}; {REMEDY}")
            }
            WalError::Exists { dir } => {
                write!(f, "{dir}: there is a WAL already; start with it, or remove the directory")
            }
            WalError::Gap { dir, before, after } => {
                write!(
                    f,
                    "{dir}: WAL files between {before:016x} and {after:016x} are missing; {REMEDY}"
                )
            }
            WalError::Corrupt { file, offset, what } => {
                write!(f, "{file}: corrupt at byte {offset}: {what}; {REMEDY}")
            }
            WalError::EntryGap { file, offset, expected, found } => write!(
                f,
                "{file}: entry {found} at byte {offset} where {expected} or lower was due; {REMEDY}"
            ),
            WalError::SnapshotMismatch { file, offset, expected, found } => write!(
                f,
                "{file}: snapshot record at byte {offset} has term {found}, the snapshot has {expected}; {REMEDY}"
            ),
        }
    }
}

impl std::error::Error for WalError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            WalError::Disk(error) => Some(error),
            _ => None,
        }
    }
}

impl From<DiskError> for WalError {
    fn from(error: DiskError) -> WalError {
        WalError::Disk(error)
    }
}
