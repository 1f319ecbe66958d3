//! Shared code of the standalone test programs: options, runtime and exit status.

use std::path::PathBuf;
use std::process::ExitCode;

pub use norn_command::command_line::{CommandLine, UsageError};
use tokio::runtime::{Builder, Runtime};

use crate::command::server_path;

/// Maximum number of problems that are printed.
const PRINTED_MAX: usize = 20;

/// Parses the command line. If `read` fails or leaves arguments unconsumed, prints the usage and
/// exits.
pub fn parse_options<O>(
    usage: &str,
    read: impl FnOnce(&mut CommandLine) -> Result<O, UsageError>,
) -> O {
    let mut args = CommandLine::from_env();
    let options = read(&mut args).and_then(|options| args.check_empty().map(|()| options));
    options.unwrap_or_else(|error| {
        eprintln!("{error}\n{usage}");
        std::process::exit(2)
    })
}

/// The value of `--server PATH`. The default is the server under test, which may have to be built,
/// so consume this flag last.
pub fn server(args: &mut CommandLine) -> Result<PathBuf, UsageError> {
    match args.value("--server")? {
        Some(path) => Ok(path),
        None => args.check_empty().map(|()| server_path().to_owned()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_flags_are_reported_before_the_server_is_built() {
        let mut args = CommandLine::new(["--moon".to_owned()]);
        assert_eq!(server(&mut args), Err(UsageError::UnknownFlag("--moon".to_owned())));
    }
}
