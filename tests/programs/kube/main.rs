//! norn-kube: runs a kube-apiserver workload against three members, kills one of them, and checks
//! everything that kube-apiserver relies on.
//!
//! ```text
//! norn-kube --server /path/to/nornd --seconds 300 --seed 1
//! ```
//!
//! There are several apiservers, each with a cache of every resource ([`cacher`]): a list (streamed
//! or in pages), then a watch with previous values, and progress requests while a reader waits.
//! Each writes with the three kinds of transaction that Kubernetes uses ([`writer`]). One of them
//! compacts every 20 seconds. Checks:
//! - every cache receives every write to its resource exactly once, in order, with the previous
//!   value, and nothing else;
//! - a list at a revision, streamed or paginated, matches what a cache had at that revision;
//! - a watch fails with a status, never with wrong events, and resumes where it failed;
//! - without faults, 99% of readers learn within 50 ms that their cache is fresh enough.

mod cacher;
mod compactor;
mod endpoints;
mod truth;
mod writer;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use norn_tests::program::{self, CommandLine, UsageError};
use norn_tests::rng::Rng;
use norn_tests::{Cluster, ServerSetup};

use endpoints::RunState;
use truth::WriteHistory;

struct Options {
    server: PathBuf,
    seconds: u64,
    seed: u64,
    apiservers: usize,
    /// Milliseconds between two writes of a writer.
    pace: u64,
}

const USAGE: &str =
    "usage: norn-kube [--server PATH] [--seconds N] [--seed S] [--apiservers N] [--pace MS]";
const MEMBERS: usize = 3;
pub const RESOURCES: [&str; 3] = ["leases", "pods", "events"];
/// Time for which a killed member stays down.
const DOWNTIME: Duration = Duration::from_secs(5);
/// Time after a fault in which latency does not count.
const RECOVERY: Duration = Duration::from_secs(10);
/// Limit for the 99th percentile of readers' waiting times.
const PROGRESS_P99_MAX: Duration = Duration::from_millis(50);

fn main() -> ExitCode {
    let options = program::parse_options(USAGE, parse_options);
    program::report_problems(&program::runtime().block_on(run(&options)))
}

async fn run(options: &Options) -> Vec<String> {
    let mut cluster = Cluster::start_with(MEMBERS, &ServerSetup::with_binary(&options.server));
    let shared = Arc::new(RunState::new(cluster.urls()));
    let mut cachers = Vec::new();
    let mut writers = Vec::new();
    for apiserver in 0..options.apiservers {
        for resource in RESOURCES {
            let shared = Arc::clone(&shared);
            cachers.push(tokio::spawn(cacher::run(apiserver, resource, shared)));
        }
        for (n, resource) in RESOURCES.into_iter().enumerate() {
            let pace = Duration::from_millis(options.pace);
            let seed = options.seed + (apiserver * RESOURCES.len() + n) as u64;
            let shared = Arc::clone(&shared);
            writers.push(tokio::spawn(writer::run(apiserver, resource, seed, pace, shared)));
        }
    }
    let compactor = tokio::spawn(compactor::run(Arc::clone(&shared)));

    let start = Instant::now();
    let whole = Duration::from_secs(options.seconds);
    let mut rng = Rng::new(options.seed);
    // The first two thirds of the run each end with a kill.
    for third in 1..=2 {
        tokio::time::sleep_until((start + whole * third / 3).into()).await;
        let victim = match third {
            1 => rng.below(MEMBERS as u64) as usize,
            _ => cluster.leader().await,
        };
        kill(&mut cluster, victim, &shared).await;
    }
    tokio::time::sleep_until((start + whole).into()).await;

    shared.stop_writing.store(true, Ordering::Relaxed);
    let mut truth = WriteHistory::default();
    for writer in writers {
        truth.merge(writer.await.expect("a writer does not panic"));
    }
    let compactions = compactor.await.expect("the compactor does not panic");
    shared.finish(cluster.servers[0].client()).await;
    let mut logs = Vec::new();
    for cacher in cachers {
        logs.push(cacher.await.expect("a cacher does not panic"));
    }

    let mut problems = cluster.problems();
    truth.check(&logs, &mut problems);
    let mut waits: Vec<Duration> = logs.iter().flat_map(|log| log.waits.clone()).collect();
    waits.sort();
    let at = |percent: usize| waits.get(waits.len() * percent / 100).copied().unwrap_or_default();
    let p99 = at(99);
    if waits.len() < 100 {
        problems.push(format!("only {} readers waited", waits.len()));
    } else if p99 > PROGRESS_P99_MAX {
        problems.push(format!("progress: 99 of 100 within {p99:?}, not {PROGRESS_P99_MAX:?}"));
    }
    let sum = |f: fn(&cacher::CacheLog) -> usize| logs.iter().map(f).sum::<usize>();
    println!(
        "norn-kube: seed {}, {} s: {} writes, {} without response, {} events in {} caches, {} breaks, {} lists compared, \
         {compactions} compactions, {} waits for progress: p50 {:?}, p99 {p99:?}, longest {:?}, {} problems",
        options.seed,
        options.seconds,
        truth.acknowledged_count(),
        truth.unknown,
        sum(|log| log.events.len()),
        logs.len(),
        sum(|log| log.breaks),
        sum(|log| log.compared),
        waits.len(),
        at(50),
        waits.last().copied().unwrap_or_default(),
        problems.len(),
    );
    problems
}

async fn kill(cluster: &mut Cluster, victim: usize, shared: &RunState) {
    println!("  kill {}", cluster.servers[victim].setup.name);
    shared.faults.fetch_add(1, Ordering::SeqCst);
    cluster.servers[victim].kill();
    tokio::time::sleep(DOWNTIME).await;
    let server = &mut cluster.servers[victim];
    server.launch();
    tokio::task::block_in_place(|| server.wait_ready());
    cluster.leader().await;
    tokio::time::sleep(RECOVERY).await;
    shared.faults.fetch_add(1, Ordering::SeqCst);
}

fn parse_options(args: &mut CommandLine) -> Result<Options, UsageError> {
    Ok(Options {
        seconds: args.number("--seconds", 60)?,
        seed: args.number("--seed", 1)?,
        apiservers: args.number("--apiservers", 2)?,
        pace: args.number("--pace", 20)?,
        server: program::server(args)?,
    })
}
