//! `availability`: what a failed leader, a degraded member or a heavy client costs other clients.
//! Each scenario runs on each server, and Norn's result is compared with its goal.

mod cold_reads;
mod failover;
mod floods;
mod large_store;
mod lossy_link;
mod memory;
mod servers;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use norn_load::error::LoadError;
use norn_load::options::Options;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::servers::Target;
use crate::error::BenchError;
use crate::table::Table;

pub(crate) struct Plan {
    /// Names and binaries of the servers. Norn is the last.
    pub binaries: Vec<(String, PathBuf)>,
    /// Runs only the scenarios whose name contains one of these. Empty: all.
    pub only: Vec<String>,
    /// Number of times that the leader is killed.
    pub rounds: usize,
    /// The time for which a latency is measured. Other times are multiples of it.
    pub duration: Duration,
    /// All numbers of requests, watchers and keys are divided by this.
    pub shrink: usize,
    /// A server whose resident memory exceeds this is killed.
    pub memory_cap: u64,
    /// The defaults for a scenario that runs a workload.
    pub load: Options,
}

impl Plan {
    fn scaled(&self, count: usize) -> usize {
        (count / self.shrink).max(1)
    }

    fn server_names(&self) -> Vec<String> {
        self.binaries.iter().map(|(name, _)| name.clone()).collect()
    }
}

#[derive(Debug, thiserror::Error)]
enum ScenarioError {
    /// The scenario cannot run on this machine, or with this server.
    #[error("{0}")]
    Unavailable(String),
    #[error("failed: {0}")]
    Failed(String),
}

impl From<String> for ScenarioError {
    fn from(problem: String) -> ScenarioError {
        ScenarioError::Failed(problem)
    }
}

impl From<BenchError> for ScenarioError {
    fn from(error: BenchError) -> ScenarioError {
        ScenarioError::Failed(error.to_string())
    }
}

impl From<LoadError> for ScenarioError {
    fn from(error: LoadError) -> ScenarioError {
        ScenarioError::Failed(error.to_string())
    }
}

impl From<std::io::Error> for ScenarioError {
    fn from(error: std::io::Error) -> ScenarioError {
        ScenarioError::Failed(error.to_string())
    }
}

impl From<norn_client::Error> for ScenarioError {
    fn from(error: norn_client::Error) -> ScenarioError {
        ScenarioError::Failed(error.to_string())
    }
}

type Result<T> = std::result::Result<T, ScenarioError>;

/// One server's result in one row.
struct Cell {
    text: String,
    verdict: Verdict,
    /// The numbers in the text.
    figures: Vec<Figure>,
}

struct Figure {
    /// This is empty for the figure that the row itself names.
    name: &'static str,
    unit: &'static str,
    value: f64,
}

impl Cell {
    fn new(text: String, verdict: Verdict) -> Cell {
        Cell { text, verdict, figures: Vec::new() }
    }

    /// Adds a value of the figure that the row names.
    fn with_value(self, value: f64, unit: &'static str) -> Cell {
        self.with_figure("", value, unit)
    }

    fn with_figure(mut self, name: &'static str, value: f64, unit: &'static str) -> Cell {
        self.figures.push(Figure { name, unit, value });
        self
    }

    fn with_time(self, name: &'static str, time: Duration) -> Cell {
        self.with_figure(name, time.as_secs_f64() * 1e3, "ms")
    }

    fn with_count(self, name: &'static str, count: usize) -> Cell {
        self.with_figure(name, count as f64, "")
    }

    fn add_figures_to(&self, table: &mut Table, server: usize, row: &str) {
        for figure in &self.figures {
            let name = match figure.name {
                "" => row.to_owned(),
                name => format!("{row}: {name}"),
            };
            table.add(server, &name, figure.unit, figure.value);
        }
    }
}

#[derive(Clone, Copy)]
enum Verdict {
    Met(bool),
    /// The goal is a tenth of this time on the first server.
    TenthOfEtcd(Duration),
    /// The goal is at most this percentage of the first server's figure.
    PercentOfEtcd {
        figure: f64,
        percent: f64,
    },
    None,
}

