//! Metrics of health checks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use crate::prometheus::MetricsPage;

/// Result of the last check, and the numbers of failed and passed ones.
type CheckResults = (bool, [u64; 2]);

#[derive(Debug, Default)]
pub(crate) struct HealthMetrics {
    successes: Cell<u64>,
    failures: Cell<u64>,
    /// Results by kind of probe and name of the check.
    checks: RefCell<BTreeMap<(&'static str, &'static str), CheckResults>>,
}

impl HealthMetrics {
    /// Records a response of `/health`.
    pub(crate) fn record_health(&self, is_healthy: bool) {
        let count = if is_healthy { &self.successes } else { &self.failures };
        count.set(count.get() + 1);
    }

    /// Counts a check of `/livez` or `/readyz`.
    pub(crate) fn record_check(&self, kind: &'static str, check: &'static str, passed: bool) {
        let mut checks = self.checks.borrow_mut();
        let (last, counts) = checks.entry((kind, check)).or_default();
        *last = passed;
        counts[usize::from(passed)] += 1;
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        page.counter(
            "etcd_server_health_success",
            "The total number of successful health checks",
            self.successes.get(),
        );
        page.counter(
            "etcd_server_health_failures",
            "The total number of failed health checks",
            self.failures.get(),
        );

        let checks = self.checks.borrow();
        let mut last =
            page.gauges("etcd_server_healthcheck", "The result of each kind of healthcheck.");
        for ((kind, name), (passed, _)) in checks.iter() {
            last.sample(&[("name", name), ("type", kind)], (*passed).into());
        }
        drop(last);

        let mut total = page.counters(
            "etcd_server_healthchecks_total",
            "The total number of each kind of healthcheck.",
        );
        for ((kind, name), (_, counts)) in checks.iter() {
            for (status, count) in ["error", "success"].into_iter().zip(counts) {
                if *count > 0 {
                    let labels = [("name", *name), ("status", status), ("type", *kind)];
                    total.sample(&labels, *count as f64);
                }
            }
        }
    }
}
