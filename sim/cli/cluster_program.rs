//! The cluster tier's entry point: runs one case for [`crate::cli::launch::Launcher`]. It is
//! invoked by `norn-sim`, not by users.

use std::process::ExitCode;

use clap::Parser;
use norn_harness::case_result::CaseResult;
use norn_harness::recording::Recording;
use norn_harness::report::{RunStatus, Stats};

use crate::cli::args::CaseFlags;
use crate::cli::command::one::print_result;
use crate::cli::coverage::with_facts;
use crate::cli::runner::summarize_small_run;
use crate::cluster_tier::run::{Report, run};
use crate::components;
use crate::event_log::history::Outcome;
use crate::event_log::verdict::describe_failure;
use crate::run_plan::case::Case;

pub fn main() -> ExitCode {
    match run_case() {
        Ok(exit) => exit.into(),
        Err(error) => {
            eprintln!("{error}");
            RunStatus::Harness.into()
        }
    }
}

/// Runs one case of the cluster tier, for `cargo sim --tier cluster`
#[derive(Parser)]
struct Flags {
    /// The file to write the run's recording to
    #[arg(long)]
    recording: Option<String>,
    /// Prints what the run has reached
    #[arg(long = "coverage")]
    prints_coverage: bool,
    #[command(flatten)]
    case: CaseFlags,
}

fn read_flags_and_enable_mutant() -> Result<(Case, Flags), String> {
    let flags = Flags::try_parse().map_err(|error| error.to_string())?;
    let case = flags.case.to_case()?;

    crate::cli::mutant_list::enable(case.mutant.as_deref())?;
    Ok((case, flags))
}

fn run_case() -> Result<RunStatus, String> {
    // The seed determines this thread's hash maps only if none exists before the run. Looking up a
    // mutant creates some.
    let flags = std::thread::spawn(read_flags_and_enable_mutant).join();
    let (case, Flags { recording, prints_coverage, .. }) =
        flags.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    crate::cli::launch::limit_cpu_time()?;

    // Members send the absolute paths of their directories, so the working directory is an input.
    let recording = recording.map(std::path::absolute).transpose();
    let recording = recording.map_err(|error| format!("--recording: {error}"))?;
    std::env::set_current_dir("/").map_err(|error| format!("cannot change to /: {error}"))?;

    if prints_coverage {
        return Ok(print_result(&with_facts(|| {
            summarize(&run(case.options(), components::run_in_cluster_tier, false))
        })));
    }

    let report = run(case.options(), components::run_in_cluster_tier, recording.is_some());
    let result = summarize(&report);

    let state = &report.state;
    let records = state.trace.borrow_mut().records.take();
    if let (Some(file), Some(records)) = (recording, records) {
        let failure = state.failure.borrow();
        let hash = result.stats.hash;

        let recording = match report.small_run {
            Some(small_run) => small_run.into_recording(hash, failure.as_ref()),
            None => Recording::new(state.options.setup(), hash, failure.as_ref(), records),
        };
        recording.write(file.as_ref())?;
    }
    Ok(print_result(&result))
}

fn summarize(report: &Report) -> CaseResult {
    let cpu_us = crate::cli::launch::cpu_us(rustix::time::ClockId::ProcessCPUTime);

    let state = &report.state;
    let seed = state.options.seed;

    let trace = state.trace.borrow();
    let ops = state.ops.borrow();
    let unknown = ops.iter().filter(|op| matches!(op.outcome, Outcome::Unknown)).count();
    let raft = state.raft.borrow();
    let counts = *state.counts.borrow();

    let unsearched = report.effort.given_up;
    let unfollowed = raft.lost_at.is_some();

    let mut text = format!(
        "seed {seed}: trace {:016x}, {} members, {:.1} s simulated, {} operations ({unknown} unknown), \
         {} watches, revision {}, {} terms, {counts:?}, {} hashes compared, {unsearched} keys given up, log {}\n",
        trace.hash,
        state.options.nodes,
        report.simulated_us as f64 / 1e6,
        ops.len(),
        state.spans.borrow().len(),
        raft.model.revision,
        raft.leader_count(),
        state.hashes.borrow().compared,
        if unfollowed { "lost" } else { "followed" },
    );
    let failure = state.failure.borrow();
    let exit = describe_failure(seed, failure.as_ref(), &mut text);

    let stats = Stats {
        hash: trace.hash,
        simulated_us: report.simulated_us,
        ops: ops.len() as u64,
        events: counts.turns,
        unsearched: unsearched as u64,
        unfollowed: unfollowed.into(),
        faults: counts.faults as u64,
        drawn: counts.drawn as u64,
        cpu_us,
        small_run: None,
    };
    let invariant = failure.as_ref().map(|failure| failure.invariant.to_owned());
    let ran = CaseResult { exit, stats, tally: trace.tally.clone(), invariant, text };

    match &report.small_run {
        Some(small_run) => summarize_small_run(seed, small_run, failure.as_ref(), ran),
        None => ran,
    }
}
