//! The CPU time and the peak memory of running processes during an operation.

use std::io;
use std::time::{Duration, Instant};

use crate::process;

#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    pub cpu: Duration,
    /// The peak of resident memory, including what was resident before the operation.
    pub peak_bytes: u64,
    /// The servers' CPU time during the longest wait of the probe. Zero without a probe.
    pub longest_wait: Duration,
}

impl Cost {
    /// Adds the cost of a process that has run after those of `self`.
    pub(crate) fn add(&mut self, later: Cost) {
        self.cpu += later.cpu;
        self.peak_bytes = self.peak_bytes.max(later.peak_bytes);
    }
}

/// Processes count as quiet if they use less than [`QUIET_CPU_MAX`] in this time.
const QUIET_INTERVAL: Duration = Duration::from_millis(10);
const QUIET_CPU_MAX: Duration = Duration::from_micros(500);
/// Some processes never become quiet, such as a server with many idle watches.
const SETTLE_TIME_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Meter {
    pids: Vec<u32>,
    cpu_before: Duration,
}

impl Meter {
    /// Starts to measure, once the work of earlier operations has ended.
    pub(crate) async fn start(pids: Vec<u32>) -> io::Result<Meter> {
        let cpu_before = settle(&pids).await?;
        for pid in &pids {
            process::reset_peak_rss(*pid)?;
        }
        Ok(Meter { pids, cpu_before })
    }

    /// Measures processes from their launch.
    pub(crate) fn since_launch(pids: Vec<u32>) -> Meter {
        Meter { pids, cpu_before: Duration::ZERO }
    }

    /// Also counts the work that a server does right after its response.
    pub(crate) async fn finish(self) -> io::Result<Cost> {
        let cpu = settle(&self.pids).await? - self.cpu_before;
        let peak_bytes = self.pids.iter().filter_map(|pid| process::peak_rss(*pid)).sum();

        Ok(Cost { cpu, peak_bytes, longest_wait: Duration::ZERO })
    }
}

/// Waits until the processes are quiet, and returns their CPU time.
pub(crate) async fn settle(pids: &[u32]) -> io::Result<Duration> {
    let deadline = Instant::now() + SETTLE_TIME_MAX;
    let mut before = process::precise_cpu_sum(pids)?;

    loop {
        tokio::time::sleep(QUIET_INTERVAL).await;

        // On a busy machine, a process can have work left although it has used no CPU.
        let is_active = pids.iter().copied().any(process::has_active_thread);
        let now = process::precise_cpu_sum(pids)?;

        if (!is_active && now - before < QUIET_CPU_MAX) || Instant::now() > deadline {
            return Ok(now);
        }
        before = now;
    }
}
