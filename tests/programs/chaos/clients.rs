//! The clients that load and observe a cluster, and the state that they share.

pub(crate) mod counters;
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

/// Timeout of a call. Without a response by then, its outcome is unknown.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Without this pause, a client would busy-loop while all members fail.
const FAILOVER_BACKOFF: Duration = Duration::from_millis(20);

/// Clients that overwrite and read their own keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Workload {
    /// The numbers of the clients.
    pub clients: Range<usize>,
    /// The time between two requests of a client.
    pub pause: Duration,
}

/// A workload that is running.
pub(crate) struct Clients {
    pub state: Arc<LoadState>,
    tasks: Vec<JoinHandle<ClientLog>>,
    start: Instant,
}

/// What the clients of a workload have observed.
pub(crate) struct Observations {
    /// The writes that the final check must find in the history of each member.
    pub logs: Vec<ClientLog>,
    pub summary: String,
}

impl Clients {
    pub(crate) fn start(workload: Workload, urls: Vec<String>) -> Clients {
        let state = Arc::new(LoadState::new(urls));

        let spawn = |number| tokio::spawn(counters::run(number, workload.pause, state.clone()));
        let tasks = workload.clients.map(spawn).collect();

        Clients { state, tasks, start: Instant::now() }
    }

    pub(crate) async fn stop(self) -> Observations {
        self.state.is_stopped.store(true, Ordering::Relaxed);

        let mut logs = Vec::new();
        for task in self.tasks {
            logs.push(task.await.expect("a client does not panic"));
        }

        let summary = counters::summary(&logs, self.start.elapsed());
        Observations { logs, summary }
    }
}

/// What the runner of a schedule tells the clients.
pub(crate) struct LoadState {
    urls: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
}

impl LoadState {
    fn new(urls: Vec<String>) -> LoadState {
        LoadState { urls: Mutex::new(urls), is_stopped: AtomicBool::new(false) }
    }

    /// Announces new members. `urls` must begin with the earlier ones.
    pub(crate) fn set_urls(&self, urls: Vec<String>) {
        *lock(&self.urls) = urls;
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
