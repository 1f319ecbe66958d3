//! `norn-sim flight`: replays real members from their recordings.

use std::path::Path;
use std::process::Command;

use norn_harness::page;
use norn_harness::report::{RunStatus, collapse_padding};

use super::built_commit;
use crate::cli::args::Args;
use crate::cli::launch::Launcher;
use crate::cli::mutant_list;
use crate::event_log::verdict::exit_status_for;
use crate::flight::{Summary, TimeWindow, replay};

pub(super) fn flight(args: &Args) -> Result<RunStatus, String> {
    if args.mutant().is_some() && !norn_planted::is_switchable() {
        return rerun_with_mutants();
    }
    mutant_list::enable(args.mutant())?;

    let members = args.paths.iter().map(|dir| norn_flight::find_members(Path::new(dir)));
    let members = members.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    let dirs = members.concat();

    let to_us = |seconds: f64| (seconds * 1e6) as u64;
    let window = TimeWindow { from_us: to_us(args.from_s), until_us: to_us(args.until_s) };
    let summary = replay(&dirs, window)?;

    if let Some(path) = &args.trace {
        summary.recording.write_lines(path)?;
    }
    if let Some(path) = &args.out {
        write_page(args, &summary, path)?;
    }

    print!("{}", format_summary(&summary));
    Ok(match &summary.failure {
        Some(failure) => exit_status_for(failure),
        None if !summary.differences.is_empty() => RunStatus::Difference,
        None => RunStatus::Pass,
    })
}

fn write_page(args: &Args, summary: &Summary, path: &str) -> Result<(), String> {
    let header = page::PageHeader {
        title: format!("recorded: {}", args.paths.join(", ")),
        commit: built_commit().to_owned(),
        replay: format!("norn-sim flight {}", args.paths.join(" ")),
    };
    let html = page::render(&summary.recording, &header);

    std::fs::write(path, &html).map_err(|error| format!("{path}: {error}"))?;
    println!("{path}: {} events, {} kB", summary.recording.records.len(), html.len() / 1000);
    Ok(())
}

/// Runs the same command in a build with mutants, to replay a member that had one enabled.
fn rerun_with_mutants() -> Result<RunStatus, String> {
    let launcher = Launcher::build_planted_core()?;
    let name = launcher.program().display();

    let mut command = Command::new(launcher.program());
    let status = command.args(std::env::args_os().skip(1)).status();
    let status = status.map_err(|error| format!("{name}: {error}"))?;
    Ok(status.code().map_or(RunStatus::Harness, RunStatus::from_code))
}

fn format_summary(summary: &Summary) -> String {
    format_members(summary) + &format_differences(summary) + &format_checks(summary)
}

fn format_members(summary: &Summary) -> String {
    let mut text = String::new();

    for (position, member) in summary.members.iter().enumerate() {
        let name = &member.name;
        let id = member.id;
        let build = &member.build;
        let lives = member.lives;
        let turns = member.turns;
        let cluster = member.cluster;

        text += &format!(
            "n{} is {name} ({id:x}) of cluster {cluster:x}, recorded by {build}: {lives} starts, {turns} turns\n",
            position + 1
        );
    }
    text
}

fn format_differences(summary: &Summary) -> String {
    let mut text = String::new();

    for difference in &summary.differences {
        let node = difference.node + 1;
        let seconds = difference.at_us as f64 / 1e6;

        text +=
            &format!("n{node} diverges from its recording, {seconds:.6} s after the first start\n");
        if difference.failed == (true, false) {
            text += "  it failed there, because of its disk or another external cause\n";
        }
        text += &format!("  recorded  {}\n  now       {}\n", difference.recorded, difference.now);
        text += &format!("  given     {}\n  gives     {}\n", difference.given, difference.gives);
    }
    text
}

fn format_checks(summary: &Summary) -> String {
    let mut text = String::new();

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
        Some(failure) => format!("FAILED: {}\n{}\n", failure.invariant, collapse_padding(&failure.detail)),
        None if !summary.differences.is_empty() => {
            "invariants were not checked: a diverged member still receives the replies to its recorded messages\n".to_owned()
        }
        None => "no invariant was violated\n".to_owned(),
    };
    text
}
