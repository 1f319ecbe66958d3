//! Limits on what a node buffers before it rejects, waits or drops.
//!
//! Everything that grows with requests from clients and peers has a limit, here or in the
//! configuration. `Node::resource_usage` lists these limits with the current amounts, and the
//! simulator checks them after every turn.

use serde::{Deserialize, Serialize};

/// Limits on what is buffered for clients and peers. They are not flags, because only simulations
/// need other values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Proposals queued while no leader is known. Further ones are rejected as overload. A busy
    /// server receives 16 k in the few seconds that an election takes.
    pub held_proposals: usize,
    /// Entries that may be committed and not applied before proposals are refused, as in etcd.
    pub apply_gap: u64,
    /// Bytes of applied changes not yet written to the revision log. Applying pauses above this
    /// limit, which bounds the memory that a slow or full disk costs.
    pub unwritten_bytes: usize,
    /// Payload bytes that are committed but not applied. At this limit a member drops further
    /// entries, as if the network had lost them. This is temporary: committed entries are applied
    /// as the disk catches up.
    pub unapplied_bytes: u64,
    /// Uncommitted payload bytes at which proposals wait on a leader. etcd has no such limit. It
    /// covers several seconds of a busy server whose quorum is unreachable.
    pub uncommitted_bytes: u64,
    /// Append messages in flight to one member, as in etcd.
    pub inflight_messages: usize,
    /// Payload bytes of those messages. One message may always be in flight. etcd has no such
    /// limit. It allows a member that is catching up 40 MB/s at a round-trip time of 200 ms.
    pub inflight_bytes: u64,
    /// Payload bytes after which a member is sent nothing more in the same turn: half a millisecond
    /// of work.
    pub turn_bytes: u64,
    /// Request timeout in milliseconds, in addition to two election timeouts, as in etcd.
    pub request_ms: u64,
    /// ReadIndex rounds that wait for the leader's quorum. Members request one at a time and retry.
    pub reads: usize,
    /// Bytes of applied entries kept in memory for lagging members. A member that needs older
    /// entries is served from the WAL, or is sent a snapshot.
    pub log_bytes: usize,
    /// Database size from which an export is synced as it is written. A smaller export stays in the
    /// page cache until it is sent, leaving the disk to the WAL. The kernel would write a larger
    /// one back all at once, at an arbitrary time.
    pub export_unsynced_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            held_proposals: 16_384,
            apply_gap: 5_000,
            unwritten_bytes: 256 << 20,
            unapplied_bytes: 256 << 20,
            uncommitted_bytes: 512 << 20,
            inflight_messages: 512,
            inflight_bytes: 8 << 20,
            turn_bytes: 256 << 10,
            request_ms: 5_000,
            reads: 65_536,
            log_bytes: 256 << 20,
            export_unsynced_bytes: 512 << 20,
        }
    }
}
