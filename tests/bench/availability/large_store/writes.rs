//! What writes cost on the disk and in memory.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_client::method;
use norn_load::process::{status_field, written_sum};
use norn_proto::etcdserverpb as pb;
use tokio::time::interval;

use super::{Dataset, client, compact};
use crate::availability::servers::{Servers, Target};
use crate::availability::traffic::{block_on, data_range};
use crate::availability::{Cell, Result, Scenario, ScenarioError, Verdict};

const STEADY_PUTS_PER_SECOND: u32 = 200;
const STEADY_VALUE_BYTES: usize = 2_000;
/// The steady writes last this many times `--duration`: ten minutes by default.
const STEADY_DURATIONS: u32 = 60;

const BUDGET_FLAG: &str = "--memory-budget";
const BUDGETS: [&str; 2] = ["64MiB", "512MiB"];
const MEMORY_KEYS: [usize; 3] = [10_000, 1_000_000, 5_000_000];
const FLOOD_CONNECTIONS: usize = 100;
const FLOOD_VALUE_BYTES: usize = 1_000_000;

pub(super) fn scenarios() -> Vec<Scenario> {
    let name = "bytes that reach the disk for puts of 2 kB at 200 a second";
    let mut scenarios = vec![Scenario::with_one_row(name, "no more than etcd's", measure_disk)];

    for keys in MEMORY_KEYS {
        for budget in BUDGETS {
            let name = format!("peak memory with {keys} small keys and a budget of {budget}");
            let measure = move |target: &Target<'_>| measure_memory(target, keys, budget);
            scenarios.push(Scenario::with_one_row(name, "none", measure));
        }
    }
    scenarios
}

fn measure_disk(target: &Target<'_>) -> Result<Cell> {
    let servers = Dataset { keys: 1, has_large_values: false }.start(target, 1, &[])?;
    let duration = target.plan.duration * STEADY_DURATIONS;
    let count = (duration.as_secs_f64() * f64::from(STEADY_PUTS_PER_SECOND)) as usize;
    let before = written_sum(&servers.pids());

    block_on(async {
        let client = client(&servers)?;
        let mut ticks = interval(Duration::from_secs(1) / STEADY_PUTS_PER_SECOND);
        for number in 0..count {
            ticks.tick().await;
            client.call(&method::PUT, &put(number % 10_000, STEADY_VALUE_BYTES)).await?;
        }
        Ok(())
    })?;

    let figure = (written_sum(&servers.pids()) - before) as f64 / count as f64;
    let text = format!("{:.1} kB per put", figure / 1e3);
    let verdict = Verdict::PercentOfEtcd { figure, percent: 100.0 };
    Ok(Cell::new(text, verdict).with_figure("per put", figure / 1e3, "kB"))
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
