//! `norn-sim shrink`: reduces a failing seed to the smallest run that violates the same invariant,
//! and saves it to a file.

use std::path::PathBuf;

use norn_harness::failure_file::SavedFailure;
use norn_harness::report::RunStatus;
use norn_harness::shrink::{Budget, Search};

use super::{built_commit, format_result, print_injected, selected_case};
use crate::cli::args::Args;
use crate::cli::runner::Runner;
use crate::cli::shrink::describe_size;
use crate::run_plan::case::Case;

pub(super) fn shrink(args: &Args) -> Result<RunStatus, String> {
    let case = selected_case(args)?;
    let runner = Runner::new([&case])?;
    println!("commit {}, {}", built_commit(), case.command_line());

    let budget = Budget::new(args.runs, args.time);
    let Some(mut search) = Search::begin(&case, budget, |case: &Case| runner.run_and_count(case))?
    else {
        return Err(format!("nothing to shrink: {} violated no invariant", case.command_line()));
    };

    let original_size = describe_size(&case, &search.stats);
    if !args.is_quiet {
        println!("run   1: {original_size}");
    }

    // Each gain is saved at once, so that a search that is interrupted keeps its best case.
    let name = args.out.clone().unwrap_or_else(|| format!("{}.case", case.name()));
    let file = PathBuf::from(name);
    let (is_quiet, saved_to) = (args.is_quiet, file.clone());
    search.on_gain = Box::new(move |case, ran, run, what| {
        SavedFailure::new(case.flags(), ran, built_commit()).write(&saved_to)?;
        if !is_quiet {
            println!("run {run:3}, {what}: {}", describe_size(case, &ran.stats));
        }
        Ok(())
    });
    crate::cli::shrink::shrink(&mut search)?;

    let Search { best: shrunk, stats, invariant, runs, .. } = search;
    let (ran, recording) = runner.record(&shrunk)?;
    if ran.invariant.as_ref() != Some(&invariant) {
        let now = ran.invariant.unwrap_or_default();
        println!("NOT THE SAME RUN: violated {invariant:?}, but {now:?} when rerun");
        return Ok(RunStatus::Difference);
    }

    print!("{}", format_result(&shrunk, &ran));
    if stats.small_run.is_none() {
        println!("injected faults:");
        print_injected(&recording.records);
    }
    println!("from {original_size}\n  to {} in {runs} runs", describe_size(&shrunk, &stats));

    SavedFailure::new(shrunk.flags(), &ran, built_commit()).write(&file)?;
    println!("replay: cargo sim replay {}", file.display());
    Ok(RunStatus::Pass)
}
