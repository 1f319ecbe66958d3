//! The revision log: what Norn keeps instead of a bbolt backend.
//!
//! Revisions are appended in order, in batches that also carry the changes of the small tables and
//! the applied index they bring the state to. Nothing is synced per request: raft's WAL gives
//! durability, and everything after the last durable checkpoint can be replayed from it.
//!
//! # Files
//!
//! | name | what it is | written |
//! |---|---|---|
//! | `<first>-<last>-<generation>.seg` | segment: the records of segments first..=last | appended to (generation 0); temporary file + rename (others) |
//! | `<first>-<last>-<generation>.<version>.live` | the live records of a segment, with their offsets | incrementally, synced before anything refers to it |
//! | `checkpoint` | where the log was durable, the tables, the list of segments | temporary file + rename |
//! | `index-<main>.idx` | the caller's index image at a revision | temporary file + rename |
//! | `identity` | see [`crate::identity`] | in place, by the caller |
//! | `*.tmp` | unfinished; removed when the log is opened | |
//!
//! Numbers in names are hexadecimal. Numbers in files are little endian.
//!
//! ## Segment
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `NORNREV1` |
//! | 8 | 8 | first segment number |
//! | 16 | 8 | last segment number |
//! | 24 | 4 | generation: 0 as appended (batches follow), else collected (revision records follow) |
//! | 28 | 4 | chain value before the first batch; in segment 0 and in collected ones, the log's salt |
//! | 32 | 4 | CRC-32C of bytes 0..32 |
//! | 36 | 4 | zero |
//!
//! ## Batch
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | body length n |
//! | 4 | 4 | chain: CRC-32C of bytes 0..4 and 8..32+n, continued from the chain of the batch before |
//! | 8 | 8 | applied index |
//! | 16 | 8 | term |
//! | 24 | 4 | number of revision records |
//! | 28 | 4 | number of table records |
//! | 32 | n | revision records, then table records |
//!
//! ## Revision record
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of bytes 4..24+n |
//! | 4 | 4 | bits 0..30 value length n, bit 31 tombstone |
//! | 8 | 8 | main |
//! | 16 | 8 | sub |
//! | 24 | n | value |
//!
//! ## Table record
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | table |
//! | 1 | 1 | 1: put, 0: removed |
//! | 2 | 2 | zero |
//! | 4 | 4 | key length k |
//! | 8 | 4 | value length v |
//! | 12 | k + v | key, value |
//!
//! ## Sealed file (`.live`, `checkpoint`, `.idx`)
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `NORNLIV1`, `NORNCKP1` or `NORNIDX1` |
//! | 8 | 8 | body length n |
//! | 16 | 4 | CRC-32C of the body |
//! | 20 | 4 | CRC-32C of bytes 0..20 |
//! | 24 | n | body |
//!
//! Body of `.live`: u64 first, u64 last, u32 generation, u32 version, u64 covered (the bytes of the
//! segment that it describes), u32 chain there (of a collected segment: the salt, or 0), u32 count;
//! then per live record, in order, u32 main (high half), u32 main (low half), u32 sub, u32 offset,
//! u32 length with tombstone in bit 31.
//!
//! Body of `checkpoint`: u64 applied index, u64 term, i64 last main, i64 last sub, u64 dead-record
//! count, u64 segment and u64 offset of the position, u32 chain there, u32 segments, u32 table
//! records, u32 salt; per segment u64 first, u64 last, u32 generation, u32 version of its `.live`
//! (all ones: none), u64 live records, i64 main and i64 sub of the last revision before it; then
//! the table records.
//!
//! Body of `.idx`: i64 main, u64 dead-record count (the salt xored into its high half), then the
//! caller's bytes.
//!
//! # Why recovery is correct
//!
//! 1. The checkpoint is renamed into place after everything that it lists is synced, including
//!    directory entries. So any error before its position is corruption: it is reported with file
//!    and offset, and never truncated.
//! 2. After that position, recovery accepts the longest chain of complete batches. The chained CRC
//!    covers every byte of all earlier batches, across segments, so a batch after a hole, or one
//!    left over from before a truncation, does not continue it. Recovery thus yields a prefix of
//!    the appended batches, and the applied index says which.
//! 3. Dead marks become durable atomically: all that existed when a checkpoint was taken, or none
//!    since the previous one. Otherwise an index rebuilt by scanning could see an inconsistent key
//!    history. So a `.live` file is valid only in the version that the checkpoint names, and GC
//!    touches only segments whose dead marks are all durable, and aborts on a new one.
//! 4. A collected segment has the same live records as the ones that it replaces, so a crash may
//!    leave the old ones, the new one or both: the highest generation wins. It is renamed into
//!    place after it and its `.live` file (version 0) are synced.
//! 5. An index image is used only if the log reaches its revision. If the checkpoint has the same
//!    dead-record count, the image is exact. If it has a higher one, the image also has revisions
//!    that have died since, which its reader must drop. With a lower one, the image is discarded.
//!
//! The log is deterministic: the same calls emit the same operations.

