//! The latency of puts while the history is compacted.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use norn_load::options::{Options, WorkloadKind};
use norn_load::run::{block_on, run_workload};

use super::Dataset;
use crate::availability::servers::{Servers, Target};
use crate::availability::{Cell, Result, Scenario, Verdict};
use crate::background::run_with_background;
use crate::error::BenchError;
use crate::whole_store;

const RUNS: usize = 5;
const VALUE_BYTES: usize = 2_000;
const KEYS: usize = 100_000;
/// With fewer clients, puts at a fixed rate would wait in the load generator.
const CLIENTS: usize = 1_000;
/// The pause between two compactions is this share of `--duration`.
const PAUSE_DIVISOR: u32 = 5;

pub(super) fn scenarios() -> Vec<Scenario> {
    let rows = vec![
        (
            "p99 of puts during compactions, at half of the server's peak rate".to_owned(),
            "under etcd's",
        ),
        ("that p99 relative to the one without compactions".to_owned(), "under 3 in each run"),
    ];

    vec![Scenario { rows, measure: Box::new(measure) }]
}

fn measure(target: &Target<'_>) -> Result<Vec<Cell>> {
    let dataset = Dataset::LARGE_VALUES.scaled(target).tenth();
    let servers = dataset.start(target, 1, &[])?;
    let unlimited = Options {
        kind: WorkloadKind::Put,
        endpoints: servers.endpoints(),
        keys: target.plan.scaled(KEYS) as u64,
        value_bytes: VALUE_BYTES,
        ..target.plan.load.clone()
    };
    let peak_rate = block_on(run_workload(&unlimited))?.per_second();
    let load = Options { clients: CLIENTS, rate: (peak_rate / 2.0) as u64, ..unlimited };

    let mut latencies_ms = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..RUNS {
        finish_compactions(&servers, dataset)?;
        let alone = block_on(run_workload(&load))?;

        let pause = load.duration / PAUSE_DIVISOR;
        let (during, ()) = run_with_background(&load, |is_done| compact(&load, pause, is_done))?;

        let p99_micros = during.latency.quantile_micros(0.99);
        latencies_ms.push(p99_micros / 1e3);
        ratios.push(p99_micros / alone.latency.quantile_micros(0.99));
    }

    latencies_ms.sort_by(f64::total_cmp);
    ratios.sort_by(f64::total_cmp);
    let median_ms = latencies_ms[RUNS / 2];

    let text = format!("{} ms at {} puts a second", describe(&latencies_ms), load.rate);
    let verdict = Verdict::PercentOfEtcd { figure: median_ms, percent: 100.0 };
    let latency = Cell::new(text, verdict).with_value(median_ms, "ms");
    let ratio = Cell::new(describe(&ratios), Verdict::Met(ratios[RUNS - 1] < 3.0));

    Ok(vec![
        latency.with_figure("rate", load.rate as f64, "op/s"),
        ratio.with_value(ratios[RUNS / 2], ""),
    ])
}

/// Waits until no compaction of the previous run is still in progress.
fn finish_compactions(servers: &Servers, dataset: Dataset) -> Result<()> {
    super::block_on(async {
        // The previous run may have compacted the current revision, so this needs a newer one.
        dataset.write(&super::client(servers)?, 0..1).await?;
        super::compact(servers).await
    })
}

/// The median and the range of sorted figures.
fn describe(sorted: &[f64]) -> String {
    format!("{:.1} ({:.1} to {:.1})", sorted[RUNS / 2], sorted[0], sorted[RUNS - 1])
}

fn compact(
    load: &Options,
    pause: Duration,
    is_done: &AtomicBool,
) -> std::result::Result<(), BenchError> {
    while !is_done.load(Ordering::Relaxed) {
        block_on(whole_store::compact(load))?;
        std::thread::sleep(pause);
    }

    Ok(())
}
