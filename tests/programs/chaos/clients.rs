//! The clients that load and observe a cluster, and the state that they share.

pub(crate) mod counters;
mod kube;
pub(crate) mod leases;
pub(crate) mod probe;
pub(crate) mod watches;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use norn_tests::Client;
use tokio::task::JoinHandle;

use self::counters::ClientLog;
use self::kube::Apiservers;

/// Timeout of a call. Without a response by then, its outcome is unknown.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Without this pause, a client would busy-loop while all members fail.
const FAILOVER_BACKOFF: Duration = Duration::from_millis(20);
/// Time after a fault in which latency does not count.
const RECOVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// The clients with these numbers overwrite and read their own keys.
    Counters { clients: Range<usize>, pause: Duration },
    /// This many apiservers write, list, watch and compact.
    Kubernetes { apiservers: usize, seed: u64 },
}

/// A workload that is running.
pub(crate) struct Clients {
    pub state: Arc<LoadState>,
    tasks: Tasks,
    start: Instant,
}

enum Tasks {
    Counters(Vec<JoinHandle<ClientLog>>),
    Kubernetes(Apiservers),
}

/// What the clients of a workload have observed.
pub(crate) struct Observations {
    /// The writes that the final check must find in the history of each member.
    pub logs: Vec<ClientLog>,
    pub problems: Vec<String>,
    pub summary: String,
}

impl Clients {
    pub(crate) fn start(workload: Workload, urls: Vec<String>) -> Clients {
        let state = Arc::new(LoadState::new(urls));
        let tasks = match workload {
            Workload::Counters { clients, pause } => {
                let spawn = |number| tokio::spawn(counters::run(number, pause, state.clone()));
                Tasks::Counters(clients.map(spawn).collect())
            }
            Workload::Kubernetes { apiservers, seed } => {
                Tasks::Kubernetes(Apiservers::start(apiservers, seed, &state))
            }
        };

        Clients { state, tasks, start: Instant::now() }
    }

    /// The cluster must be healthy, because watchers first receive all that was written.
    pub(crate) async fn stop(self) -> Observations {
        self.state.is_stopped.store(true, Ordering::Relaxed);

        match self.tasks {
            Tasks::Counters(tasks) => {
                let logs = join_all(tasks).await;
                let summary = counters::summary(&logs, self.start.elapsed());
                Observations { logs, problems: Vec::new(), summary }
            }
            Tasks::Kubernetes(apiservers) => apiservers.finish(&self.state).await,
        }
    }
}

async fn join_all<T>(tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    let mut outputs = Vec::new();
    for task in tasks {
        outputs.push(task.await.expect("a client does not panic"));
    }
    outputs
}

/// What the runner of a schedule tells the clients.
pub(crate) struct LoadState {
    urls: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
    /// The time from which latency counts. It is `None` during a fault.
    recovered_at: Mutex<Option<Instant>>,
}

impl LoadState {
    fn new(urls: Vec<String>) -> LoadState {
        LoadState {
            urls: Mutex::new(urls),
            is_stopped: AtomicBool::new(false),
            recovered_at: Mutex::new(Some(Instant::now())),
        }
    }

    /// Announces new members. `urls` must begin with the earlier ones.
    pub(crate) fn set_urls(&self, urls: Vec<String>) {
        *lock(&self.urls) = urls;
    }

    pub(crate) fn begin_fault(&self) {
        *lock(&self.recovered_at) = None;
    }

    pub(crate) fn end_faults(&self) {
        lock(&self.recovered_at).get_or_insert(Instant::now() + RECOVERY);
    }

    /// Whether there has been neither a fault nor a recovery since `time`.
    fn is_healthy_since(&self, time: Instant) -> bool {
        lock(&self.recovered_at).is_some_and(|recovered_at| recovered_at <= time)
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of the lock panics")
}

/// A client that stays with one member until a call fails.
struct FailoverClient {
    state: Arc<LoadState>,
    /// One connection to each member, as a real client has.
    clients: Vec<Client>,
    /// The current member, modulo their number.
    turn: usize,
}

impl FailoverClient {
    fn new(state: &Arc<LoadState>, first_member: usize) -> FailoverClient {
        let mut client =
            FailoverClient { state: state.clone(), clients: Vec::new(), turn: first_member };
        client.add_new_members();
        client
    }

    fn client(&self) -> Client {
        self.clients[self.turn % self.clients.len()].clone()
    }

    async fn fail_over(&mut self) {
        self.add_new_members();
        self.turn += 1;
        tokio::time::sleep(FAILOVER_BACKOFF).await;
    }

    fn add_new_members(&mut self) {
        for url in &lock(&self.state.urls)[self.clients.len()..] {
            self.clients.push(Client::with_timeout(url, CALL_TIMEOUT));
        }
    }
}
