//! A trial: runs plain seeds with one mutant, until one fails or the CPU budget is spent.
//!
//! Each seed first runs once without a mutant, and reports the switches that it reads. With any
//! other mutant it would be the same run, so a trial only adds its CPU time. Mutants that are
//! never reached therefore cost nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, OnceLock};

use anyhow::{Context as _, anyhow, bail};

use crate::sample::Mutant;

/// A tier and a profile.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    tier: &'static str,
    profile: &'static str,
}

impl Lane {
    const fn new(tier: &'static str, profile: &'static str) -> Lane {
        Lane { tier, profile }
    }
}

/// Lanes that can reach the sans-IO crates, with their shares of the CPU time.
const CORE_LANES: &[(Lane, u64)] = &[
    (Lane::new("core", "storm"), 4),
    (Lane::new("core", "swarm"), 3),
    (Lane::new("core", "ruin"), 1),
    (Lane::new("cluster", "swarm"), 2),
];
const SERVER_LANES: &[(Lane, u64)] =
    &[(Lane::new("cluster", "swarm"), 1), (Lane::new("cluster", "storm"), 1)];
/// The gRPC proxy uses the client, too.
const CLIENT_LANES: &[(Lane, u64)] =
    &[(Lane::new("cluster", "client"), 3), (Lane::new("cluster", "swarm"), 1)];
/// A run hangs if it takes this many times as long as without the mutant, plus the margin.
const HANG_FACTOR: u64 = 5;
const HANG_MARGIN_S: u64 = 8;
/// CPU seconds for a run without a mutant.
const BASELINE_S_MAX: u64 = 120;
/// Keeps a mutant that allocates without bound from exhausting the machine.
const ADDRESS_SPACE_KB_MAX: u64 = 8 << 20;
const SIGXCPU: i32 = 24;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Found {
        invariant: String,
        case: String,
    },
    NotReached,
    /// It was reached in this many runs, of which `changed` had another trace.
    Survived {
        reached: u64,
        changed: u64,
    },
}

#[derive(Debug)]
struct Run {
    failure: Option<String>,
    trace: String,
    cpu_us: u64,
    reached: BTreeSet<usize>,
}

type Baseline = Arc<OnceLock<Result<Run, String>>>;

pub(crate) struct Trials {
    programs: PathBuf,
    first_seed: u64,
    budget_us: u64,
    baselines: Mutex<BTreeMap<(Lane, u64), Baseline>>,
}

impl Trials {
    pub(crate) fn new(programs: PathBuf, first_seed: u64, budget_s: u64) -> Trials {
        Trials {
            programs,
            first_seed,
            budget_us: budget_s * 1_000_000,
            baselines: Mutex::default(),
        }
    }

    /// Returns the verdict, and the CPU time until it in microseconds.
    pub(crate) fn run(&self, mutant: &Mutant) -> anyhow::Result<(Verdict, u64)> {
        let lanes = match mutant.krate {
            "client" => CLIENT_LANES,
            "grpc" | "server" => SERVER_LANES,
            _ => CORE_LANES,
        };

        let mut spent_us = vec![0; lanes.len()];
        let mut seeds = vec![self.first_seed; lanes.len()];
        let mut reached = 0;
        let mut changed = 0;

        while spent_us.iter().sum::<u64>() < self.budget_us {
            let index = (0..lanes.len())
                .min_by_key(|index| spent_us[*index] / lanes[*index].1)
                .context("no lanes")?;
            let lane = lanes[index].0;
            let seed = seeds[index];
            seeds[index] += 1;

            let cell = self.baseline_cell(lane, seed);
            let baseline = cell.get_or_init(|| {
                self.run_baseline(lane, seed).map_err(|error| format!("{error:#}"))
            });
            let baseline = baseline.as_ref().map_err(|error| anyhow!("{error}"))?;

            if baseline.failure.is_some() || !baseline.reached.contains(&mutant.id) {
                spent_us[index] += baseline.cpu_us;
                continue;
            }

            let limit_s = HANG_FACTOR * baseline.cpu_us / 1_000_000 + HANG_MARGIN_S;
            let run = self.run_case(lane, seed, Some(mutant.id), limit_s)?;
            spent_us[index] += run.cpu_us;

            let total_us = spent_us.iter().sum();
            if let Some(invariant) = run.failure.filter(|_| total_us <= self.budget_us) {
                let case = flags(lane, seed).join(" ");
                return Ok((Verdict::Found { invariant, case }, total_us));
            }

            reached += 1;
            changed += u64::from(run.trace != baseline.trace);
        }

        let verdict =
            if reached == 0 { Verdict::NotReached } else { Verdict::Survived { reached, changed } };
        Ok((verdict, self.budget_us))
    }

