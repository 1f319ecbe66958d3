//! Runs one case on one server. Only the workload goes through the link: the writer, the compactor
//! and the quiet client connect directly.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use norn_client::{Client, method};
use norn_faults::relay::{self, Relay};
use norn_proto::etcdserverpb as pb;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::cases::{Budget, Case, Link, SMALL_BUDGET, Workload};
use super::load::{
    ClientPrograms, LISTED_KEYS, LISTED_VALUE_BYTES, Load, WATCHED_VALUE_BYTES, WRITES_PER_SECOND,
};
use crate::availability::Result;
use crate::availability::memory::{BUDGET_FLAG, peak_memory};
use crate::availability::servers::Target;
use crate::availability::traffic::{address, block_on, fill, quiet_client};
use crate::local_cluster::Launch;

/// Longest interval between compactions. Each keeps the history of one interval.
const COMPACTION_INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Measurement {
    pub per_second: f64,
    /// How often each error occurred, for any of the clients.
    pub errors: BTreeMap<String, u64>,
    /// The events of the slowest watcher relative to the fastest one's. Watchers that have failed
    /// count as errors instead.
    pub watcher_ratio: Option<f64>,
    /// The quiet client's p99 relative to its p99 alone. It is only measured for Norn.
    pub quiet_ratio: Option<f64>,
    /// In bytes.
    pub peak_memory: u64,
}

pub(crate) fn measure(
    target: &Target<'_>,
    case: &Case,
    programs: &ClientPrograms,
) -> Result<Measurement> {
    let has_flag = target.is_norn && case.budget == Budget::Small;
    let flags: Vec<_> =
        has_flag.then(|| format!("{BUDGET_FLAG}={SMALL_BUDGET}")).into_iter().collect();
    let servers = target.start(1, Launch { flags, ..Launch::default() })?;
    let pid = servers.pids()[0];
    let cap = target.plan.memory_cap;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let monitor = scope.spawn(|| peak_memory(pid, cap, &is_done));
        let measured = block_on(run_clients(target, case, programs, &servers.endpoints()[0]));
        is_done.store(true, Ordering::Relaxed);
        let peak = monitor.join().expect("the monitor does not panic");
        let peak_memory = peak.ok_or_else(|| format!("killed at {} MB", cap / 1_000_000))?;
        Ok(Measurement { peak_memory, ..measured? })
    })
}

/// Measures all but the memory.
async fn run_clients(
    target: &Target<'_>,
    case: &Case,
    programs: &ClientPrograms,
    endpoint: &str,
) -> Result<Measurement> {
    let plan = target.plan;
    if case.workload == Workload::Lists {
        fill(endpoint, plan.scaled(LISTED_KEYS), usize::MAX, LISTED_VALUE_BYTES).await?;
    }
    let quiet = async |is_wanted: bool, duration| match is_wanted {
        true => quiet_client(endpoint, duration, true).await.map(Some),
        false => Ok(None),
    };
    let alone = quiet(case.has_quiet_client && target.is_norn, plan.duration / 2).await?;

    let relay = (case.link != Link::Loopback)
        .then(|| Relay::start(address(endpoint), relay::Link::default()));
    let relay = relay.transpose()?;
    // The Go client creates the watchers of a stream one by one, each in a round trip.
    if case.workload != Workload::Watchers {
        relay.iter().for_each(|relay| relay.set_link(case.link.shape()));
    }
    let through = relay.as_ref().map(|relay| format!("http://{}", relay.address()));
    let through = through.as_deref().unwrap_or(endpoint);
    let load = Load::start(plan, case, programs, through).await?;
    relay.iter().for_each(|relay| relay.set_link(case.link.shape()));

    let others = OtherClients { client: Client::new(endpoint)?, errors: RefCell::default() };
    let measured =
        async { tokio::try_join!(load.finish(), quiet(case.has_quiet_client, plan.duration)) };
    let (results, beside) = tokio::select! {
        measured = measured => measured?,
        never = others.write(), if case.workload.has_watchers() => never,
        never = others.compact(plan.duration), if case.has_compaction => never,
    };

    let mut errors = results.errors;
    errors.extend(others.errors.take());
    if let Some(quiet) = beside.as_ref().filter(|quiet| quiet.errors > 0) {
        errors.insert("quiet client: a call has failed".to_owned(), quiet.errors as u64);
    }
    let events = results.events.iter().min().zip(results.events.iter().max());
    Ok(Measurement {
        per_second: results.per_second,
        errors,
        watcher_ratio: events.map(|(least, most)| *least as f64 / (*most).max(1) as f64),
        quiet_ratio: beside
            .zip(alone)
            .map(|(beside, alone)| beside.quantile(0.99).div_duration_f64(alone.quantile(0.99))),
        peak_memory: 0,
    })
}

/// The writer and the compactor. They run until they are cancelled.
struct OtherClients {
    client: Client,
    errors: RefCell<BTreeMap<String, u64>>,
}

impl OtherClients {
    /// Writes the key that the watchers watch.
    async fn write<T>(&self) -> T {
        let mut ticks = interval(Duration::from_secs(1) / WRITES_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.put("watched").await;
        }
    }

    async fn compact<T>(&self, duration: Duration) -> T {
        loop {
            // The put makes sure that there is a new revision.
            let revision = self.put("compactor").await;
            sleep(COMPACTION_INTERVAL_MAX.min(duration / 3)).await;
            if let Some(revision) = revision {
                let request = pb::CompactionRequest { revision, physical: false };
                self.check("compaction", self.client.call(&method::COMPACT, &request).await);
            }
        }
    }

    /// Returns the new revision.
    async fn put(&self, key: &'static str) -> Option<i64> {
        let key = key.into();
        let value = vec![b'v'; WATCHED_VALUE_BYTES].into();
        let request = pb::PutRequest { key, value, ..Default::default() };
        Some(self.check("writer", self.client.call(&method::PUT, &request).await)?.header?.revision)
    }

    fn check<T>(&self, who: &str, result: std::result::Result<T, norn_client::Error>) -> Option<T> {
        let count =
            |error| *self.errors.borrow_mut().entry(format!("{who}: {error}")).or_default() += 1;
        result.map_err(count).ok()
    }
}
