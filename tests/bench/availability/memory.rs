//! Scenarios in which clients ask for much more data than they consume at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use norn_client::Tls;
use norn_load::process::{rss, status_field};
use norn_load::requests::{DELETE_RANGE, RANGE, TXN, WATCH, encode_watch_create, op_put};
use norn_load::wire::{DEFAULT_WINDOW, GrpcConnection};
use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::request_op::Request;
use prost::Message as _;
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::servers::{POLL, Servers, Target, signal, status};
use super::traffic::{Pipeline, address, block_on, data_key, data_range, fill, get_request, poll};
use super::{Cell, Plan, Result, Scenario, Verdict};
use crate::local_cluster::Launch;

const BUDGET_FLAG: &str = "--memory-budget";
const BUDGET_MB: u64 = 256;
const GOAL: &str = "grows by at most 384 MB; no election";
const LARGE_VALUE_BYTES: usize = 700_000;
/// 12 Mbit/s.
const SLOW_LINK_BYTES_PER_SECOND: f64 = 1.5e6;

#[derive(Clone, Copy, PartialEq)]
enum Case {
    ReadsReleasedTogether,
    LargeReads,
    StalledWatchers,
    StalledWatchersOfHistory,
    SlowLink,
    TxnWithRanges,
    DeleteUnderWatchers,
}

/// Each case with its number of requests or watchers, and what they are.
const CASES: [(Case, usize, &str); 7] = [
    (Case::ReadsReleasedTogether, 6_000, "reads of 700 kB that wait for the leader"),
    (Case::LargeReads, 1_800, "reads of 700 kB at once"),
    (Case::StalledWatchers, 200, "stalled `prev_kv` watchers of 40 MB of writes"),
    (Case::StalledWatchersOfHistory, 20, "stalled watchers of 100 MB of history"),
    (Case::SlowLink, 3_000, "readers of 3 kB on a link of 12 Mbit/s"),
    (Case::TxnWithRanges, 1, "x a writing transaction with 100 ranges over 4 MB"),
    (Case::DeleteUnderWatchers, 30, "stalled `prev_kv` watchers of a delete of 20 MB"),
];

pub(crate) fn scenarios() -> impl Iterator<Item = Scenario> {
    [1, 10].into_iter().flat_map(|factor| {
        CASES.map(|(case, count, what)| {
            let count = count * factor;
            let name = format!("memory at {factor}x: {count} {what}");
            Scenario::with_one_row(name, GOAL, move |target| measure(target, case, count))
        })
    })
}

fn measure(target: &Target<'_>, case: Case, count: usize) -> Result<Cell> {
    let plan = target.plan;
    let has_budget = target.has_flag(BUDGET_FLAG)?;
    let mut flags: Vec<_> =
        has_budget.then(|| format!("{BUDGET_FLAG}={BUDGET_MB}MB")).into_iter().collect();
    if case == Case::ReadsReleasedTogether {
        // The leader is paused for a moment, which must not cause an election by itself.
        flags.push("--election-timeout=5000".to_owned());
    }

    let servers = target.start(3, Launch { flags, ..Launch::default() })?;
    let member = usize::from(case == Case::ReadsReleasedTogether);
    let endpoints = servers.endpoints();
    let pid = servers.pids()[member];

    let term = || block_on(async { Ok(status(&endpoints[2]).await?.raft_term) });
    block_on(prepare(plan, &endpoints[member], case))?;
    let term_before = term()?;

    let is_done = AtomicBool::new(false);
    let (growth, errors) = std::thread::scope(|scope| {
        let before = rss(pid).unwrap_or(0);
        let is_done = &is_done;
        let monitor = scope.spawn(move || peak_memory(pid, plan.memory_cap, is_done));
        let errors = block_on(run_case(plan, &servers, member, case, plan.scaled(count)));
        is_done.store(true, Ordering::Relaxed);
        let peak = monitor.join().expect("the monitor does not panic");
        (peak.map(|peak| peak.saturating_sub(before)), errors)
    });
    let Some(growth) = growth else {
        let text = format!("killed at {} MB", plan.memory_cap / 1_000_000);
        return Ok(Cell::new(text, Verdict::Met(false)).with_count("killed", 1));
    };

    let megabytes = growth / 1_000_000;
    let elections = term()? - term_before;
    let mut text = format!("+{megabytes} MB; {elections} elections");
    match &errors {
        Ok(0) => {}
        Ok(errors) => text += &format!("; {errors} calls failed"),
        Err(error) => text += &format!("; the client {}", error.to_string().replace('|', " ")),
    }
    if target.is_norn && !has_budget {
        text += &format!("; this build has no `{BUDGET_FLAG}`");
    }

    let is_met = megabytes * 2 <= BUDGET_MB * 3 && elections == 0 && matches!(errors, Ok(0));

    // A client that has given up counts as one error.
    Ok(Cell::new(text, Verdict::Met(is_met))
        .with_count("killed", 0)
        .with_figure("growth", megabytes as f64, "MB")
        .with_count("elections", elections as usize)
        .with_count("errors", errors.unwrap_or(1)))
}

/// The peak resident memory until `is_done`. `None` if it exceeded `cap`, and the server was killed
/// to protect the machine.
fn peak_memory(pid: u32, cap: u64, is_done: &AtomicBool) -> Option<u64> {
    let high_water_mark = || status_field(pid, "VmHWM:").map_or(0, |kib| kib * 1024);
    let earlier_mark = high_water_mark();
    let mut peak = 0;
    while !is_done.load(Ordering::Relaxed) {
        peak = peak.max(rss(pid).unwrap_or(0));
        if peak > cap {
            signal(pid, Signal::KILL);
            return None;
        }
        std::thread::sleep(POLL);
    }
    // The kernel's mark misses no peak between two samples, but may be from before the scenario.
    let mark = high_water_mark();
    Some(if mark > earlier_mark { mark.max(peak) } else { peak })
}

