//! The parameters of a replica.

use norn_raft::{Config, ConfigError, NodeId};
use norn_storage::wal::WalOptions;

/// A leader drops proposals beyond this many uncommitted bytes, so that it does not fill its memory
/// while it has no quorum.
const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// Bytes of entries that a leader sends to one follower without an acknowledgement.
const INFLIGHT_BYTES_MAX: u64 = 16 << 20;

/// The parameters of a [`Replica`](crate::Replica).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// This member's ID.
    pub id: NodeId,
    /// The voters with which the group began. Every member gets the same list at every start,
    /// including members that join later and are not in the list.
    pub initial_voters: Vec<NodeId>,
    /// A random number that is new at every start. It varies the election timeout, and
    /// distinguishes this start's reads from those of earlier starts.
    pub seed: u64,
    /// The number of entries between two snapshots. Half as many stay in memory after a snapshot,
    /// for slow followers. A large state is saved only once the entries have half its size.
    pub snapshot_entries: u64,
    /// The size of the pieces in which a snapshot is sent.
    pub snapshot_chunk_bytes: u64,
    /// The size of the WAL's segments.
    pub wal: WalOptions,
}

impl Options {
    /// A snapshot every 10,000 entries, sent in pieces of 256 KiB, and segments of 4 MB.
    pub fn new(id: NodeId, initial_voters: Vec<NodeId>, seed: u64) -> Options {
        Options {
            id,
            initial_voters,
            seed,
            snapshot_entries: 10_000,
            snapshot_chunk_bytes: 256 << 10,
            wal: WalOptions { segment_bytes: 4_000_000, spare_pieces: 4 },
        }
    }

    pub(crate) fn raft_config(&self) -> Result<Config, ConfigError> {
        let config = Config {
            async_storage_writes: true,
            step_down_on_removal: true,
            uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            ..Config::new(self.id, self.seed)
        };

        config.validate()?;
        Ok(config)
    }
}
