//! Stress test: servers at half their peak rate while other work might delay puts, and at twice
//! their peak rate.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use norn_load::fill::fill;
use norn_load::options::{Options, WorkloadKind};
use norn_load::run::{Report, block_on, run_workload};

use crate::background::run_with_background;
use crate::error::BenchError;
use crate::local_cluster::LocalCluster;
use crate::process::count_leader_instability;
use crate::table::Table;
use crate::{machine, whole_store};

pub(crate) struct Plan {
    /// Names and binaries of the servers. The last is the baseline for the ratios.
    pub binaries: Vec<(String, PathBuf)>,
    /// Number of keys in the store.
    pub keys: u64,
    /// Duration of the overload.
    pub overload: Duration,
    /// Whether the servers after the first run a second time, at the first server's rates.
    pub has_same_load: bool,
    pub base: Options,
}

const NODES: [(usize, &str); 2] = [(1, "one node"), (3, "three nodes")];
/// Pause between two compactions. Each compacts all past revisions.
const COMPACT_INTERVAL: Duration = Duration::from_secs(2);
/// Number of clients at half the peak rate. With only a hundred, requests would queue in the load
/// generator for a free client, not at the server: most latencies above 4 ms were of this kind.
/// They reached 100 ms with a hundred clients, and 10 ms with a thousand.
const HALF_RATE_CLIENTS: usize = 1000;
const OVERLOAD_CLIENTS: usize = 5000;
const OVERLOAD_CONNS: usize = 100;
/// How long the machine's own stalls are measured.
const STALL_MEASUREMENT: Duration = Duration::from_secs(5);

pub(crate) fn run(plan: &Plan) -> Result<Table, BenchError> {
    let mut table =
        Table::new("Under load", plan.binaries.iter().map(|(name, _)| name.clone()).collect());
    for (nodes, title) in NODES {
        let mut first_peak = None;
        for (server, (name, binary)) in plan.binaries.iter().enumerate() {
            eprintln!("{name}, {title}");
            let dir = format!("norn-measure-{}-strain-{nodes}-{server}", std::process::id());
            let dir = std::env::temp_dir().join(dir);
            let mut measurement = ServerRound { table: &mut table, server, title };
            let peak = measurement.run(plan, binary, &dir, nodes, None)?;

            if server == 0 {
                first_peak = Some(peak);
            } else if plan.has_same_load {
                let title = format!("{title}, at the first server's load");
                eprintln!("{name}, {title}");
                let mut measurement = ServerRound { table: &mut table, server, title: &title };
                measurement.run(plan, binary, &dir, nodes, first_peak)?;
            }
        }
    }
    Ok(table)
}

struct ServerRound<'a> {
    table: &'a mut Table,
    server: usize,
    title: &'a str,
}

impl ServerRound<'_> {
    fn add(&mut self, name: &str, unit: &'static str, value: f64) {
        eprintln!("  {name}: {value:.2} {unit}");
        self.table.add(self.server, &format!("{}: {name}", self.title), unit, value);
    }

    fn add_latencies(&mut self, when: &str, report: &Report) {
        for (name, quantile) in [("p99", 0.99), ("max", 1.0)] {
            let name = format!("put at half the peak rate, {when}: {name}");
            self.add(&name, "ms", report.latency.quantile_micros(quantile) / 1e3);
        }
        if !report.errors.is_empty() {
            eprintln!("  errors: {:?}", report.errors);
        }
    }

    /// Measures a new cluster, and returns the peak rate from which all loads were derived. That is
    /// `given_peak` if there is one, and otherwise the server's own.
    fn run(
        &mut self,
        plan: &Plan,
        binary: &Path,
        dir: &Path,
        nodes: usize,
        given_peak: Option<f64>,
    ) -> Result<f64, BenchError> {
        let stalls = machine::measure_stalls(STALL_MEASUREMENT);
        let label = "scheduler stalls before the run";
        self.add(&format!("{label} (share of time)"), "%", 100.0 * stalls.share);
        self.add(&format!("{label} (max)"), "ms", stalls.longest.as_secs_f64() * 1e3);

        let mut servers = LocalCluster::start(binary, dir, nodes)?;
        let base = Options {
            kind: WorkloadKind::Put,
            endpoints: servers.endpoints(),
            pids: servers.pids(),
            keys: plan.keys,
            clients: 100,
            conns: 10,
            ..plan.base.clone()
        };
        block_on(fill(&base))?;

        let peak = if let Some(peak) = given_peak {
            // These puts give the first compaction as much history as the other server had.
            block_on(run_workload(&Options { rate: peak as u64, ..base.clone() }))?;
            peak
        } else {
            let peak = block_on(run_workload(&base))?.per_second();
            self.add("peak put rate, 100 clients", "op/s", peak);
            peak
        };

        let half =
            Options { clients: HALF_RATE_CLIENTS, rate: (peak / 2.0) as u64, ..base.clone() };
        self.add_latencies("baseline", &block_on(run_workload(&half))?);

        let (report, ()) =
            run_with_background(&half, |is_done| compact_until_done(&base, is_done))?;
        self.add_latencies("during compaction", &report);

        // Add a learner, because the other members need not wait for it.
        let (report, ()) = run_with_background(&half, |_| {
            std::thread::sleep(half.warmup);
            servers.join("joining", |peer| block_on(whole_store::add_learner(&base, peer)))
        })?;
        self.add_latencies("while a member joins", &report);

        // This shows how much is due to one more member on the machine, rather than to its joining.
        self.add_latencies("after the member joined", &block_on(run_workload(&half))?);

        let overload = Options {
            clients: OVERLOAD_CLIENTS,
            conns: OVERLOAD_CONNS,
            rate: (peak * 2.0) as u64,
            duration: plan.overload,
            ..base.clone()
        };
        let before = count_leader_instability(&base.endpoints)?;
        let report = block_on(run_workload(&overload))?;
        let after = count_leader_instability(&base.endpoints)?;

        let refused: u64 = report.errors.values().sum();
        self.add("5000 clients at twice the peak rate: succeeded", "op/s", report.per_second());
        self.add(
            "5000 clients: throughput relative to peak",
            "%",
            100.0 * report.per_second() / peak,
        );
        self.add("5000 clients: p99", "ms", report.latency.quantile_micros(0.99) / 1e3);
        self.add("5000 clients: rejected", "calls", refused as f64);
        self.add("5000 clients: no response", "calls", report.unanswered as f64);
        let resident = report.rss_max_bytes as f64 / 1e6 / nodes as f64;
        self.add("5000 clients: peak RSS of a member", "MB", resident);
        self.add("5000 clients: leader changes and failed heartbeats", "", after - before);
        Ok(peak)
    }
}

fn compact_until_done(base: &Options, is_done: &AtomicBool) -> Result<(), BenchError> {
    while !is_done.load(Ordering::Relaxed) {
        block_on(whole_store::compact(base))?;
        std::thread::sleep(COMPACT_INTERVAL);
    }
    Ok(())
}
