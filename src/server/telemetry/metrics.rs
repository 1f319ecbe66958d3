//! Metrics in Prometheus' text format, with etcd's names, help texts and buckets. Norn's own
//! metrics start with `norn_`. A test restricts all other names to those in
//! `tests/it/observability/metrics.txt`.
//!
//! Some of etcd's metrics are missing here, or never change:
//! - `go_*` is missing, because there is no Go runtime.
//! - Metrics that only bbolt can have, such as rebalancing and spilling, stay at 0.
//! - The times of etcd's loop that sends to watchers stay at 0. Here a turn does that for all
//!   watchers at once.
//! - Metrics of the proxy and of the store of API version 2 stay at 0, as in etcd's own server.

pub(crate) mod certificates;
pub(crate) mod grpc;
mod health;
mod member;
mod network;
mod process;
mod turns;

pub(crate) use self::member::write_key_limits;
pub(crate) use grpc::{CLIENT_API_VERSION, StreamFailure};
pub(crate) use grpc::{GrpcMetrics, StartedCall};
pub(crate) use health::HealthMetrics;
pub(crate) use network::NetworkMetrics;
pub(crate) use turns::{RequestInfo, TurnMetrics};

use norn_node::Node;

pub(crate) use crate::platform::disk::DiskMetrics;
use crate::prometheus::{Histogram, MetricsPage};

/// Everything that the metrics are collected from.
pub(crate) struct MetricSources<'a> {
    pub node: &'a Node,
    pub turns: &'a TurnMetrics,
    pub disk: &'a DiskMetrics,
    pub grpc: &'a GrpcMetrics,
    pub members: &'a NetworkMetrics,
    pub health: &'a HealthMetrics,
    /// Number of watch responses that their connections have not consumed yet.
    pub(crate) watch_responses_queued: usize,
    /// Number of previous scrapes.
    pub(crate) scrapes: u64,
}

/// Gives access to the [`MetricSources`].
pub(crate) trait MetricsProvider {
    /// Calls `f` with the sources for one scrape.
    fn with_sources<T>(&self, f: impl FnOnce(&MetricSources<'_>) -> T) -> T;

    /// Writes metrics that do not come from the sources.
    fn write_more(&self, _page: &mut MetricsPage) {}
}

/// Writes process metrics such as memory and open files.
pub(crate) fn write_process(page: &mut MetricsPage) {
    process::write(page);
}

/// Renders all metrics as text.
pub(crate) fn render(provider: &impl MetricsProvider) -> String {
    let mut page = provider.with_sources(write);
    provider.write_more(&mut page);
    page.finish()
}

fn write(sources: &MetricSources<'_>) -> MetricsPage {
    let mut page = MetricsPage::default();
    member::write(&mut page, sources.node, sources.turns.io_thread_ranges());
    sources.turns.write(&mut page);
    sources.disk.write(&mut page);
    sources.grpc.write(&mut page);
    sources.members.write(&mut page, &format!("{:x}", sources.node.id()));
    sources.health.write(&mut page);
    process::write(&mut page);

    let mut changes = page
        .counters("norn_leader_changes_total", "New leaders, by the reason that was seen here.");
    for (reason, count) in sources.node.leader_changes_by_reason() {
        changes.sample(&[("reason", reason)], count as f64);
    }
    drop(changes);

    page.gauge(
        "norn_disk_full",
        "Whether a write waits for free space, or the member is out of space.",
        sources.node.needs_space_of_exports().into(),
    );
    page.gauge(
        "norn_disk_stall_seconds",
        "Time for which the disk has held up a write of the WAL, or committed entries.",
        sources.node.disk_stall_ms() as f64 / 1000.0,
    );
    page.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Total number of pending events to be sent.",
        sources.watch_responses_queued as f64,
    );
    page.gauge(
        "etcd_disk_defrag_inflight",
        "Whether or not defrag is active on the member. 1 means active, 0 means not.",
        // Defragmentation has nothing to do in Norn and finishes immediately.
        0.0,
    );

    let mut family = page.counters(
        "promhttp_metric_handler_requests_total",
        "Total number of scrapes by HTTP status code.",
    );
    for (code, count) in [("200", sources.scrapes), ("500", 0), ("503", 0)] {
        family.sample(&[("code", code)], count as f64);
    }
    drop(family);

    page.gauge(
        "promhttp_metric_handler_requests_in_flight",
        "Current number of scrapes being served.",
        1.0,
    );
    write_constant_zeros(&mut page);
    page
}

/// Writes the metrics that are always 0. See the module documentation.
fn write_constant_zeros(page: &mut MetricsPage) {
    let empty = Histogram::disk();
    for (name, help) in [
        (
            "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
            "The latency distributions of commit.rebalance called by bboltdb backend.",
        ),
        (
            "etcd_debugging_disk_backend_commit_spill_duration_seconds",
            "The latency distributions of commit.spill called by bboltdb backend.",
        ),
        (
            "etcd_debugging_snap_save_marshalling_duration_seconds",
            "The marshalling cost distributions of save called by snapshot.",
        ),
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            "The total duration in seconds of running through the send loop watch stream response \
             all events.",
        ),
        (
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            "The average duration in seconds of running through the send loop watch stream \
             response, per event.",
        ),
        (
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            "The total duration in seconds of running through the send loop control stream \
             response.",
        ),
        (
            "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            "The total duration in seconds of running through the progress loop control stream \
             response.",
        ),
    ] {
        page.histogram(name, help, &empty);
    }

    for (name, help) in [
        ("etcd_grpc_proxy_cache_hits_total", "Total number of cache hits"),
        ("etcd_grpc_proxy_cache_keys_total", "Total number of keys/ranges cached"),
        ("etcd_grpc_proxy_cache_misses_total", "Total number of cache misses"),
        (
            "etcd_grpc_proxy_watchers_coalescing_total",
            "Total number of current watchers coalescing",
        ),
        ("etcd_debugging_store_watchers", "Count of currently active watchers."),
    ] {
        page.gauge(name, help, 0.0);
    }

    for (name, help) in [
        ("etcd_grpc_proxy_events_coalescing_total", "Total number of events coalescing"),
        ("etcd_debugging_store_expires_total", "Total number of expired keys."),
        (
            "etcd_debugging_store_watch_requests_total",
            "Total number of incoming watch requests (new or reestablished).",
        ),
    ] {
        page.counter(name, help, 0);
    }
}