mod binding;
mod cache;
mod checkpoint;
mod checkpoint_state;
mod gc;
mod gc_run;
mod log;
mod record;
mod recover;
mod rows;
pub mod salvage;
mod sealed;
mod segment;
mod transfer;
mod verify;

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::disk::{DiskError, FileName};

pub use checkpoint::IndexWriter;
pub use log::{PinnedRevisions, ReadOutcome, RevisionLog};
pub use record::VALUE_BYTES_MAX;
pub use recover::{InspectedLog, is_own_file};
pub use rows::Rows;
pub use transfer::{
    LoadedBatch, ReceiverHost, ResendBuffer, SegmentEncoder, SegmentLayout, SegmentList,
    SegmentLoader, TransferId, TransferPosition, TransferRefusal, receive_segments,
};
pub(crate) use verify::FileCheck;

/// What a read does if its bytes are not in the page cache.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnMiss {
    Block,
    /// The read returns `None`, and the disk prefetches the bytes.
    Prefetch,
}

/// The small tables: etcd's buckets other than `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Table {
    /// Store metadata, such as the compacted revision.
    Meta = 0,
    /// Leases.
    Lease = 1,
    /// Active alarms.
    Alarm = 2,
    /// The cluster version and downgrade state.
    Cluster = 3,
    /// Members.
    Members = 4,
    /// IDs of removed members.
    MembersRemoved = 5,
    /// Whether authentication is enabled, and its revision.
    Auth = 6,
    /// Users.
    AuthUsers = 7,
    /// Roles.
    AuthRoles = 8,
}

impl Table {
    /// All tables, indexed by their discriminant.
    pub const ALL: [Table; 9] = [
        Table::Meta,
        Table::Lease,
        Table::Alarm,
        Table::Cluster,
        Table::Members,
        Table::MembersRemoved,
        Table::Auth,
        Table::AuthUsers,
        Table::AuthRoles,
    ];

    /// Name of the bucket in etcd's backend.
    pub fn bucket(self) -> &'static str {
        match self {
            Table::Meta => "meta",
            Table::Lease => "lease",
            Table::Alarm => "alarm",
            Table::Cluster => "cluster",
            Table::Members => "members",
            Table::MembersRemoved => "members_removed",
            Table::Auth => "auth",
            Table::AuthUsers => "authUsers",
            Table::AuthRoles => "authRoles",
        }
    }

    fn parse(number: u8) -> Option<Table> {
        Table::ALL.get(usize::from(number)).copied()
    }
}

/// One revision; `value` is the encoded mvccpb.KeyValue, opaque here. `main` >= 0, `sub` in
/// `0..2^32`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionRecord {
    /// The main revision.
    pub main: i64,
    /// The sub revision.
    pub sub: i64,
    /// Whether the record is a delete.
    pub tombstone: bool,
    /// The encoded `KeyValue`, at most [`VALUE_BYTES_MAX`] long.
    pub value: Bytes,
}

/// One change of a table; `value: None` removes the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    /// The table to change.
    pub table: Table,
    /// The row's key.
    pub key: Bytes,
    /// The new value, or `None` to remove the row.
    pub value: Option<Bytes>,
}

