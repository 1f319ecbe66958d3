//! `norn-sim`: runs seeds, and reports invariant violations with the command that reproduces them.

use std::process::ExitCode;

use norn_sim::cli::command;

/// An allocator that is fast for small allocations: a run makes millions of them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    norn_go::exit_on_broken_pipe();
    if std::env::args().skip(1).eq(["--version"]) {
        println!("norn-sim version: {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }

    // Commands decode and replay entries, for which the main thread's stack may be too small.
    let builder = std::thread::Builder::new().stack_size(norn_node::APPLY_STACK_BYTES);
    let program = builder.spawn(|| command::execute_line(std::env::args()).into());

    let ended = program.expect("failed to spawn the program's thread").join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
