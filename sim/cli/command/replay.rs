//! `norn-sim replay`: repeats a saved failure. It passes after a fix. Otherwise the run must be
//! the same, event for event, and any difference is reported.

use std::path::Path;

use norn_harness::failure_file::SavedFailure;
use norn_harness::report::RunStatus;

use super::{built_commit, format_result, run_verbosely};
use crate::cli::args::Args;
use crate::cli::runner::Runner;
use crate::run_plan::case::Case;

pub(super) fn replay(args: &Args) -> Result<RunStatus, String> {
    let file = args.file().ok_or("no file")?;
    let saved = SavedFailure::read(Path::new(file))?;
    let case = Case::from_flags(&saved.flags).map_err(|error| format!("{file}: {error}"))?;
    let runner = Runner::new([&case])?;

    println!(
        "{file}: {}\nsaved at commit {}, this is {}",
        case.command_line(),
        saved.commit,
        built_commit()
    );

    let ran = run_verbosely(args, &runner, &case)?;
    print!("{}", format_result(&case, &ran));
    if ran.stats.hash == saved.hash && ran.invariant == saved.invariant {
        println!("the same run as the saved one: trace {:016x}", ran.stats.hash);
        return Ok(ran.exit);
    }

    if let (RunStatus::Pass, Some(invariant)) = (ran.exit, &saved.invariant) {
        println!("This case now passes. When it was saved, it violated: {invariant}");
        return Ok(RunStatus::Pass);
    }

    println!(
        "NOT THE SAME RUN: trace {:016x} ({}) was saved, and now it is {:016x} ({})",
        saved.hash,
        saved.invariant.as_deref().unwrap_or("passed"),
        ran.stats.hash,
        ran.invariant.as_deref().unwrap_or("passed"),
    );
    if saved.commit != built_commit() {
        println!("Another commit may behave differently: try the one that it was saved at.");
    }
    Ok(RunStatus::Difference)
}
