//! The disk interface: everything that the core needs from a disk, expressed as data.
//!
//! Changes to files are [`DiskOp`]s, submitted in a [`DiskBatch`]. The completion comes back later
//! as an input of the node, so the core never blocks on a write. Reads are small and synchronous.
//! The server uses real files. The simulator uses this crate's `MemDisk`, which injects crashes,
//! torn writes, bit flips, full disks and delays from a seed. The suite in `contract.rs` specifies
//! each operation, and every implementation passes it.
//!
//! Order: batches of one [`DiskQueue`] run one after the other, the operations of a batch in their
//! order. The two queues do not wait for each other, so a long sync of the revision log does not
//! hold up the WAL.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use bytes::Bytes;

/// A path relative to the root of the disk (the data directory), with `/` as separator and no `.`
/// or `..` parts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileName(Arc<str>);

impl FileName {
    /// Wraps a relative path. It is not validated.
    pub fn new(path: impl AsRef<str>) -> FileName {
        FileName(Arc::from(path.as_ref()))
    }

    /// The path as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The part after the last `/`.
    pub fn base(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or(&self.0)
    }

    /// The entry `name` of this directory.
    pub fn join(&self, name: &str) -> FileName {
        if self.0.is_empty() {
            FileName::new(name)
        } else {
            FileName::new(format!("{self}/{name}"))
        }
    }

    /// The directory that holds this file. Empty: the root.
    pub fn parent(&self) -> FileName {
        FileName::new(self.as_str().rsplit_once('/').map_or("", |(parent, _)| parent))
    }

    /// Whether the name is that of a temporary file. The next start removes such a file, so its
    /// contents need never reach the disk.
    pub fn is_temporary(&self) -> bool {
        self.base().starts_with("tmp-")
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// One change to the disk. Nothing is durable before a later [`DiskOp::Sync`] of the file (data and
/// length) and, for names, a [`DiskOp::SyncDir`] of the directory have succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskOp {
    /// Makes a directory and its parents; an existing one is fine.
    MakeDir {
        /// The directory.
        dir: FileName,
    },
    /// Makes an empty file, or truncates an existing one to nothing.
    Create {
        /// The file.
        file: FileName,
    },
    /// Writes at an offset of an existing file; the file grows when needed, a gap reads as zeros.
    Write {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// The bytes to write.
        data: Bytes,
    },
    /// Writes `len` zero bytes, so that a later write and sync there need no allocation.
    Zero {
        /// The file.
        file: FileName,
        /// The position in the file, in bytes.
        offset: u64,
        /// The length in bytes.
        len: u64,
    },
    /// Truncates the file, or extends it with zeros.
    SetLen {
        /// The file.
        file: FileName,
        /// The length in bytes.
        len: u64,
    },
    /// Preallocates the file to at least `len` bytes, like `fallocate`. This is fast because
    /// nothing is written, and a later write there cannot run out of space. Such a write still
    /// costs more than an overwrite, because the file system must convert unwritten extents.
    Reserve {
        /// The file.
        file: FileName,
        /// The length in bytes.
        len: u64,
    },
    /// Makes the file's bytes and length durable (fdatasync).
    Sync {
        /// The file.
        file: FileName,
    },
    /// Renames a file or directory. Atomically replaces an existing file or an empty directory. A
    /// missing source is not an error if the target exists, so that a resubmitted rename is
    /// idempotent. On an overlay file system, a directory that this process has not created may be
    /// moved file by file, so a crash can leave a part under each name.
    Rename {
        /// The old name.
        from: FileName,
        /// The new name.
        to: FileName,
    },
    /// Removes a file, or a directory that is empty; an absent one is fine.
    Remove {
        /// The file, or the empty directory.
        file: FileName,
    },
    /// Makes names created, renamed or removed in the directory durable.
    SyncDir {
        /// The directory.
        dir: FileName,
    },
    /// Closes the file. No more writes will come, so the implementation may drop its handle.
    Close {
        /// The file.
        file: FileName,
    },
}

impl DiskOp {
    /// The file that the operation is about. `None` for operations on a directory or on two names.
    pub fn file(&self) -> Option<&FileName> {
        match self {
            DiskOp::Create { file }
            | DiskOp::Write { file, .. }
            | DiskOp::Zero { file, .. }
            | DiskOp::SetLen { file, .. }
            | DiskOp::Reserve { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Remove { file }
            | DiskOp::Close { file } => Some(file),
            DiskOp::MakeDir { .. } | DiskOp::Rename { .. } | DiskOp::SyncDir { .. } => None,
        }
    }

    /// Length of the data that the operation carries.
    pub fn data_len(&self) -> usize {
        match self {
            DiskOp::Write { data, .. } => data.len(),
            _ => 0,
        }
    }
}

/// The two independent queues for batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskQueue {
    /// WAL appends: a client waits for each of them.
    Log,
    /// Revision log, snapshots, preallocation, purge: no client waits for them, or not for long.
    Bulk,
}

/// Identifies a submitted batch; chosen by the submitter, unique for the life of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchId(pub u64);

/// Operations submitted together and completed together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskBatch {
    /// Returned in the batch's [`Completion`].
    pub id: BatchId,
    /// The queue that runs the batch.
    pub queue: DiskQueue,
    /// The operations, run in order.
    pub ops: Vec<DiskOp>,
}

