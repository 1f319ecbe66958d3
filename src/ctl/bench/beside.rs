//! Measures how much put latency grows while another client runs a long operation. The puts are
//! sent at a fixed, moderate rate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_ctl::tls::Files;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::machine;
use crate::options::{Kind, Options};
use crate::process::{Servers, missed};
use crate::requests::{HASH_KV, RANGE, SCRUB};
use crate::run::{Report, beside, block_on, workload};
use crate::shared::Shared;
use crate::table::Table;
use crate::unary::call;
use crate::whole_store;
use crate::wire::Wire;

pub struct Plan {
    /// Names and binaries of the servers. The last is the baseline for the ratios.
    pub binaries: Vec<(String, PathBuf)>,
    pub base: Options,
    /// Number of members of the cluster.
    pub nodes: usize,
    /// Number of rounds per measurement. A single round could hit a disk stall, which says nothing
    /// about the server.
    pub rounds: usize,
    /// Substrings that select the measurements to run. If empty, all are run.
    pub only: Vec<String>,
}

impl Plan {
    fn has(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part))
    }
}

/// Puts per second, unless `--rate` is given. Low for both servers, but high enough to hit every
/// stall.
const RATE: u64 = 500;

/// Pause before each compaction, so that there is something to compact.
const COMPACT_EVERY: Duration = Duration::from_secs(1);

type Result<T = ()> = std::result::Result<T, String>;

/// Number of clients that lose a server and reconnect to another at the same time.
const HANDSHAKES: usize = 5_000;
/// Attempts per connection. etcd refuses a few of them. It is an error if a server refuses all.
const TRIES_MAX: usize = 20;

/// Number of apiservers that start at the same time, as after an upgrade. Each reads all keys into
/// its caches.
const APISERVERS: usize = 5;

const COMPACTION: &str = "a compaction of everything that is past";

/// Prefix of the error for a response above 2 GB, which no server can send. Such a list is skipped.
const TOO_LARGE: &str = "ResourceExhausted: grpc";

/// Prefix of the error for an RPC that a server lacks: etcd has no scrub.
const UNIMPLEMENTED: &str = "Unimplemented:";

type Long = fn(&Options) -> Result;

/// Long operations that are repeated while other clients put.
const LONG: [(&str, Long); 9] = [
    ("a list of everything", |options| lists(options, 1, pb::RangeRequest::default())),
    ("a sorted list of everything", |options| {
        let order = pb::range_request::SortOrder::Descend as i32;
        let target = pb::range_request::SortTarget::Mod as i32;
        let sorted =
            pb::RangeRequest { sort_order: order, sort_target: target, ..Default::default() };
        lists(options, 1, sorted)
    }),
    ("ten lists of everything", |options| lists(options, 10, pb::RangeRequest::default())),
    ("the start of five apiservers", |options| {
        at_once(APISERVERS, || block_on(whole_store::read_as_apiserver(options)))
    }),
    ("HashKV", |options| ask(options, HASH_KV, &pb::HashKvRequest::default().encode_to_vec())),
    ("a snapshot", |options| block_on(whole_store::snapshot(options)).map(drop)),
    ("a scrub", |options| ask(options, SCRUB, &[])),
    (COMPACTION, |options| block_on(whole_store::compact(options))),
    ("puts on a key with 1,000 watchers", |options| {
        let watched = Options {
            kind: Kind::Watch,
            watchers: 1_000,
            streams: 10,
            watched_keys: 1,
            conns: 1,
            ..options.clone()
        };
        block_on(workload(&watched)).map(drop)
    }),
];

pub fn run(plan: &Plan) -> Result<Table> {
    let mut table = Table::new(plan.binaries.iter().map(|(name, _)| name.clone()).collect());
    for (server, (name, binary)) in plan.binaries.iter().enumerate() {
        eprintln!("{name}");
        let dir = format!("nornbench-{}-beside-{server}", std::process::id());
        measure(plan, binary, &std::env::temp_dir().join(dir), &mut |name, unit, value| {
            eprintln!("  {name}: {value:.2} {unit}");
            table.add(server, name, unit, value);
        })?;
    }
    Ok(table)
}

