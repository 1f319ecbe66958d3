//! `check perf` and `check datascale`: test whether a cluster can sustain a given load.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bytes::Bytes;
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_proto::etcdserverpb as pb;

use super::endpoint::endpoints;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::prefix_end;
use crate::progress::Progress;
use norn_client::method::{self, Idempotency};

const VALUE_BYTES: usize = 1024;
/// Number of connections that the clients of a check share.
const CONNECTIONS_MAX: usize = 16;

struct LoadPreset {
    names: [&'static str; 4],
    clients: usize,
    /// Writes per second in `perf`.
    rate: u32,
    /// Number of keys in `datascale`.
    keys: u64,
}

const LOADS: [LoadPreset; 4] = [
    LoadPreset { names: ["s", "small", "", ""], clients: 50, rate: 150, keys: 10_000 },
    LoadPreset { names: ["m", "medium", "", ""], clients: 200, rate: 1_000, keys: 100_000 },
    LoadPreset { names: ["l", "large", "", ""], clients: 500, rate: 8_000, keys: 1_000_000 },
    LoadPreset {
        names: ["xl", "xLarge", "xlarge", "XL"],
        clients: 1_000,
        rate: 15_000,
        keys: 3_000_000,
    },
];

const PERF_TIME: Duration = Duration::from_secs(60);
/// Thresholds for passing `perf`: share of the rate that must be reached, maximum latency, and
/// standard deviation.
const RATE_SHARE: f64 = 0.9;
const SLOWEST_MAX: Duration = Duration::from_millis(500);
const DEVIATION_MAX: Duration = Duration::from_millis(100);

fn load_preset(context: &Context) -> CommandResult<&'static LoadPreset> {
    let name = context.line.text("load");
    LOADS
        .iter()
        .find(|load| !name.is_empty() && load.names.contains(&name))
        .ok_or_else(|| CommandError::new(exit::BAD_FEATURE, format!("unknown load option {name}")))
}

/// Results of the writes of all clients.
#[derive(Default)]
struct WriteResults {
    took: RefCell<Vec<f64>>,
    failures: Cell<u64>,
    last_failure: RefCell<Option<CallFailure>>,
}

struct WriteLoad<'a> {
    prefix: &'a str,
    clients: usize,
    keys: u64,
    /// Writes per second. `None` means that each client writes as fast as it can.
    rate: Option<u32>,
}

impl WriteLoad<'_> {
    async fn run(&self, connections: &[Client], what: &'static str) -> WriteResults {
        let results = WriteResults::default();
        let next = Cell::new(0);
        let start = Instant::now();
        let progress = RefCell::new(Progress::new(what));
        let value = Bytes::from(vec![b'x'; VALUE_BYTES]);

        let run_client = async |client: &Client| {
            loop {
                let number = next.get();
                if number >= self.keys {
                    return;
                }
                next.set(number + 1);

                if let Some(rate) = self.rate {
                    let due = start + Duration::from_secs_f64(number as f64 / f64::from(rate));
                    tokio::time::sleep_until(due.into()).await;
                }

                let key = format!("{}{number:016x}", self.prefix).into();
                let request = pb::PutRequest { key, value: value.clone(), ..Default::default() };
                let sent = Instant::now();
                match client.call(&method::PUT, &request).await {
                    Ok(_) => results.took.borrow_mut().push(sent.elapsed().as_secs_f64()),
                    Err(failure) => {
                        results.failures.set(results.failures.get() + 1);
                        *results.last_failure.borrow_mut() = Some(failure);
                    }
                }
                progress.borrow_mut().update(number, self.keys);
            }
        };

        let clients =
            (0..self.clients).map(|number| run_client(&connections[number % connections.len()]));
        futures_util::future::join_all(clients).await;
        drop(progress);
        results
    }
}

async fn connect(context: &Context, clients: usize) -> CommandResult<Vec<Client>> {
    let mut connections = Vec::new();
    for _ in 0..clients.min(CONNECTIONS_MAX) {
        connections.push(context.client().await?);
    }
    Ok(connections)
}

/// Checks that there are no keys with the prefix of the check.
async fn check_prefix_unused(client: &Client, prefix: &str) -> CommandResult {
    let request = pb::RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()).into(),
        limit: 1,
        ..Default::default()
    };
    let reply: pb::RangeResponse = client.call(&method::RANGE, &request).await?;
    if reply.kvs.is_empty() {
        return Ok(());
    }
    Err(CommandError::new(
        exit::INVALID_INPUT,
        format!("prefix {prefix:?} has keys. Delete with 'etcdctl del --prefix {prefix}' first."),
    ))
}

/// Deletes the check's keys, then compacts and defragments if the flags request it.
async fn clean_up(context: &Context, client: &Client, prefix: &str) -> CommandResult {
    let request = pb::DeleteRangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()).into(),
        prev_kv: false,
    };
    let reply: pb::DeleteRangeResponse =
        client.call(&method::DELETE.with_idempotency(Idempotency::Idempotent), &request).await?;

    if context.line.bool("auto-compact") {
        let revision = reply.header.map_or(0, |header| header.revision);
        println!("Compacting with revision {revision}");
        let request = pb::CompactionRequest { revision, physical: true };
        client.call(&method::COMPACT, &request).await?;
        println!("Compacted with revision {revision}");
    }

    if context.line.bool("auto-defrag") {
        for endpoint in endpoints(context).await? {
            println!("Defragmenting {endpoint:?}");
            let client = Client::with_endpoints(&context.config, vec![endpoint.clone()]).await?;
            client.call(&method::DEFRAGMENT, &pb::DefragmentRequest {}).await?;
            println!("Defragmented {endpoint:?}");
        }
    }
    Ok(())
}

