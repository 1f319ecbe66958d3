//! Gathers the sources of `/metrics`.

use super::Core;
use crate::prometheus::MetricsPage;
use crate::telemetry::metrics::{MetricSources, MetricsProvider, write_key_limits};

impl MetricsProvider for Core {
    fn write_more(&self, page: &mut MetricsPage) {
        let mut family =
            page.counters("norn_log_lines_dropped_total", "Log lines that were not written.");
        for (reason, count) in self.log.dropped() {
            family.sample(&[("reason", reason)], count as f64);
        }
        drop(family);

        let is_protected = self.is_protected();
        self.with_node(|node| write_key_limits(page, node, is_protected));

        self.clients.write_metrics(page);
        self.observers.audit.write_metrics(page);
        page.counter(
            "norn_member_replacements_total",
            "Members that were replaced because they had started with an empty data directory.",
            self.with_node(|node| node.member_replacements()),
        );
        page.gauge(
            "norn_hash_mismatches",
            "Members whose data differed from this member's when they were last compared.",
            self.repairs.hash_mismatches.get() as f64,
        );
        self.membership.status.write_metrics(page);

        self.observers.certificates.write_metrics(page, &self.log);
    }

    fn with_sources<T>(&self, f: impl FnOnce(&MetricSources<'_>) -> T) -> T {
        self.with_node(|node| {
            f(&MetricSources {
                node,
                turns: &self.turn_metrics,
                disk: &self.disk_metrics,
                grpc: &self.grpc_metrics.borrow(),
                members: &self.transport.metrics,
                health: &self.health_metrics,
                watch_responses_queued: self.watch_responses_queued(),
                scrapes: self.scrapes.replace(self.scrapes.get() + 1),
            })
        })
    }
}
