//! `norn-sim shrink`: reduces a failing seed to the smallest run that violates the same invariant,
//! and saves it to a file.

use std::path::{Path, PathBuf};

use super::{format_result, git_commit, print_injected};
use crate::cli::args::Args;
use crate::cli::failure_file::SavedFailure;
use crate::cli::runner::Runner;
use crate::cli::shrink::{Budget, Shrinker};
use crate::event_log::report::RunStatus;
use crate::run_plan::case::Case;

pub fn shrink(args: &Args) -> Result<RunStatus, String> {
    let case: Case = match &args.file {
        Some(file) => SavedFailure::read(Path::new(file))?.case()?,
        None => args.cases.first().ok_or("no case")?.clone(),
    };
    let runner = Runner::new([&case])?;
    println!("commit {}, {}", git_commit(), case.command_line());
    let budget = Budget::new(args.runs, args.time);
    let mut shrinker = Shrinker::new(&case, budget, |case| runner.run(case))?;
    shrinker.tells = !args.is_quiet;
    let from = shrinker.size();
    let small = shrinker.shrink()?;
    let (ran, recording) = runner.record(&small)?;
    if ran.promise.as_deref() != Some(shrinker.invariant()) {
        let invariant = shrinker.invariant();
        let now = ran.promise.unwrap_or_default();
        println!("NOT THE SAME RUN: violated {invariant:?}, but {now:?} when rerun");
        return Ok(RunStatus::Difference);
    }
    print!("{}", format_result(&small, &ran));
    println!("injected faults:");
    print_injected(&recording.records);
    println!("from {from}\n  to {} in {} runs", shrinker.size(), shrinker.runs());
    let out = args.out.clone().unwrap_or_else(|| format!("{}.case", case.name()));
    let out = PathBuf::from(out);
    SavedFailure::new(&small, &ran, &git_commit()).write(&out)?;
    println!("replay: cargo sim replay {}", out.display());
    Ok(RunStatus::Pass)
}
