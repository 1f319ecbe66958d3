//! Measures how much put latency grows while another client runs a long operation. The puts are
//! sent at a fixed, moderate rate.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_client::Tls;
use norn_load::fill::fill;
use norn_load::options::{Options, WorkloadKind};
use norn_load::requests::{HASH_KV, RANGE, SCRUB};
use norn_load::run::{Report, block_on, run_workload};
use norn_load::shared::RunState;
use norn_load::status::CallFailure;
use norn_load::unary::call;
use norn_load::wire::GrpcConnection;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::background::run_with_background;
use crate::error::BenchError;
use crate::local_cluster::LocalCluster;
use crate::machine;
use crate::process::count_leader_instability;
use crate::table::Table;
use crate::whole_store;

pub(crate) struct Plan {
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
    fn is_selected(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part))
    }
}

/// Puts per second, unless `--rate` is given. Low for both servers, but high enough to hit every
/// stall.
const RATE: u64 = 500;

/// Pause before each compaction, so that there is something to compact.
const COMPACT_INTERVAL: Duration = Duration::from_secs(1);

type Result<T = ()> = std::result::Result<T, BenchError>;

/// Number of clients that lose a server and reconnect to another at the same time.
const HANDSHAKES: usize = 5_000;
/// Attempts per connection. etcd refuses a few of them. It is an error if a server refuses all.
const TRIES_MAX: usize = 20;

/// Number of apiservers that start at the same time, as after an upgrade. Each reads all keys into
/// its caches.
const APISERVERS: usize = 5;

const COMPACTION: &str = "full compaction";

/// Prefix of the error for a response above 2 GB, which no server can send. Such a list is skipped.
const TOO_LARGE: &str = "ResourceExhausted: grpc";

/// Prefix of the error for an RPC that a server lacks: etcd has no scrub.
const UNIMPLEMENTED: &str = "Unimplemented:";

type LongOperation = fn(&Options) -> Result;

/// Long operations that are repeated while other clients put.
const LONG_OPERATIONS: [(&str, LongOperation); 9] = [
    ("full list", |options| list_all(options, 1, pb::RangeRequest::default())),
    ("sorted full list", |options| {
        let order = pb::range_request::SortOrder::Descend as i32;
        let target = pb::range_request::SortTarget::Mod as i32;
        let sorted =
            pb::RangeRequest { sort_order: order, sort_target: target, ..Default::default() };
        list_all(options, 1, sorted)
    }),
    ("10 concurrent full lists", |options| list_all(options, 10, pb::RangeRequest::default())),
    ("startup of 5 apiservers", |options| {
        run_concurrently(APISERVERS, || block_on(whole_store::read_as_apiserver(options)))
    }),
    ("HashKV", |options| {
        call_once(options, HASH_KV, &pb::HashKvRequest::default().encode_to_vec())
    }),
    ("snapshot", |options| block_on(whole_store::download_snapshot(options)).map(drop)),
    ("scrub", |options| call_once(options, SCRUB, &[])),
    (COMPACTION, |options| block_on(whole_store::compact(options))),
    ("fan-out to 1,000 watchers", |options| {
        let watched = Options {
            kind: WorkloadKind::Watch,
            watchers: 1_000,
            streams: 10,
            watched_keys: 1,
            conns: 1,
            ..options.clone()
        };
        block_on(run_workload(&watched))?;
        Ok(())
    }),
];

