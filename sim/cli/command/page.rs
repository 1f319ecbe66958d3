//! `norn-sim report`: a run as an HTML page.

use norn_harness::page;
use norn_harness::report::RunStatus;

use super::{built_commit, format_result, selected_case};
use crate::cli::args::Args;
use crate::cli::runner::Runner;

pub(super) fn write_report(args: &Args) -> Result<RunStatus, String> {
    let case = selected_case(args)?;
    let replay = match args.file() {
        Some(file) => format!("cargo sim replay {file}"),
        None => case.command_line(),
    };

    let (ran, recording) = Runner::new([&case])?.record(&case)?;
    print!("{}", format_result(&case, &ran));

    let head = page::PageHeader {
        title: format!("{}, seed {}", case.tier.name(), case.seed),
        commit: built_commit().to_owned(),
        replay,
    };
    let text = page::render(&recording, &head);
    let out = args.out.as_ref().ok_or("no output file")?;
    std::fs::write(out, &text).map_err(|error| format!("{out}: {error}"))?;
    println!("{out}: {} events, {} kB", recording.records.len(), text.len() / 1000);
    Ok(RunStatus::Pass)
}
