//! Another client, which reads one key again and again beside an operation.
//!
//! Its wait is the CPU time that the servers use during one read. On a shared machine, the time on
//! the clock would mostly show the other programs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use norn_load::run::block_on;
use tokio::sync::oneshot;

use super::outcome::Outcome;
use crate::error::BenchError;
use crate::process;

const PAUSE: Duration = Duration::from_millis(1);
const KEY: &str = "probe";

pub(crate) struct Probe {
    /// The probe has a thread, so that the load generator's work does not delay it.
    thread: JoinHandle<Outcome<Duration>>,
    stop: StopOnDrop,
}

struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Probe {
    /// Returns once the probe is connected.
    pub(crate) async fn start(options: norn_client::Options, pids: Vec<u32>) -> Probe {
        let must_stop = Arc::new(AtomicBool::new(false));
        let stop = StopOnDrop(Arc::clone(&must_stop));
        let (connected, is_connected) = oneshot::channel();

        let thread = std::thread::spawn(move || {
            block_on(async {
                let client = options.client()?;
                client.get(KEY).await?;
                let _ = connected.send(());

                longest_wait(&client, &pids, &must_stop).await
            })
        });

        // If the thread has failed instead, `finish` returns its error.
        let _ = is_connected.await;
        Probe { thread, stop }
    }

    /// Returns the longest wait.
    pub(crate) fn finish(self) -> Outcome<Duration> {
        drop(self.stop);
        self.thread.join().map_err(|_| BenchError::ThreadPanicked)?
    }
}

async fn longest_wait(
    client: &norn_client::Client,
    pids: &[u32],
    must_stop: &AtomicBool,
) -> Outcome<Duration> {
    let mut longest = Duration::ZERO;

    while !must_stop.load(Ordering::Relaxed) {
        let delay_before = process::own_scheduling_delay();
        let start = Instant::now();
        let cpu_before = process::precise_cpu_sum(pids)?;

        client.get(KEY).await?;

        let cpu = process::precise_cpu_sum(pids)? - cpu_before;
        let elapsed = start.elapsed();
        let delay = process::own_scheduling_delay().saturating_sub(delay_before);

        // The server is not to blame for the time in which this thread had no CPU.
        longest = longest.max(cpu.min(elapsed.saturating_sub(delay)));
        tokio::time::sleep(PAUSE).await;
    }
    Ok(longest)
}
