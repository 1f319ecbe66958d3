//! `norn-sim run`: one seed, with all details.

use norn_harness::report::RunStatus;

use super::{built_commit, format_result, run_verbosely};
use crate::cli::args::Args;
use crate::cli::runner::Runner;

pub(super) fn run(args: &Args) -> Result<RunStatus, String> {
    let case = args.cases.first().ok_or("no case")?;
    let runner = Runner::new([case])?;
    println!("commit {}, profile {:?}, seed {}", built_commit(), case.profile, case.seed);

    let ran = run_verbosely(args, &runner, case)?;
    print!("{}", format_result(case, &ran));
    Ok(ran.exit)
}
