//! The commands of `norn-sim`, one file for each.

mod flight;
pub(super) mod one;
mod page;
mod replay;
mod run;
mod shrink;
mod sweep;
mod tla;

use norn_harness::case_result::CaseResult;
use norn_harness::failure_file::SavedFailure;
use norn_harness::fault::FaultKind;
use norn_harness::record::{EventKind, TraceRecord};
use norn_harness::report::RunStatus;

use crate::cli::args::{Args, Command};
use crate::cli::runner::Runner;
use crate::cli::{built_commit, coverage, mutants, regressions};
use crate::run_plan::case::Case;
use crate::run_plan::description::CaseDescription;

/// Runs a command line that begins with the program's name, and prints its errors.
pub fn execute_line(words: impl IntoIterator<Item = String>) -> RunStatus {
    let args = match Args::read(words) {
        Ok(args) => args,
        Err(error) => {
            // The reader of the help may have gone.
            let _ = error.print();
            return if error.use_stderr() { RunStatus::Harness } else { RunStatus::Pass };
        }
    };

    // Half of the checks in a run are the debug assertions of the server's own code.
    if !norn_node::HAS_DEBUG_ASSERTIONS {
        eprintln!(
            "built without debug assertions, so fewer bugs are found: use `cargo sim` in a checkout, or `cargo install --profile sim`"
        );
    }

    execute(&args).unwrap_or_else(|error| {
        eprintln!("{error}");
        RunStatus::Harness
    })
}

fn execute(args: &Args) -> Result<RunStatus, String> {
    if let Some(dir) = &args.tla {
        return tla::write(args, dir);
    }

    match args.command() {
        Command::Run if !args.has_result_format() => run::run(args),
        Command::Run | Command::Sweep | Command::Bugs => sweep::sweep(args),
        Command::Coverage => coverage::report(args),
        Command::Shrink => shrink::shrink(args),
        Command::Replay => replay::replay(args),
        Command::Report => page::write_report(args),
        Command::Mutants => match args.file() {
            Some(file) => regressions::refresh(args, file),
            None => mutants::search(args),
        },
        Command::Hunt => mutants::run_core_trial(args),
        Command::Flight => flight::flight(args),
        Command::One => one::run_one(args),
    }
}

/// The case in the file that the command line names, or else the one that its flags describe.
fn selected_case(args: &Args) -> Result<Case, String> {
    match args.file() {
        Some(file) => Case::from_flags(&SavedFailure::read(file.as_ref())?.flags),
        None => Ok(args.cases.first().ok_or("no case")?.clone()),
    }
}

/// Runs one case for `run` or `replay`, and prints its setup and the faults that it injects.
fn run_verbosely(args: &Args, runner: &Runner, case: &Case) -> Result<CaseResult, String> {
    // A long run has too many faults to list, and its events would take gigabytes.
    let lists_faults = !args.is_quiet && !case.choices.has_duration();

    // The cluster's setup would mislead if a small simulation fails.
    let has_small_runs = case.options().has_components();
    if !has_small_runs {
        print_setup(args, case);
    }

    let (ran, records) = if lists_faults || args.trace.is_some() {
        let (ran, recording) = runner.record(case)?;
        args.trace.iter().try_for_each(|file| recording.write_lines(file))?;
        (ran, recording.records)
    } else {
        (runner.run_and_explain(case)?, Vec::new())
    };

    if args.is_quiet || ran.stats.small_run.is_some() {
        return Ok(ran);
    }

    if has_small_runs {
        print_setup(args, case);
    }
    if lists_faults {
        print_injected(&records);
    } else {
        println!("injected: {}", ran.tally.injected_faults());
    }
    Ok(ran)
}

fn print_setup(args: &Args, case: &Case) {
    match (args.is_quiet, args.has_details) {
        (true, _) => {}
        (false, false) => print!("{}", CaseDescription(case)),
        (false, true) => println!("{:#?}", case.options()),
    }
}

/// Prints the faults of a run, and the steps of its rules, outages, overlaps and scenarios.
fn print_injected(records: &[TraceRecord]) {
    const SOURCES: [&str; 5] = ["rule: ", "episode: ", "outage: ", "overlap: ", "scenario: "];
    let is_injected = |record: &&TraceRecord| match record.what {
        // There are hundreds of these.
        EventKind::Fault { kind, .. } => kind != FaultKind::Garble,
        EventKind::Log { .. } => SOURCES.iter().any(|by| record.more.starts_with(by)),
        what => what == EventKind::Heal,
    };

    for record in records.iter().filter(is_injected) {
        println!("{}", record.to_string().trim_end());
    }
}

/// The output of a run. If it failed, the command that reproduces it is added.
fn format_result(case: &Case, ran: &CaseResult) -> String {
    let mut text = ran.text.clone();
    if ran.exit != RunStatus::Pass {
        text += &format!("commit {}\nreplay: {}\n", built_commit(), case.command_line());
    }
    text
}
