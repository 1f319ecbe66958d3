//! What writes cost on the disk and in memory.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_client::method;
use norn_load::options::{Options, WorkloadKind};
use norn_load::process::status_field;
use norn_load::run::run_workload;
use norn_proto::etcdserverpb as pb;
use rustix::fs::{major, minor};

use super::{Dataset, client, compact};
use crate::availability::servers::{Servers, Target};
use crate::availability::traffic::{block_on, data_range};
use crate::availability::{Cell, Result, Scenario, ScenarioError, Verdict};

/// Puts at a fixed rate, so that both servers write the same data in the same time.
#[derive(Clone, Copy)]
struct SteadyPuts {
    value_bytes: usize,
    per_second: u64,
    clients: usize,
}

/// A lone put has an fsync to itself, and concurrent ones share theirs.
const STEADY_PUTS: [SteadyPuts; 3] = [
    SteadyPuts { value_bytes: 256, per_second: 200, clients: 1 },
    SteadyPuts { value_bytes: 256, per_second: 5_000, clients: 100 },
    SteadyPuts { value_bytes: 2_000, per_second: 200, clients: 1 },
];
/// The steady writes last this many times `--duration`: five minutes by default.
const STEADY_DURATIONS: u32 = 30;

/// The position of the written sectors in a block device's `stat`, and the size of those sectors.
const WRITTEN_SECTORS_FIELD: usize = 6;
const SECTOR_BYTES: u64 = 512;

const BUDGET_FLAG: &str = "--memory-budget";
const BUDGETS: [&str; 2] = ["64MiB", "512MiB"];
const MEMORY_KEYS: [usize; 3] = [10_000, 1_000_000, 5_000_000];
const FLOOD_CONNECTIONS: usize = 100;
const FLOOD_VALUE_BYTES: usize = 1_000_000;

pub(super) fn scenarios() -> Vec<Scenario> {
    let mut scenarios = Vec::new();

    for puts in STEADY_PUTS {
        let SteadyPuts { value_bytes, per_second, .. } = puts;
        let name = format!(
            "bytes that reach the disk for puts of {value_bytes} B at {per_second} a second"
        );
        let measure = move |target: &Target<'_>| measure_disk(target, puts);
        scenarios.push(Scenario::with_one_row(name, "no more than etcd's", measure));
    }

    for keys in MEMORY_KEYS {
        for budget in BUDGETS {
            let name = format!("peak memory with {keys} small keys and a budget of {budget}");
            let measure = move |target: &Target<'_>| measure_memory(target, keys, budget);
            scenarios.push(Scenario::with_one_row(name, "none", measure));
        }
    }
    scenarios
}

fn measure_disk(target: &Target<'_>, puts: SteadyPuts) -> Result<Cell> {
    let servers = Dataset { keys: 1, has_large_values: false }.start(target, 1, &[])?;
    let load = Options {
        kind: WorkloadKind::Put,
        endpoints: servers.endpoints(),
        value_bytes: puts.value_bytes,
        rate: puts.per_second,
        clients: puts.clients,
        conns: puts.clients.div_ceil(10),
        warmup: Duration::ZERO,
        duration: target.plan.duration * STEADY_DURATIONS,
        ..target.plan.load.clone()
    };

    let before = written_to_disk(&servers.data_dir(0))?;
    let report = norn_load::run::block_on(run_workload(&load))?;
    let written = written_to_disk(&servers.data_dir(0))? - before;

    if report.operations == 0 {
        return Err(ScenarioError::Failed(format!("no put has succeeded: {:?}", report.errors)));
    }

    let figure = written as f64 / report.operations as f64;
    let text = format!("{:.2} kB per put", figure / 1e3);
    let verdict = Verdict::PercentOfEtcd { figure, percent: 100.0 };
    Ok(Cell::new(text, verdict).with_figure("per put", figure / 1e3, "kB"))
}

/// The bytes that the disk of a directory has received from all programs, after a sync.
///
/// A process's own counter lacks the file system's journal, and counts all of a large page of the
/// cache when a part of it changes.
fn written_to_disk(dir: &Path) -> Result<u64> {
    rustix::fs::sync();

    let device = rustix::fs::stat(dir).map_err(std::io::Error::from)?.st_dev;
    let stat = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let stat = std::fs::read_to_string(stat).unwrap_or_default();
    let sectors = stat.split_whitespace().nth(WRITTEN_SECTORS_FIELD);

    match sectors.and_then(|sectors| sectors.parse::<u64>().ok()) {
        Some(sectors) => Ok(sectors * SECTOR_BYTES),
        None => Err(ScenarioError::Unavailable("not run: TMPDIR is on no block device".to_owned())),
    }
}

fn put(key: usize, value_bytes: usize) -> pb::PutRequest {
    let key = format!("load/{key}").into();

    pb::PutRequest { key, value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

/// Reports the leader's peak after each of three loads, which get heavier.
fn measure_memory(target: &Target<'_>, keys: usize, budget: &str) -> Result<Cell> {
    if !target.has_flag(BUDGET_FLAG)? {
        return Err(ScenarioError::Unavailable("not applicable: it has no budget".to_owned()));
    }
    let dataset = Dataset { keys, has_large_values: false }.scaled(target);
    let servers = dataset.start(target, 3, &[format!("{BUDGET_FLAG}={budget}")])?;
    let peak_megabytes =
        || status_field(servers.pids()[0], "VmHWM:").unwrap_or(0) * 1_024 / 1_000_000;
    let loaded = peak_megabytes();

    block_on(async {
        dataset.write(&client(&servers)?, 0..dataset.keys.div_ceil(10)).await?;
        compact(&servers).await?;
        let page = pb::RangeRequest { limit: 10_000, ..data_range() };
        Ok(client(&servers)?.call(&method::RANGE, &page).await?)
    })?;
    let churned = peak_megabytes();

    let flood = (0..target.plan.scaled(FLOOD_CONNECTIONS))
        .map(|connection| write_large_values(&servers, connection, target.plan.duration));
    block_on(try_join_all(flood))?;
    let flooded = peak_megabytes();

    let text = format!(
        "{loaded} MB loaded; {churned} MB after updates, a compaction and a list; \
         {flooded} MB in a flood"
    );
    Ok(Cell::new(text, Verdict::None)
        .with_figure("loaded", loaded as f64, "MB")
        .with_figure("after updates", churned as f64, "MB")
        .with_figure("in a flood", flooded as f64, "MB"))
}

/// Writes on a connection of its own. The flood may overload the disk, so calls may fail.
async fn write_large_values(servers: &Servers, key: usize, duration: Duration) -> Result<()> {
    let client = client(servers)?;
    let request = put(key, FLOOD_VALUE_BYTES);
    let began = Instant::now();

    while began.elapsed() < duration {
        let _ = client.call(&method::PUT, &request).await;
    }
    Ok(())
}
