//! `norn-sim run`: one seed, with all details.

use super::{format_result, git_commit};
use crate::cli::args::Args;
use crate::cli::runner::Runner;
use crate::event_log::report::RunStatus;
use crate::run_plan::description::CaseDescription;

pub fn run(args: &Args) -> Result<RunStatus, String> {
    let case = args.cases.first().ok_or("no case")?;
    let runner = Runner::new([case])?;
    println!("commit {}, profile {:?}, seed {}", git_commit(), case.profile, case.seed);
    match (args.is_quiet, args.has_details) {
        (true, _) => {}
        (false, false) => print!("{}", CaseDescription(case)),
        (false, true) => println!("{:#?}", case.options()),
    }
    let ran = match &args.trace {
        None => runner.run(case)?,
        Some(file) => {
            let (ran, recording) = runner.record(case)?;
            recording.write_lines(file)?;
            ran
        }
    };
    print!("{}", format_result(case, &ran));
    Ok(ran.exit)
}
