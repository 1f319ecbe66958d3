//! `watch`: one watch from the command line, or many from stdin with `-i`. Events are printed, or
//! passed to a command.

use std::ffi::OsString;
use std::future::poll_fn;
use std::os::unix::ffi::OsStringExt as _;
use std::task::Poll;

use bytes::Bytes;
use norn_client::{Error, ResumedWatch};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::CommandLine;
use norn_go as go;
use norn_proto::{etcdserverpb as pb, mvccpb};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::flag_defaults::{grammar, spec};
use crate::print::{Reply, prefix_end};
use crate::typed_line::split_words;

/// The keys to watch, and the command to run for each event.
#[derive(Debug, PartialEq)]
struct WatchArgs {
    request: pb::WatchCreateRequest,
    command: Vec<String>,
}

pub async fn watch(c: &Context) -> CommandResult {
    if c.line.bool("interactive") {
        return interactive(c).await;
    }
    let watch_args = parse_watch_args(&c.line)?;
    let client = c.client().await?;
    let mut watch = open_watch(&client, watch_args.request).await?;
    loop {
        let item = watch.next().await;
        handle_response(c, &watch, item, &watch_args.command).await?;
    }
}

/// Opens a watch. Servers are retried without a timeout, as etcd's client does.
async fn open_watch(
    client: &Client,
    request: pb::WatchCreateRequest,
) -> CommandResult<ResumedWatch> {
    match ResumedWatch::open_with_leader(&client.without_timeout(), request).await {
        Ok(watch) => Ok(watch),
        Err(error) => canceled(&CallFailure::from(error).to_string()),
    }
}

fn canceled<T>(reason: &str) -> CommandResult<T> {
    eprintln!("watch was canceled ({reason})");
    Err(CommandError::new(exit::INTERRUPTED, "watch is canceled by the server"))
}

type WatchItem = Option<Result<pb::WatchResponse, Error>>;

/// Prints a response of a watch, and runs the command for its events.
async fn handle_response(
    c: &Context,
    watch: &ResumedWatch,
    item: WatchItem,
    command: &[String],
) -> CommandResult {
    let reply = match item {
        Some(Ok(reply)) => reply,
        Some(Err(Error::Compacted { .. })) => {
            // Print the response too: programs that read the output take the first remaining
            // revision from it.
            c.printer.print(&Reply::Watch(watch.last_message()))?;
            return canceled("etcdserver: mvcc: required revision has been compacted");
        }
        Some(Err(error)) => return canceled(&CallFailure::from(error).to_string()),
        None => return canceled("stream closed"),
    };
    c.printer.print(&Reply::Watch(&reply))?;
    if let [program, args @ ..] = command {
        let revision = reply.header.map_or(0, |header| header.revision);
        for event in &reply.events {
            run_event_command(program, args, revision, event).await?;
        }
    }
    Ok(())
}

async fn run_event_command(
    program: &str,
    args: &[String],
    revision: i64,
    event: &mvccpb::Event,
) -> CommandResult {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = event.r#type().as_str_name();
    let to_os_string = |arg: &str| OsString::from_vec(go::unescape_bytes(arg));
    let status = tokio::process::Command::new(to_os_string(program))
        .args(args.iter().map(|arg| to_os_string(arg)))
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", go::quote(kind.as_bytes()))
        .env("ETCD_WATCH_KEY", go::quote(&kv.key))
        .env("ETCD_WATCH_VALUE", go::quote(&kv.value))
        .status()
        .await;
    let why = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("exit status {}", status.code().unwrap_or(-1)),
        Err(e) => e.to_string(),
    };
    let tokens: Vec<&str> =
        std::iter::once(program).chain(args.iter().map(String::as_str)).collect();
    eprintln!("command {:?} error ({why})", tokens);
    failed("")
}

