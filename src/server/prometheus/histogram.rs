//! Histograms, mostly of durations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts of values by upper bound. All threads may add values.
#[derive(Debug)]
pub struct Histogram {
    bounds: Vec<f64>,
    /// Number of values in each bucket: up to its bound, and above the one before.
    counts: Vec<AtomicU64>,
    /// Number of all values, including those above the last bound.
    count: AtomicU64,
    sum_ns: AtomicU64,
    /// The sum of filled values, such as TTLs, which can be too large for nanoseconds.
    sum_seconds: AtomicU64,
}

/// A snapshot of a histogram.
pub(crate) struct HistogramSnapshot {
    pub counts: Vec<u64>,
    pub count: u64,
    pub sum: f64,
}

impl Histogram {
    /// Makes `count` bounds, each `factor` times the one before. Multiplying step by step gives the
    /// same last digits as in Go.
    pub(crate) fn exponential(start: f64, factor: f64, count: usize) -> Histogram {
        let bounds = std::iter::successors(Some(start), |bound| Some(bound * factor));
        Histogram::new(bounds.take(count).collect())
    }

    pub fn new(bounds: Vec<f64>) -> Histogram {
        let counts = bounds.iter().map(|_| AtomicU64::new(0)).collect();
        let [count, sum_ns, sum_seconds] = [0; 3].map(AtomicU64::new);

        Histogram { bounds, counts, count, sum_ns, sum_seconds }
    }

    /// Makes the bounds of etcd's disk metrics: from one millisecond to eight seconds.
    pub fn disk() -> Histogram {
        Histogram::exponential(0.001, 2.0, 14)
    }

    pub(crate) fn bounds(&self) -> &[f64] {
        &self.bounds
    }

    /// Adds a duration to a histogram in seconds.
    pub fn observe(&self, took: Duration) {
        self.observe_many(took, 1);
    }

    /// Adds a duration to a histogram in milliseconds.
    pub(crate) fn observe_ms(&self, took: Duration) {
        self.observe(took.saturating_mul(1_000));
    }

    /// Adds `count` values of the same duration.
    pub(crate) fn observe_many(&self, each: Duration, count: u64) {
        let ns = u64::try_from(each.as_nanos()).unwrap_or(u64::MAX);
        self.sum_ns.fetch_add(ns.saturating_mul(count), Ordering::Relaxed);
        self.count.fetch_add(count, Ordering::Relaxed);

        let seconds = each.as_secs_f64();
        if let Some(at) = self.bounds.iter().position(|bound| seconds <= *bound) {
            self.counts[at].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Replaces the content by values that were counted elsewhere. The last number in `counts` is
    /// for values above all bounds.
    pub(crate) fn fill(&self, counts: &[u64], sum: u64) {
        for (counter, count) in self.counts.iter().zip(counts) {
            counter.store(*count, Ordering::Relaxed);
        }
        self.count.store(counts.iter().sum(), Ordering::Relaxed);
        self.sum_seconds.store(sum, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> HistogramSnapshot {
        HistogramSnapshot {
            counts: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            count: self.count.load(Ordering::Relaxed),
            sum: self.sum_seconds.load(Ordering::Relaxed) as f64
                + self.sum_ns.load(Ordering::Relaxed) as f64 / 1e9,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_bounds_are_inclusive() {
        let histogram = Histogram::exponential(0.001, 2.0, 3);
        for ms in [1, 2, 3, 9] {
            histogram.observe(Duration::from_millis(ms));
        }
        let read = histogram.read();
        assert_eq!((read.counts, read.count, read.sum), (vec![1, 1, 1], 4, 0.015));
    }

    #[test]
    fn sum_of_long_leases_has_no_ceiling() {
        let histogram = Histogram::exponential(1.0, 2.0, 1);
        histogram.fill(&[0, 10], 90_000_000_000);

        assert_eq!(histogram.read().sum.to_string(), "90000000000");
    }
}
