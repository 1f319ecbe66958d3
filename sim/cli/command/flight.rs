//! `norn-sim flight`: replays real members from their recordings.

use std::path::Path;
use std::process::Command;

use super::git_commit;
use crate::cli::args::Args;
use crate::cli::launch::Launcher;
use crate::cli::mutant_list;
use crate::event_log::page;
use crate::event_log::report::{RunStatus, collapse_padding, exit_status_for};
use crate::flight::{Summary, TimeWindow, replay};

pub(super) fn flight(args: &Args, mutant: Option<&str>) -> Result<RunStatus, String> {
    if mutant.is_some() && !norn_planted::is_switchable() {
        return rerun_with_mutants();
    }
    mutant_list::enable(mutant)?;

    let members = args.dirs.iter().map(|dir| norn_flight::find_members(Path::new(dir)));
    let dirs = members.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?.concat();
    let us = |seconds: f64| (seconds * 1e6) as u64;
    let window = TimeWindow { from_us: us(args.from_s), until_us: us(args.until_s) };
    let summary = replay(&dirs, window)?;
    if let Some(to) = &args.trace {
        summary.recording.write_lines(to)?;
    }
    if let Some(to) = &args.out {
        let head = page::PageHeader {
            title: format!("recorded: {}", args.dirs.join(", ")),
            commit: git_commit(),
            replay: format!("norn-sim flight {}", args.dirs.join(" ")),
        };
        let text = page::render(&summary.recording, &head);
        std::fs::write(to, &text).map_err(|error| format!("{to}: {error}"))?;
        println!("{to}: {} events, {} kB", summary.recording.records.len(), text.len() / 1000);
    }
    print!("{}", format_summary(&summary));
    Ok(match &summary.failure {
        Some(failure) => exit_status_for(failure),
        None if !summary.differences.is_empty() => RunStatus::Difference,
        None => RunStatus::Pass,
    })
}

/// Runs the same command in a build with mutants, to replay a member that had one enabled.
fn rerun_with_mutants() -> Result<RunStatus, String> {
    let program = Launcher::build_planted_core()?;
    let name = program.program().display();
    let mut command = Command::new(program.program());
    let status = command.args(std::env::args_os().skip(1)).status();
    let status = status.map_err(|error| format!("{name}: {error}"))?;
    Ok(status.code().map_or(RunStatus::Harness, RunStatus::from_code))
}

fn format_summary(summary: &Summary) -> String {
    let mut text = String::new();
    for (at, member) in summary.members.iter().enumerate() {
        let name = &member.name;
        let id = member.id;
        let build = &member.build;
        let lives = member.lives;
        let turns = member.turns;
        let cluster = member.cluster;
        text += &format!(
            "n{} is {name} ({id:x}) of cluster {cluster:x}, recorded by {build}: {lives} starts, {turns} turns\n",
            at + 1
        );
    }
    for difference in &summary.differences {
        let node = difference.node + 1;
        let at = difference.at_us as f64 / 1e6;
        text += &format!("n{node} diverges from its recording, {at:.6} s after the first start\n");
        if difference.failed == (true, false) {
            text += "  it failed there, because of its disk or another external cause\n";
        }
        text += &format!("  recorded  {}\n  now       {}\n", difference.recorded, difference.now);
        text += &format!("  given     {}\n  gives     {}\n", difference.given, difference.gives);
    }
    let images: u64 = summary.members.iter().map(|member| member.images).sum();
    if images > 0 {
        text += &format!("{images} comparisons with a recorded state image matched\n");
    }
    if summary.members.iter().any(|member| member.is_only_shown) {
        text += "the recording has only digests of keys and values: it can be shown, but not replayed\n";
    } else if summary.differences.is_empty() {
        text += "every turn reproduced its recorded output, byte for byte: disk writes, responses and peer messages\n";
    }
    text += &format!(
        "{} client requests, of which {} were compared with the log; {} member hashes match\n",
        summary.calls, summary.judged, summary.hashes_compared
    );
    text += &match &summary.failure {
        Some(failure) => format!("FAILED: {}\n{}\n", failure.promise, collapse_padding(&failure.detail)),
        None if !summary.differences.is_empty() => {
            "invariants were not checked: a diverged member still receives the replies to its recorded messages\n".to_owned()
        }
        None => "no invariant was violated\n".to_owned(),
    };
    text
}
