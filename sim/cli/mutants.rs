//! Mutation testing: measures how long the simulator needs to detect each mutant.
//!
//! Each mutant gets several trials, in the tier and profile that its patch names. A trial runs
//! consecutive seeds until an invariant is violated or its CPU budget is spent. The core tier uses
//! one process per trial, the cluster tier one per seed.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use norn_harness::report::{self, RunStatus};
use norn_mutate::Detector;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::ClockId;

use crate::cli::args::Args;
use crate::cli::launch::{Launcher, cpu_us};
use crate::cli::mutant_list::{self, Mutant};
use crate::cli::parallel;
use crate::core_tier::restored::restore;
use crate::core_tier::run::run;
use crate::run_plan::case::{Case, parse_seed_file};

/// Distance between the first seeds of two trials. No trial runs that many seeds.
const STRIDE: u64 = 1_000_000;
/// Address space limit for this process and its children, so that a mutant that allocates without
/// bound cannot exhaust the machine. A run needs a hundredth of this, but allocators reserve more
/// than they use.
const ADDRESS_SPACE_MAX: u64 = 12 << 30;
/// Prefix of the result line that a trial process prints.
const RESULT_PREFIX: &str = "found";

/// Result of one trial.
#[derive(Clone, Debug, Default)]
struct Trial {
    /// The violated invariant, or `None` if the mutant survived.
    invariant: Option<String>,
    seeds: u64,
    cpu_us: u64,
}

/// The programs of both tiers, and the CPU budget per trial.
struct TrialRunner {
    core: Option<Launcher>,
    cluster: Option<Launcher>,
    budget_us: u64,
}

/// `norn-sim mutants`: runs all trials, and prints a table of the results.
///
/// # Errors
/// A program cannot be built or run.
pub(super) fn search(args: &Args) -> Result<RunStatus, String> {
    let mutants = select(args.mutant())?;

    let in_cluster = |mutant: &Mutant| mutant.is_detected_by(Detector::Cluster);
    let needs_core = !mutants.iter().all(in_cluster);
    let needs_cluster = mutants.iter().any(in_cluster);
    let runner = TrialRunner {
        core: needs_core.then(Launcher::build_planted_core).transpose()?,
        cluster: needs_cluster.then(|| Launcher::build(true)).transpose()?,
        budget_us: args.budget_s * 1_000_000,
    };
    limit_address_space()?;

    println!("{} trials per mutant, at most {} CPU seconds each", args.starts, args.budget_s);
    println!("| mutant | mimics | tier, profile | violated invariant | seeds | CPU s | median |");
    println!("|---|---|---|---|---|---|---|");
    Ok(summary(&run_trials(args, &runner, &mutants)?))
}

fn select(only: Option<&str>) -> Result<Vec<Mutant>, String> {
    let mut mutants = mutant_list::all()?;

    if let Some(name) = only {
        mutants.retain(|mutant| mutant.is_named(name));
        if mutants.is_empty() {
            mutant_list::find(name)?;
        }
    } else {
        let undetected = mutants.extract_if(.., |mutant| mutant.patch.is_undetected);
        let names: Vec<String> = undetected.map(|mutant| mutant.name).collect();
        println!("not searched for, because no known seed finds them: [{}]", names.join(", "));

        // Some of these are too rare for a search. `mutants FILE` checks their regression cases.
        let regressions = parse_seed_file(include_str!("../seeds.txt"))?;
        let has_case = |name| regressions.iter().any(|case| case.mutant.as_ref() == Some(&name));
        mutants.retain(|mutant| !has_case(mutant.name.clone()));
    }

    mutants.retain(|mutant| !mutant.is_detected_by(Detector::Fuzz));
    if mutants.is_empty() {
        return Err("only a fuzz target detects this mutant: see fuzz/mutants".to_owned());
    }

    mutants.retain(|mutant| !mutant.is_detected_by(Detector::Test));
    if mutants.is_empty() {
        return Err("only a test detects this mutant: see sim/ci/test-mutants".to_owned());
    }
    Ok(mutants)
}