fn measure(
    plan: &Plan,
    binary: &Path,
    dir: &Path,
    add: &mut impl FnMut(&str, &'static str, f64),
) -> Result {
    let mut servers = Servers::start(binary, dir, plan.nodes)?;
    // The leader comes first, because the first endpoint gets the long operations.
    servers.order_by_lead()?;
    let rate = if plan.base.rate == 0 { RATE } else { plan.base.rate };
    let options = Options {
        kind: Kind::Put,
        endpoints: servers.endpoints(),
        pids: servers.pids(),
        rate,
        ..plan.base.clone()
    };
    // Control: puts to an idle server. If their latency grows, the cause is the machine or its
    // disk.
    let idle = Servers::start(binary, &dir.join("idle"), 1)?;
    let elsewhere = Options { endpoints: idle.endpoints(), pids: idle.pids(), ..options.clone() };
    block_on(whole_store::fill(&options))?;
    // Otherwise puts would wait for the OS to write back the data of this fill and of the previous
    // server.
    rustix::fs::sync();
    let before = missed(&options.endpoints)?;
    // The baseline is measured again in each round, because disk speed varies over time.
    let mut compare = |name: &str, rounds: usize, long: &mut Happens<'_>| {
        let mut seen = Vec::new();
        for _ in 0..rounds {
            let stolen = machine::stolen();
            let (alone, _) = loads(&options, &elsewhere, &mut |_| Ok(0.0))?;
            let (waited, seconds) = loads(&options, &elsewhere, long)?;
            for (wait, what) in alone.into_iter().zip(WAITS) {
                add(&format!("puts alone, {what}"), "ms", wait);
            }
            let ratios = [0, 1, 2].map(|place| waited[place] / alone[place]);
            seen.push((machine::stolen().saturating_sub(stolen), ratios, seconds));
        }
        // A hypervisor that gives the CPUs to other guests stalls this one for up to a tenth of a
        // second. That says nothing about the server, so only the half of the rounds with the least
        // steal time counts.
        seen.sort_by_key(|(stolen, ..)| *stolen);
        seen.truncate(rounds / 2 + 1);
        for (place, what) in WAITS.into_iter().enumerate() {
            let ratio = median(seen.iter().map(|(_, ratios, _)| ratios[place]));
            add(&format!("beside {name}, {what}"), "times as long", ratio);
        }
        add(&format!("{name}, beside puts"), "s", median(seen.iter().map(|(.., took)| *took)));
        Ok::<_, String>(())
    };
    for (name, long) in LONG.into_iter().filter(|(name, _)| plan.has(name)) {
        let pause = if name == COMPACTION { COMPACT_EVERY } else { Duration::ZERO };
        match compare(name, plan.rounds, &mut |over| repeat(over, pause, || long(&options))) {
            Err(refusal)
                if refusal.starts_with(TOO_LARGE) || refusal.starts_with(UNIMPLEMENTED) =>
            {
                eprintln!("  {name}: {refusal}");
            }
            other => other?,
        }
    }
    let name = "5,000 handshakes";
    if plan.has(name) {
        let secure = Options {
            endpoints: servers.secure_endpoints(),
            tls: Some(Arc::new(Files { skip_verify: true, ..Files::default() }.load()?)),
            ..options.clone()
        };
        compare(name, plan.rounds, &mut |over| {
            repeat(over, Duration::ZERO, || block_on(connect_all(&secure)))
        })?;
    }
    let name = "a member that joins";
    if plan.has(name) {
        compare(name, 1, &mut |_| {
            let began = Instant::now();
            servers.join("joining", |peer| block_on(whole_store::add_learner(&options, peer)))?;
            Ok(began.elapsed().as_secs_f64())
        })?;
    }
    add("leaders lost, heartbeats that failed", "", missed(&options.endpoints)? - before);
    Ok(())
}

/// An operation that runs concurrently with the puts until they finish. Returns its duration in
/// seconds.
type Happens<'a> = dyn FnMut(&AtomicBool) -> Result<f64> + Send + 'a;

/// Measures put latency during an operation, and the operation's duration in seconds. The same puts
/// go to an idle server at the same time.
fn loads(options: &Options, idle: &Options, long: &mut Happens<'_>) -> Result<([f64; 3], f64)> {
    std::thread::scope(|scope| {
        let idle = scope.spawn(|| block_on(workload(idle)));
        let (report, took) = beside(options, long)?;
        let idle =
            idle.join().map_err(|_| "a thread of the load generator panicked".to_owned())??;
        let ([p99, longest], [idle, _]) = (waits(&report), waits(&idle));
        Ok(([p99, longest, idle], took))
    })
}

/// Repeats an operation until the load ends, with a pause before each run. Returns the mean
/// duration in seconds.
fn repeat(over: &AtomicBool, pause: Duration, long: impl Fn() -> Result) -> Result<f64> {
    let (mut times, mut took) = (0, Duration::ZERO);
    while !over.load(Ordering::Relaxed) {
        std::thread::sleep(pause);
        let began = Instant::now();
        long()?;
        (times, took) = (times + 1, took + began.elapsed());
    }
    Ok(took.as_secs_f64() / f64::from(times.max(1)))
}

/// Connects a client. If the server refuses, it retries, as real clients do.
async fn connect(shared: &Shared, client: usize) -> std::io::Result<Wire> {
    let mut tries = 1;
    loop {
        match shared.connect(client).await {
            Err(_) if tries < TRIES_MAX => tries += 1,
            connected => return connected,
        }
    }
}

async fn connect_all(options: &Options) -> Result {
    let shared = &Shared::new(options);
    let connections = (0..HANDSHAKES).map(|client| connect(shared, client));
    let connected = try_join_all(connections).await;
    connected.map(drop).map_err(|e| format!("{HANDSHAKES} connections at once: {e}"))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

const WAITS: [&str; 3] = ["p99", "longest wait", "p99 of an idle server"];

/// The p99 and the maximum put latency, in milliseconds.
fn waits(report: &Report) -> [f64; 2] {
    if report.operations == 0 {
        // No put completed, so all took longer than the whole measurement.
        return [report.elapsed.as_secs_f64() * 1e3; 2];
    }
    [0.99, 1.0].map(|quantile| report.latency.micros(quantile) / 1e3)
}

/// Lists all keys, with `times` concurrent requests.
fn lists(options: &Options, times: usize, request: pb::RangeRequest) -> Result {
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..request };
    let message = &all.encode_to_vec();
    at_once(times, || ask(options, RANGE, message))
}

/// Runs the same function on several threads at once.
fn at_once(times: usize, does: impl Fn() -> Result + Sync) -> Result {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..times).map(|_| scope.spawn(&does)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the load generator does not panic"))
    })
}

fn ask(options: &Options, path: &'static str, message: &[u8]) -> Result {
    let shared = Shared::new(options);
    block_on(async {
        let mut wire = shared.connect(0).await.map_err(|e| e.to_string())?;
        let answer = call(&mut wire, path, message).await.map_err(|e| e.to_string())?;
        answer.map(drop).map_err(|failure| failure.message)
    })
}
