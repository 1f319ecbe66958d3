//! Node configuration. The program that parses the flags validates it; the node does not.

pub(crate) mod layout;
pub(crate) mod limits;

use norn_storage::FileName;
use norn_storage::revlog::RevLogOptions;
use serde::{Deserialize, Serialize};

use crate::config::limits::Limits;
use crate::members::Member;
use crate::watch::limits::WatchLimits;
use crate::watch::watchers::Watchers;

/// Tick interval of an offline member: so long that no election timeout and no lease expires.
const OFFLINE_TICK_MS: u64 = 1 << 40;
/// Minimum lease TTL of an offline member, in seconds, as with the default election timeout. A
/// minimum derived from the member's own timeout would be stored, and would last for centuries.
const OFFLINE_LEASE_TTL_MIN: i64 = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    pub name: String,
    /// Directories of the WAL, the snapshot files and the revision log, relative to the root of the
    /// disk.
    pub wal_dir: FileName,
    pub snap_dir: FileName,
    pub rev_dir: FileName,
    pub start: Start,
    /// Whether an initial member ignores another initial member's messages until that one has
    /// confirmed that this member is new ([`crate::NodeInput::BootstrapConfirmed`]).
    pub bootstrap_check: bool,
    /// Whether a restart removes all other members, after permanent quorum loss.
    pub force_new_cluster: bool,
    /// URLs at which other members reach this one. Used if the log does not know them.
    pub peer_urls: Vec<String>,
    /// Client URLs. They are published to the cluster at every start.
    pub client_urls: Vec<String>,
    /// Milliseconds between heartbeats: one tick.
    pub tick_ms: u64,
    pub election_ticks: u32,
    /// Whether a new node fast-forwards the ticks before its first election.
    pub tick_advance: bool,
    pub pre_vote: bool,
    pub strict_reconfig_check: bool,
    pub learners_max: usize,
    /// Limit on the size of the database. 0 means 2 GiB, and a negative value means no limit.
    pub quota_bytes: i64,
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    /// Maximum payload bytes of the entries in one message to a member.
    pub message_bytes_max: u64,
    /// Applied entries between two checkpoints. The interval is longer if checkpoints would come
    /// too often, or would cost more than they save.
    pub snapshot_count: u64,
    /// Shortest time between two checkpoints. A busy server may take them sooner: after ten times
    /// `snapshot_count` entries, or after 64 MiB.
    pub checkpoint_interval_ms: u64,
    /// Entries kept in memory for slow followers.
    pub catch_up_entries: u64,
    /// Applied entries between two compactions of the log in memory.
    pub memory_entries: u64,
    pub wals_max: usize,
    pub snapshots_max: usize,
    pub wal_segment_bytes: u64,
    /// Number of chunks in which the next WAL segment is preallocated.
    pub wal_spare_pieces: u64,
    pub revlog_segment_bytes: u64,
    pub cache_bytes: usize,
    /// Minimum number of bytes appended to the revision log before a new index image is written. A
    /// restart reads that many in a tenth of a second.
    pub image_debt_bytes: u64,
    /// Maximum bytes of an index image, or of a checkpoint's `.live` files, encoded per turn: a
    /// fraction of a millisecond of work.
    pub image_step_bytes: usize,
    pub auto_compaction: AutoCompaction,
    /// Approximate number of records per compaction step. A thousand take two milliseconds if keys
    /// have long histories.
    pub compact_records: usize,
    /// Pause between compaction steps while clients are active. Without it, compaction would take
    /// half of the thread's time.
    pub compact_pause_ms: u64,
    /// Pause between steps of an index image or garbage collection. The steps of a snapshot pause
    /// for a part of it, depending on the load.
    pub work_pause_ms: u64,
    pub watch_progress_interval_ms: u64,
    pub watch_limits: WatchLimits,
    pub limits: Limits,
    pub lease_checkpoint: bool,
    /// TTL of a simple token, counted from its last use.
    pub auth_token_ttl_ms: u64,
    /// Interval at which the leader checks whether a downgrade is complete. With `None`, a
    /// downgrade stays enabled until it is canceled.
    pub downgrade_check_ms: Option<u64>,
    /// Seed of everything random in the node, and of request ids, which must not repeat after a
    /// restart. It must be different at each start.
    pub seed: u64,
    /// Wall clock at [`crate::Time`] 0, in milliseconds since 1970: for ids only.
    pub unix_ms_at_zero: u64,
}

/// How a member starts when it has no WAL yet. Later starts ignore it, unless the first one did not
/// get past bootstrap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Start {
    /// Bootstraps a cluster of these members. This member is the one with its name.
    New { members: Vec<Member>, token: String },
    /// Joins a cluster that already counts this node as a member.
    Join { cluster_id: u64, member_id: u64, members: Vec<Member> },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutoCompaction {
    #[default]
    Off,
    /// Keeps this many milliseconds of history.
    Periodic { retention_ms: u64 },
    /// Keeps this many revisions.
    Revision { retention: i64 },
}

