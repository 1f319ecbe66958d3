//! `norn-sim sweep`: runs many cases on several threads, a sample of them twice, and sums up the
//! results.

use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use norn_harness::case_result::CaseResult;
use norn_harness::failure_file::SavedFailure;
use norn_harness::report::{RunStatus, Stats};
use norn_harness::tally::EventCounts;

use super::{built_commit, format_result};
use crate::cli::args::{Args, Command, Format};
use crate::cli::parallel;
use crate::cli::progress::Progress;
use crate::cli::results::{self, SeedResult};
use crate::cli::runner::Runner;
use crate::components::raft::RUNS_PER_SEED;
use crate::run_plan::case::{Case, Tier};

const UNFINISHED: &str = "the sweep has not finished: it is still running, or was killed";

/// One seed in this many is rerun in another process, to check determinism.
const RERUN_ONE_IN: usize = 10;
/// The same share for the core tier, whose runs are cheaper than a process.
const CORE_RERUN_ONE_IN: usize = 50;

/// Number of seeds after which every kind of fault and message should have occurred.
const FULL_COVERAGE_SEEDS: usize = 100;

#[derive(Default)]
struct SweepTotals {
    stats: Stats,
    tally: EventCounts,
    ran: usize,
    passed: usize,
    twice: usize,
    exit: Option<RunStatus>,
    /// Only for `--junit`.
    results: Vec<SeedResult>,
}

pub(super) fn sweep(args: &Args) -> Result<RunStatus, String> {
    let runner = Runner::new(&args.cases)?;

    let first = args.cases.first();
    let last = args.cases.last();
    let (first, last) = first.zip(last).ok_or("no seeds to run")?;
    let count = args.cases.len();
    let is_text = args.format == Format::Text;
    if is_text {
        let Case { profile, seed, .. } = first;
        println!(
            "commit {}, profile {profile:?}, {count} seeds from {seed} to {}",
            built_commit(),
            last.seed
        );
    }

    if let Some(dir) = &args.keep {
        std::fs::create_dir_all(dir).map_err(|error| format!("{dir}: {error}"))?;
    }

    // A sweep that is killed leaves this report. A path that cannot be written shows now, too.
    write_junit(args, &[], Some(UNFINISHED))?;

    let started = Instant::now();
    let totals = Mutex::new(SweepTotals::default());
    let progress = Progress::new(count);
    let has_time = |_: &_| args.time.is_none_or(|time| started.elapsed() < time);
    let cases = args.cases.iter().enumerate().take_while(has_time);

    let swept = parallel::for_each(args.jobs.min(count), cases, |(position, case)| {
        let (ran, is_rerun) = run_case(&runner, case, position)?;

        let mut totals = totals.lock().expect("the mutex is not poisoned");
        totals.twice += usize::from(is_rerun);
        totals.add(&ran);
        totals.results.extend(args.junit.as_ref().map(|_| SeedResult::new(case, &ran)));

        progress.clear();
        report_case(args, case, &ran)?;
        progress.report(totals.ran, totals.ran - totals.passed);

        Ok(ran.exit == RunStatus::Pass || args.keeps_going)
    });
    progress.clear();

    let totals = totals.into_inner().expect("the mutex is not poisoned");

    // A sweep whose time ended before any run has shown nothing, and must not pass.
    let is_empty = swept.is_ok() && totals.ran == 0;
    let swept =
        if is_empty { Err("--time has ended before the first run".to_owned()) } else { swept };

    write_junit(args, &totals.results, swept.as_ref().err().map(String::as_str))?;
    swept?;

    if is_text {
        totals.print(args, started.elapsed().as_secs_f64());
    }

    Ok(totals.exit.unwrap_or(RunStatus::Pass))
}

