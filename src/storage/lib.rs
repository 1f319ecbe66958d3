//! Bytes on disk behind the Disk port: WAL, snapshot files, revision log, bbolt files.
//!
//! This crate never waits, and knows no clock, no thread and no real file. Opening and scanning go
//! through [`Disk::execute`] and [`DiskRead`]. What runs afterwards only *produces* [`DiskOp`]s:
//! the host submits them, and reports when they have completed.
//!
//! | module | what it keeps | format |
//! |---|---|---|
//! | [`disk`] | the port | |
//! | [`mem_disk`] | a disk that crashes, tears, flips, fills and delays | |
//! | [`wal`] | raft's log | etcd's, byte for byte |
//! | [`snap_file`] | `<term>-<index>.snap` | etcd's, byte for byte |
//! | [`revlog`] | revisions and small tables, instead of a bbolt backend | our own |
//! | [`bbolt`] | import and export of etcd's `db` file | bbolt's, version 2 |
//! | [`identity`] | which WAL a revision log belongs to | our own |
//! | [`placeholder`] | the file that keeps etcd out of the directory | text |
//! | [`quarantine`] | damaged and replaced files | as they were |
//! | [`scrub`] | checks of whole files | |
//!
//! # Resubmission
//!
//! [`DiskError::NoSpace`] is the only failure that can be survived. Every list of operations this
//! crate emits may then be submitted again, unchanged and in the same order, together with
//! everything that was queued behind it: operations that took place the first time are harmless the
//! second time. Any other failure is final.

pub mod bbolt;
#[cfg(any(test, feature = "contract"))]
pub mod contract;
pub mod disk;
pub mod identity;
pub mod mem_disk;
pub mod placeholder;
pub mod quarantine;
pub mod revlog;
pub mod salvage;
pub mod scrub;
pub mod snap_file;
pub mod wal;
mod wire;
mod write_again;

pub use disk::{
    BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, DiskRead, FileName,
};
pub use mem_disk::{MemDisk, Stray};

/// Advice for the operator of a member whose files are out of reach.
pub const ACCESS_REMEDY: &str = "Check that the disk is mounted and works, and that the user of this process owns the whole data \
     directory (chown -R)";

/// Advice for the operator of a member whose data cannot be used. An older copy of the data
/// directory would be no remedy: it lacks what the member has promised to the others since.
pub const REMEDY: &str = "remove this member from the cluster and add it again (nornctl member replace), and start it with an empty data \
     directory (and --wal-dir) and --initial-cluster-state=existing. Without a quorum of other members, restore a snapshot (nornutl snapshot restore), \
     or recover what is readable (nornutl salvage)";