impl Config {
    /// etcd's defaults, for a cluster of one.
    pub fn new(name: &str, peer_url: &str) -> Config {
        let token = "etcd-cluster".to_owned();
        let member = Member::new(name, vec![peer_url.to_owned()], &token, None);
        Config {
            name: name.to_owned(),
            wal_dir: FileName::new("member/wal"),
            snap_dir: FileName::new("member/snap"),
            rev_dir: FileName::new("member/rev"),
            start: Start::New { members: vec![member], token },
            bootstrap_check: false,
            force_new_cluster: false,
            peer_urls: vec![peer_url.to_owned()],
            client_urls: vec!["http://localhost:2379".to_owned()],
            tick_ms: 100,
            election_ticks: 10,
            tick_advance: true,
            pre_vote: true,
            strict_reconfig_check: true,
            learners_max: 1,
            quota_bytes: 0,
            request_bytes_max: 1_572_864,
            txn_ops_max: 128,
            message_bytes_max: 64 << 10,
            snapshot_count: 10_000,
            checkpoint_interval_ms: 1_000,
            catch_up_entries: 5_000,
            memory_entries: 100,
            wals_max: 5,
            snapshots_max: 5,
            wal_segment_bytes: 64_000_000,
            wal_spare_pieces: 64,
            revlog_segment_bytes: 64 << 20,
            cache_bytes: 64 << 20,
            image_debt_bytes: 32 << 20,
            image_step_bytes: 64 << 10,
            auto_compaction: AutoCompaction::Off,
            compact_records: 1_000,
            compact_pause_ms: 10,
            work_pause_ms: 5,
            watch_progress_interval_ms: 600_000,
            watch_limits: WatchLimits::default(),
            limits: Limits::default(),
            lease_checkpoint: false,
            auth_token_ttl_ms: 300_000,
            downgrade_check_ms: Some(5_000),
            seed: 1,
            unix_ms_at_zero: 0,
        }
    }

    /// Settings for a tool that opens a member without clients, peers and a clock.
    pub fn offline() -> Config {
        Config {
            tick_ms: OFFLINE_TICK_MS,
            tick_advance: false,
            work_pause_ms: 0,
            compact_pause_ms: 0,
            // The WAL has the member's identity. This name and URL are never stored.
            ..Config::new("offline", "http://localhost:2380")
        }
    }

    /// Whether these are the settings of [`Config::offline`], which must not be persisted.
    pub(crate) fn is_offline(&self) -> bool {
        self.tick_ms == OFFLINE_TICK_MS
    }

    pub fn election_ms(&self) -> u64 {
        self.tick_ms * u64::from(self.election_ticks)
    }

    /// Timeout of a proposal or a ReadIndex round.
    pub fn request_timeout_ms(&self) -> u64 {
        self.limits.request_ms + 2 * self.election_ms()
    }

    /// Shortest lease, in seconds: one and a half election timeouts, rounded up.
    pub fn lease_ttl_min(&self) -> i64 {
        if self.is_offline() {
            return OFFLINE_LEASE_TTL_MIN;
        }

        let ticks = u64::from(self.election_ticks) * 3 / 2;
        (ticks * self.tick_ms).div_ceil(1000).cast_signed()
    }

    pub(crate) fn revlog_options(&self) -> RevLogOptions {
        RevLogOptions { segment_bytes: self.revlog_segment_bytes, cache_bytes: self.cache_bytes }
    }

    /// Salt of a revision log that is created now: the seed, folded to 32 bits, and never 0.
    pub(crate) fn revlog_salt(&self) -> u32 {
        ((self.seed ^ self.seed >> 32) as u32).max(1)
    }

    /// Maximum payload bytes in flight to one member. One message must fit.
    pub(crate) fn inflight_bytes(&self) -> u64 {
        self.limits.inflight_bytes.max(self.message_bytes_max)
    }

    /// An empty set of watchers.
    pub(crate) fn watchers(&self) -> Watchers {
        let fragment_bytes = self.request_bytes_max + (512 << 10);
        Watchers::new(fragment_bytes, self.watch_progress_interval_ms, self.watch_limits)
    }

    /// The database quota in bytes. `None` if there is no limit.
    pub fn quota(&self) -> Option<u64> {
        u64::try_from(effective_quota(self.quota_bytes)).ok()
    }
}

/// The effective quota in bytes for a value of `--quota-backend-bytes`. Negative means no limit.
pub fn effective_quota(quota_bytes: i64) -> i64 {
    match quota_bytes {
        0 => 2 << 30,
        bytes => bytes,
    }
}
