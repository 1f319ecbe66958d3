//! Runs a workload from its start to its report, on one thread.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{JoinHandle, LocalSet, spawn_local};

use crate::error::LoadError;
use crate::histogram::Histogram;
use crate::kube::{self, closed_loop, nodes};
use crate::options::{Options, WorkloadKind};
use crate::shared::RunState;
use crate::{fan_out, lease, process, unary};

/// Time allowed for calls that are still in flight when the run ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two measurements of the servers' memory.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

pub struct Report {
    pub latency: Histogram,
    /// Number of operations: calls, or events of a watch.
    pub operations: u64,
    /// Number of events that watches received besides the operations.
    pub events: u64,
    pub elapsed: Duration,
    pub errors: BTreeMap<String, u64>,
    /// How many of the errors had the code `Unimplemented`.
    pub unimplemented: u64,
    pub server_cpu: Duration,
    /// CPU time of the servers' busiest thread.
    pub busiest_cpu: Duration,
    pub own_cpu: Duration,
    pub rss_bytes: u64,
    /// Peak resident memory during the measurement.
    pub rss_max_bytes: u64,
    /// Calls that got no response even after the load had stopped.
    pub unanswered: u64,
    pub written_bytes: u64,
}

impl Report {
    pub fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    /// CPU time of the servers per operation, in microseconds.
    pub fn server_cpu_us_per_op(&self) -> f64 {
        self.per_operation(self.server_cpu.as_secs_f64() * 1e6)
    }

    /// CPU time of the busiest thread per operation, in microseconds. It limits the rate of a
    /// machine with many cores.
    pub fn busiest_thread_us_per_op(&self) -> f64 {
        self.per_operation(self.busiest_cpu.as_secs_f64() * 1e6)
    }

    pub fn own_cpu_us_per_op(&self) -> f64 {
        self.per_operation(self.own_cpu.as_secs_f64() * 1e6)
    }

    /// Bytes per operation that the servers wrote to the disk.
    pub(crate) fn written_bytes_per_op(&self) -> f64 {
        self.per_operation(self.written_bytes as f64)
    }

    fn per_operation(&self, all: f64) -> f64 {
        all / self.operations.max(1) as f64
    }
}

/// Runs a future to completion on its own runtime.
pub fn block_on<T, E: From<io::Error>>(work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    LocalSet::new().block_on(&runtime?, work)
}

pub async fn run_workload(options: &Options) -> Result<Report, LoadError> {
    let shared = Rc::new(RunState::new(options));
    let (mut tasks, compactor) = start_load(options, &shared).await?;
    let pids = &options.pids;
    let rss_max = Rc::new(Cell::new(0));
    let sampler = spawn_local(sample_peak_memory(pids.clone(), Rc::clone(&rss_max)));
    tokio::time::sleep(options.warmup).await;

    let own_pids = [std::process::id()];
    let start = Instant::now();
    let server_cpu_before = process::cpu_sum(pids);
    let own_cpu_before = process::cpu_sum(&own_pids);
    let written_before = process::written_sum(pids);
    let threads_before = process::thread_cpu(pids);

    shared.measuring.set(true);
    tokio::time::sleep(options.duration).await;
    shared.measuring.set(false);
    sampler.abort();

    let rss_bytes = process::rss_sum(pids);
    let mut report = Report {
        latency: shared.latency.borrow().clone(),
        operations: shared.operations.get(),
        events: shared.events.get(),
        elapsed: start.elapsed(),
        errors: shared.errors.borrow().clone(),
        unimplemented: shared.unimplemented.get(),
        server_cpu: process::cpu_sum(pids) - server_cpu_before,
        busiest_cpu: process::busiest_thread_cpu(pids, &threads_before),
        own_cpu: process::cpu_sum(&own_pids) - own_cpu_before,
        rss_bytes,
        rss_max_bytes: rss_bytes.max(rss_max.get()),
        unanswered: 0,
        written_bytes: process::written_sum(pids) - written_before,
    };

    shared.stop.set(true);
    match compactor {
        // The task has failed. A run without compactions would look better than it is.
        Some(compactor) if compactor.is_finished() => tasks.push(compactor),
        Some(compactor) => compactor.abort(),
        None => {}
    }

    for task in tasks {
        match tokio::time::timeout(DRAIN_TIMEOUT, task).await {
            Ok(Ok(Err(error))) => return Err(LoadError::Connection(error)),
            Ok(Err(error)) => return Err(LoadError::Task(error)),
            _ => {}
        }
    }
    report.unanswered = shared.in_flight.get();
    Ok(report)
}

type LoadTask = JoinHandle<io::Result<()>>;

/// Spawns the workload's clients, and its compactor if it has one.
async fn start_load(
    options: &Options,
    shared: &Rc<RunState>,
) -> Result<(Vec<LoadTask>, Option<LoadTask>), LoadError> {
    let mut tasks = Vec::new();
    let mut compactor = None;
    let spawn_compactor =
        |interval| spawn_local(kube::compact_periodically(Rc::clone(shared), interval));

    match options.kind {
        WorkloadKind::Watch => tasks.push(spawn_local(fan_out::run(Rc::clone(shared)))),
        WorkloadKind::KeepAlive => {
            lease::grant(shared).await?;
            tasks = spawn_per_connection(shared, lease::keep_alive);
        }
        WorkloadKind::Kube => {
            compactor = Some(spawn_compactor(closed_loop::COMPACT_INTERVAL));
            tasks = spawn_per_connection(shared, closed_loop::run_connection);
        }
        WorkloadKind::Nodes => {
            let apiservers = nodes::fill(shared).await?;
            compactor = Some(spawn_compactor(nodes::COMPACT_INTERVAL));
            tasks.extend(nodes::watches(shared).map(spawn_local));
            tasks.extend(apiservers.into_iter().map(|apiserver| spawn_local(apiserver.run())));
        }
        _ => tasks = spawn_per_connection(shared, unary::run_connection),
    }
    Ok((tasks, compactor))
}

/// Samples the servers' peak memory until it is aborted.
async fn sample_peak_memory(pids: Vec<u32>, most: Rc<Cell<u64>>) {
    loop {
        tokio::time::sleep(MEMORY_SAMPLE_INTERVAL).await;
        most.set(most.get().max(process::rss_sum(&pids)));
    }
}

/// Starts a task for each connection, with its share of the clients.
fn spawn_per_connection<F: Future<Output = io::Result<()>> + 'static>(
    shared: &Rc<RunState>,
    run: impl Fn(Rc<RunState>, usize, usize) -> F,
) -> Vec<JoinHandle<io::Result<()>>> {
    let options = &shared.options;
    let clients =
        |i| options.clients / options.conns + usize::from(i < options.clients % options.conns);
    (0..options.conns).map(|i| spawn_local(run(Rc::clone(shared), i, clients(i)))).collect()
}
