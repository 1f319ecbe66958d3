//! The wide benchmark: the cost of every feature, through each interface, at two sizes.
//!
//! [`rows`] defines the operations, in groups that share a cluster. Each group runs in several
//! passes, each on a new cluster: one per server and size, and one in which another client probes
//! Norn. The probe has its own pass, so that its cost is in no ratio.

mod dataset;
mod filling;
mod gzip;
mod http;
mod meter;
mod outcome;
mod probe;
mod ranking;
mod row;
mod rows;
mod tool;
mod trial;
mod watchers;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use norn_load::run::block_on;
use rustix::process::{Resource, getrlimit, setrlimit};

use self::meter::Cost;
use self::row::{Group, Probing, Row};
use self::trial::{Pass, Trial};
use crate::error::BenchError;
use crate::table::Table;

pub(crate) struct Plan {
    /// Names and binaries of the servers. Norn is the last. The tools are beside each binary.
    pub binaries: Vec<(String, PathBuf)>,
    /// Parts of the names of the rows to run. Empty: all rows.
    pub only: Vec<String>,
    pub rounds: usize,
    /// The divisor of all sizes.
    pub shrink: usize,
}

pub(crate) struct WideResults {
    pub figures: Table,
    pub markdown: String,
    /// A line for each measurement that has failed.
    pub failures: Vec<String>,
}

/// The time for one row with its preparation. The slowest take a few seconds.
const ROW_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn run(plan: &Plan) -> Result<WideResults, BenchError> {
    let groups = select(rows::groups(), &plan.only)?;
    raise_open_files_limit();

    let servers = plan.binaries.iter().map(|(name, _)| name.clone()).collect();
    let figures = Table::new("Costs at two sizes", servers);
    let mut results = WideResults { figures, markdown: String::new(), failures: Vec::new() };

    for round in 1..=plan.rounds {
        for group in &groups {
            let start = Instant::now();
            for pass in passes(plan) {
                block_on(run_pass(plan, group, pass, &mut results))?;
            }

            let seconds = start.elapsed().as_secs_f64();
            eprintln!("round {round} of {}: {} took {seconds:.1} s", plan.rounds, group.name);
        }
    }

    results.markdown = ranking::markdown(&groups, &results.figures, &results.failures);
    Ok(results)
}

/// Keeps the rows whose name contains one of `parts`.
fn select(mut groups: Vec<Group>, parts: &[String]) -> Result<Vec<Group>, BenchError> {
    if parts.is_empty() {
        return Ok(groups);
    }

    let rows = groups.iter().flat_map(|group| &group.rows);
    let scenarios: Vec<String> = rows.map(|row| row.name.clone()).collect();
    if let Some(part) = parts.iter().find(|part| !scenarios.iter().any(|name| name.contains(*part)))
    {
        return Err(BenchError::UnknownScenario { part: part.clone(), scenarios });
    }

    for group in &mut groups {
        group.rows.retain(|row| parts.iter().any(|part| row.name.contains(part)));
    }
    groups.retain(|group| !group.rows.is_empty());
    Ok(groups)
}

/// Some rows keep more connections open than the usual soft limit allows.
fn raise_open_files_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;

    // If this fails, the rows that need it report their error.
    let _ = setrlimit(Resource::Nofile, limit);
}

fn passes(plan: &Plan) -> Vec<Pass> {
    let norn = plan.binaries.len() - 1;
    let mut passes = Vec::new();

    for is_tenfold in [false, true] {
        for server in 0..=norn {
            passes.push(Pass { server, is_norn: server == norn, is_tenfold, is_probed: false });
        }
    }
    passes.push(Pass { server: norn, is_norn: true, is_tenfold: true, is_probed: true });
    passes
}

async fn run_pass(
    plan: &Plan,
    group: &Group,
    pass: Pass,
    results: &mut WideResults,
) -> Result<(), BenchError> {
    let is_in_pass = |row: &&Row| {
        (pass.is_norn || !row.is_norn_only) && !(pass.is_probed && row.probing == Probing::None)
    };
    let (server, binary) = &plan.binaries[pass.server];
    let mut running = None;

    for row in group.rows.iter().filter(is_in_pass) {
        let trial = match &mut running {
            Some(trial) => trial,
            None => running.insert(Trial::start(binary, &group.setup, pass, plan.shrink).await?),
        };

        let outcome = tokio::time::timeout(ROW_TIMEOUT, row.run(trial)).await;
        match outcome.unwrap_or(Err(BenchError::RowTimeout(ROW_TIMEOUT))) {
            Ok(cost) => record(&mut results.figures, row, pass, cost),
            Err(error) => {
                let size = if pass.is_tenfold { "tenfold" } else { "usual" };
                let failure = format!("{} ({server}, {size} size): {error}", row.name);
                eprintln!("  {failure}");
                results.failures.push(failure);

                // The cluster may be stopped, or still busy with the failed row.
                running = None;
            }
        }
    }
    Ok(())
}

fn record(figures: &mut Table, row: &Row, pass: Pass, cost: Cost) {
    let mut add = |figure: &str, unit: &str, value: f64| {
        figures.add(pass.server, &format!("{}: {figure}", row.name), unit, value);
    };
    let size = usize::from(pass.is_tenfold);

    if pass.is_probed {
        add(ranking::LONGEST_WAIT, "ms", cost.longest_wait.as_secs_f64() * 1e3);
    } else {
        add(ranking::CPU_TIME[size], "ms", cost.cpu.as_secs_f64() * 1e3);
        add(ranking::PEAK_MEMORY[size], "MB", cost.peak_bytes as f64 / 1e6);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rows_have_distinct_names() {
        let mut names = BTreeSet::new();
        for row in rows::groups().into_iter().flat_map(|group| group.rows) {
            assert!(names.insert(row.name.clone()), "{}", row.name);
        }
    }

    #[test]
    fn selection_keeps_only_groups_with_a_matching_row() {
        let groups = select(rows::groups(), &["leases: grant".to_owned()]).unwrap();
        let names: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
        assert_eq!(names, ["leases"]);

        let unknown = select(rows::groups(), &["no such row".to_owned()]);
        assert!(matches!(unknown, Err(BenchError::UnknownScenario { .. })));
    }
}
