//! Reads a continuous backup through `nornbackup`, which has the client for object stores.

use std::io;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use norn_command::flags::CommandLine;
use norn_command::program;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::location::children;
use crate::data_dir::source::{self, SourceDatabase};
use crate::files::FileError;

const PROGRAM: &str = "nornbackup";

pub(super) const KEY_FLAG: &str = "encryption-key-file";

pub(super) const LATEST: &str = "latest";

/// Why a backup cannot be read. A recovery never passes over a backup in silence.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    #[error(
        "cannot run {PROGRAM} to read {target}: {source}. Install it beside nornutl or in PATH"
    )]
    Run { target: String, source: io::Error },
    #[error(
        "{PROGRAM} cannot read {target} ({status}), and nothing was changed. Correct the error \
         above. An encrypted backup needs --{KEY_FLAG}. To give the backup up, remove it from the \
         arguments"
    )]
    Failed { target: String, status: ExitStatus },
    #[error("the output of {PROGRAM} is malformed ({0}). Install the same version as nornutl's")]
    Output(#[from] serde_json::Error),
    #[error(transparent)]
    File(#[from] FileError),
}

/// One history in a backup, from the output of `nornbackup list --write-out json`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Timeline {
    #[serde(rename = "timeline")]
    pub(super) number: u32,
    /// Its last restorable revision.
    pub(super) revision: i64,
    /// Whether no later timeline has replaced it.
    pub(super) is_current: bool,
    /// Whether an object of any timeline is unusable. It may have held later revisions.
    pub(super) is_backup_damaged: bool,
}

impl Timeline {
    /// Its last restorable point. `nornbackup` refuses [`LATEST`] if damage hides a later one.
    pub(super) fn last_point(&self) -> String {
        if self.is_backup_damaged { self.revision.to_string() } else { LATEST.to_owned() }
    }
}

/// The output of `nornbackup restore --write-out json`.
#[derive(Debug, Deserialize)]
pub(super) struct Restored {
    pub(super) timeline: u32,
    pub(super) cluster_id: u64,
    /// A time by which the restored revision was committed, in RFC 3339.
    pub(super) time: String,
    /// The highest revision on any timeline.
    pub(super) highest_revision: i64,
    /// What the operator should know about the result, in sentences.
    pub(super) notes: Vec<String>,
}

/// Whether an argument names the target of a continuous backup.
pub(super) fn is_backup(argument: &str) -> bool {
    argument.contains("://") || children(Path::new(argument)).iter().any(|path| is_timeline(path))
}

/// Whether a path has the name of one of a backup's timelines.
pub(super) fn is_timeline(path: &Path) -> bool {
    let number = path.file_name().and_then(|name| name.to_str()?.strip_prefix("timeline-"));
    number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Lists the timelines of a backup, oldest first.
pub(super) fn list(target: &str, line: &CommandLine) -> Result<Vec<Timeline>, BackupError> {
    run(Command::new(program::sibling(PROGRAM)).arg("list"), target, line)
}

/// Builds a temporary snapshot of a point, which has the syntax of `--to`.
pub(super) fn restore(
    target: &str,
    timeline: Option<i64>,
    point: &str,
    line: &CommandLine,
) -> Result<(Restored, SourceDatabase), BackupError> {
    let scratch = source::temporary_dir()?;
    let snapshot = scratch.path().join("db");

    let mut command = Command::new(program::sibling(PROGRAM));
    command.args(["restore", &format!("--to={point}"), "--output"]).arg(&snapshot);
    command.args(timeline.map(|number| format!("--timeline={number}")));
    command.args(line.bool("old-users").then_some("--old-users"));

    let restored = run(&mut command, target, line)?;
    Ok((restored, SourceDatabase::temporary(snapshot, scratch)))
}

/// Completes a command of `nornbackup`, runs it, and parses its output.
fn run<T: DeserializeOwned>(
    command: &mut Command,
    target: &str,
    line: &CommandLine,
) -> Result<T, BackupError> {
    if line.is_set(KEY_FLAG) {
        command.arg(format!("--{KEY_FLAG}={}", line.text(KEY_FLAG)));
    }
    command.args(["--write-out=json", "--", target]);

    // Its progress and its errors go straight to the operator, and it must not read the answer to
    // the prompt.
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let output = output.map_err(|source| BackupError::Run { target: target.to_owned(), source })?;
    if !output.status.success() {
        return Err(BackupError::Failed { target: target.to_owned(), status: output.status });
    }

    Ok(serde_json::from_slice(&output.stdout)?)
}
