//! `lock` and `elect`. They use the same keys as etcd's Go `concurrency` package, so both kinds of
//! program share a queue.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use norn_client::{Error, Lock, Session, method};
use norn_command::exit::{self, Exit, Outcome, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;
use tokio::signal::unix::{SignalKind, signal};

use crate::connect::{Client, Failure};
use crate::context::Context;
use crate::print::Reply;

/// TTL of a leader's session in seconds.
const ELECTION_TTL: i64 = 60;

pub async fn lock(c: &Context) -> Outcome {
    let Some((name, command)) = c.line.args.split_first() else {
        return bad_args("lock takes a lock name argument and an optional command to execute");
    };
    let client = c.client().await?;
    let session = session(&client, c.line.int("ttl")).await?;
    let lock = tokio::select! {
        lock = session.lock(go::bytes(name)) => lock.map_err(|error| lost("", error))?,
        () = interrupt() => {
            let _ = session.close().await;
            return failed("context canceled");
        }
    };
    let outcome = match command {
        [] => show_and_wait(c, &client, &lock).await,
        [program, args @ ..] => run(program, args, &lock).await,
    };
    let _ = lock.unlock().await;
    // If this fails, the lease expires by itself.
    let _ = session.close().await;
    outcome
}

async fn session(client: &Client, ttl: i64) -> Outcome<Session> {
    let time = Duration::from_secs(ttl.try_into().unwrap_or_default());
    Ok(client.session(time).await.map_err(Failure::from)?)
}

fn lost(command: &str, error: Error) -> Exit {
    match error {
        Error::SessionLost => Exit::new(exit::ERROR, format!("{command}session expired")),
        error => Failure::from(error).into(),
    }
}

/// Returns on the first SIGINT or SIGTERM.
async fn interrupt() {
    let caught = |kind| signal(kind).expect("the system lets programs catch these signals");
    let (mut int, mut term) = (caught(SignalKind::interrupt()), caught(SignalKind::terminate()));
    tokio::select! { _ = int.recv() => {}, _ = term.recv() => {} }
}

/// Runs the command that needs the lock, and waits for it to exit.
async fn run(program: &str, args: &[String], lock: &Lock) -> Outcome {
    let any = |word: &str| OsString::from_vec(go::bytes(word));
    let started = tokio::process::Command::new(any(program))
        .args(args.iter().map(|word| any(word)))
        .env("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec()))
        .env("ETCD_LOCK_REV", lock.revision().to_string())
        .spawn();
    let mut child = started.or_else(|e| failed(format!("exec: \"{program}\": {e}")))?;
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
        Ok(status) => Err(ended(status)),
        Err(e) => failed(format!("exec: \"{program}\": {e}")),
    }
}

/// The error for a command that failed, worded as in Go's standard library.
fn ended(status: ExitStatus) -> Exit {
    /// Go's exit code -1, as the system reports it.
    const SIGNALED: i32 = 255;
    match status.signal() {
        Some(signal) => Exit::new(SIGNALED, format!("signal: {}", go::signal(signal))),
        None => {
            let code = status.code().unwrap_or(exit::ERROR);
            Exit::new(code, format!("exit status {code}"))
        }
    }
}

async fn show_and_wait(c: &Context, client: &Client, lock: &Lock) -> Outcome {
    let request = pb::RangeRequest { key: lock.key().clone(), ..Default::default() };
    let reply = client.call(&method::RANGE, &request).await?;
    if reply.kvs.is_empty() {
        return failed("lock lost on init");
    }
    c.printer.print(&Reply::Get(&reply))?;
    tokio::select! {
        () = interrupt() => Ok(()),
        () = lock.lost() => failed("session expired"),
    }
}

pub async fn elect(c: &Context) -> Outcome {
    let listen = c.line.bool("listen");
    let (name, proposal) = match &c.line.args[..] {
        [name] => (name, None),
        [name, proposal] => (name, Some(proposal)),
        _ => {
            return bad_args(
                "elect takes one election name argument and an optional proposal argument",
            );
        }
    };
    match (listen, proposal) {
        (true, None) => observe(c, name).await,
        (true, Some(_)) => bad_args("proposal given but -l is set"),
        (false, None) => bad_args("no proposal argument but -l not set"),
        (false, Some(proposal)) => campaign(c, name, proposal).await,
    }
}

async fn observe(c: &Context, name: &str) -> Outcome {
    let client = c.client().await?;
    let mut leaders = client.observe(go::bytes(name));
    loop {
        let next = tokio::select! {
            next = leaders.next() => next,
            () = interrupt() => return Ok(()),
        };
        next.map_err(Failure::from)?;
        c.printer.print(&Reply::Get(leaders.answer()))?;
    }
}

async fn campaign(c: &Context, name: &str, proposal: &str) -> Outcome {
    let client = c.client().await?;
    let session = session(&client, ELECTION_TTL).await?;
    let leadership = tokio::select! {
        won = session.campaign(go::bytes(name), go::bytes(proposal)) => {
            won.map_err(|error| lost("elect: ", error))?
        }
        () = interrupt() => {
            let _ = session.close().await;
            return failed("context canceled");
        }
    };
    let request = pb::RangeRequest { key: leadership.key().clone(), ..Default::default() };
    let reply = client.call(&method::RANGE, &request).await?;
    c.printer.print(&Reply::Get(&reply))?;
    let outcome = tokio::select! {
        () = interrupt() => Ok(()),
        () = leadership.lost() => failed("elect: session expired"),
    };
    let _ = leadership.resign().await;
    // If this fails, the lease expires by itself.
    let _ = session.close().await;
    outcome
}
