//! Runs an operator's command.

use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::command::try_finish;

use crate::chaos::problem::Problem;

pub(crate) fn run(command: &mut Command, timeout: Duration) -> Result<(), Problem> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let output = match child.map(|child| try_finish(child, timeout)) {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => format!("{}: {}{}", output.status, output.stdout, output.stderr),
        Ok(Err((stdout, stderr))) => format!("still running after {timeout:?}: {stdout}{stderr}"),
        Err(error) => error.to_string(),
    };
    Err(Problem::Tool { command: format!("{command:?}"), output })
}