pub(crate) async fn perf(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("check perf command accepts no arguments");
    }

    let load = load_preset(context)?;
    let prefix = context.line.text("prefix");
    let connections = connect(context, load.clients).await?;
    check_prefix_unused(&connections[0], prefix).await?;

    let keys = u64::from(load.rate) * PERF_TIME.as_secs();
    let writing = WriteLoad { prefix, clients: load.clients, keys, rate: Some(load.rate) };
    let start = Instant::now();
    let results = writing.run(&connections, "writing").await;
    let verdict = evaluate_perf(&results.took.borrow(), start.elapsed(), load.rate);
    clean_up(context, &connections[0], prefix).await?;

    let has_failures = results.failures.get() > 0;
    if has_failures {
        println!("FAIL: too many errors");
        if let Some(failure) = &*results.last_failure.borrow() {
            println!("FAIL: ERROR({failure}) -> {}", results.failures.get());
        }
    }
    print!("{}", verdict.lines);
    if has_failures || !verdict.passed {
        println!("FAIL");
        return failed("");
    }
    println!("PASS");
    Ok(())
}

struct PerfVerdict {
    passed: bool,
    lines: String,
}

/// Evaluates a run of `perf`. `took` holds the duration of each write in seconds.
fn evaluate_perf(took: &[f64], elapsed: Duration, rate: u32) -> PerfVerdict {
    let count = took.len().max(1) as f64;
    let throughput = took.len() as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE);
    let mean = took.iter().sum::<f64>() / count;
    let deviation =
        (took.iter().map(|seconds| (seconds - mean).powi(2)).sum::<f64>() / count).sqrt();
    let slowest = took.iter().copied().fold(0.0, f64::max);

    let shown = throughput.round();
    let rows = [
        (
            throughput > RATE_SHARE * f64::from(rate),
            format!("PASS: Throughput is {shown} writes/s"),
            format!("FAIL: Throughput too low: {shown} writes/s"),
        ),
        (
            slowest <= SLOWEST_MAX.as_secs_f64(),
            format!("PASS: Slowest request took {slowest:.6}s"),
            format!("Slowest request took too long: {slowest:.6}s"),
        ),
        (
            deviation <= DEVIATION_MAX.as_secs_f64(),
            format!("PASS: Stddev is {deviation:.6}s"),
            format!("Stddev too high: {deviation:.6}s"),
        ),
    ];
    PerfVerdict {
        passed: rows.iter().all(|(passed, ..)| *passed),
        lines: rows
            .iter()
            .map(|(passed, good, bad)| format!("{}\n", if *passed { good } else { bad }))
            .collect(),
    }
}

pub(crate) async fn datascale(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("check datascale command accepts no arguments");
    }

    let load = load_preset(context)?;
    let prefix = context.line.text("prefix");
    let connections = connect(context, load.clients).await?;
    let client = &connections[0];
    check_prefix_unused(client, prefix).await?;

    let before = resident_memory(client).await?;
    println!(
        "Start data scale check for work load [{} key-value pairs, {VALUE_BYTES} bytes per key-value, {} concurrent clients].",
        load.keys, load.clients
    );
    let writing = WriteLoad { prefix, clients: load.clients, keys: load.keys, rate: None };
    let results = writing.run(&connections, "writing").await;
    let after = resident_memory(client).await?;
    clean_up(context, client, prefix).await?;

    if let Some(failure) = &*results.last_failure.borrow() {
        println!("FAIL: ERROR({failure}) -> {}", results.failures.get());
        return failed("");
    }
    println!(
        "PASS: Approximate system memory used : {:.2} MB.",
        (after - before).max(0.0) / (1024.0 * 1024.0)
    );
    Ok(())
}

/// Resident memory of the server's process in bytes, from its metrics.
async fn resident_memory(client: &Client) -> CommandResult<f64> {
    let unreadable =
        |reason: String| CommandError::new(exit::ERROR, format!("cannot read /metrics: {reason}"));
    let text = client.http_get("/metrics").await.map_err(|error| unreadable(error.to_string()))?;
    text.lines()
        .find_map(|line| line.strip_prefix("process_resident_memory_bytes "))
        .and_then(|value| value.trim().parse().ok())
        .ok_or_else(|| unreadable("it has no process_resident_memory_bytes".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perf_passes_only_if_all_thresholds_are_met() {
        let took = vec![0.001; 9_001];
        let good = evaluate_perf(&took, Duration::from_secs(60), 150);
        assert!(good.passed && good.lines.starts_with("PASS: Throughput is 150 writes/s\n"));
        let slow = evaluate_perf(&took, Duration::from_secs(67), 150);
        assert!(!slow.passed && slow.lines.starts_with("FAIL: Throughput too low: 134 writes/s\n"));
        let mut took = took;
        took[5] = 0.6;
        let late = evaluate_perf(&took, Duration::from_secs(60), 150);
        assert!(!late.passed && late.lines.contains("Slowest request took too long: 0.600000s"));
    }
}