/// Reads the keys to watch from the arguments. Without any, they come from the environment.
fn parse_watch_args(line: &CommandLine) -> CommandResult<WatchArgs> {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default().into_vec();
    let split = line.dash_at.unwrap_or(line.args.len());
    let (tokens, command) = line.args.split_at(split);
    let env_key = variable("ETCDCTL_WATCH_KEY");
    let (mut key, mut end) = match tokens {
        [] if !env_key.is_empty() => (env_key, variable("ETCDCTL_WATCH_RANGE_END")),
        [key] => (go::unescape_bytes(key), Vec::new()),
        [key, end] => (go::unescape_bytes(key), go::unescape_bytes(end)),
        _ => return bad_args("bad number of arguments"),
    };
    if line.bool("prefix") {
        if !end.is_empty() {
            return bad_args("`range_end` and `--prefix` are mutually exclusive");
        }
        end = if key.is_empty() { vec![0] } else { prefix_end(&key) };
        if key.is_empty() {
            key = vec![0];
        }
    }
    Ok(WatchArgs {
        request: pb::WatchCreateRequest {
            key: Bytes::from(key),
            range_end: Bytes::from(end),
            start_revision: line.int("rev"),
            prev_kv: line.bool("prev-kv"),
            progress_notify: line.bool("progress-notify"),
            ..Default::default()
        },
        command: command.to_vec(),
    })
}

async fn interactive(c: &Context) -> CommandResult {
    let client = c.client().await?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut watches: Vec<(ResumedWatch, Vec<String>)> = Vec::new();
    loop {
        let item = poll_fn(|cx| {
            let mut all = watches.iter_mut().enumerate();
            let item = all.find_map(|(index, (watch, _))| match watch.poll_next(cx) {
                Poll::Ready(item) => Some((index, item)),
                Poll::Pending => None,
            });
            item.map_or(Poll::Pending, Poll::Ready)
        });
        tokio::select! {
            biased;
            line = lines.next_line() => {
                let Ok(Some(line)) = line else {
                    return Err(CommandError::new(exit::INVALID_INPUT, "error reading watch request line: EOF"));
                };
                match parse_interactive_command(line.trim()) {
                    Ok(InteractiveCommand::Watch(watch_args)) => {
                        watches.push((open_watch(&client, watch_args.request).await?, watch_args.command));
                    }
                    Ok(InteractiveCommand::Progress) => {
                        for (watch, _) in &mut watches {
                            // An error means a broken connection. The watch notices that itself.
                            let _ = watch.request_progress();
                        }
                    }
                    Err(message) => eprintln!("{message}"),
                }
            }
            (index, item) = item => {
                let (watch, command) = &watches[index];
                handle_response(c, watch, item, command).await?;
            }
        }
    }
}

#[derive(Debug, PartialEq)]
enum InteractiveCommand {
    Watch(Box<WatchArgs>),
    Progress,
}

/// Parses one line of an interactive watch.
fn parse_interactive_command(line: &str) -> Result<InteractiveCommand, String> {
    let bad = |why: &str| format!("Invalid command {line} ({why})");
    let tokens = split_words(line).unwrap_or_default();
    match tokens.first().map(String::as_str) {
        Some("progress") => return Ok(InteractiveCommand::Progress),
        Some("watch") => {}
        _ => return Err(bad("only support watch")),
    }
    if tokens.len() < 2 {
        return Err(bad("command type or key is not provided"));
    }
    let line = grammar("etcdctl")
        .parse_command(spec("watch"), &tokens[1..])
        .map_err(|e| bad(&e.message))?;
    let watch_args = parse_watch_args(&line).map_err(|e| bad(&e.message))?;
    Ok(InteractiveCommand::Watch(Box::new(watch_args)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interactive_commands_are_parsed() {
        let Ok(InteractiveCommand::Watch(w)) =
            parse_interactive_command("watch --rev 3 foo --prefix -- echo 'a b'")
        else {
            panic!()
        };
        assert_eq!((&w.request.key[..], &w.request.range_end[..]), (&b"foo"[..], &b"fop"[..]));
        assert_eq!((w.request.start_revision, w.command.len()), (3, 2));
        assert_eq!(parse_interactive_command("progress"), Ok(InteractiveCommand::Progress));
        assert_eq!(
            parse_interactive_command("foo"),
            Err("Invalid command foo (only support watch)".into())
        );
        assert_eq!(
            parse_interactive_command("watch"),
            Err("Invalid command watch (command type or key is not provided)".into())
        );
    }
}
