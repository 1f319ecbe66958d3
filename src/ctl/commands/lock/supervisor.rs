//! The process between `nornctl lock` and its command. It kills the command, with all processes
//! that the command has started, unless `nornctl` keeps extending its time through a pipe. So the
//! command also ends if `nornctl` is stopped or has died.
//!
//! A process group would not do: the command would lose the terminal, and its children can leave.

use std::ffi::{OsStr, OsString};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_client::Session;
use norn_command::exit::{self, CommandError, CommandResult, failed};
use norn_go as go;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe::Receiver;
use tokio::process::ChildStdin;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{sleep, timeout};

use super::descendants;

/// The first argument of a supervisor. The command follows.
const ARGUMENT: &str = "__supervise";
/// The signals that a terminal or a service manager also sends to the command, which decides what
/// they mean.
const SHARED_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];
/// Interval at which `nornctl` tells the supervisor for how long the lock is held.
const EXTENSION_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which the steps of a command may clean up, after a signal has ended the command itself.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Go's exit code -1, as the system reports it.
const SIGNALED: i32 = 255;

const LOST: &str =
    "the lock may be lost, so the command was killed. A longer --ttl outlasts longer outages";

/// Prepares a supervisor. The caller adds the words of the command.
pub(super) fn command() -> tokio::process::Command {
    // On Linux, this path outlasts an upgrade during the wait for the lock.
    let own = std::env::current_exe().ok().filter(|_| !cfg!(target_os = "linux"));

    let mut command = tokio::process::Command::new(own.unwrap_or_else(|| "/proc/self/exe".into()));
    command.arg0("nornctl").arg(ARGUMENT).stdin(Stdio::piped());
    command
}

/// Keeps telling a supervisor how many milliseconds the session has left, until it has ended.
pub(super) async fn extend(mut pipe: ChildStdin, session: &Session) {
    let left_ms = || u64::try_from(session.time_left().as_millis()).unwrap_or(u64::MAX);

    while pipe.write_u64(left_ms()).await.is_ok() {
        sleep(EXTENSION_INTERVAL).await;
    }
}

/// Keeps this process alive until its command has ended. Call it after that has started, or the
/// command would not inherit an ignored signal.
pub(super) fn outlive_shared_signals() -> impl Sized {
    SHARED_SIGNALS.map(catch)
}

fn catch(kind: Signal) -> CommandResult<unix::Signal> {
    signal(SignalKind::from_raw(kind.as_raw())).or_else(failed)
}

/// If this process was started as a supervisor, does that job and exits.
pub fn run_if_requested() {
    let words: Vec<OsString> = std::env::args_os().collect();
    let [_, first, program, args @ ..] = &words[..] else { return };
    if first != ARGUMENT {
        return;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.or_else(failed).and_then(|runtime| runtime.block_on(run(program, args)));

    let Err(error) = result else { std::process::exit(0) };
    eprintln!("Error: {}", error.message);
    std::process::exit(error.code);
}

async fn run(program: &OsStr, args: &[OsString]) -> CommandResult {
    let pipe = std::io::stdin().as_fd().try_clone_to_owned().and_then(Receiver::from_owned_fd);
    let mut pipe = pipe.or_else(failed)?;
    let Ok(left_ms @ 1..) = pipe.read_u64().await else { return failed("session expired") };

    let mut exits = catch(Signal::CHILD)?;
    descendants::adopt();

    // As under etcdctl, the command reads nothing, so that it leaves the input of a loop alone.
    let started = Command::new(program).args(args).stdin(Stdio::null()).spawn();
    let name = program.display();
    let child = started.or_else(|error| failed(format!("exec: \"{name}\": {error}")))?;
    let child = Pid::from_child(&child);

    // Ctrl-Z must not stop the one process that notices the end of the lock.
    let _outlived = (outlive_shared_signals(), catch(Signal::TSTP));

    let mut status = None;
    tokio::select! {
        // A command that has ended during a pause of this process may have outlived the lock.
        biased;
        () = wait_for_loss(&mut pipe, left_ms) => {
            descendants::kill_all(status.is_none().then_some(child), &[]);
            failed(LOST)
        }
        result = wait_for_command(child, &mut exits, &mut status) => result,
    }
}

/// Returns when the lock's time has run out, or `nornctl` has closed the pipe.
async fn wait_for_loss(pipe: &mut Receiver, mut left_ms: u64) {
    while let Ok(Ok(next)) = timeout(Duration::from_millis(left_ms), pipe.read_u64()).await {
        left_ms = next;
    }
}

/// Waits for the end of the command. `status` is set once its own process has been collected. The
/// errors are worded as in Go's standard library.
async fn wait_for_command(
    child: Pid,
    exits: &mut unix::Signal,
    status: &mut Option<WaitStatus>,
) -> CommandResult {
    let status = loop {
        exits.recv().await;
        if let Some(exited) = reap(child) {
            break *status.insert(exited);
        }
    };

    // A command that exits has left its processes on purpose.
    let Some(signal) = status.terminating_signal() else {
        return match status.exit_status().unwrap_or(exit::ERROR) {
            0 => Ok(()),
            code => Err(CommandError::new(code, format!("exit status {code}"))),
        };
    };

    // A shell that a signal ends leaves its current step running, which still needs the lock.
    if signal != Signal::KILL.as_raw() {
        let all_ended = async {
            while !descendants::children().is_empty() {
                exits.recv().await;
                reap(child);
            }
        };
        let _ = timeout(CLEANUP_TIMEOUT, all_ended).await;
    }
    descendants::kill_all(None, &[]);

    Err(CommandError::new(SIGNALED, format!("signal: {}", go::signal_name(signal))))
}

/// Collects all children that have exited. Returns the status of `child` if it is among them.
fn reap(child: Pid) -> Option<WaitStatus> {
    let exited = std::iter::from_fn(|| wait(WaitOptions::NOHANG).ok().flatten());
    exited.filter(|(pid, _)| *pid == child).map(|(_, status)| status).last()
}