/// Changes that take effect together: those of one or more raft entries, with the index they bring
/// the state to.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// Raft index of the last entry in the batch. It must not decrease.
    pub applied_index: u64,
    /// Raft term of that entry.
    pub term: u64,
    /// Revisions in ascending order, above every revision appended before.
    pub revisions: &'a [RevisionRecord],
    /// Changes of tables, applied in order.
    pub tables: &'a [TableRecord],
}

/// Size limits of a revision log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RevLogOptions {
    /// A segment takes no more batches once it has this length. At most 1 GiB.
    pub segment_bytes: u64,
    /// Limit of the block cache, in bytes.
    pub cache_bytes: usize,
}

impl Default for RevLogOptions {
    /// Segments and cache of 64 MiB each: a sealed segment is rewritten in well under a second, and
    /// 64 segments are a full default quota.
    fn default() -> RevLogOptions {
        RevLogOptions { segment_bytes: 64 << 20, cache_bytes: 64 << 20 }
    }
}

/// State of the log as it was found when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Index of the last raft entry that the recovered log has applied; 0 in an empty log. The
    /// replay of the WAL resumes after that entry.
    pub applied_index: u64,
    /// Term of the entry at `applied_index`.
    pub term: u64,
    /// Main part of the last revision ever appended; 0 when there was none.
    pub last_main: i64,
    /// Applied index of the durable checkpoint.
    pub checkpoint_index: u64,
    /// Newest usable index image: (main, bytes as given to its [`IndexWriter`]). Bring it up to
    /// date by scanning from (main + 1, 0). Without one, rebuild the index by scanning from (0, 0).
    pub index_image: Option<(i64, Bytes)>,
    /// Error of an index image that could not be read. It costs a longer scan and nothing else.
    pub index_damage: Option<RevLogError>,
    /// The torn tail that was truncated, if any. This is normal after a power loss.
    pub truncation: Option<TornTail>,
}

/// The torn tail that recovery truncates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The segment that is truncated.
    pub file: FileName,
    /// Its new length.
    pub offset: u64,
    /// Bytes of this file that were dropped; later files were dropped whole.
    pub bytes: u64,
}

/// Identifies an append. IDs ascend. Pass the newest completed one to
/// [`RevisionLog::mark_written`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AppendId(pub u64);

/// Identifies a checkpoint in flight.
#[must_use]
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointTicket(u64);

/// Identifies a GC step in flight.
#[must_use]
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcTicket(u64);

/// The result of [`RevisionLog::collect_garbage`].
#[derive(Debug, PartialEq, Eq)]
pub enum GcProgress {
    /// There is nothing worth collecting. Dead records count only once a checkpoint has made their
    /// marks durable.
    Idle,
    /// A step was emitted. When its operations complete, call [`RevisionLog::complete_gc_step`],
    /// then `collect_garbage` again.
    Step(GcTicket),
    /// The previous step has not been acknowledged.
    Waiting,
}

/// Why the log cannot be opened or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevLogError {
    /// A disk operation failed.
    Disk(DiskError),
    /// The bytes in the file are not those that were written.
    Corrupt {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// A file that the checkpoint lists is missing.
    Missing {
        /// The file.
        file: FileName,
    },
}

// The messages name no remedy: unlike a WAL, a store can usually be rebuilt.
impl fmt::Display for RevLogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RevLogError::Disk(error) => error.fmt(f),
            RevLogError::Corrupt { file, offset, what } => {
                write!(f, "{file}: corrupt at byte {offset}: {what}")
            }
            RevLogError::Missing { file } => write!(f, "{file}: missing"),
        }
    }
}

impl std::error::Error for RevLogError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            RevLogError::Disk(error) => Some(error),
            _ => None,
        }
    }
}

impl RevLogError {
    /// Whether data is corrupt or lost, as opposed to merely inaccessible, for example because of
    /// permissions.
    pub fn is_damage(&self) -> bool {
        match self {
            RevLogError::Corrupt { .. }
            | RevLogError::Missing { .. }
            | RevLogError::Disk(DiskError::NotFound { .. }) => true,
            RevLogError::Disk(error) => error.is_media_error(),
        }
    }
}

impl From<DiskError> for RevLogError {
    fn from(error: DiskError) -> RevLogError {
        RevLogError::Disk(error)
    }
}