/// Runs a case. Also returns whether it was rerun to check determinism.
fn run_case(runner: &Runner, case: &Case, position: usize) -> Result<(CaseResult, bool), String> {
    let mut ran = runner.run_and_explain(case)?;

    let one_in = if case.tier == Tier::Core { CORE_RERUN_ONE_IN } else { RERUN_ONE_IN };
    let is_rerun = position.is_multiple_of(one_in);
    if is_rerun {
        let again = runner.run_in_subprocess(case)?;
        if again.stats.hash != ran.stats.hash || again.invariant != ran.invariant {
            ran.exit = RunStatus::Difference;
            ran.text += &format!(
                "FAILED seed {}: The same seed produces the same run.\ntrace {:016x}, then, in another process, {:016x}\n",
                case.seed, ran.stats.hash, again.stats.hash
            );
        }
    }

    Ok((ran, is_rerun))
}

fn report_case(args: &Args, case: &Case, ran: &CaseResult) -> Result<(), String> {
    let has_failed = ran.exit != RunStatus::Pass;

    let mut text = format_result(case, ran);
    if args.command() == Command::Bugs && has_failed {
        text +=
            &format!("(seed {} of the {} tier had failed before)\n", case.seed, case.tier.name());
    }

    if has_failed && let Some(dir) = &args.keep {
        let file = Path::new(dir).join(format!("{}.case", case.name()));
        SavedFailure::new(case.flags(), ran, built_commit()).write(&file)?;
        text += &format!("kept: {}\n", file.display());
    }

    match args.format {
        Format::Json => println!("{}", SeedResult::new(case, ran).to_json()),
        Format::Text if has_failed || !args.is_quiet => print!("{text}"),
        Format::Text => {}
    }
    Ok(())
}

fn write_junit(args: &Args, results: &[SeedResult], error: Option<&str>) -> Result<(), String> {
    let Some(file) = &args.junit else { return Ok(()) };

    std::fs::write(file, results::to_junit(results, error))
        .map_err(|error| format!("--junit {file}: {error}"))
}

impl SweepTotals {
    fn add(&mut self, ran: &CaseResult) {
        self.stats.add(&ran.stats);
        self.tally.add(&ran.tally);
        self.ran += 1;

        match ran.exit {
            RunStatus::Pass => self.passed += 1,
            exit => self.exit = self.exit.max(Some(exit)),
        }
    }

    fn print(&self, args: &Args, seconds: f64) {
        let stats = &self.stats;
        let cpu_seconds = (stats.cpu_us as f64 / 1e6).max(1e-6);

        println!(
            "{:.0} s simulated, {} events, {} operations in {seconds:.1} s ({:.1} seeds/s); given up: {} keys, {} logs",
            stats.simulated_us as f64 / 1e6,
            stats.events,
            stats.ops,
            self.ran as f64 / seconds,
            stats.unsearched,
            stats.unfollowed,
        );
        println!(
            "per second of CPU: {:.0} s simulated, {:.0} operations",
            stats.simulated_us as f64 / 1e6 / cpu_seconds,
            stats.ops as f64 / cpu_seconds
        );

        let has_raft_runs =
            |case: &&Case| case.tier == Tier::Core && case.options().has_components();
        let raft_runs =
            args.cases[..self.ran].iter().filter(has_raft_runs).count() as u64 * RUNS_PER_SEED;
        println!(
            "{:.1} seeds per second of CPU, with {raft_runs} Raft-only runs in all",
            self.ran as f64 / cpu_seconds
        );
        println!("run twice, in two processes, with the same trace: {}", self.twice);

        let is_cluster = args.cases.iter().any(|case| case.tier == Tier::Cluster);
        print!("{}", self.tally.summary(is_cluster));
        let missing = self.tally.missing(is_cluster);
        // A sweep of few seeds naturally misses kinds.
        if !missing.is_empty()
            && self.ran >= FULL_COVERAGE_SEEDS
            && !args.cases[0].choices.has_faults()
        {
            println!("never seen: {}", missing.join(", "));
        }

        let count = args.cases.len();
        if self.ran < count {
            println!("{} of {count} seeds were not started", count - self.ran);
        }
        println!("passed {} of {}", self.passed, self.ran);
    }
}
