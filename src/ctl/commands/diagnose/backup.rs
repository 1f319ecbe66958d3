//! Lists a continuous backup through `nornbackup`, which has the client for object stores.

use std::process::Stdio;

use norn_command::program;
use tokio::process::Command;

use super::observed::{Observed, Timeline, Unavailable};

pub(super) async fn list(target: &str, key_file: &str) -> Observed<Vec<Timeline>> {
    let mut command = Command::new(program::sibling("nornbackup"));
    command.args(["list", "--write-out=json"]).stdin(Stdio::null());

    if !key_file.is_empty() {
        command.arg(format!("--encryption-key-file={key_file}"));
    }
    command.args(["--", target]);

    let output = command.kill_on_drop(true).output().await;
    let output = output.map_err(|error| Unavailable(format!("cannot run nornbackup: {error}")))?;
    if !output.status.success() {
        // A wrong key gives one line for each object.
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Unavailable::new(errors.lines().take(2).collect::<Vec<_>>().join(" ")));
    }

    serde_json::from_slice(&output.stdout)
        .map_err(|error| Unavailable(format!("nornbackup is of another version: {error}")))
}
