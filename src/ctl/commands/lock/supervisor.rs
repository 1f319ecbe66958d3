//! The process between `nornctl lock` and its command. It kills the command, with all processes
//! that the command has started, when the lock is lost or `nornctl` has died.
//!
//! A process group would not do: the command would lose the terminal, and its children can leave.

use std::ffi::{OsStr, OsString};
use std::io;
use std::process::{Command, ExitStatus};

use norn_command::exit::{self, CommandError, CommandResult, failed};
use norn_go as go;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getppid, kill_process, wait};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};

use super::descendants;

/// The first argument of a supervisor. The ID of its parent and the command follow.
const ARGUMENT: &str = "__supervise";
/// Tells a supervisor to kill its command. Before it has one, the signal ends the supervisor.
const STOP: Signal = Signal::USR1;
/// The signals that a terminal or a service manager also sends to the command, which decides what
/// they mean.
const SHARED_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// Go's exit code -1, as the system reports it.
const SIGNALED: i32 = 255;

/// Prepares a supervisor. The caller adds the words of the command.
pub(super) fn command() -> tokio::process::Command {
    // On Linux, this path outlasts an upgrade during the wait for the lock.
    let own = std::env::current_exe().ok().filter(|_| !cfg!(target_os = "linux"));

    let mut command = tokio::process::Command::new(own.unwrap_or_else(|| "/proc/self/exe".into()));
    command.arg0("nornctl").arg(ARGUMENT).arg(std::process::id().to_string());
    command
}

/// Makes a supervisor kill its command, and waits until it has.
pub(super) async fn stop(supervisor: &mut Child) -> io::Result<ExitStatus> {
    if let Some(pid) = supervisor.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        kill_process(pid, STOP)?;
    }
    supervisor.wait().await
}

/// If this process was started as a supervisor, does that job and exits.
pub fn run_if_requested() {
    let words: Vec<OsString> = std::env::args_os().collect();
    let [_, first, parent, program, args @ ..] = &words[..] else { return };
    if first != ARGUMENT {
        return;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result =
        runtime.or_else(failed).and_then(|runtime| runtime.block_on(run(parent, program, args)));

    let Err(error) = result else { std::process::exit(0) };
    if !error.message.is_empty() {
        eprintln!("Error: {}", error.message);
    }
    std::process::exit(error.code);
}

async fn run(parent: &OsStr, program: &OsStr, args: &[OsString]) -> CommandResult {
    let catch = |kind: Signal| signal(SignalKind::from_raw(kind.as_raw())).or_else(failed);
    let mut stop = catch(STOP)?;
    let mut exits = catch(Signal::CHILD)?;

    descendants::adopt(STOP).or_else(failed)?;
    if *parent != *Pid::as_raw(getppid()).to_string() {
        return failed("nornctl has ended before its command began");
    }

    let started = Command::new(program).args(args).spawn();
    let name = program.display();
    let child = started.or_else(|error| failed(format!("exec: \"{name}\": {error}")))?;
    let child = Pid::from_child(&child);

    // A handler that came earlier would keep the command from inheriting an ignored signal.
    let _shared = SHARED_SIGNALS.map(catch);

    let status = loop {
        tokio::select! {
            _ = stop.recv() => {
                descendants::kill_all(Some(child));
                return failed("");
            }
            _ = exits.recv() => {}
        }
        if let Some(status) = reap(child) {
            break status;
        }
    };
    to_result(status)
}

/// Collects all children that have exited. Returns the status of `child` if it is among them.
fn reap(child: Pid) -> Option<WaitStatus> {
    let exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    exited.filter(|(pid, _)| *pid == child).map(|(_, status)| status).last()
}

/// The errors are worded as in Go's standard library.
fn to_result(status: WaitStatus) -> CommandResult {
    if let Some(signal) = status.terminating_signal() {
        // A shell that is killed leaves its current step running. A command that exits has left
        // its processes on purpose.
        descendants::kill_all(None);
        return Err(CommandError::new(SIGNALED, format!("signal: {}", go::signal_name(signal))));
    }

    match status.exit_status().unwrap_or(exit::ERROR) {
        0 => Ok(()),
        code => Err(CommandError::new(code, format!("exit status {code}"))),
    }
}
