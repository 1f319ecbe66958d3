//! `norn-sim report`: a run as an HTML page.

use std::path::Path;

use super::{format_result, git_commit};
use crate::cli::args::Args;
use crate::cli::failure_file::SavedFailure;
use crate::cli::runner::Runner;
use crate::event_log::page;
use crate::event_log::report::RunStatus;
use crate::run_plan::case::Case;

pub fn write_report(args: &Args) -> Result<RunStatus, String> {
    let (case, replay) = match &args.file {
        Some(file) => {
            (SavedFailure::read(Path::new(file))?.case()?, format!("cargo sim replay {file}"))
        }
        None => {
            let case: &Case = args.cases.first().ok_or("no case")?;
            (case.clone(), case.command_line())
        }
    };
    let (ran, recording) = Runner::new([&case])?.record(&case)?;
    print!("{}", format_result(&case, &ran));
    let head = page::PageHeader {
        title: format!("{}, seed {}", case.tier.name(), case.seed),
        commit: git_commit(),
        replay,
    };
    let text = page::render(&recording, &head);
    let out = args.out.as_ref().ok_or("no output file")?;
    std::fs::write(out, &text).map_err(|error| format!("{out}: {error}"))?;
    println!("{out}: {} events, {} kB", recording.records.len(), text.len() / 1000);
    Ok(RunStatus::Pass)
}