async fn prepare(plan: &Plan, endpoint: &str, case: Case) -> Result<()> {
    let (puts, keys, value_bytes) = match case {
        Case::ReadsReleasedTogether | Case::LargeReads => (1, 1, LARGE_VALUE_BYTES),
        Case::StalledWatchers => return Ok(()),
        Case::StalledWatchersOfHistory => (1_000, 50, 100_000),
        Case::SlowLink => (1, 1, 3_000),
        Case::TxnWithRanges => (400, 400, 10_000),
        Case::DeleteUnderWatchers => (2_000, 2_000, 10_000),
    };
    fill(endpoint, plan.scaled(puts), keys, value_bytes).await
}

/// Returns the number of calls that failed.
async fn run_case(
    plan: &Plan,
    servers: &Servers,
    member: usize,
    case: Case,
    count: usize,
) -> Result<usize> {
    let endpoint = &servers.endpoints()[member];
    let pipeline = async |path, request| {
        Result::Ok(Pipeline::new(GrpcConnection::connect(endpoint, None).await?, path, request))
    };

    let pb::RangeRequest { key, range_end, .. } = data_range();
    let watch = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let prev_kv = pb::WatchCreateRequest { prev_kv: true, ..watch.clone() };

    let (_watchers, errors) = match case {
        Case::ReadsReleasedTogether | Case::LargeReads => {
            let mut reads = pipeline(RANGE, get_request(&data_key(0))).await?;
            if case == Case::ReadsReleasedTogether {
                let leader = servers.pids()[0];
                signal(leader, Signal::STOP);
                let pause = Duration::from_secs(2).min(plan.duration);
                let sent = advance_for(&mut reads, count, pause).await;
                signal(leader, Signal::CONT);
                sent?;
            }
            return advance_for(&mut reads, count, plan.duration * 3).await;
        }
        Case::SlowLink => {
            return read_slowly(&servers.secure_endpoints()[member], count, plan.duration * 6)
                .await;
        }
        Case::TxnWithRanges => {
            let range = pb::RequestOp { request: Some(Request::RequestRange(data_range())) };
            let success = [vec![op_put(b"written", b"v")], vec![range; 100]].concat();
            let txn = pb::TxnRequest { success, ..Default::default() }.encode_to_vec();
            return advance_for(&mut pipeline(TXN, txn).await?, count, plan.duration * 3).await;
        }
        Case::StalledWatchers => {
            let watchers = stalled_watchers(endpoint, count, &prev_kv).await?;
            fill(endpoint, plan.scaled(2_000), 50, 20_000).await?;
            (watchers, 0)
        }
        Case::StalledWatchersOfHistory => {
            let from_start = pb::WatchCreateRequest { start_revision: 2, ..watch };
            (stalled_watchers(endpoint, count, &from_start).await?, 0)
        }
        Case::DeleteUnderWatchers => {
            let watchers = stalled_watchers(endpoint, count, &prev_kv).await?;
            let key = watch.key;
            let range_end = watch.range_end;
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            let mut delete = pipeline(DELETE_RANGE, delete.encode_to_vec()).await?;
            (watchers, advance_for(&mut delete, 1, plan.duration * 3).await?)
        }
    };

    // The server may prepare events in the background.
    sleep(plan.duration).await;
    Ok(errors)
}

/// Runs `count` calls until they have ended, or for `limit`. Returns how many have failed.
async fn advance_for(calls: &mut Pipeline, count: usize, limit: Duration) -> Result<usize> {
    let began = Instant::now();
    while calls.ended < count && began.elapsed() < limit {
        timeout(limit, calls.advance(count)).await.map_err(|_| "cannot send".to_owned())??;
    }
    Ok(calls.errors)
}

/// Keeps `count` reads in flight over TLS, and consumes the responses at the rate of a slow link.
async fn read_slowly(endpoint: &str, count: usize, duration: Duration) -> Result<usize> {
    let tls = Arc::new(Tls::new().insecure_skip_verify().connector()?);
    let connection = GrpcConnection::connect(endpoint, Some(&tls)).await?;
    let mut reads = Pipeline::new(connection, RANGE, get_request(&data_key(0)));
    let began = Instant::now();
    while began.elapsed() < duration {
        let advanced = timeout(duration, reads.advance(reads.ended + count)).await;
        advanced.map_err(|_| "cannot send".to_owned())??;
        let due = reads.connection.received_bytes() as f64 / SLOW_LINK_BYTES_PER_SECOND;
        sleep(Duration::from_secs_f64(due).saturating_sub(began.elapsed())).await;
    }
    Ok(reads.errors)
}

/// Creates watches, each on a connection of its own, whose flow-control window is never extended.
async fn stalled_watchers(
    endpoint: &str,
    count: usize,
    watch: &pb::WatchCreateRequest,
) -> Result<Vec<impl Sized + use<>>> {
    const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
    let mut sockets = Vec::new();
    for _ in 0..count {
        let socket = Box::new(TcpStream::connect(address(endpoint)).await?);
        let mut connection = GrpcConnection::over(socket, address(endpoint), DEFAULT_WINDOW);
        connection.open_stream(WATCH, &encode_watch_create(watch.clone()), false);

        let began = Instant::now();
        while connection.received_bytes() == 0 {
            if began.elapsed() > CREATE_TIMEOUT {
                return Err(format!("a watch was not created in {CREATE_TIMEOUT:?}").into());
            }
            poll(&mut connection, CREATE_TIMEOUT).await?;
        }
        sockets.push(connection.into_socket());
    }
    Ok(sockets)
}
