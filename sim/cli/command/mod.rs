//! The commands of `norn-sim`, one file for each.

mod flight;
mod one;
mod page;
mod replay;
mod run;
mod shrink;
mod sweep;
mod tla;

use crate::cli::args::{Args, Command};
use crate::cli::runner::CaseResult;
use crate::cli::{mutants, regressions};
use crate::event_log::report::RunStatus;
use crate::run_plan::case::Case;

pub use one::print_result;

/// Runs a command. An error means that the simulator itself could not run it.
pub fn execute(args: &Args) -> Result<RunStatus, String> {
    if let Some(dir) = &args.tla {
        return tla::write(args, dir);
    }
    let is_sweep = matches!(args.command, Command::Sweep | Command::Bugs);
    if is_sweep && args.trace.is_some() {
        eprintln!("--trace has no effect on a sweep: use it with `run` or `replay`");
    }
    if !is_sweep && args.keep.is_some() {
        eprintln!("--keep has no effect on a single run: use it with `sweep` or `bugs`");
    }
    match args.command {
        Command::Run => run::run(args),
        Command::Sweep | Command::Bugs => sweep::sweep(args),
        Command::Shrink => shrink::shrink(args),
        Command::Replay => replay::replay(args),
        Command::Report => page::write_report(args),
        Command::Mutants => match &args.file {
            Some(file) => regressions::refresh(args, file),
            None => mutants::exam(args),
        },
        Command::Hunt => mutants::hunt(args),
        Command::Flight => flight::flight(args),
        Command::One => one::run_one(args),
    }
}

/// Commit of the source that this program was built from, as git describes it.
pub fn git_commit() -> String {
    let output = std::process::Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty"])
        .output();
    let text = output.ok().filter(|out| out.status.success()).map(|out| out.stdout);
    text.map_or("unknown".into(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

/// The output of a run. If it failed, its options and the command that reproduces it are added.
fn format_result(case: &Case, ran: &CaseResult) -> String {
    let mut text = ran.text.clone();
    if ran.exit != RunStatus::Pass {
        text += &format!("commit {}, {:?}\n", git_commit(), case.options());
        text += &format!("replay: {}\n", case.command_line());
    }
    text
}
