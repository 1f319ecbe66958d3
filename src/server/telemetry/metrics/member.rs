//! Metrics of the node.

use std::collections::BTreeMap;

use norn_node::{Counters, LEASE_TTL_BOUNDS, Node, PrefixUsage};
use norn_proto::etcdserverpb::AlarmType;

use crate::prometheus::{Histogram, MetricsPage};

/// Feature gates that etcd reports as enabled by default: the stable ones of this version.
const DEFAULT_ENABLED_GATES: &[&str] =
    &["FastLeaseKeepAlive", "NonBlockingDefrag", "TxnModeWriteWithSharedBuffer"];

/// `io_thread_ranges` counts the ranges served on I/O threads, which the node does not count.
pub(super) fn write(page: &mut MetricsPage, node: &Node, io_thread_ranges: u64) {
    let id = format!("{:x}", node.id());
    write_raft(page, node);
    write_identity(page, node, &id);
    write_store_counters(page, node, io_thread_ranges);
    write_store_gauges(page, node);
    write_leases(page, node.counters());
}

/// If `is_protected`, clients need credentials, so no label may show a part of a key.
pub(crate) fn write_key_limits(page: &mut MetricsPage, node: &Node, is_protected: bool) {
    page.counter(
        "norn_prefix_rejections_total",
        "Requests that were rejected for --max-keys-per-prefix.",
        node.key_limit_rejections(),
    );

    // The last limit of a pattern applies, and an earlier one would repeat its series.
    let in_force = node.key_limits();
    let limits: BTreeMap<&str, (u64, bool)> = (in_force.iter())
        .map(|(limit, may_match)| (limit.pattern(), (limit.keys_max(), *may_match)))
        .collect();
    if limits.is_empty() {
        return;
    }

    let mut family = page.gauges("norn_key_limit", "A limit of --max-keys-per-prefix.");
    for (pattern, (keys_max, _)) in &limits {
        family.sample(&[("pattern", pattern)], *keys_max as f64);
    }
    drop(family);

    let help = "Whether no key matches the pattern of that limit.";
    let mut family = page.gauges("norn_key_limit_unmatched", help);
    for (pattern, (_, may_match)) in &limits {
        family.sample(&[("pattern", pattern)], f64::from(!may_match));
    }
    drop(family);

    // A prefix is a part of keys, and anybody may read the metrics.
    let label = |prefix: &[u8]| {
        if is_protected {
            let limit = in_force.iter().rfind(|(limit, _)| limit.matches(prefix));
            limit.map_or("", |(limit, _)| limit.pattern()).to_owned()
        } else {
            String::from_utf8_lossy(prefix).into_owned()
        }
    };

    // Of the prefixes with one label, the fullest comes last and is kept.
    let mut all = node.prefix_usage();
    all.sort_by_key(|usage| usage.keys);
    let usage: BTreeMap<String, PrefixUsage> =
        all.into_iter().map(|usage| (label(&usage.prefix), usage)).collect();
    if usage.is_empty() {
        return;
    }

    let help = "Keys under a prefix that has reached half of its limit.";
    let mut family = page.gauges("norn_prefix_keys", help);
    for (prefix, usage) in &usage {
        family.sample(&[("prefix", prefix)], usage.keys as f64);
    }
    drop(family);

    let help = "The limit of that prefix, from --max-keys-per-prefix.";
    let mut family = page.gauges("norn_prefix_keys_max", help);
    for (prefix, usage) in &usage {
        family.sample(&[("prefix", prefix)], usage.keys_max as f64);
    }
}

fn write_raft(page: &mut MetricsPage, node: &Node) {
    let counters = node.counters();
    page.gauge(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        node.has_leader().into(),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        node.is_leader().into(),
    );
    page.gauge(
        "etcd_server_is_learner",
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        node.is_learner().into(),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.",
        counters.leader_changes,
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        node.raft().committed().0 as f64,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The total number of consensus proposals applied.",
        node.applied() as f64,
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals to commit.",
        node.proposals_pending() as f64,
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "The total number of failed proposals seen.",
        counters.proposals_failed,
    );
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "The total number of leader heartbeat send failures (likely overloaded from slow disk).",
        counters.heartbeats_late,
    );
    page.counter(
        "etcd_server_slow_read_indexes_total",
        "The total number of pending read indexes not in sync with leader's or timed out read \
         index requests.",
        counters.read_indexes_slow,
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "The total number of failed read indexes seen.",
        counters.read_indexes_failed,
    );
    page.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 if the server is applying the incoming snapshot. 0 if none.",
        node.is_installing_snapshot().into(),
    );
    page.counter(
        "norn_wal_entries_sent_total",
        "Entries that this member has read from its WAL for members that lag.",
        node.entries_sent_from_wal(),
    );
}