/// The result of a batch. On `Err`, the first `ran` operations took effect and the next one may
/// have in part. All later batches in the same queue fail too, because they depend on it. After
/// `NoSpace`, exactly the operations that did not run may be resubmitted, in order: a rename must
/// happen only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// The batch's ID.
    pub id: BatchId,
    /// Number of operations that took effect.
    pub ran: usize,
    /// The error that stopped the batch, if any.
    pub result: Result<(), DiskError>,
}

/// Error of the disk, with the file that it concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskError {
    /// The disk or quota is full. This is the only recoverable error.
    NoSpace {
        /// The file.
        file: FileName,
    },
    /// The file or directory does not exist.
    NotFound {
        /// The file.
        file: FileName,
    },
    /// Another process holds the data directory.
    Locked {
        /// The file.
        file: FileName,
    },
    /// Any other error that the system reported.
    Io {
        /// The file.
        file: FileName,
        /// The operation that failed.
        #[serde(deserialize_with = "norn_words::leak_str")]
        action: norn_words::StaticStr,
        /// The operating system's error message.
        reason: String,
    },
    /// An earlier sync or write failed. Nothing is attempted any more, because the state after a
    /// failed sync is unknown.
    Latched,
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskError::NoSpace { file } => write!(f, "{file}: no space left on device"),
            DiskError::NotFound { file } => write!(f, "{file}: no such file or directory"),
            DiskError::Locked { file } => write!(f, "{file}: locked by another process"),
            DiskError::Io { file, action, reason } => write!(f, "{action} {file}: {reason}"),
            DiskError::Latched => f.write_str("disk stopped after an earlier failure"),
        }
    }
}

impl std::error::Error for DiskError {}

impl DiskError {
    /// Whether a file was opened and its bytes could not be read. That is a fault of the medium,
    /// unlike wrong permissions or too many open files.
    pub fn is_media_error(&self) -> bool {
        matches!(self, DiskError::Io { action: "read", .. })
    }
}

/// Synchronous reads, allowed concurrently with submitted writes. A read sees all of a completed
/// batch, and any part of one in flight.
pub trait DiskRead {
    /// Names (not paths) of the entries of a directory, in byte order; an absent directory has
    /// none.
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError>;
    /// Length in bytes, `None` when the file is absent.
    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError>;
    /// Up to `len` bytes from `offset`; fewer only at the end of the file.
    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError>;
    /// Like [`read_at`](Self::read_at), but `None` if the read would block on the device. The bytes
    /// are then prefetched, so that a later call succeeds. They must never change afterwards. The
    /// default implementation blocks.
    fn try_read_at(
        &self,
        file: &FileName,
        offset: u64,
        len: usize,
    ) -> Result<Option<Bytes>, DiskError> {
        self.read_at(file, offset, len).map(Some)
    }
}

/// Implements [`DiskRead`] for a type by delegating to one of its fields.
#[macro_export]
macro_rules! reads_through {
    ($disk:ty, $field:ident) => {
        impl $crate::DiskRead for $disk {
            fn list(&self, dir: &$crate::FileName) -> Result<Vec<String>, $crate::DiskError> {
                $crate::DiskRead::list(&self.$field, dir)
            }

            fn len(&self, file: &$crate::FileName) -> Result<Option<u64>, $crate::DiskError> {
                $crate::DiskRead::len(&self.$field, file)
            }

            fn read_at(
                &self,
                file: &$crate::FileName,
                offset: u64,
                len: usize,
            ) -> Result<$crate::disk::Bytes, $crate::DiskError> {
                $crate::DiskRead::read_at(&self.$field, file, offset, len)
            }

            fn try_read_at(
                &self,
                file: &$crate::FileName,
                offset: u64,
                len: usize,
            ) -> Result<Option<$crate::disk::Bytes>, $crate::DiskError> {
                $crate::DiskRead::try_read_at(&self.$field, file, offset, len)
            }
        }
    };
}

/// A shared handle for reads from any disk.
///
/// It hides the type of the disk, so that the code which keeps a handle is compiled only once.
#[derive(Clone)]
pub struct DiskReader {
    disk: Arc<dyn DiskRead + Send + Sync>,
}

impl DiskReader {
    /// Wraps a disk's own handle for reads.
    pub fn new(disk: impl DiskRead + Send + Sync + 'static) -> DiskReader {
        DiskReader { disk: Arc::new(disk) }
    }
}

impl DiskRead for DiskReader {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        self.disk.len(file)
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.disk.read_at(file, offset, len)
    }

    fn try_read_at(
        &self,
        file: &FileName,
        offset: u64,
        len: usize,
    ) -> Result<Option<Bytes>, DiskError> {
        self.disk.try_read_at(file, offset, len)
    }
}

/// Writes. [`Disk::execute`] blocks, and is for startup and shutdown; a running node only submits
/// batches.
pub trait Disk: DiskRead {
    /// Runs one operation now. Must not be mixed with submitted batches that have not completed.
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError>;
    /// Queues a batch; never blocks.
    fn submit(&mut self, batch: DiskBatch);
    /// The next completion, if there is one.
    fn poll(&mut self) -> Option<Completion>;
}
