//! Benchmarks servers one after the other, and reports their costs with ratios and spread.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_client::Tls;
use norn_load::fill::fill;
use norn_load::lease;
use norn_load::options::{Options, WorkloadKind};
use norn_load::process::rss_sum;
use norn_load::run::{Report, block_on, run_workload};

use crate::error::BenchError;
use crate::local_cluster::LocalCluster;
use crate::production::{self, Target, Workload};
use crate::table::Table;
use crate::whole_store;

pub(crate) struct Plan {
    /// Names and binaries of the servers. The last is the baseline for the ratios.
    pub binaries: Vec<(String, PathBuf)>,
    pub rounds: usize,
    pub nodes: usize,
    /// Whether to measure one member with a small store, which gives most of the rows.
    pub has_small_store: bool,
    pub big_keys: u64,
    /// etcd's load generator, for the production workloads.
    pub benchmark: Option<PathBuf>,
    pub base: Options,
}

/// Results of a comparison: resource costs, and throughput and latency.
pub(crate) struct ComparisonResults {
    pub costs: Table,
    pub speeds: Table,
}

/// Number of leases that expire together.
const EXPIRING: u64 = 5_000;
const EXPIRING_TTL_SECONDS: i64 = 10;
/// Pause after a large fill, before memory is measured.
const SETTLE_TIME: Duration = Duration::from_secs(2);

const PUT: &str = "put";
const PUT_MANY: &str = "put, 1000 clients on 100 connections";
const PUT_ONE: &str = "put, one client: p50";
const PUT_THREE: &str = "put, three nodes, sum";
const RANGE: &str = "range of one key, linearizable";
const RANGE_LOCAL: &str = "range of one key, serializable";
const LIST: &str = "range, limit 1000 of 10 k keys";
const LIST_BIG: &str = "range, limit 1000 of all keys";
const TXN: &str = "txn, one compare and one put";
const KEEP_ALIVE: &str = "lease keepalive on a stream";
const FAN_OUT: &str = "one key watched 1000 times on 10 streams, per event";
const RESIDENT: &str = "RSS with all keys";
const RESTART: &str = "restart with all keys, time to first read";
const DEFRAGMENT: &str = "max put latency during defragmentation";

pub(crate) fn run(plan: &Plan) -> Result<ComparisonResults, BenchError> {
    let names: Vec<String> = plan.binaries.iter().map(|(name, _)| name.clone()).collect();
    let mut figures = ComparisonResults {
        costs: Table::new("Costs", names.clone()),
        speeds: Table::new("Throughput and latency", names),
    };

    for round in 0..plan.rounds {
        for (server, (name, binary)) in plan.binaries.iter().enumerate() {
            eprintln!("round {} of {}: {name}", round + 1, plan.rounds);
            let dir = format!("norn-measure-{}-{round}-{server}", std::process::id());
            let dir = std::env::temp_dir().join(dir);
            let mut measurement = ServerRound { figures: &mut figures, server, base: &plan.base };

            if plan.has_small_store {
                measurement.measure_small_store(binary, &dir)?;
            }
            if plan.big_keys > 0 {
                measurement.measure_large_store(binary, &dir, plan.big_keys)?;
            }
            if plan.nodes > 1 {
                measurement.measure_cluster(binary, &dir, plan.nodes)?;
            }
            if let Some(benchmark) = &plan.benchmark {
                measurement.measure_production(binary, &dir, benchmark)?;
            }
        }
    }
    Ok(figures)
}

/// One server in one round of the comparison.
struct ServerRound<'a> {
    figures: &'a mut ComparisonResults,
    server: usize,
    base: &'a Options,
}

