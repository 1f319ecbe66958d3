//! The requests of kube-apiserver, with checks of what it relies on. A real apiserver hides the
//! store's responses from its clients, so `norn-check control-plane` cannot make these checks.
//!
//! Each apiserver has a cache of every resource ([`cacher`]): a list (streamed or in pages), then a
//! watch with previous values, and progress requests while a reader waits. Each writes with the
//! three kinds of transaction that Kubernetes uses ([`writer`]). One of them compacts. Checks:
//! - every cache receives every write to its resource exactly once, in order, with the previous
//!   value, and nothing else;
//! - a list at a revision, streamed or paginated, matches what a cache had at that revision;
//! - a watch fails with a status, never with wrong events, and resumes where it failed;
//! - without faults, 99% of readers learn within 50 ms that their cache is fresh enough.

mod cacher;
mod compactor;
mod history;
mod writer;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use norn_tests::poll;
use norn_tests::req::get;
use tokio::task::JoinHandle;

use self::cacher::CacheLog;
use self::history::{WriteHistory, WriterLog};
use super::{FailoverClient, LoadState, Observations, join_all};

const RESOURCES: [&str; 3] = ["leases", "pods", "events"];
/// Limit for the 99th percentile of readers' waiting times.
const PROGRESS_P99_MAX: Duration = Duration::from_millis(50);
/// Fewer waiting times have no 99th percentile.
const READERS_MIN: usize = 100;
const LAST_READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Apiservers {
    cachers: Vec<JoinHandle<CacheLog>>,
    writers: Vec<JoinHandle<WriterLog>>,
    compactor: JoinHandle<usize>,
    /// This is set when all writes have ended. A cache stops when it has this revision.
    last_revision: Arc<OnceLock<i64>>,
}

impl Apiservers {
    pub(super) fn start(count: usize, seed: u64, state: &Arc<LoadState>) -> Apiservers {
        let last_revision = Arc::new(OnceLock::new());
        let mut cachers = Vec::new();
        let mut writers = Vec::new();
        for apiserver in 0..count {
            for resource in RESOURCES {
                let cacher = cacher::run(apiserver, resource, state.clone(), last_revision.clone());
                cachers.push(tokio::spawn(cacher));

                let seed = seed + writers.len() as u64;
                writers.push(tokio::spawn(writer::run(apiserver, resource, seed, state.clone())));
            }
        }

        let compactor = tokio::spawn(compactor::run(state.clone()));
        Apiservers { cachers, writers, compactor, last_revision }
    }

    /// Waits until the writers have stopped and the caches have caught up, and checks the caches.
    pub(super) async fn finish(self, state: &Arc<LoadState>) -> Observations {
        let mut history = WriteHistory::default();
        for written in join_all(self.writers).await {
            history.merge(written);
        }
        let compactions = self.compactor.await.expect("the compactor does not panic");

        let revision = current_revision(state).await;
        self.last_revision.set(revision).expect("the writes end only once");
        let caches = join_all(self.cachers).await;

        let mut problems = Vec::new();
        history.check(&caches, &mut problems);
        let waits = check_progress(&caches, &mut problems);

        let sum = |count: fn(&CacheLog) -> usize| caches.iter().map(count).sum::<usize>();
        let summary = format!(
            "{} writes, {} without response, {} events in {} caches, {} breaks, \
             {} lists compared, {compactions} compactions, {waits}",
            history.acknowledged_count(),
            history.unknown,
            sum(|cache| cache.events.len()),
            caches.len(),
            sum(|cache| cache.breaks),
            sum(|cache| cache.compared),
        );
        Observations { logs: Vec::new(), problems, summary }
    }
}

async fn current_revision(state: &Arc<LoadState>) -> i64 {
    let client = FailoverClient::new(state, 0).client();

    poll::until_async("the last revision", LAST_READ_TIMEOUT, async || {
        let response = client.range(get("no such key")).await.ok()?;
        response.header.map(|header| header.revision)
    })
    .await
}

/// Checks the times that readers have waited for their cache, and returns a summary of them.
fn check_progress(caches: &[CacheLog], problems: &mut Vec<String>) -> String {
    let mut waits: Vec<Duration> = caches.iter().flat_map(|cache| cache.waits.clone()).collect();
    waits.sort();

    let count = waits.len();
    let percentile = |percent: usize| waits.get(count * percent / 100).copied().unwrap_or_default();
    let p99 = percentile(99);
    if count < READERS_MIN {
        problems.push(format!("only {count} readers waited"));
    } else if p99 > PROGRESS_P99_MAX {
        problems.push(format!("progress: 99 of 100 within {p99:?}, not {PROGRESS_P99_MAX:?}"));
    }

    let longest = waits.last().copied().unwrap_or_default();
    format!(
        "{count} waits for progress: p50 {:?}, p99 {p99:?}, longest {longest:?}",
        percentile(50)
    )
}
