//! Limits on what a node holds before it refuses, waits or forgets.
//!
//! Everything that grows with the requests of clients and members has a limit, here or in the
//! configuration. `Node::holdings` lists these limits with the present amounts, and the simulator
//! compares them after every turn.

/// Limits on what is held for others. They are not flags, because only simulations have a use for
/// other values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Proposals kept while no leader is known. Further ones are refused as overload. 16 k of them
    /// come in a few seconds of a busy server, which is how long an election takes.
    pub held_proposals: usize,
    /// Entries that may be committed and not applied before proposals are refused, as in etcd.
    pub apply_gap: u64,
    /// Bytes of applied changes that are not on the disk of the revision log yet. Beyond this limit
    /// nothing more is applied. It is the memory that a slow or full disk costs.
    pub unwritten_bytes: usize,
    /// Payload bytes that are committed and not applied. From this limit on a member drops further
    /// entries, as if the network had lost them. That does not last for ever: only the disk is
    /// behind, and committed entries are applied.
    pub unapplied_bytes: u64,
    /// Payload bytes that a leader holds uncommitted before it refuses proposals. etcd has no such
    /// limit. Here it is memory for several seconds of a busy server whose quorum is unreachable.
    pub uncommitted_bytes: u64,
    /// Messages with entries on their way to one member, as in etcd.
    pub inflight_messages: usize,
    /// Payload bytes of these messages. One message may always be on its way. etcd has no such
    /// limit. Here it is what a member that comes back may not have acknowledged yet: 40 MB/s over
    /// a round trip of 200 ms.
    pub inflight_bytes: u64,
    /// Payload bytes after which a member is sent nothing more in the same turn: half a millisecond
    /// of work.
    pub turn_bytes: u64,
    /// Milliseconds that a request may take beside two election timeouts, as in etcd.
    pub request_ms: u64,
    /// Rounds of reads that wait for the leader's quorum. Members ask for one at a time and ask
    /// again.
    pub reads: usize,
    /// Bytes of applied entries kept in memory for members that are behind. A member that needs
    /// older entries is sent a snapshot. Until it has caught up from there, the limit is the size of
    /// the database if that is more.
    pub log_bytes: usize,
    /// Size of the database from which on an export is synced as it is written. A smaller export
    /// stays in the page cache until it is sent, and the log has the disk to itself. A larger one
    /// would be written by the system at a moment of its own choice, all at once.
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

norn_words::fields! { Limits {
    held_proposals, apply_gap, unwritten_bytes, unapplied_bytes, uncommitted_bytes,
    inflight_messages, inflight_bytes, turn_bytes, request_ms, reads, log_bytes,
    export_unsynced_bytes,
} }
