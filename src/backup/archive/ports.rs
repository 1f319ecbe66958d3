//! The interfaces through which the logic reaches the world. `nornbackup` implements them with real
//! connections and files, and the simulation with seeded ones.

use std::io;
use std::time::Duration;

use bytes::Bytes;
pub use futures_util::future::LocalBoxFuture;
use norn_proto::etcdserverpb as pb;

use crate::point::Timestamp;

/// The machine: clocks, randomness, temporary files and the log.
pub trait Host {
    /// The wall clock, which may jump.
    fn now(&self) -> Timestamp;
    /// A monotonic clock with an arbitrary origin.
    fn monotonic(&self) -> Duration;
    /// Completes after `duration` on the monotonic clock.
    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()>;
    /// Fills `bytes` from a cryptographically secure generator.
    fn random(&self, bytes: &mut [u8]);
    /// Creates an empty file that is deleted when it is dropped, or when the process dies.
    fn temporary_file(&self) -> io::Result<Box<dyn RandomAccessFile>>;
    /// Logs an event, with named details.
    fn log(&self, level: Level, message: &str, fields: &[(&str, &str)]);
    /// Reports that `done` of the `total` units of a long operation are complete.
    fn progress(&self, operation: &'static str, done: u64, total: u64);
}

/// The severity of a logged event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Normal operation.
    Info,
    /// A failure, or a loss of restorable history.
    Warning,
}

/// A local file. Its errors name it.
pub trait RandomAccessFile {
    /// Writes all of `bytes`, and extends the file if needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reads exactly `len` bytes.
    fn read_at(&self, offset: u64, len: usize) -> io::Result<Bytes>;
}

/// The result of an operation of an [`ObjectStore`].
pub type StoreFuture<'a, T> = LocalBoxFuture<'a, io::Result<T>>;

/// A directory or a bucket. An operation that failed may still take effect, also later.
///
/// Reads, listings and deletions are retried after an error of the kind `TimedOut` or
/// `Interrupted`. A store that knows that it is full reports `StorageFull`. An object whose reads
/// keep failing, while those of others succeed, is treated like a corrupt one.
pub trait ObjectStore {
    /// Creates an object atomically and durably. Returns `false` if the name is taken. The
    /// error is of the kind `Unsupported` if the store rejects that condition.
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> StoreFuture<'a, bool>;
    /// Writes an object, whether or not it exists. It replaces an unsupported `create`.
    fn overwrite<'a>(&'a self, _name: &'a str, _content: Bytes) -> StoreFuture<'a, ()> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
    /// Reads an object, but at most [`OBJECT_BYTES_MAX`](crate::format::OBJECT_BYTES_MAX) of it.
    /// `None`: it does not exist.
    fn read<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>>;
    /// Visits all names, in any order. Concurrent changes may be missed.
    fn list<'a>(&'a self, visit: &'a mut dyn FnMut(&str)) -> StoreFuture<'a, ()>;
    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()>;
}

/// Why a request to the cluster failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The requested revision is compacted.
    #[error("the revision is compacted")]
    Compacted,
    /// A put names a lease that does not exist.
    #[error("the lease has expired")]
    LeaseNotFound,
    /// The request exceeds the cluster's limit of bytes or of operations.
    #[error("{0}")]
    TooLarge(String),
    /// The cluster rejected the request, and a retry would not help.
    #[error("{0}")]
    Rejected(String),
    /// No member responded. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

/// The result of a request to the cluster.
pub type ClusterFuture<'a, T> = LocalBoxFuture<'a, Result<T, ClusterError>>;

/// The RPCs of etcd's API that a backup needs. Unary ones have a timeout.
pub trait Cluster {
    /// `KV.Range`.
    fn range(&self, request: pb::RangeRequest) -> ClusterFuture<'_, pb::RangeResponse>;
    /// `KV.Txn`.
    fn txn(&self, request: pb::TxnRequest) -> ClusterFuture<'_, pb::TxnResponse>;
    /// The TTL that a lease was granted with, in seconds. `None`: the lease has expired.
    fn granted_ttl(&self, lease: i64) -> ClusterFuture<'_, Option<i64>>;
    /// `Maintenance.Status`.
    fn status(&self) -> ClusterFuture<'_, pb::StatusResponse>;
    /// `Maintenance.HashKV`.
    fn hash_kv(&self, revision: i64) -> ClusterFuture<'_, pb::HashKvResponse>;
    /// `Auth.AuthStatus`.
    fn auth_status(&self) -> ClusterFuture<'_, pb::AuthStatusResponse>;
    /// `Cluster.MemberList`. Without it, a change of the members causes no snapshot.
    fn member_list(&self) -> ClusterFuture<'_, pb::MemberListResponse> {
        Box::pin(async { Ok(pb::MemberListResponse::default()) })
    }
    /// `Maintenance.Snapshot`.
    fn snapshot(&self) -> ClusterFuture<'_, Box<dyn SnapshotStream>>;
    /// Watches all keys from `start_revision` on, through one member that has a leader.
    fn watch(&self, start_revision: i64) -> Box<dyn WatchStream>;
    /// Sends later requests to another member, if there is one.
    fn switch_member(&self);
    /// If there are several endpoints: the name of each, and a client that uses only that one.
    fn endpoints(&self) -> &[(String, Box<dyn Cluster>)] {
        &[]
    }
}

/// A snapshot download.
pub trait SnapshotStream {
    /// The next bytes. `None`: the snapshot is complete.
    fn next(&mut self) -> ClusterFuture<'_, Option<Bytes>>;
}

/// A watch that ends with its connection. It must not resume by itself: the next connection may
/// reach a restored cluster, in which the same revisions are different changes.
pub trait WatchStream {
    /// The next response. Cancel safe.
    fn next(&mut self) -> ClusterFuture<'_, pb::WatchResponse>;
    /// Requests a progress notification, which the member may ignore.
    fn request_progress(&mut self);
}
