//! `norn-sim shrink`: reduces a failing seed to the smallest run that violates the same invariant,
//! and saves it to a file.

use std::path::PathBuf;

use super::{format_result, git_commit, print_injected, selected_case};
use crate::cli::args::Args;
use crate::cli::failure_file::SavedFailure;
use crate::cli::runner::Runner;
use crate::cli::shrink::{Budget, Shrinker};
use crate::event_log::report::RunStatus;

pub(super) fn shrink(args: &Args) -> Result<RunStatus, String> {
    let case = selected_case(args)?;
    let runner = Runner::new([&case])?;
    println!("commit {}, {}", git_commit(), case.command_line());

    let budget = Budget::new(args.runs, args.time);
    let mut shrinker = Shrinker::new(&case, budget, |case| runner.run(case))?;
    shrinker.tells = !args.is_quiet;
    let original_size = shrinker.size();
    let shrunk = shrinker.shrink()?;

    let (ran, recording) = runner.record(&shrunk)?;
    if ran.invariant.as_deref() != Some(shrinker.invariant()) {
        let invariant = shrinker.invariant();
        let now = ran.invariant.unwrap_or_default();
        println!("NOT THE SAME RUN: violated {invariant:?}, but {now:?} when rerun");
        return Ok(RunStatus::Difference);
    }

    print!("{}", format_result(&shrunk, &ran));
    println!("injected faults:");
    print_injected(&recording.records);
    println!("from {original_size}\n  to {} in {} runs", shrinker.size(), shrinker.runs());

    let name = args.out.clone().unwrap_or_else(|| format!("{}.case", case.name()));
    let file = PathBuf::from(name);
    SavedFailure::new(&shrunk, &ran, &git_commit()).write(&file)?;
    println!("replay: cargo sim replay {}", file.display());
    Ok(RunStatus::Pass)
}