    fn baseline_cell(&self, lane: Lane, seed: u64) -> Baseline {
        let mut baselines = self.baselines.lock().expect("no panic");
        Arc::clone(baselines.entry((lane, seed)).or_default())
    }

    fn run_baseline(&self, lane: Lane, seed: u64) -> anyhow::Result<Run> {
        let run = self.run_case(lane, seed, None, BASELINE_S_MAX)?;
        if let Some(invariant) = &run.failure {
            eprintln!(
                "fails without a mutant, and is skipped: {}: {invariant}",
                flags(lane, seed).join(" ")
            );
        }
        Ok(run)
    }

    /// The command that runs a case in a shell, which limits its CPU time and its memory.
    fn command(&self, lane: Lane, seed: u64, mutant: Option<usize>, limit_s: u64) -> Command {
        let limits = format!(
            "ulimit -c 0; ulimit -St {limit_s}; ulimit -v {ADDRESS_SPACE_KB_MAX}; exec \"$@\""
        );
        let mut command = Command::new("sh");
        command.args(["-c", &limits, "sh"]);

        match lane.tier {
            "core" => command.arg(self.programs.join("norn-sim")).arg("one"),
            _ => command.arg(self.programs.join("norn-sim-cluster")),
        };
        command.env("NORN_GENERATED_MUTANT", mutant.map(|id| id.to_string()).unwrap_or_default());
        command.args(flags(lane, seed));
        command
    }

    fn run_case(
        &self,
        lane: Lane,
        seed: u64,
        mutant: Option<usize>,
        limit_s: u64,
    ) -> anyhow::Result<Run> {
        let output = self.command(lane, seed, mutant, limit_s).output().context("sh")?;

        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);

        let reached = stderr
            .lines()
            .filter_map(|line| line.strip_prefix("reached mutant ")?.parse().ok())
            .collect();

        let stats_line = stdout.lines().find_map(|line| line.strip_prefix("stats "));
        let stats: Vec<&str> = stats_line.unwrap_or_default().split(' ').collect();
        let cpu_us = stats.last().and_then(|text| text.parse().ok()).unwrap_or(0);

        let invariant = stdout
            .lines()
            .find_map(|line| Some(line.strip_prefix("FAILED seed ")?.split_once(": ")?.1));

        let (failure, cpu_us) = match (invariant, output.status.signal()) {
            _ if output.status.success() && cpu_us > 0 => (None, cpu_us),
            (Some(invariant), _) => (Some(invariant.to_owned()), cpu_us),
            (None, Some(SIGXCPU)) => (Some("The run hangs.".to_owned()), limit_s * 1_000_000),
            (None, _) if mutant.is_some() => {
                (Some(format!("The run ends with {}.", output.status)), cpu_us)
            }
            (None, _) => {
                bail!("{}: {}\n{stdout}{stderr}", flags(lane, seed).join(" "), output.status)
            }
        };
        Ok(Run { failure, trace: stats[0].to_owned(), cpu_us, reached })
    }
}

fn flags(lane: Lane, seed: u64) -> [String; 6] {
    let Lane { tier, profile } = lane;
    ["--tier", tier, "--profile", profile, "--seed", &seed.to_string()].map(str::to_owned)
}
