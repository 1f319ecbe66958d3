//! The commands of `norn-sim`, one file for each.

mod flight;
mod one;
mod page;
mod replay;
mod run;
mod shrink;
mod sweep;
mod tla;

use crate::hunting::args::{Args, Command};
use crate::hunting::mutants;
use crate::hunting::runner::Ran;
use crate::planning::case::Case;
use crate::tracing::report::Exit;

pub use one::say;

/// Runs a command. An error means that the simulator itself could not run it.
pub fn obey(args: &Args) -> Result<Exit, String> {
    if let Some(folder) = &args.tla {
        return tla::write(args, folder);
    }
    match args.command {
        Command::Run => run::run(args),
        Command::Sweep | Command::Bugs => sweep::sweep(args),
        Command::Shrink => shrink::shrink(args),
        Command::Replay => replay::replay(args),
        Command::Report => page::page(args),
        Command::Mutants => mutants::exam(args),
        Command::Hunt => mutants::hunt(args),
        Command::Flight => flight::flight(args),
        Command::One => one::one(args),
    }
}

/// Commit of the source that this program was built from, as git describes it.
pub fn commit() -> String {
    let asked = std::process::Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty"])
        .output();
    let text = asked.ok().filter(|out| out.status.success()).map(|out| out.stdout);
    text.map_or("unknown".into(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

/// The output of a run. If it failed, its options and the command that reproduces it are added.
fn told(case: &Case, ran: &Ran) -> String {
    let mut text = ran.text.clone();
    if ran.exit != Exit::Pass {
        text += &format!("commit {}, {:?}\n", commit(), case.options());
        text += &format!("replay: {}\n", case.line());
    }
    text
}
