//! `norn-sim`: runs seeds, and reports invariant violations with the command that reproduces them.

use std::process::ExitCode;

use norn_sim::cli::args::USAGE;
use norn_sim::cli::command;
use norn_sim::event_log::report::RunStatus;

/// An allocator that is fast for small allocations: a run makes millions of them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    norn_go::exit_on_broken_pipe();
    if std::env::args().skip(1).eq(["--version"]) {
        println!("norn-sim version: {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }
    if std::env::args().skip(1).any(|arg| arg == "--help" || arg == "-h") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    // Half of the checks in a run are the debug assertions of the server's own code.
    if !cfg!(debug_assertions) {
        eprintln!(
            "built without debug assertions, so fewer bugs are found: use `cargo sim` in a checkout, or `cargo install --profile sim`"
        );
    }

    match command::execute_line(std::env::args().skip(1).collect()) {
        Ok(exit) => exit.into(),
        Err(error) => {
            eprintln!("{error}");
            RunStatus::Harness.into()
        }
    }
}
