//! `norn-sim run`: one seed, with all details.

use super::{format_result, git_commit, run_verbosely};
use crate::cli::args::Args;
use crate::cli::runner::Runner;
use crate::event_log::report::RunStatus;
use crate::run_plan::description::CaseDescription;

pub(super) fn run(args: &Args) -> Result<RunStatus, String> {
    let case = args.cases.first().ok_or("no case")?;
    let runner = Runner::new([case])?;
    println!("commit {}, profile {:?}, seed {}", git_commit(), case.profile, case.seed);
    match (args.is_quiet, args.has_details) {
        (true, _) => {}
        (false, false) => print!("{}", CaseDescription(case)),
        (false, true) => println!("{:#?}", case.options()),
    }
    let ran = run_verbosely(args, &runner, case)?;
    print!("{}", format_result(case, &ran));
    Ok(ran.exit)
}
