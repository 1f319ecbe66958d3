//! `norn-sim replay`: repeats a saved failure. The run must be the same, event for event, and any
//! difference is reported.

use std::path::Path;

use super::{format_result, git_commit, run_verbosely};
use crate::cli::args::Args;
use crate::cli::failure_file::SavedFailure;
use crate::cli::runner::Runner;
use crate::event_log::report::RunStatus;

pub(super) fn replay(args: &Args) -> Result<RunStatus, String> {
    let file = args.file().ok_or("no file")?;
    let saved = SavedFailure::read(Path::new(file))?;
    let case = saved.case().map_err(|error| format!("{file}: {error}"))?;
    let runner = Runner::new([&case])?;

    println!(
        "{file}: {}\nsaved at commit {}, this is {}",
        case.command_line(),
        saved.commit,
        git_commit()
    );

    let ran = run_verbosely(args, &runner, &case)?;
    print!("{}", format_result(&case, &ran));
    if ran.stats.hash == saved.hash && ran.invariant == saved.invariant {
        println!("the same run as the saved one: trace {:016x}", ran.stats.hash);
        return Ok(ran.exit);
    }

    println!(
        "NOT THE SAME RUN: trace {:016x} ({}) was saved, and now it is {:016x} ({})",
        saved.hash,
        saved.invariant.as_deref().unwrap_or("passed"),
        ran.stats.hash,
        ran.invariant.as_deref().unwrap_or("passed"),
    );
    if saved.commit != git_commit() {
        println!("Another commit may behave differently: try the one that it was saved at.");
    }
    Ok(RunStatus::Difference)
}
