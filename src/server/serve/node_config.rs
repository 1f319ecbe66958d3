//! Derives the node's configuration from the member's.

use norn_node::{Config, Limits, WatchLimits, effective_quota};

use crate::config::MemberConfig;
use crate::platform::runtime;
use crate::platform::runtime::time::{self, Instant};

/// The most memory that one watch stream holds. etcd shares an event among its stalled streams, and
/// Norn copies it, so with a larger limit stalled streams would cost more than in etcd.
const WATCH_STREAM_BYTES_MAX: usize = 48 << 20;
/// The last segment cannot be collected, and a copy counts beside its source. So a segment must be
/// a small part of the quota. The default quota has this many segments of the full size.
const SEGMENTS_PER_QUOTA_MIN: u64 = 32;
/// Smaller segments would cost more syncs and open files than the space is worth.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// Builds the node's configuration, except for [`Config::start`] and its bootstrap check.
pub(super) fn node_config(config: &MemberConfig, started: Instant) -> Config {
    let zero = time::unix().saturating_sub(started.elapsed());
    let first_url = config.advertise_peer_urls.first().map_or("", |url| url.as_str());
    let defaults = Config::new(&config.name, first_url);

    let budget = config.memory_budget_bytes();
    // Writes wait or are rejected at this limit, so it is above what the budget admits.
    let entry_bytes_max = budget.max(config.request_bytes_max.saturating_mul(4)) as u64;

    // A negative quota is no limit.
    let quota = u64::try_from(effective_quota(config.quota_bytes)).unwrap_or(u64::MAX);
    let segment_bytes_max = (quota / SEGMENTS_PER_QUOTA_MIN).max(SEGMENT_BYTES_MIN);

    runtime::adjust_config(Config {
        force_new_cluster: config.force_new_cluster,
        peer_urls: config.advertise_peer_urls.clone(),
        client_urls: config.advertise_client_urls.clone(),
        tick_ms: config.tick_ms,
        election_ticks: config.election_ticks,
        tick_advance: config.tick_advance,
        pre_vote: config.pre_vote,
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        quota_bytes: config.quota_bytes,
        request_bytes_max: config.request_bytes_max,
        txn_ops_max: config.txn_ops_max,
        snapshot_count: config.snapshot_count,
        catch_up_entries: config.catch_up_entries,
        // Trim the log at least once per `--snapshot-count` entries, as etcd does.
        memory_entries: defaults.memory_entries.min(config.snapshot_count),
        wals_max: config.wals_max,
        snapshots_max: config.snapshots_max,
        revlog_segment_bytes: defaults.revlog_segment_bytes.min(segment_bytes_max),
        auto_compaction: config.auto_compaction,
        compact_records: config.compact_records,
        compact_pause_ms: config.compact_pause_ms,
        watch_progress_interval_ms: config.watch_progress_interval_ms,
        // What writes leave behind in memory must not outgrow a small budget.
        limits: Limits {
            log_bytes: defaults.limits.log_bytes.min(budget / 4),
            unwritten_bytes: defaults.limits.unwritten_bytes.min(budget / 4),
            unapplied_bytes: defaults.limits.unapplied_bytes.min(entry_bytes_max),
            uncommitted_bytes: defaults.limits.uncommitted_bytes.min(entry_bytes_max),
            ..defaults.limits
        },
        watch_limits: WatchLimits {
            // All streams together then hold at most a quarter of the budget.
            bytes_in_flight: WATCH_STREAM_BYTES_MAX.min(budget / 12),
            // A catch-up step gets only a small share of the budget, because it holds several
            // copies of its events while encoding them.
            catch_up_bytes: defaults.watch_limits.catch_up_bytes.min(budget / 64),
            ..defaults.watch_limits
        },
        lease_checkpoint: config.lease_checkpoint,
        auth_token_ttl_ms: config.auth_token_ttl_ms,
        downgrade_check_ms: config.downgrade_check_ms,
        seed: runtime::seed(),
        unix_ms_at_zero: u64::try_from(zero.as_millis()).unwrap_or(0),
        ..defaults
    })
}