pub(crate) fn run(plan: &Plan) -> Result<Table> {
    let mut table = Table::new(
        "Put latency during long operations",
        plan.binaries.iter().map(|(name, _)| name.clone()).collect(),
    );
    for (server, (name, binary)) in plan.binaries.iter().enumerate() {
        eprintln!("{name}");
        let dir = format!("norn-measure-{}-beside-{server}", std::process::id());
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
    let mut servers = LocalCluster::start(binary, dir, plan.nodes)?;
    // The leader comes first, because the first endpoint gets the long operations.
    servers.move_leader_first()?;

    let rate = if plan.base.rate == 0 { RATE } else { plan.base.rate };
    let options = Options {
        kind: WorkloadKind::Put,
        endpoints: servers.endpoints(),
        pids: servers.pids(),
        rate,
        ..plan.base.clone()
    };

    // The same puts go to an idle control server. If their latency grows, the cause is the machine
    // or its disk.
    let idle = LocalCluster::start(binary, &dir.join("idle"), 1)?;
    let control = Options { endpoints: idle.endpoints(), pids: idle.pids(), ..options.clone() };

    block_on(fill(&options))?;
    // Otherwise puts would wait for the OS to write back the data of this fill and of the previous
    // server.
    rustix::fs::sync();

    let instability_before = count_leader_instability(&options.endpoints)?;
    let mut compare = |name: &str, rounds: usize, operation: &mut BackgroundOperation<'_>| {
        compare_with_baseline(&options, &control, name, rounds, operation, add)
    };

    for (name, operation) in LONG_OPERATIONS {
        if !plan.is_selected(name) {
            continue;
        }

        let pause = if name == COMPACTION { COMPACT_INTERVAL } else { Duration::ZERO };
        let compared = compare(name, plan.rounds, &mut |is_done| {
            repeat_until_done(is_done, pause, || operation(&options))
        });
        match compared {
            Err(BenchError::Call(failure)) if is_unsupported(&failure) => {
                eprintln!("  {name}: {failure}");
            }
            other => other?,
        }
    }

    let name = "5,000 handshakes";
    if plan.is_selected(name) {
        let tls = Tls::new().insecure_skip_verify();
        let tls = Some(Arc::new(tls.connector().map_err(BenchError::Client)?));
        let secure = Options { endpoints: servers.secure_endpoints(), tls, ..options.clone() };
        compare(name, plan.rounds, &mut |is_done| {
            repeat_until_done(is_done, Duration::ZERO, || block_on(connect_all(&secure)))
        })?;
    }

    let name = "member join";
    if plan.is_selected(name) {
        compare(name, 1, &mut |_| {
            let began = Instant::now();
            servers.join("joining", |peer| block_on(whole_store::add_learner(&options, peer)))?;
            Ok(began.elapsed().as_secs_f64())
        })?;
    }

    let instability = count_leader_instability(&options.endpoints)? - instability_before;
    add("leader changes and failed heartbeats", "", instability);
    Ok(())
}

fn is_unsupported(failure: &CallFailure) -> bool {
    failure.message.starts_with(TOO_LARGE) || failure.message.starts_with(UNIMPLEMENTED)
}

/// One comparison of the latencies during an operation with those just before it.
struct Round {
    steal_time: Duration,
    /// The factors by which the [`LATENCY_LABELS`] have grown.
    ratios: [f64; 3],
    operation_seconds: f64,
}