fn limit_address_space() -> Result<(), String> {
    // On macOS, every process starts with a larger address space than the limit.
    if !cfg!(target_os = "linux") {
        return Ok(());
    }

    let limits = getrlimit(Resource::As);
    let current = limits.current.map_or(ADDRESS_SPACE_MAX, |limit| limit.min(ADDRESS_SPACE_MAX));
    setrlimit(Resource::As, Rlimit { current: Some(current), ..limits })
        .map_err(|error| format!("cannot limit the address space: {error}"))
}

/// Runs all trials on `args.jobs` threads, and prints a mutant's row after its last one.
fn run_trials(
    args: &Args,
    runner: &TrialRunner,
    mutants: &[Mutant],
) -> Result<Vec<Vec<Trial>>, String> {
    let trials: Vec<Mutex<Vec<Trial>>> = mutants.iter().map(|_| Mutex::default()).collect();
    let all = (0..mutants.len()).flat_map(|at| (0..args.starts as u64).map(move |nth| (at, nth)));

    parallel::for_each(args.jobs, all, |(at, start)| {
        let trial = runner.run_trial(&mutants[at], start * STRIDE)?;

        let mut trials = trials[at].lock().expect("the mutex is not poisoned");
        trials.push(trial);
        if trials.len() == args.starts {
            println!("{}", row(&mutants[at], &mut trials));
        }
        Ok(true)
    })?;

    let unlock = |trials: Mutex<_>| trials.into_inner().expect("the mutex is not poisoned");
    Ok(trials.into_iter().map(unlock).collect())
}

/// `norn-sim hunt`: runs one trial in a build with mutants. The last line of its output is the
/// result.
///
/// # Errors
/// No mutant was named, or this build has no mutants.
pub(super) fn run_core_trial(args: &Args) -> Result<RunStatus, String> {
    let (case, name) = args.cases.first().zip(args.mutant()).ok_or("hunt requires --plant NAME")?;
    let is_restored = mutant_list::find(name)?.is_detected_by(Detector::Restored);
    mutant_list::enable(Some(name))?;

    let mut trial = Trial::default();
    while trial.invariant.is_none() && trial.cpu_us < args.budget_s * 1_000_000 {
        let seed = case.seed + trial.seeds;
        let failure = if is_restored {
            restore(seed).err()
        } else {
            run(Case { seed, ..case.clone() }.options(), false).failure
        };

        trial.seeds += 1;
        trial.cpu_us = cpu_us(ClockId::ProcessCPUTime);
        if let Some(failure) = failure {
            if !args.is_quiet {
                println!("{}", report::collapse_padding(&failure.detail));
            }
            println!("seed {seed}");
            trial.invariant = Some(failure.invariant.to_owned());
        }
    }

    let invariant = trial.invariant.unwrap_or_default();
    println!("{RESULT_PREFIX} {} {} {invariant}", trial.seeds, trial.cpu_us);
    Ok(RunStatus::Pass)
}

impl TrialRunner {
    fn run_trial(&self, mutant: &Mutant, first_seed: u64) -> Result<Trial, String> {
        let first = mutant.case(first_seed)?;

        if mutant.is_detected_by(Detector::Cluster) {
            self.run_in_cluster_tier(first)
        } else {
            self.run_in_core_tier(&first)
        }
    }

