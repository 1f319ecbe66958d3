//! `norn-sim one`: runs one case for a parent `norn-sim`. Prints the run's output, then its
//! statistics.

use norn_harness::case_result::CaseResult;
use norn_harness::report::RunStatus;

use crate::cli::args::Args;
use crate::cli::mutant_list;
use crate::cli::runner;

pub(super) fn run_one(args: &Args) -> Result<RunStatus, String> {
    let case = args.cases.first().ok_or("no case")?;
    mutant_list::enable(args.mutant())?;
    crate::cli::launch::limit_cpu_time()?;
    let (ran, recording) = runner::run_core(case, args.recording.is_some());
    if let (Some(file), Some(recording)) = (&args.recording, recording) {
        recording.write(file.as_ref())?;
    }
    Ok(print_result(&ran))
}

/// Prints the result for [`crate::cli::launch::Launcher`].
pub(crate) fn print_result(ran: &CaseResult) -> RunStatus {
    print!("{}", ran.text);
    println!("{}\n{}", ran.stats.to_line(), ran.tally.to_line());
    ran.exit
}
