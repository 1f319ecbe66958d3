//! Mutation testing: measures how long the simulator needs to detect each mutant.
//!
//! Each mutant in the catalogue (`norn-planted`) gets several trials, in the tier and profile that
//! the catalogue names. A trial runs consecutive seeds until an invariant is violated or its CPU
//! budget is spent. The core tier uses one process per trial, the cluster tier one per seed.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use norn_mutate::Patch;
use norn_planted::{Detector, Mutant};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::ClockId;

use crate::cli::args::Args;
use crate::cli::launch::{Launcher, cpu_us};
use crate::cli::parallel;
use crate::core_tier::restored::restore;
use crate::core_tier::run::run;
use crate::event_log::report::{self, RunStatus};
use crate::run_plan::case::{self, Case, Tier};

/// Distance between the first seeds of two trials. No trial runs that many seeds.
const STRIDE: u64 = 1_000_000;
/// Address space limit for this process and its children, so that a mutant that allocates without
/// bound cannot exhaust the machine. A run needs a hundredth of this, but allocators reserve more
/// than they use.
const ADDRESS_SPACE_MAX: u64 = 12 << 30;
/// Prefix of the result line that a trial process prints.
const RESULT_PREFIX: &str = "found";

/// No known seed finds these, so they are searched for only with `--plant`. See
/// docs/internals/simulator/mutants.md.
const UNDETECTED: [Mutant; 5] = [
    Mutant::ChangeAfterSnapshot,
    Mutant::MigrationIsProgress,
    Mutant::SortWaitsForItself,
    Mutant::WaitingUploadUnchecked,
    Mutant::WalReleasedEarly,
];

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
pub fn exam(args: &Args) -> Result<RunStatus, String> {
    let only = args.cases.first().and_then(|case| case.plant);
    // Some of these are too rare for a search. `mutants FILE` checks their regression cases.
    let regressions = case::parse_seed_file(include_str!("../seeds.txt"))?;
    let has_case = |mutant: Mutant| regressions.iter().any(|case| case.plant == Some(mutant));
    let is_default = |mutant: Mutant| !has_case(mutant) && !UNDETECTED.contains(&mutant);
    let wanted = |mutant: &&Mutant| only.map_or(is_default(**mutant), |only| **mutant == only);
    let mutants: Vec<Mutant> = Mutant::ALL
        .iter()
        .filter(wanted)
        .filter(|mutant| mutant.detector() != Detector::Fuzz)
        .copied()
        .collect();
    if mutants.is_empty() {
        return Err("only a fuzz target detects this mutant: see fuzz/mutants".to_owned());
    }
    let is_core =
        |mutant: &Mutant| matches!(mutant.detector(), Detector::Core(_) | Detector::Restored);
    let core = mutants.iter().any(is_core).then(Launcher::build_planted_core).transpose()?;
    let cluster = (!mutants.iter().all(is_core)).then(|| Launcher::build(true)).transpose()?;
    let limits = getrlimit(Resource::As);
    let capped =
        |limit: Option<u64>| limit.map_or(ADDRESS_SPACE_MAX, |limit| limit.min(ADDRESS_SPACE_MAX));
    // On macOS, every process starts with a larger address space than that.
    if cfg!(target_os = "linux") {
        setrlimit(Resource::As, Rlimit { current: Some(capped(limits.current)), ..limits })
            .map_err(|error| format!("cannot limit the address space: {error}"))?;
    }
    let expected = norn_mutate::load().map_err(|error| error.to_string())?;
    let runner = TrialRunner { core, cluster, budget_us: args.budget_s * 1_000_000 };
    if only.is_none() {
        println!("not searched for, because no known seed finds them: {UNDETECTED:?}");
    }
    println!("{} trials per mutant, at most {} CPU seconds each", args.starts, args.budget_s);
    println!("| mutant | mimics | tier, profile | violated invariant | seeds | CPU s | median |");
    println!("|---|---|---|---|---|---|---|");

    Ok(summary(&run_trials(args, &runner, &mutants, &expected)?))
}

/// Runs all trials on `args.jobs` threads, and prints a mutant's row after its last one.
fn run_trials(
    args: &Args,
    runner: &TrialRunner,
    mutants: &[Mutant],
    expected: &[Patch],
) -> Result<Vec<Vec<Trial>>, String> {
    let trials: Vec<Mutex<Vec<Trial>>> = mutants.iter().map(|_| Mutex::default()).collect();
    let all = (0..mutants.len()).flat_map(|at| (0..args.starts as u64).map(move |nth| (at, nth)));
    parallel::for_each(args.jobs, all, |(at, start)| {
        let trial = runner.run_trial(mutants[at], start)?;
        let mut trials = trials[at].lock().expect("the mutex is not poisoned");
        trials.push(trial);
        if trials.len() == args.starts {
            println!("{}", row(mutants[at], expected, &mut trials));
        }
        Ok(true)
    })?;
    Ok(trials
        .into_iter()
        .map(|trials| trials.into_inner().expect("the mutex is not poisoned"))
        .collect())
}

