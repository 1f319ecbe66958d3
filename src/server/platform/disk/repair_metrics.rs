//! Metrics of scrubs and repairs. They outlive a restart within the process.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use norn_node::RepairSource;

use crate::prometheus::MetricsPage;

#[derive(Debug, Default)]
pub(crate) struct RepairMetrics {
    scrubs: AtomicU64,
    scrubbed_bytes: AtomicU64,
    /// Seconds since 1970. 0: no scrub has ended yet.
    last_scrub_s: AtomicU64,
    damage_found: AtomicU64,
    /// Files that the last scrub has left damaged.
    unrepaired: AtomicU64,
    from_memory: AtomicU64,
    from_wal: AtomicU64,
    from_peer: AtomicU64,
    /// Restarts for a repair since the last scrub that found nothing.
    restarts: AtomicU64,
}

impl RepairMetrics {
    pub(crate) fn record_scrub(
        &self,
        unix: Duration,
        bytes: u64,
        damaged: usize,
        unrepaired: usize,
    ) {
        self.scrubs.fetch_add(1, Relaxed);
        self.scrubbed_bytes.fetch_add(bytes, Relaxed);
        self.last_scrub_s.store(unix.as_secs(), Relaxed);
        self.unrepaired.store(unrepaired as u64, Relaxed);
        if damaged == 0 {
            self.restarts.store(0, Relaxed);
        }
    }

    pub(crate) fn record_damage(&self) {
        self.damage_found.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_rewrite(&self) {
        self.from_memory.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_rebuild(&self, source: RepairSource) {
        let counter = if source == RepairSource::Wal { &self.from_wal } else { &self.from_peer };
        counter.fetch_add(1, Relaxed);
    }

    /// Counts a restart for a repair. Returns how many there were since the last clean scrub.
    pub(crate) fn record_restart(&self) -> u64 {
        self.restarts.fetch_add(1, Relaxed) + 1
    }

    /// How often this process has replaced its store by a peer's.
    pub(crate) fn rebuilds_from_peers(&self) -> u64 {
        self.from_peer.load(Relaxed)
    }

    pub(crate) fn has_unrepaired(&self) -> bool {
        self.unrepaired.load(Relaxed) > 0
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        let load = |counter: &AtomicU64| counter.load(Relaxed);
        page.counter("norn_scrubs_total", "Scrubs that have ended.", load(&self.scrubs));
        page.counter(
            "norn_scrub_bytes_total",
            "Bytes that scrubs have read.",
            load(&self.scrubbed_bytes),
        );
        page.gauge(
            "norn_scrub_last_timestamp_seconds",
            "Time at which the last scrub ended. 0: none has since the process started.",
            load(&self.last_scrub_s) as f64,
        );
        page.counter(
            "norn_disk_damage_total",
            "Times that a scrub or a read has found a damaged file.",
            load(&self.damage_found),
        );
        page.gauge(
            "norn_disk_unrepaired_files",
            "Files that the last scrub could not repair or check.",
            load(&self.unrepaired) as f64,
        );
        let mut repairs =
            page.counters("norn_disk_repairs_total", "Repairs, by the source of the data.");
        for (source, count) in
            [("memory", &self.from_memory), ("peer", &self.from_peer), ("wal", &self.from_wal)]
        {
            repairs.sample(&[("source", source)], load(count) as f64);
        }
    }
}
