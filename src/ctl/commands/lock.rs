//! `lock` and `elect`. They use the same keys as etcd's Go `concurrency` package, so both kinds of
//! program share a queue.

mod descendants;
pub mod supervisor;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use norn_client::{Error, Lock, Session, method};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use tokio::signal::unix::{SignalKind, signal};

use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::Reply;

/// TTL in seconds of a leader's session, and of a lock's if `--ttl` is 0.
const DEFAULT_TTL: i64 = 60;
/// Timeout of a call before the exit, so that an interrupted command ends without a cluster, too.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn lock(context: &Context) -> CommandResult {
    let Some((name, command)) = context.line.args.split_first() else {
        return bad_args("lock takes a lock name argument and an optional command to execute");
    };

    let ttl = context.line.uint("ttl")?.cast_signed();

    let client = context.long_running_client().await?;
    let session = open_session(&client, ttl).await?;
    let lock = tokio::select! {
        lock = session.lock(go::unescape_bytes(name)) => lock.map_err(|error| session_error("", error))?,
        () = wait_for_interrupt() => {
            clean_up(session.close()).await;
            return failed("context canceled");
        }
    };

    let outcome = match command {
        [] => print_lock_and_hold(context, &client, &lock).await,
        command => run_under_lock(command, &session, &lock).await,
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

/// Runs the command that needs the lock, for as long as the lock is certainly held.
async fn run_under_lock(command: &[String], session: &Session, lock: &Lock) -> CommandResult {
    if !lock.is_held() {
        return failed("session expired");
    }

    // A script may have started other programs before it became nornctl.
    let inherited = descendants::children();
    descendants::adopt();

    let started = supervisor::command()
        .args(command.iter().map(|word| OsString::from_vec(go::unescape_bytes(word))))
        .env("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec()))
        .env("ETCD_LOCK_REV", lock.revision().to_string())
        .spawn();
    let mut child = started.or_else(|error| failed(format!("cannot start nornctl: {error}")))?;
    let _outlived = supervisor::outlive_shared_signals();

    // The end of either future closes the pipe, at which the supervisor kills the command.
    let pipe = child.stdin.take().expect("the supervisor reads from a pipe");
    let status = tokio::select! {
        () = lock.lost() => child.wait().await,
        () = supervisor::extend(pipe, session) => child.wait().await,
        status = child.wait() => status,
    };

    match status.or_else(failed)?.code() {
        Some(0) => Ok(()),
        // The supervisor has printed the error.
        Some(code) => Err(CommandError::new(code, "")),
        None => {
            descendants::kill_all(None, &inherited);
            failed("the command was killed, because the process that supervised it has died")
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