/// `norn-sim hunt`: runs one trial in a build with mutants. The last line of its output is the
/// result.
///
/// # Errors
/// No mutant was named, or this build has no mutants.
pub fn hunt(args: &Args) -> Result<RunStatus, String> {
    let case = args.cases.first().filter(|case| case.plant.is_some());
    let case = case.ok_or("hunt requires --plant NAME")?;
    if !norn_planted::is_switchable() {
        return Err("hunt requires a build with mutants".to_owned());
    }
    norn_planted::only(case.plant);
    let mut trial = Trial::default();
    let first = case.seed;
    while trial.invariant.is_none() && trial.cpu_us < args.budget_s * 1_000_000 {
        let seed = first + trial.seeds;
        let failure = match case.plant.map(Mutant::detector) {
            Some(Detector::Restored) => restore(seed).err(),
            _ => run(Case { seed, ..case.clone() }.options(), false).failure,
        };
        trial.seeds += 1;
        trial.cpu_us = cpu_us(ClockId::ProcessCPUTime);
        if let Some(failure) = failure {
            if !args.is_quiet {
                println!("{}", report::collapse_padding(&failure.detail));
            }
            println!("seed {seed}");
            trial.invariant = Some(failure.promise.to_owned());
        }
    }
    let invariant = trial.invariant.unwrap_or_default();
    println!("{RESULT_PREFIX} {} {} {invariant}", trial.seeds, trial.cpu_us);
    Ok(RunStatus::Pass)
}

impl TrialRunner {
    fn run_trial(&self, mutant: Mutant, start: u64) -> Result<Trial, String> {
        let from = start * STRIDE;
        match mutant.detector() {
            Detector::Core(profile) => self.core(mutant, profile, from),
            // A restore begins with a run of this profile.
            Detector::Restored => self.core(mutant, "storm", from),
            Detector::Cluster(profile) => self.cluster(mutant, profile, from),
            Detector::Fuzz => unreachable!("fuzz mutants are filtered out"),
        }
    }

    fn core(&self, mutant: Mutant, profile: &str, from: u64) -> Result<Trial, String> {
        let program = self.core.as_ref().expect("the tier was built").program();
        let budget_s = self.budget_us / 1_000_000;
        let output = Command::new(program)
            .args(["hunt", "--quiet", "--plant", mutant.name(), "--profile", profile])
            .args(["--seed", &from.to_string(), "--budget-s", &budget_s.to_string()])
            .stderr(Stdio::piped())
            .output()
            .map_err(|error| format!("{}: {error}", program.display()))?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let last = stdout.lines().last().and_then(|line| line.strip_prefix(RESULT_PREFIX));
        let Some(mut fields) = last.map(|line| line.trim_start().splitn(3, ' ')) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{} from seed {from}: {}\n{errors}", mutant.name(), output.status));
        };
        let mut number = || fields.next().and_then(|field| field.parse().ok()).unwrap_or(0);
        let seeds = number();
        let cpu_us = number();
        let invariant = fields.next().filter(|text| !text.is_empty()).map(str::to_owned);
        Ok(Trial { invariant, seeds, cpu_us })
    }

    fn cluster(&self, mutant: Mutant, profile: &str, from: u64) -> Result<Trial, String> {
        let launcher = self.cluster.as_ref().expect("the tier was built");
        let profile = case::parse_profile(profile).ok_or(format!("no profile {profile}"))?;
        let mut trial = Trial::default();
        while trial.invariant.is_none() && trial.cpu_us < self.budget_us {
            let tier = Tier::Cluster;
            let seed = from + trial.seeds;
            let plant = Some(mutant);
            let ran =
                launcher.run(&Case { tier, profile, seed, plant, ..Case::default() }, None)?;
            trial.seeds += 1;
            trial.cpu_us += ran.stats.cpu_us;
            if ran.exit != RunStatus::Pass {
                trial.invariant = Some(ran.promise.unwrap_or_default());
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
fn row(mutant: Mutant, patches: &[Patch], trials: &mut [Trial]) -> String {
    trials.sort_by_key(|trial| trial.cpu_us);
    let mut violations: BTreeMap<&str, usize> = BTreeMap::new();
    for invariant in trials.iter().filter_map(|trial| trial.invariant.as_deref()) {
        *violations.entry(invariant).or_default() += 1;
    }
    let most_common =
        violations.iter().max_by_key(|(_, times)| **times).map(|(invariant, _)| *invariant);
    let more = violations.len().saturating_sub(1);
    let invariant = match (most_common, more) {
        _ if !is_caught(trials) => "**NOT FOUND**".to_owned(),
        (None, _) => String::new(),
        (Some(invariant), 0) => invariant.to_owned(),
        (Some(invariant), more) => format!("{invariant} (and {more} more)"),
    };
    let expected = patches.iter().find(|patch| patch.mutant.as_deref() == Some(mutant.name()));
    let invariant = match expected.and_then(|patch| patch.invariant.as_deref()) {
        Some(expected) if !violations.contains_key(expected) => {
            format!("{invariant} (expected: {expected})")
        }
        _ => invariant,
    };
    let list = |of: &dyn Fn(&Trial) -> String| trials.iter().map(of).collect::<Vec<_>>().join(" ");
    let tier = match mutant.detector() {
        Detector::Core(profile) => format!("core, {profile}"),
        Detector::Cluster(profile) => format!("cluster, {profile}"),
        Detector::Restored => "core, restored".to_owned(),
        Detector::Fuzz => String::new(),
    };
    format!(
        "| `{}`: {} | {} | {tier} | {invariant} | {} | {} | {:.1} |",
        mutant.name(),
        mutant.cause(),
        mutant.origin(),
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