/// Returns a cell for each row of its scenario.
type Measure = Box<dyn Fn(&Target<'_>) -> Result<Vec<Cell>>>;

struct Scenario {
    /// The description and the goal of each row. The first description is the scenario's name.
    rows: Vec<(String, &'static str)>,
    measure: Measure,
}

impl Scenario {
    fn name(&self) -> &str {
        &self.rows[0].0
    }

    fn with_one_row(
        name: impl Into<String>,
        goal: &'static str,
        measure: impl Fn(&Target<'_>) -> Result<Cell> + 'static,
    ) -> Scenario {
        let measure = Box::new(move |target: &Target<'_>| Ok(vec![measure(target)?]));
        Scenario { rows: vec![(name.into(), goal)], measure }
    }
}

pub(crate) struct AvailabilityResults {
    /// A table with the texts, the goals and the verdicts.
    pub markdown: String,
    pub figures: Table,
    /// Number of measurements that ended with an error. A missed goal is not an error.
    pub failures: usize,
}

impl AvailabilityResults {
    fn add_row(&mut self, description: &str, goal: &str, cells: &[&Cell]) {
        for (server, cell) in cells.iter().enumerate() {
            cell.add_figures_to(&mut self.figures, server, description);
        }

        let texts: Vec<&str> = cells.iter().map(|cell| cell.text.as_str()).collect();
        let texts = texts.join(" | ");
        self.markdown += &format!("| {description} | {texts} | {goal} | {} |\n", verdict(cells));
    }
}

pub(crate) fn run(plan: &Plan) -> std::result::Result<AvailabilityResults, BenchError> {
    let mut scenarios = failover::scenarios();
    scenarios.extend(floods::scenarios().chain(memory::scenarios()));
    scenarios.push(cold_reads::scenario());

    run_scenarios(plan, scenarios)
}

/// Runs the scenarios of `norn-measure large-store`.
pub(crate) fn run_large_store(plan: &Plan) -> std::result::Result<AvailabilityResults, BenchError> {
    run_scenarios(plan, large_store::scenarios())
}

fn run_scenarios(
    plan: &Plan,
    scenarios: Vec<Scenario>,
) -> std::result::Result<AvailabilityResults, BenchError> {
    let scenarios = select(scenarios, &plan.only)?;

    // Some scenarios open thousands of connections. If this fails, they report the limit.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });

    let names = plan.server_names();
    let mut markdown = format!("| scenario | {} | goal | verdict |\n", names.join(" | "));
    markdown += &format!("{}|\n", "|---".repeat(names.len() + 3));
    let figures = Table::new("Scenarios", names);
    let mut results = AvailabilityResults { markdown, figures, failures: 0 };

    for scenario in scenarios {
        let columns = measure_on_each_server(plan, &scenario, &mut results.failures);
        for (row, (description, goal)) in scenario.rows.iter().enumerate() {
            let cells: Vec<&Cell> = columns.iter().map(|column| &column[row]).collect();
            results.add_row(description, goal, &cells);
        }
    }
    Ok(results)
}

/// Keeps the scenarios whose name contains one of the parts, or all if there is no part.
fn select(
    mut scenarios: Vec<Scenario>,
    parts: &[String],
) -> std::result::Result<Vec<Scenario>, BenchError> {
    for part in parts {
        if !scenarios.iter().any(|scenario| scenario.name().contains(part)) {
            let scenarios = scenarios.iter().map(|scenario| scenario.name().to_owned()).collect();
            return Err(BenchError::UnknownScenario { part: part.clone(), scenarios });
        }
    }

    if !parts.is_empty() {
        scenarios.retain(|scenario| parts.iter().any(|part| scenario.name().contains(part)));
    }
    Ok(scenarios)
}

/// Returns the cells of each server. After an error, they have its text.
fn measure_on_each_server(
    plan: &Plan,
    scenario: &Scenario,
    failures: &mut usize,
) -> Vec<Vec<Cell>> {
    let mut columns = Vec::new();
    for (position, (name, binary)) in plan.binaries.iter().enumerate() {
        eprintln!("{}: {name}", scenario.name());
        let target = Target { plan, binary, is_norn: position + 1 == plan.binaries.len() };

        match (scenario.measure)(&target) {
            Ok(cells) => columns.push(cells),
            Err(error) => {
                *failures += usize::from(matches!(error, ScenarioError::Failed(_)));
                let text = error.to_string().replace(['|', '\n'], " ");
                let cells = scenario.rows.iter().map(|_| Cell::new(text.clone(), Verdict::None));
                columns.push(cells.collect());
            }
        }
    }
    columns
}

/// Whether Norn, whose cell is the last, has met the goal.
fn verdict(cells: &[&Cell]) -> &'static str {
    let verdicts: Vec<Verdict> = cells.iter().map(|cell| cell.verdict).collect();
    let is_met = match verdicts[..] {
        [.., Verdict::Met(is_met)] => is_met,
        [Verdict::TenthOfEtcd(etcd), .., Verdict::TenthOfEtcd(norn)] => norn * 10 <= etcd,
        [
            Verdict::PercentOfEtcd { figure: etcd, .. },
            ..,
            Verdict::PercentOfEtcd { figure, percent },
        ] => figure * 100.0 <= etcd * percent,
        _ => return "not measured",
    };
    if is_met { "met" } else { "**missed**" }
}

fn milliseconds(time: Duration) -> String {
    let decimals = if time < Duration::from_millis(100) { 1 } else { 0 };
    format!("{:.decimals$} ms", time.as_secs_f64() * 1e3)
}
