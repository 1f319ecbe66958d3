//! Measures how costs grow with the number of keys, and with the number of revisions per key.

use std::path::PathBuf;
use std::time::Instant;

use crate::chart::Curve;
use crate::error::BenchError;
use crate::local_cluster::LocalCluster;
use crate::options::{Options, WorkloadKind};
use crate::process::rss_sum;
use crate::run::{block_on, run_workload};
use crate::table::Table;
use crate::whole_store;

pub(crate) struct Plan {
    pub binaries: Vec<(String, PathBuf)>,
    pub keys: Vec<u64>,
    /// Revisions of each of the [`REVISED_KEYS`] keys, one measurement per number.
    pub revisions: Vec<u64>,
    pub base: Options,
}

/// Number of keys with many revisions. It is low, so that they fit on a disk.
const REVISED_KEYS: u64 = 100;

/// A chart with one curve per server.
pub(crate) struct GrowthChart {
    pub title: &'static str,
    pub file: &'static str,
    pub x_name: &'static str,
    pub unit: &'static str,
    pub curves: Vec<Curve>,
}

impl GrowthChart {
    fn new(
        plan: &Plan,
        title: &'static str,
        file: &'static str,
        x_name: &'static str,
        unit: &'static str,
    ) -> GrowthChart {
        let names = plan.binaries.iter().map(|(name, _)| name.clone());
        let curves = names.map(|name| Curve { name, points: Vec::new() }).collect();

        GrowthChart { title, file, x_name, unit, curves }
    }

    pub(crate) fn table(&self) -> Table {
        let servers = self.curves.iter().map(|curve| curve.name.clone()).collect();
        let mut table = Table::new(self.title, servers);
        for (server, curve) in self.curves.iter().enumerate() {
            for (x, y) in &curve.points {
                table.add(server, &format!("{x:.0} {}", self.x_name), self.unit, *y);
            }
        }
        table
    }

    pub(crate) fn markdown(&self) -> String {
        let mut text = format!("| {} |", self.x_name);
        for curve in &self.curves {
            text += &format!(" {} |", curve.name);
        }
        text += &format!("\n|---|{}\n", "---|".repeat(self.curves.len()));

        // All servers were measured at the same sizes.
        for (position, (x, _)) in self.curves[0].points.iter().enumerate() {
            text += &format!("| {x:.0} |");
            for curve in &self.curves {
                let (_, y) = curve.points[position];
                text += &format!(" {y:.2} {} |", self.unit);
            }
            text.push('\n');
        }
        text
    }
}

pub(crate) fn run(plan: &Plan) -> Result<Vec<GrowthChart>, BenchError> {
    let by_keys = |title, file, unit| GrowthChart::new(plan, title, file, "keys", unit);
    let by_revisions = |title, file| GrowthChart::new(plan, title, file, "revisions per key", "us");
    let mut charts = vec![
        by_keys("CPU of a put", "put-by-keys", "us"),
        by_keys("CPU of a range of one key", "range-by-keys", "us"),
        by_keys("CPU of a range, limit 1000", "list-by-keys", "us"),
        by_keys("Resident bytes per key", "memory-by-keys", "B"),
        by_keys("Time from restart to first read", "restart-by-keys", "s"),
        by_revisions("CPU of a put, by revisions per key", "put-by-revisions"),
        by_revisions("CPU of a range of one key, by revisions per key", "range-by-revisions"),
    ];

    for (server, (name, binary)) in plan.binaries.iter().enumerate() {
        let mut add = |file: &str, x: u64, y: f64| {
            eprintln!("  {name}: {file} {x}: {y:.2}");
            let chart = charts.iter_mut().find(|chart| chart.file == file);
            chart.expect("each file has a chart").curves[server].points.push((x as f64, y));
        };
        let start_server = |axis: &str, position: usize| {
            let dir = format!("nornbench-{}-{axis}-{server}-{position}", std::process::id());
            LocalCluster::start(binary, &std::env::temp_dir().join(dir), 1)
        };

        for (position, keys) in plan.keys.iter().enumerate() {
            measure_keys(plan, start_server("keys", position)?, *keys, &mut add)?;
        }
        for (position, revisions) in plan.revisions.iter().enumerate() {
            measure_revisions(plan, &start_server("revisions", position)?, *revisions, &mut add)?;
        }
    }
    Ok(charts)
}

/// `add` gets the file of a chart, and a point for it.
fn measure_keys(
    plan: &Plan,
    mut servers: LocalCluster,
    keys: u64,
    add: &mut impl FnMut(&str, u64, f64),
) -> Result<(), BenchError> {
    let base = options(plan, &servers, keys);
    block_on(whole_store::fill(&base))?;
    add("memory-by-keys", keys, rss_sum(&base.pids) as f64 / keys as f64);

    for (file, kind, clients) in [
        ("put-by-keys", WorkloadKind::Put, 100),
        ("range-by-keys", WorkloadKind::Range, 100),
        ("list-by-keys", WorkloadKind::List, 10),
    ] {
        let report = block_on(run_workload(&Options { kind, clients, ..base.clone() }))?;
        add(file, keys, report.server_cpu_us_per_op());
    }

    servers.stop();
    let start = Instant::now();
    servers.start_members()?;
    block_on(whole_store::wait_for_first_read(&base))?;
    add("restart-by-keys", keys, start.elapsed().as_secs_f64());
    Ok(())
}

fn measure_revisions(
    plan: &Plan,
    servers: &LocalCluster,
    revisions: u64,
    add: &mut impl FnMut(&str, u64, f64),
) -> Result<(), BenchError> {
    let base = options(plan, servers, REVISED_KEYS);
    for _ in 0..revisions {
        block_on(whole_store::fill(&base))?;
    }

    // Reads come first, because puts add revisions.
    for (file, kind) in
        [("range-by-revisions", WorkloadKind::Range), ("put-by-revisions", WorkloadKind::Put)]
    {
        let report = block_on(run_workload(&Options { kind, ..base.clone() }))?;
        add(file, revisions, report.server_cpu_us_per_op());
    }
    Ok(())
}

fn options(plan: &Plan, servers: &LocalCluster, keys: u64) -> Options {
    Options {
        endpoints: servers.endpoints(),
        pids: servers.pids(),
        keys,
        limit: 1000,
        clients: 100,
        conns: 10,
        ..plan.base.clone()
    }
}