/// Reports how much `operation` slows puts down. The baseline is measured again in each round,
/// because disk speed varies over time.
fn compare_with_baseline(
    options: &Options,
    control: &Options,
    name: &str,
    round_count: usize,
    operation: &mut BackgroundOperation<'_>,
    add: &mut impl FnMut(&str, &'static str, f64),
) -> Result {
    let mut rounds = Vec::new();
    for _ in 0..round_count {
        let steal_time_before = machine::steal_time();
        let (baseline, _) = measure_put_latency(options, control, &mut |_| Ok(0.0))?;
        let (during, operation_seconds) = measure_put_latency(options, control, operation)?;
        for (latency, label) in baseline.into_iter().zip(LATENCY_LABELS) {
            add(&format!("baseline, {label}"), "ms", latency);
        }

        rounds.push(Round {
            steal_time: machine::steal_time().saturating_sub(steal_time_before),
            ratios: [0, 1, 2].map(|index| during[index] / baseline[index]),
            operation_seconds,
        });
    }

    // A hypervisor that gives the CPUs to other guests stalls this one for up to a tenth of a
    // second. That says nothing about the server, so only the half of the rounds with the least
    // steal time counts.
    rounds.sort_by_key(|round| round.steal_time);
    rounds.truncate(round_count / 2 + 1);

    for (index, label) in LATENCY_LABELS.into_iter().enumerate() {
        let ratio = median(rounds.iter().map(|round| round.ratios[index]));
        add(&format!("during {name}, {label}"), "x baseline", ratio);
    }
    let seconds = median(rounds.iter().map(|round| round.operation_seconds));
    add(&format!("{name}, duration under put load"), "s", seconds);
    Ok(())
}

/// An operation that runs concurrently with the puts until they finish. Returns its duration in
/// seconds.
type BackgroundOperation<'a> = dyn FnMut(&AtomicBool) -> Result<f64> + Send + 'a;

/// Measures put latency during an operation, and the operation's duration in seconds. The same puts
/// go to an idle server at the same time.
fn measure_put_latency(
    options: &Options,
    idle: &Options,
    long: &mut BackgroundOperation<'_>,
) -> Result<([f64; 3], f64)> {
    std::thread::scope(|scope| {
        let idle = scope.spawn(|| block_on(run_workload(idle)));
        let (report, took) = run_with_background(options, long)?;
        let idle = idle.join().map_err(|_| BenchError::ThreadPanicked)??;

        let [p99, longest] = tail_latencies(&report);
        let [idle, _] = tail_latencies(&idle);
        Ok(([p99, longest, idle], took))
    })
}

/// Repeats an operation until the load ends, with a pause before each run. Returns the mean
/// duration in seconds.
fn repeat_until_done(
    is_done: &AtomicBool,
    pause: Duration,
    long: impl Fn() -> Result,
) -> Result<f64> {
    let mut times = 0;
    let mut took = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        std::thread::sleep(pause);
        let began = Instant::now();
        long()?;
        times += 1;
        took += began.elapsed();
    }
    Ok(took.as_secs_f64() / f64::from(times.max(1)))
}

/// Connects a client. If the server refuses, it retries, as real clients do.
async fn connect(shared: &RunState, client: usize) -> std::io::Result<GrpcConnection> {
    let mut tries = 1;
    loop {
        match shared.connect(client).await {
            Err(_) if tries < TRIES_MAX => tries += 1,
            connected => return connected,
        }
    }
}

async fn connect_all(options: &Options) -> Result {
    let shared = &RunState::new(options);
    let connections = (0..HANDSHAKES).map(|client| connect(shared, client));
    let connected = try_join_all(connections).await;
    connected.map(drop).map_err(|source| BenchError::Handshakes { count: HANDSHAKES, source })
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

const LATENCY_LABELS: [&str; 3] = ["p99", "max", "p99 of the control server"];

/// The p99 and the maximum put latency, in milliseconds.
fn tail_latencies(report: &Report) -> [f64; 2] {
    if report.operations == 0 {
        // No put completed, so all took longer than the whole measurement.
        return [report.elapsed.as_secs_f64() * 1e3; 2];
    }
    [0.99, 1.0].map(|quantile| report.latency.quantile_micros(quantile) / 1e3)
}

/// Lists all keys, with `times` concurrent requests.
fn list_all(options: &Options, times: usize, request: pb::RangeRequest) -> Result {
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..request };
    let message = &all.encode_to_vec();
    run_concurrently(times, || call_once(options, RANGE, message))
}

/// Runs the same function on several threads at once.
fn run_concurrently(times: usize, work: impl Fn() -> Result + Sync) -> Result {
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..times).map(|_| scope.spawn(&work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("the load generator does not panic"))
    })
}

fn call_once(options: &Options, path: &'static str, message: &[u8]) -> Result {
    let shared = RunState::new(options);
    block_on(async {
        let mut wire = shared.connect(0).await?;
        call(&mut wire, path, message).await??;
        Ok(())
    })
}
