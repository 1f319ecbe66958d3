//! Shared code of the checks in `norn-check`: flags, runtime and exit status.

use std::path::PathBuf;
use std::process::ExitCode;

pub use norn_command::range::parse_range;
use tokio::runtime::{Builder, Runtime};

use crate::command::server_path;

/// Maximum number of problems that are printed.
const PRINTED_MAX: usize = 20;

#[derive(clap::Args)]
pub struct ServerFlag {
    /// The server, if not the one of the tests
    #[arg(long)]
    server: Option<PathBuf>,
}

impl ServerFlag {
    pub fn path(&self) -> PathBuf {
        self.server.clone().unwrap_or_else(|| server_path().to_owned())
    }
}

pub fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Prints the problems and returns exit status 1 if there are any.
pub fn report_problems(problems: &[String]) -> ExitCode {
    for problem in problems.iter().take(PRINTED_MAX) {
        println!("PROBLEM: {problem}");
    }
    exit_code(problems.is_empty())
}

pub fn exit_code(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
