//! Arguments and errors that all commands have in common.

use std::path::Path;
use std::time::Duration;

use norn_command::exit::{CommandError, CommandResult, bad_args, failed};
use norn_command::flags::CommandLine;

pub(crate) fn command_error(message: impl std::fmt::Display) -> CommandError {
    CommandError::new(norn_command::exit::ERROR, message)
}

pub(crate) fn one_argument<'a>(line: &'a CommandLine, command: &str) -> CommandResult<&'a Path> {
    match &line.args[..] {
        [path] => Ok(Path::new(path)),
        _ => bad_args(format!("{command} requires exactly one argument")),
    }
}

/// How long to wait for a locked data directory. `--timeout=0` means no limit.
pub(crate) fn lock_timeout(line: &CommandLine) -> Duration {
    match norn_go::parse_duration_ns(line.text("timeout")) {
        Some(0) => Duration::MAX,
        _ => line.duration("timeout"),
    }
}

/// The values of required flags. A missing one is an error.
pub(crate) fn required<'a, const N: usize>(
    line: &'a CommandLine,
    names: [&str; N],
) -> CommandResult<[&'a str; N]> {
    let missing: Vec<String> = names
        .iter()
        .filter(|name| line.text(name).is_empty())
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        return Ok(names.map(|name| line.text(name)));
    }
    failed(format!("required flag(s) {} not set", missing.join(", ")))
}
