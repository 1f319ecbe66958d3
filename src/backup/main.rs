//! `nornbackup`: continuous backup and point-in-time restore for Norn and etcd. The logic is in
//! `norn-archive`. This crate connects it to real clusters, stores, files and clocks.

mod arguments;
mod cluster;
mod commands;
mod flags;
mod host;
mod metrics;
mod store;
mod times;

use norn_command::exit::{self, CommandError, CommandResult};
use norn_command::flags::ParseOutcome;
use norn_go as go;

const PROGRAM: &str = "nornbackup";

fn main() {
    // Arguments are not checked for UTF-8 here, because a key may be any bytes.
    norn_command::program::run_with(&go::escaped_arguments(), PROGRAM, PROGRAM, run);
}

fn run(program: &str, args: &[String]) -> CommandResult {
    let spec = flags::cli_spec(program);

    let env = spec.env_vars()?;
    let line = match spec.parse(args, &env)? {
        ParseOutcome::Run(line) => line,
        ParseOutcome::Help(text) => {
            print!("{text}");
            return Ok(());
        }
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CommandError::new(exit::ERROR, error))?;
    let result = runtime.block_on(commands::run(&spec, &line));
    // An operation on a hung file system must not delay the exit.
    runtime.shutdown_background();
    result
}
