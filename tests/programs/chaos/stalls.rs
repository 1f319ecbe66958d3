//! Measures how long an overloaded machine keeps the test from running. The proxies and the probe
//! share the thread that is measured, so to the members such a stall is a partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(25);
/// A timer that is late by less than a heartbeat interval affects no measurement.
const STALL_MIN: Duration = Duration::from_millis(100);

pub(crate) struct Stalls {
    total_ms: Arc<AtomicU64>,
}

impl Stalls {
    /// Measures until the runtime ends.
    pub(crate) fn start() -> Stalls {
        let total_ms = Arc::<AtomicU64>::default();
        let stalls = Stalls { total_ms: total_ms.clone() };
        tokio::spawn(async move {
            loop {
                let start = Instant::now();
                tokio::time::sleep(INTERVAL).await;
                let late = start.elapsed().saturating_sub(INTERVAL);
                if late >= STALL_MIN {
                    total_ms.fetch_add(late.as_millis() as u64, Relaxed);
                }
            }
        });
        stalls
    }

    pub(crate) fn total(&self) -> Duration {
        Duration::from_millis(self.total_ms.load(Relaxed))
    }
}
