//! The settings of a follower, and the state that it reports.

use std::time::Duration;

use crate::point::Timestamp;

const HOUR: Duration = Duration::from_secs(3600);

/// The settings of a [`Follower`](super::Follower).
#[derive(Clone, Debug)]
pub struct FollowOptions {
    /// The minimum time between two segments that are not full. It bounds the loss in a disaster.
    pub interval: Duration,
    /// The maximum age of the newest snapshot.
    pub snapshot_interval: Duration,
    /// The time between two recorded hashes. Each makes a member read all its data.
    pub hash_interval: Duration,
    /// The time within which a change of members, users or roles causes a snapshot.
    pub metadata_interval: Duration,
    /// How far back a restore must be possible.
    pub retention: Duration,
    /// The size from which a segment is full. A revision is never split, and may exceed it.
    pub segment_bytes: usize,
    /// The size of unsaved changes at which the follower closes its watch.
    pub buffer_bytes: usize,
    /// The size of a snapshot's chunks.
    pub chunk_bytes: usize,
    /// A snapshot is taken when the changes outweigh both the last one and this size, so that
    /// neither a replay nor the uploads of a small database dominate.
    pub replay_bytes_min: u64,
    /// Whether a snapshot is taken even if the store has a recent one, which may be corrupt.
    pub starts_with_snapshot: bool,
    /// The time between two checks of the store, and between two passes of merging. A merged
    /// segment is kept this long, so all instances with one target need the same value.
    pub check_interval: Duration,
    /// The maximum time between two segments. Without changes, an empty one shows that the backup
    /// is still current. By default, an idle cluster causes no writes.
    pub heartbeat_interval: Duration,
}

impl Default for FollowOptions {
    fn default() -> FollowOptions {
        FollowOptions {
            interval: Duration::from_secs(1),
            snapshot_interval: 24 * HOUR,
            hash_interval: HOUR,
            metadata_interval: Duration::from_secs(300),
            retention: 7 * 24 * HOUR,
            segment_bytes: 8 << 20,
            buffer_bytes: 64 << 20,
            chunk_bytes: 4 << 20,
            replay_bytes_min: 256 << 20,
            starts_with_snapshot: false,
            check_interval: Duration::from_secs(60),
            heartbeat_interval: Duration::MAX,
        }
    }
}

/// The state of a [`Follower`](super::Follower), and its counters since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerStatus {
    /// Whether another instance writes the log.
    pub is_standby: bool,
    /// The timeline that is being followed. 0: none yet.
    pub timeline: u32,
    /// The last revision in the store.
    pub revision: i64,
    /// The store has every revision that was committed before this time.
    pub confirmed: Timestamp,
    /// The time of the snapshot from which the end of the log can be restored.
    pub snapshot: Option<Timestamp>,
    /// The size of the changes that wait for the store.
    pub buffered_bytes: u64,
    /// Segments written.
    pub segments: u64,
    /// Snapshots written.
    pub snapshots: u64,
    /// Bytes written, after compression.
    pub uploaded_bytes: u64,
    /// Gaps begun.
    pub gaps: u64,
    /// Objects that retention deleted.
    pub deleted_objects: u64,
    /// Failed requests to the cluster, and broken watches.
    pub cluster_failures: u64,
    /// Failed operations of the store or of temporary files.
    pub store_failures: u64,
    /// Retention passes that failed.
    pub retention_failures: u64,
    /// Whether the last [check](crate::Archive::check) of the store succeeded, and no gap has begun
    /// since.
    pub is_restorable: bool,
    /// The reason why the last check failed.
    pub problem: Option<String>,
    /// Jumps of the wall clock, also across a restart.
    pub clock_jumps: u64,
    /// Packs of segments written.
    pub packs: u64,
}
