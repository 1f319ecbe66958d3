//! Metrics of the disk threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::repair_metrics::RepairMetrics;
use crate::prometheus::{Histogram, MetricsPage};

/// Kind of a file, by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    Log,
    Snapshot,
    Bulk,
}

impl FileKind {
    fn from_name(file: &str) -> FileKind {
        if file.ends_with(".wal") || file.contains("/wal/") {
            FileKind::Log
        } else if file.ends_with(".snap") || file.contains(".snap.") {
            FileKind::Snapshot
        } else {
            FileKind::Bulk
        }
    }
}

#[derive(Debug)]
pub struct DiskMetrics {
    log_sync: Histogram,
    /// Slowest sync of the log since [`take_slow_sync`](Self::take_slow_sync) last reported one, in
    /// nanoseconds.
    slowest_sync_ns: AtomicU64,
    log_write: Histogram,
    log_bytes: AtomicU64,
    bulk_sync: Histogram,
    bulk_write: Histogram,
    snapshot_sync: Histogram,
    snapshot_write: Histogram,
    /// Databases received from another member: the time of their syncs, and of each transfer as a
    /// whole.
    pub(crate) received_sync: Histogram,
    pub(crate) received: Histogram,
    pub defragment: Histogram,
    /// Snapshots sent to clients: the time from the request to the last byte.
    pub(crate) export: Histogram,
    pub(crate) repair: RepairMetrics,
}

impl Default for DiskMetrics {
    fn default() -> DiskMetrics {
        DiskMetrics {
            log_sync: Histogram::disk(),
            slowest_sync_ns: AtomicU64::new(0),
            log_write: Histogram::disk(),
            log_bytes: AtomicU64::new(0),
            bulk_sync: Histogram::disk(),
            bulk_write: Histogram::disk(),
            snapshot_sync: Histogram::disk(),
            snapshot_write: Histogram::disk(),
            received_sync: Histogram::disk(),
            received: Histogram::exponential(0.1, 2.0, 10),
            defragment: Histogram::exponential(0.1, 2.0, 13),
            export: Histogram::exponential(0.01, 2.0, 17),
            repair: RepairMetrics::default(),
        }
    }
}

impl DiskMetrics {
    pub(crate) fn record_write(&self, took: Duration, bytes: usize, file: &str) {
        match FileKind::from_name(file) {
            FileKind::Log => {
                self.log_write.observe(took);
                self.log_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
            FileKind::Snapshot => self.snapshot_write.observe(took),
            FileKind::Bulk => self.bulk_write.observe(took),
        }
    }

    /// Returns and resets the slowest WAL sync if it took longer than `longest`, so that each is
    /// reported once.
    pub(crate) fn take_slow_sync(&self, longest: Duration) -> Option<Duration> {
        let slowest = Duration::from_nanos(self.slowest_sync_ns.load(Ordering::Relaxed));
        if slowest <= longest {
            return None;
        }

        self.slowest_sync_ns.store(0, Ordering::Relaxed);
        Some(slowest)
    }

    pub(crate) fn record_sync(&self, took: Duration, file: &str) {
        match FileKind::from_name(file) {
            FileKind::Log => {
                let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
                self.slowest_sync_ns.fetch_max(ns, Ordering::Relaxed);
                self.log_sync.observe(took);
            }
            FileKind::Snapshot => self.snapshot_sync.observe(took),
            FileKind::Bulk => self.bulk_sync.observe(took),
        }
    }

    /// Writes the metrics. etcd's backend commit is a sync of the revision log here.
    pub(crate) fn write(&self, page: &mut MetricsPage) {
        self.repair.write(page);
        let mut show = |name, help, histogram| page.histogram(name, help, histogram);
        show(
            "etcd_disk_wal_fsync_duration_seconds",
            "The latency distributions of fsync called by WAL.",
            &self.log_sync,
        );
        show(
            "etcd_disk_wal_write_duration_seconds",
            "The latency distributions of write called by WAL.",
            &self.log_write,
        );
        show(
            "etcd_disk_backend_commit_duration_seconds",
            "The latency distributions of commit called by backend.",
            &self.bulk_sync,
        );
        show(
            "etcd_debugging_disk_backend_commit_write_duration_seconds",
            "The latency distributions of commit.write called by bboltdb backend.",
            &self.bulk_write,
        );
        show(
            "etcd_disk_backend_defrag_duration_seconds",
            "The latency distribution of backend defragmentation.",
            &self.defragment,
        );
        show(
            "etcd_disk_backend_snapshot_duration_seconds",
            "The latency distribution of backend snapshots.",
            &self.export,
        );
        show(
            "etcd_snap_fsync_duration_seconds",
            "The latency distributions of fsync called by snap.",
            &self.snapshot_sync,
        );
        show(
            "etcd_debugging_snap_save_total_duration_seconds",
            "The total latency distributions of save called by snapshot.",
            &self.snapshot_write,
        );
        show(
            "etcd_snap_db_fsync_duration_seconds",
            "The latency distributions of fsyncing .snap.db file",
            &self.received_sync,
        );
        show(
            "etcd_snap_db_save_total_duration_seconds",
            "The total latency distributions of v3 snapshot save",
            &self.received,
        );
        page.gauge(
            "etcd_disk_wal_write_bytes_total",
            "Total number of bytes written in WAL.",
            self.log_bytes.load(Ordering::Relaxed) as f64,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_kind_is_derived_from_the_name() {
        assert_eq!(
            FileKind::from_name("member/wal/0000000000000000-0000000000000000.wal"),
            FileKind::Log
        );
        assert_eq!(FileKind::from_name("member/wal/0.tmp"), FileKind::Log);
        assert_eq!(FileKind::from_name("member/snap/1-2.snap"), FileKind::Snapshot);
        assert_eq!(FileKind::from_name("member/rev/1.seg"), FileKind::Bulk);
    }
}