    fn run_in_core_tier(&self, first: &Case) -> Result<Trial, String> {
        let program = self.core.as_ref().expect("the tier was built").program();
        let budget_s = self.budget_us / 1_000_000;
        let output = Command::new(program)
            .args(["hunt", "--quiet", "--budget-s", &budget_s.to_string()])
            .args(first.flags())
            .stderr(Stdio::piped())
            .output()
            .map_err(|error| format!("{}: {error}", program.display()))?;

        let stdout = String::from_utf8_lossy(&output.stdout);
        let last = stdout.lines().last().and_then(|line| line.strip_prefix(RESULT_PREFIX));
        let Some(mut fields) = last.map(|line| line.trim_start().splitn(3, ' ')) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("from {}: {}\n{errors}", first.name(), output.status));
        };

        let mut number = || fields.next().and_then(|field| field.parse().ok()).unwrap_or(0);
        let seeds = number();
        let cpu_us = number();
        let invariant = fields.next().filter(|text| !text.is_empty()).map(str::to_owned);
        Ok(Trial { invariant, seeds, cpu_us })
    }

    fn run_in_cluster_tier(&self, mut next: Case) -> Result<Trial, String> {
        let launcher = self.cluster.as_ref().expect("the tier was built");
        let mut trial = Trial::default();

        while trial.invariant.is_none() && trial.cpu_us < self.budget_us {
            let ran = launcher.run(&next, None)?;
            next.seed += 1;

            trial.seeds += 1;
            trial.cpu_us += ran.stats.cpu_us;
            if ran.exit != RunStatus::Pass {
                trial.invariant = Some(ran.invariant.unwrap_or_default());
            }
        }
        Ok(trial)
    }
}

fn is_caught(trials: &[Trial]) -> bool {
    trials.iter().all(|trial| trial.invariant.is_some())
}

fn median_s(trials: &[Trial]) -> f64 {
    let mut all: Vec<u64> = trials.iter().map(|trial| trial.cpu_us).collect();
    all.sort_unstable();
    all.get(all.len() / 2).map_or(0.0, |us| *us as f64 / 1e6)
}

/// Formats a mutant's row of the result table.
fn row(mutant: &Mutant, trials: &mut [Trial]) -> String {
    trials.sort_by_key(|trial| trial.cpu_us);

    let mut violations: BTreeMap<&str, usize> = BTreeMap::new();
    for invariant in trials.iter().filter_map(|trial| trial.invariant.as_deref()) {
        *violations.entry(invariant).or_default() += 1;
    }

    let most_common =
        violations.iter().max_by_key(|(_, times)| **times).map(|(invariant, _)| *invariant);
    let others = violations.len().saturating_sub(1);
    let invariant = match (most_common, others) {
        _ if !is_caught(trials) => "**NOT FOUND**".to_owned(),
        (None, _) => String::new(),
        (Some(invariant), 0) => invariant.to_owned(),
        (Some(invariant), others) => format!("{invariant} (and {others} more)"),
    };

    let invariant = match mutant.patch.invariant.as_deref() {
        Some(expected) if !violations.contains_key(expected) => {
            format!("{invariant} (expected: {expected})")
        }
        _ => invariant,
    };

    let list =
        |cell: &dyn Fn(&Trial) -> String| trials.iter().map(cell).collect::<Vec<_>>().join(" ");
    let profile = mutant.patch.profile.as_deref().unwrap_or("storm");
    let tier = match mutant.patch.detector {
        Some(Detector::Cluster) => format!("cluster, {profile}"),
        Some(Detector::Restored) => "core, restored".to_owned(),
        _ => format!("core, {profile}"),
    };

    format!(
        "| `{}`: {} | {} | {tier} | {invariant} | {} | {} | {:.1} |",
        mutant.name,
        mutant.patch.description,
        mutant.patch.origin,
        list(&|trial| trial.seeds.to_string()),
        list(&|trial| format!("{:.1}", trial.cpu_us as f64 / 1e6)),
        median_s(trials),
    )
}

fn summary(all: &[Vec<Trial>]) -> RunStatus {
    let caught: Vec<&Vec<Trial>> = all.iter().filter(|trials| is_caught(trials)).collect();
    let mut medians: Vec<f64> = caught.iter().map(|trials| median_s(trials)).collect();
    medians.sort_by(f64::total_cmp);

    let fast = medians.iter().filter(|seconds| **seconds <= 30.0).count();
    let median = medians.get(medians.len() / 2).copied().unwrap_or(0.0);
    println!("within 30 CPU seconds: {fast}; median of all: {median:.1} CPU seconds");
    println!("caught {} of {}", caught.len(), all.len());
    if caught.len() == all.len() { RunStatus::Pass } else { RunStatus::Harness }
}
