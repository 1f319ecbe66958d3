//! `lock` and `elect`. They use the same keys as etcd's Go `concurrency` package, so both kinds of
//! program share a queue.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use norn_client::{Error, Lock, Session, method};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use tokio::signal::unix::{SignalKind, signal};

use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::Reply;

/// TTL in seconds of a leader's session, and of a lock's if `--ttl` is not positive.
const DEFAULT_TTL: i64 = 60;
/// Timeout of a call before the exit, so that an interrupted command ends without a cluster, too.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn lock(context: &Context) -> CommandResult {
    let Some((name, command)) = context.line.args.split_first() else {
        return bad_args("lock takes a lock name argument and an optional command to execute");
    };

    let client = context.long_running_client().await?;
    let session = open_session(&client, context.line.int("ttl")).await?;
    let lock = tokio::select! {
        lock = session.lock(go::unescape_bytes(name)) => lock.map_err(|error| session_error("", error))?,
        () = wait_for_interrupt() => {
            clean_up(session.close()).await;
            return failed("context canceled");
        }
    };

    let outcome = match command {
        [] => print_lock_and_hold(context, &client, &lock).await,
        [program, args @ ..] => run_under_lock(program, args, &lock).await,
    };

    clean_up(lock.unlock()).await;
    clean_up(session.close()).await;
    outcome
}

async fn open_session(client: &Client, ttl: i64) -> CommandResult<Session> {
    let time = Duration::from_secs(if ttl > 0 { ttl } else { DEFAULT_TTL }.unsigned_abs());
    Ok(client.session(time).await.map_err(CallFailure::from)?)
}

/// Releases something. If that fails, it expires with the session's lease.
async fn clean_up(call: impl Future) {
    let _ = tokio::time::timeout(CLEANUP_TIMEOUT, call).await;
}

fn session_error(command: &str, error: Error) -> CommandError {
    match error {
        Error::SessionLost => CommandError::new(exit::ERROR, format!("{command}session expired")),
        error => CallFailure::from(error).into(),
    }
}

/// Returns on the first SIGINT or SIGTERM.
async fn wait_for_interrupt() {
    let caught = |kind| signal(kind).expect("the system lets programs catch these signals");
    let mut int = caught(SignalKind::interrupt());
    let mut term = caught(SignalKind::terminate());
    tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} }
}

/// Runs the command that needs the lock, and waits for it to exit.
async fn run_under_lock(program: &str, args: &[String], lock: &Lock) -> CommandResult {
    let to_os_string = |arg: &str| OsString::from_vec(go::unescape_bytes(arg));
    let started = tokio::process::Command::new(to_os_string(program))
        .args(args.iter().map(|arg| to_os_string(arg)))
        .env("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec()))
        .env("ETCD_LOCK_REV", lock.revision().to_string())
        .spawn();
    let mut child = started.or_else(|error| failed(format!("exec: \"{program}\": {error}")))?;

    let status = tokio::select! {
        biased;
        status = child.wait() => status,
        () = lock.lost() => {
            eprintln!("Warning: the lock may be lost, and another client may get it while the command is still running.");
            child.wait().await
        }
    };
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(child_exit_error(status)),
        Err(error) => failed(format!("exec: \"{program}\": {error}")),
    }
}

/// The error for a command that failed, worded as in Go's standard library.
fn child_exit_error(status: ExitStatus) -> CommandError {
    /// Go's exit code -1, as the system reports it.
    const SIGNALED: i32 = 255;
    match status.signal() {
        Some(signal) => CommandError::new(SIGNALED, format!("signal: {}", go::signal_name(signal))),
        None => {
            let code = status.code().unwrap_or(exit::ERROR);
            CommandError::new(code, format!("exit status {code}"))
        }
    }
}

async fn print_lock_and_hold(context: &Context, client: &Client, lock: &Lock) -> CommandResult {
    let request = pb::RangeRequest { key: lock.key().clone(), ..Default::default() };
    let reply = client.call(&method::RANGE, &request).await?;
    if reply.kvs.is_empty() {
        return failed("lock lost on init");
    }

    context.printer.print(&Reply::Get(&reply))?;
    tokio::select! {
        () = wait_for_interrupt() => Ok(()),
        () = lock.lost() => failed("session expired"),
    }
}

pub async fn elect(context: &Context) -> CommandResult {
    let listen = context.line.bool("listen");
    let (name, proposal) = match &context.line.args[..] {
        [name] => (name, None),
        [name, proposal] => (name, Some(proposal)),
        _ => {
            return bad_args(
                "elect takes one election name argument and an optional proposal argument",
            );
        }
    };
    match (listen, proposal) {
        (true, None) => observe(context, name).await,
        (true, Some(_)) => bad_args("proposal given but -l is set"),
        (false, None) => bad_args("no proposal argument but -l not set"),
        (false, Some(proposal)) => campaign(context, name, proposal).await,
    }
}

async fn observe(context: &Context, name: &str) -> CommandResult {
    let client = context.long_running_client().await?;
    let mut leaders = client.observe(go::unescape_bytes(name));
    loop {
        let next = tokio::select! {
            next = leaders.next() => next,
            () = wait_for_interrupt() => return Ok(()),
        };
        next.map_err(CallFailure::from)?;
        context.printer.print(&Reply::Get(leaders.response()))?;
    }
}

async fn campaign(context: &Context, name: &str, proposal: &str) -> CommandResult {
    let client = context.long_running_client().await?;
    let session = open_session(&client, DEFAULT_TTL).await?;

    let leadership = tokio::select! {
        won = session.campaign(go::unescape_bytes(name), go::unescape_bytes(proposal)) => {
            won.map_err(|error| session_error("elect: ", error))?
        }
        () = wait_for_interrupt() => {
            clean_up(session.close()).await;
            return failed("context canceled");
        }
    };

    let request = pb::RangeRequest { key: leadership.key().clone(), ..Default::default() };
    let reply = client.call(&method::RANGE, &request).await?;
    context.printer.print(&Reply::Get(&reply))?;

    let outcome = tokio::select! {
        () = wait_for_interrupt() => Ok(()),
        () = leadership.lost() => failed("elect: session expired"),
    };
    clean_up(leadership.resign()).await;
    clean_up(session.close()).await;
    outcome
}
