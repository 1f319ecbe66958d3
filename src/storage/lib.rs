//! On-disk formats on top of the [`Disk`] trait: the WAL, snapshot files, the revision log and
//! bbolt files.
//!
//! This crate has no clock, thread or real file of its own. Opening and scanning use
//! [`Disk::execute`] and [`DiskRead`]. At run time it only *produces* [`DiskOp`]s: the host submits
//! them and reports their completion.
//!
//! ```
//! use norn_storage::wal::{Save, Wal, WalOptions, WalPosition, UnencodedEntry};
//! use norn_storage::{Disk, FileName, MemDisk};
//!
//! // For real files, use `norn_files::LayeredDisk::plain`.
//! let mut disk = MemDisk::new();
//! let dir = FileName::new("wal");
//! let options = WalOptions { segment_bytes: 4096, spare_pieces: 1 };
//! let mut wal = Wal::create(&mut disk, dir.clone(), "my log".into(), options)?;
//!
//! // An append only lists operations. The entry is durable once they have run.
//! let payload = "hello".into();
//! let mut ops = Vec::new();
//! let entry = UnencodedEntry::new(0, 1, 1, &payload);
//! wal.append_unencoded(&Save { sync: true, ..Save::default() }, [entry], &mut ops);
//! for op in &ops {
//!     disk.execute(op)?;
//! }
//!
//! // A power loss, whose seed decides what happens to unsynced bytes.
//! disk.crash(7);
//! let (_wal, replay) = Wal::open(&mut disk, dir, WalPosition::default(), options)?;
//! assert!(replay.entries[0].data.ends_with(b"hello"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | module | what it keeps | format |
//! |---|---|---|
//! | [`disk`] | the disk interface | |
//! | [`mem_disk`] | an in-memory disk with fault injection | |
//! | [`wal`] | raft's log | etcd's, byte for byte |
//! | [`snap_file`] | `<term>-<index>.snap` | etcd's, byte for byte |
//! | [`revlog`] | revisions and small tables, instead of a bbolt backend | our own |
//! | [`bbolt`] | import and export of etcd's `db` file | bbolt's, version 2 |
//! | [`identity`] | which WAL a revision log belongs to | our own |
//! | [`placeholder`] | what earlier versions kept in place of etcd's `db` | text |
//! | [`quarantine`] | damaged and replaced files | as they were |
//! | [`scrub`] | checks of whole files | |
//!
//! # Resubmission
//!
//! [`DiskError::NoSpace`] is the only recoverable failure. Every list of operations that this crate
//! emits is idempotent: it may then be resubmitted unchanged, in the same order, with everything
//! that was queued after it. Any other failure is fatal.

#![warn(missing_docs)]

#[doc(hidden)]
pub mod bbolt;
#[cfg(any(test, feature = "contract"))]
pub mod contract;
pub mod disk;
mod gather;
#[doc(hidden)]
pub mod identity;
pub mod mem_disk;
#[doc(hidden)]
pub mod placeholder;
#[doc(hidden)]
pub mod quarantine;
#[doc(hidden)]
pub mod revlog;
mod rewrite_unsynced;
#[doc(hidden)]
pub mod salvage;
#[doc(hidden)]
pub mod scrub;
#[doc(hidden)]
pub mod snap_file;
pub mod wal;
mod wire;

pub use disk::{
    BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead, DiskReader,
    FileName,
};
pub use mem_disk::{MemDisk, MisdirectedWrite};

/// Advice for the operator when a member cannot access its files.
#[doc(hidden)]
pub const ACCESS_REMEDY: &str = "Check that the disk is mounted and works, and that the user of this process owns the whole data \
     directory (chown -R)";

/// Advice for the operator when a member's data is unusable, and nothing is known about its peers.
/// The server replaces it with advice that fits its mode and what they report.
///
/// Restoring an older copy of the data directory is unsafe: it lacks the votes and acknowledgements
/// that the member has sent since.
pub const REMEDY: &str = "if the other members have a quorum, move this member's files aside, and \
     start it. Unless it has the state auto or join, first remove this member from the cluster and \
     add it again (nornctl member replace). Without such a quorum, keep the files, and pass them \
     and your backup to nornutl recover";