fn write_identity(page: &mut MetricsPage, node: &Node, id: &str) {
    page.gauges(
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
    )
    .sample(&[("server_version", norn_node::SERVER_VERSION)], 1.0);
    // Dashboards join other metrics with this one, so it exists although there is no Go here.
    page.gauges(
        "etcd_server_go_version",
        "Which Go version server is running with. 1 for 'server_go_version' label with current \
         version.",
    )
    .sample(&[("server_go_version", "none")], 1.0);
    page.gauges("norn_build_info", "The version and commit of this Norn build. Always 1.")
        .sample(&[("commit", crate::COMMIT), ("version", env!("CARGO_PKG_VERSION"))], 1.0);
    page.gauges(
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
    )
    .sample(&[("server_id", id)], 1.0);
    if let Some(version) = node.cluster_version() {
        page.gauges(
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
        )
        .sample(&[("cluster_version", norn_node::short_version(version))], 1.0);
    }
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Current backend storage quota size in bytes.",
        node.config().quota().map_or(-1.0, |bytes| bytes as f64),
    );

    let mut gates: Vec<&str> = crate::config::flags::GATES.to_vec();
    gates.sort_unstable();
    let mut family = page.gauges(
        "etcd_server_feature_enabled",
        "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
    );
    for gate in gates {
        let is_on = DEFAULT_ENABLED_GATES.contains(&gate)
            || (gate == "LeaseCheckpoint" && node.config().lease_checkpoint);
        let is_beta = DEFAULT_ENABLED_GATES.contains(&gate) || gate == "AllBeta";
        let stage = if is_beta { "BETA" } else { "ALPHA" };
        family.sample(&[("name", gate), ("stage", stage)], is_on.into());
    }
    drop(family);

    let mut family = page.gauges("etcd_network_known_peers", "The current number of known peers.");
    for member in node.members().iter() {
        family.sample(&[("Local", id), ("Remote", &format!("{:x}", member.id))], 1.0);
    }
    drop(family);

    let mut family = page.gauges(
        "etcd_debugging_server_alarms",
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for \
         'alarm_type' label with type of this alarm",
    );
    for ((member, kind), count) in node.alarm_counts() {
        let kind = AlarmType::try_from(kind).unwrap_or(AlarmType::None).as_str_name();
        family.sample(&[("alarm_type", kind), ("server_id", &format!("{member:x}"))], count as f64);
    }
    drop(family);

    page.gauge(
        "etcd_debugging_auth_revision",
        "The current revision of auth store.",
        node.auth_revision() as f64,
    );
}

fn write_store_counters(page: &mut MetricsPage, node: &Node, io_thread_ranges: u64) {
    let counters = node.counters();
    let watchers = node.watchers();
    let metrics = [
        (
            "etcd_mvcc_range_total",
            "Total number of ranges seen by this member.",
            counters.ranges + io_thread_ranges,
        ),
        ("etcd_mvcc_put_total", "Total number of puts seen by this member.", counters.puts),
        (
            "etcd_mvcc_delete_total",
            "Total number of deletes seen by this member.",
            counters.deletes,
        ),
        ("etcd_mvcc_txn_total", "Total number of txns seen by this member.", counters.txns),
        (
            "etcd_debugging_mvcc_events_total",
            "Total number of events sent by this member.",
            watchers.event_count(),
        ),
        (
            "etcd_debugging_mvcc_db_compaction_keys_total",
            "Total number of db keys compacted.",
            counters.keys_compacted,
        ),
    ];
    for (name, help, value) in metrics {
        page.counter(name, help, value);
    }
}

fn write_store_gauges(page: &mut MetricsPage, node: &Node) {
    let counters = node.counters();
    let (db_bytes, used_bytes) = node.db_bytes();
    let store = node.store();
    let watchers = node.watchers();
    let gauges = [
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Total size of the underlying database physically allocated in bytes.",
            db_bytes as f64,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Total size of the underlying database logically in use in bytes.",
            used_bytes as f64,
        ),
        (
            "etcd_mvcc_db_open_read_transactions",
            "The number of currently open read transactions",
            node.export_count() as f64,
        ),
        (
            "etcd_debugging_mvcc_total_put_size_in_bytes",
            "The total size of put kv pairs seen by this member.",
            counters.put_bytes as f64,
        ),
        (
            "etcd_debugging_mvcc_keys_total",
            "Total number of keys.",
            store.index().live_count() as f64,
        ),
        (
            "etcd_debugging_mvcc_current_revision",
            "The current revision of store.",
            store.current() as f64,
        ),
        (
            "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction in store.",
            store.compacted() as f64,
        ),
        (
            "etcd_debugging_mvcc_watch_stream_total",
            "Total number of watch streams.",
            watchers.stream_count() as f64,
        ),
        (
            "etcd_debugging_mvcc_watcher_total",
            "Total number of watchers.",
            watchers.watcher_count() as f64,
        ),
        (
            "etcd_debugging_mvcc_slow_watcher_total",
            "Total number of unsynced slow watchers.",
            watchers.catching_up_count() as f64,
        ),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help, value);
    }
}

fn write_leases(page: &mut MetricsPage, counters: &Counters) {
    let metrics = [
        (
            "etcd_debugging_lease_granted_total",
            "The total number of granted leases.",
            counters.leases_granted,
        ),
        (
            "etcd_debugging_lease_revoked_total",
            "The total number of revoked leases.",
            counters.leases_revoked,
        ),
        (
            "etcd_debugging_lease_renewed_total",
            "The number of renewed leases seen by the leader.",
            counters.leases_renewed,
        ),
        (
            "etcd_debugging_server_lease_expired_total",
            "The total number of expired leases.",
            counters.leases_expired,
        ),
    ];
    for (name, help, value) in metrics {
        page.counter(name, help, value);
    }

    let ttls = Histogram::exponential(1.0, 2.0, LEASE_TTL_BOUNDS);
    ttls.fill(&counters.lease_ttls, counters.lease_ttl_seconds);
    page.histogram("etcd_debugging_lease_ttl_total", "Bucketed histogram of lease TTLs.", &ttls);
}