impl ServerRound<'_> {
    fn add_cost(&mut self, name: &str, unit: &'static str, value: f64) {
        self.figures.costs.add(self.server, name, unit, value);
    }

    fn measure(&mut self, name: &str, options: &Options) -> Result<Report, BenchError> {
        let report = block_on(run_workload(options))?;
        let p50 = report.latency.quantile_micros(0.5);
        let p99 = report.latency.quantile_micros(0.99);
        eprintln!(
            "  {name}: {:.0}/s, server {:.2} us, loader {:.2} us, p50 {p50:.0} us, p99 {p99:.0} us, errors {:?}",
            report.per_second(),
            report.server_cpu_us_per_op(),
            report.own_cpu_us_per_op(),
            report.errors
        );

        // An older server may lack this call. Its row stays empty.
        let is_unimplemented =
            report.unimplemented > 0 && report.unimplemented == report.errors.values().sum::<u64>();
        if report.operations == 0 && is_unimplemented {
            return Ok(report);
        }
        if report.operations == 0 {
            return Err(BenchError::NothingSucceeded {
                workload: name.to_owned(),
                errors: report.errors,
            });
        }

        let speeds = &mut self.figures.speeds;
        speeds.add(self.server, &format!("{name}: rate"), "op/s", report.per_second());
        speeds.add(self.server, &format!("{name}: p50"), "us", p50);
        speeds.add(self.server, &format!("{name}: p99"), "us", p99);
        let busiest = report.busiest_thread_us_per_op();
        speeds.add(self.server, &format!("{name}: busiest thread"), "us", busiest);
        self.figures.costs.add(self.server, name, "us", report.server_cpu_us_per_op());
        Ok(report)
    }

    /// Default options for all rows.
    fn options(&self, servers: &LocalCluster) -> Options {
        Options {
            endpoints: servers.endpoints(),
            pids: servers.pids(),
            keys: 10_000,
            clients: 100,
            conns: 10,
            ..self.base.clone()
        }
    }

    /// Measures one node with 10,000 keys.
    fn measure_small_store(&mut self, binary: &Path, dir: &Path) -> Result<(), BenchError> {
        let servers = LocalCluster::start(binary, dir, 1)?;
        let base = self.options(&servers);
        block_on(fill(&base))?;
        let of = |kind| Options { kind, ..base.clone() };
        let list = Options { limit: 1000, clients: 10, ..of(WorkloadKind::List) };
        let few = Options { clients: 10, ..of(WorkloadKind::Watch) };

        let one = Options { clients: 1, conns: 1, ..of(WorkloadKind::Put) };
        let one = self.measure("put, one client", &one)?;
        self.add_cost(PUT_ONE, "us", one.latency.quantile_micros(0.5));
        self.measure(PUT, &of(WorkloadKind::Put))?;
        self.measure(PUT_MANY, &Options { clients: 1000, conns: 100, ..of(WorkloadKind::Put) })?;
        self.measure("overwrite of one key", &of(WorkloadKind::Overwrite))?;
        self.measure(RANGE, &of(WorkloadKind::Range))?;
        self.measure(RANGE_LOCAL, &Options { serializable: true, ..of(WorkloadKind::Range) })?;
        self.measure(LIST, &list)?;
        self.measure(
            "RangeStream, limit 1000 of 10 k keys",
            &Options { kind: WorkloadKind::Stream, ..list.clone() },
        )?;
        self.measure("count of 10 k keys", &Options { count_only: true, ..list.clone() })?;
        self.measure("keys only, limit 1000 of 10 k keys", &Options { keys_only: true, ..list })?;

        self.measure(TXN, &of(WorkloadKind::Txn))?;
        self.measure("kube-apiserver workload, with watches", &of(WorkloadKind::Kube))?;
        self.measure(KEEP_ALIVE, &of(WorkloadKind::KeepAlive))?;
        self.measure("lease grant", &Options { ttl: 3600, ..of(WorkloadKind::Grant) })?;
        self.measure(FAN_OUT, &Options { watchers: 1000, streams: 10, ..few.clone() })?;
        let own = Options { watchers: 1000, streams: 10, watched_keys: 1000, ..few };
        self.measure("1000 keys watched once each, per event", &own)?;

        let tls = Tls::new().insecure_skip_verify().connector().map_err(BenchError::Client)?;
        let secure = Options {
            endpoints: servers.secure_endpoints(),
            tls: Some(Arc::new(tls)),
            ..base.clone()
        };
        let list = Options { kind: WorkloadKind::List, limit: 1000, clients: 10, ..secure.clone() };
        self.measure("put over TLS", &Options { kind: WorkloadKind::Put, ..secure.clone() })?;
        self.measure(
            "range of one key over TLS",
            &Options { kind: WorkloadKind::Range, ..secure },
        )?;
        self.measure("range, limit 1000 of 10 k keys, over TLS", &list)?;

        let expiring = Options { ttl: EXPIRING_TTL_SECONDS, ..base };
        let expired = block_on(lease::measure_expiry(&expiring, EXPIRING))?;
        let micros = expired.server_cpu.as_secs_f64() * 1e6 / EXPIRING as f64;
        self.add_cost("expiry of a lease with one key (at 1000 puts/s)", "us", micros);
        self.add_cost(
            "max put latency during lease expiry",
            "ms",
            expired.puts.quantile_micros(1.0) / 1e3,
        );
        Ok(())
    }

    /// Measures one node with very many keys.
    fn measure_large_store(
        &mut self,
        binary: &Path,
        dir: &Path,
        keys: u64,
    ) -> Result<(), BenchError> {
        let mut servers = LocalCluster::start(binary, dir, 1)?;
        let big = Options {
            endpoints: servers.endpoints(),
            pids: servers.pids(),
            keys,
            clients: 10,
            conns: 10,
            ..self.base.clone()
        };

        let took = block_on(fill(&big))?;
        self.add_cost("load all keys", "s", took.as_secs_f64());
        std::thread::sleep(SETTLE_TIME);
        self.add_cost(RESIDENT, "MB", rss_sum(&big.pids) as f64 / 1e6);

        self.measure(LIST_BIG, &Options { kind: WorkloadKind::List, limit: 1000, ..big.clone() })?;

        let saved = block_on(whole_store::download_snapshot(&big))?;
        let megabytes = saved.bytes as f64 / 1e6;
        self.add_cost("snapshot of all keys", "s", saved.took.as_secs_f64());
        let cpu = saved.server_cpu.as_secs_f64() * 1e3 / megabytes;
        self.add_cost("snapshot, per MB", "ms", cpu);

        let took = block_on(whole_store::hash_keys(&big))?;
        self.add_cost("HashKV of all keys", "s", took.as_secs_f64());

        let puts = block_on(whole_store::defragment(&big))?;
        self.add_cost(DEFRAGMENT, "ms", puts.quantile_micros(1.0) / 1e3);

        servers.stop();
        let start = Instant::now();
        servers.start_members()?;
        block_on(whole_store::wait_for_first_read(&big))?;
        self.add_cost(RESTART, "s", start.elapsed().as_secs_f64());
        self.add_cost("RSS after restart", "MB", rss_sum(&servers.pids()) as f64 / 1e6);
        Ok(())
    }

    fn measure_production(
        &mut self,
        binary: &Path,
        dir: &Path,
        benchmark: &Path,
    ) -> Result<(), BenchError> {
        let cluster = Target::secure_cluster(binary, dir)?;
        block_on(whole_store::put(&self.options(&cluster.servers), production::READ_KEY))?;
        for workload in &production::SECURE_CLUSTER {
            self.add_workload(&cluster, benchmark, workload)?;
        }
        drop(cluster);

        let member = Target::one_member(binary, dir)?;
        let options = self.options(&member.servers);
        let [medium, large] = &production::ONE_MEMBER;
        self.add_workload(&member, benchmark, medium)?;
        let saved = block_on(whole_store::download_snapshot(&options))?;
        self.add_cost("snapshot of 500 MB in values of 20 kB", "s", saved.took.as_secs_f64());
        let took = block_on(whole_store::hash_keys(&options))?;
        self.add_cost("HashKV of 500 MB in values of 20 kB", "s", took.as_secs_f64());
        self.add_workload(&member, benchmark, large)
    }

    fn add_workload(
        &mut self,
        target: &Target,
        benchmark: &Path,
        workload: &Workload,
    ) -> Result<(), BenchError> {
        let measured = target.measure(benchmark, workload)?;
        eprintln!("  {}: server {:.0} us", workload.name, measured.cpu_us);
        self.add_cost(workload.name, "us", measured.cpu_us);

        for (percentile, latency) in [("p50", measured.p50_us), ("p99", measured.p99_us)] {
            if let Some(micros) = latency {
                let name = format!("{}: {percentile}", workload.name);
                self.figures.speeds.add(self.server, &name, "us", micros);
            }
        }
        Ok(())
    }

    fn measure_cluster(
        &mut self,
        binary: &Path,
        dir: &Path,
        nodes: usize,
    ) -> Result<(), BenchError> {
        let servers = LocalCluster::start(binary, dir, nodes)?;
        let base = self.options(&servers);
        block_on(whole_store::wait_for_first_read(&base))?;
        self.measure(PUT_THREE, &Options { kind: WorkloadKind::Put, ..base.clone() })?;
        let range = Options { kind: WorkloadKind::Range, ..base.clone() };
        self.measure("range of one key, three nodes, sum", &range)?;
        self.measure(
            "kube-apiserver workload, three nodes, sum",
            &Options { kind: WorkloadKind::Kube, ..base },
        )?;
        Ok(())
    }
}
