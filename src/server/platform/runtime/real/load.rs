//! Threads with their own runtime, and their utilization.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::thread::available_parallelism;
use std::time::Instant;

use tokio::runtime::{Builder, Runtime};

use crate::platform::supervisor::supervise_thread;

thread_local! {
    static HERE: Arc<ThreadLoad> = ThreadLoad::new();
}

/// The utilization of one thread.
#[derive(Debug)]
pub struct ThreadLoad {
    began: Instant,
    /// Total time for which the thread was parked, in ns.
    parked_ns: AtomicU64,
    /// When it last parked, in ns since `began`. 0 while it is running.
    parked_since: AtomicU64,
    /// The time of the last measurement, in ns since `began`.
    measured_at: AtomicU64,
    /// The value of `parked_ns` at that time, including a park that was in progress.
    measured_parked_ns: AtomicU64,
    last_percent: AtomicU8,
}

impl ThreadLoad {
    pub fn new() -> Arc<ThreadLoad> {
        Arc::new(ThreadLoad {
            began: Instant::now(),
            parked_ns: AtomicU64::new(0),
            parked_since: AtomicU64::new(0),
            measured_at: AtomicU64::new(0),
            measured_parked_ns: AtomicU64::new(0),
            last_percent: AtomicU8::new(0),
        })
    }

    /// The load of this thread.
    pub fn current() -> Arc<ThreadLoad> {
        HERE.with(Arc::clone)
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    fn on_park(&self) {
        self.parked_since.store(self.now().max(1), Ordering::Relaxed);
    }

    fn on_unpark(&self) {
        let since = self.parked_since.swap(0, Ordering::Relaxed);
        if since > 0 {
            self.parked_ns.fetch_add(self.now().saturating_sub(since), Ordering::Relaxed);
        }
    }

    /// Percentage of the time since the last call in which the thread was not parked.
    pub(crate) fn percent(&self) -> u8 {
        let now = self.now();
        let since = self.parked_since.load(Ordering::Relaxed);
        let parked_now = if since > 0 { now.saturating_sub(since) } else { 0 };
        let parked = self.parked_ns.load(Ordering::Relaxed) + parked_now;

        let previous_at = self.measured_at.swap(now, Ordering::Relaxed);
        let previous_parked = self.measured_parked_ns.swap(parked, Ordering::Relaxed);
        let interval = now.saturating_sub(previous_at).max(1);
        let parked_in_interval = parked.saturating_sub(previous_parked).min(interval);

        let percent = 100 - (parked_in_interval * 100 / interval) as u8;
        self.last_percent.store(percent, Ordering::Relaxed);
        percent
    }

    /// Result of the last [`percent`](Self::percent).
    pub(crate) fn last_percent(&self) -> u8 {
        self.last_percent.load(Ordering::Relaxed)
    }
}

/// A runtime for one thread that measures its load.
pub fn runtime(load: &Arc<ThreadLoad>) -> std::io::Result<Runtime> {
    let parking = Arc::clone(load);
    let unparking = Arc::clone(load);
    let mut builder = Builder::new_current_thread();
    builder
        .on_thread_park(move || parking.on_park())
        .on_thread_unpark(move || unparking.on_unpark());
    builder.enable_all().build()
}

/// Starts a thread that runs a program until the process ends.
///
/// # Errors
/// The thread cannot be spawned.
pub(crate) fn start_thread<F: Future<Output = ()>>(
    name: &str,
    load: Arc<ThreadLoad>,
    program: impl FnOnce() -> F + Send + 'static,
) -> std::io::Result<()> {
    let run = move || {
        if let Ok(runtime) = runtime(&load) {
            tokio::task::LocalSet::new().block_on(&runtime, program());
        }
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(supervise_thread(run)).map(drop)
}

/// Number of threads that the process may use at the same time.
pub(crate) fn threads_max() -> usize {
    available_parallelism().map_or(1, usize::from)
}
