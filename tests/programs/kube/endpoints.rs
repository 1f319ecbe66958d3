//! State that all clients of a run share: addresses of the members, and the phase of the run.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use norn_tests::req::get;
use norn_tests::{Client, poll};

/// Timeout of a call. Without a response by then, its outcome is unknown.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before a client tries the next member.
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct RunState {
    urls: Vec<String>,
    pub stop_writing: AtomicBool,
    /// Last revision of the run. 0: writes have not ended.
    pub last_revision: AtomicI64,
    /// Number of beginnings and ends of faults. It is odd during a fault.
    pub faults: AtomicU64,
}

impl RunState {
    pub(crate) fn new(urls: Vec<String>) -> RunState {
        RunState {
            urls,
            stop_writing: AtomicBool::new(false),
            last_revision: AtomicI64::new(0),
            faults: AtomicU64::new(0),
        }
    }

    /// Notes the last revision, now that all writes have ended.
    pub(crate) async fn finish(&self, client: Client) {
        let limit = Duration::from_secs(60);
        let revision = poll::until_async("the last revision", limit, async || {
            let response = client.range(get("no such key")).await.ok()?;
            response.header.map(|header| header.revision)
        })
        .await;
        self.last_revision.store(revision, Ordering::SeqCst);
    }
}

/// A client that stays with one member until a call fails.
pub(crate) struct FailoverClient {
    clients: Vec<Client>,
    at: usize,
}

impl FailoverClient {
    pub(crate) fn new(shared: &RunState, first: usize) -> FailoverClient {
        let clients: Vec<Client> =
            shared.urls.iter().map(|url| Client::with_timeout(url, CALL_TIMEOUT)).collect();
        FailoverClient { at: first % clients.len(), clients }
    }

    pub(crate) fn client(&self) -> Client {
        self.clients[self.at].clone()
    }

    /// Moves to the next member after a delay, which prevents a busy loop when all members are
    /// failing.
    pub(crate) async fn fail_over(&mut self) {
        self.at = (self.at + 1) % self.clients.len();
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
