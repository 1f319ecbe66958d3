//! `watch`: one watch from the command line, or many from stdin with `-i`. Events are printed, or
//! passed to a command.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, BufRead as _};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStringExt as _;
use std::task::Poll;

use bytes::Bytes;
use norn_client::{Code, Error, ResumedWatch};
use norn_command::exit::{self, CommandError, CommandResult, bad_args, failed};
use norn_command::flags::{CliSpec, CommandLine};
use norn_go as go;
use norn_proto::{etcdserverpb as pb, mvccpb};
use tokio::sync::mpsc;

use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::flag_defaults::{grammar, spec};
use crate::print::{Reply, prefix_end};
use crate::typed_line::split_words;

const BAD_ARGUMENT_COUNT: &str = "bad number of arguments";
const KEY_VARIABLE: &str = "ETCDCTL_WATCH_KEY";

/// The keys to watch, and the command to run for each event.
#[derive(Debug, PartialEq)]
struct WatchArgs {
    request: pb::WatchCreateRequest,
    command: Vec<String>,
}

pub(crate) async fn watch(context: &Context) -> CommandResult {
    if context.line.bool("interactive") {
        return interactive(context).await;
    }

    let watch_args = parse_watch_args(&context.line)?;
    let client = context.client().await?;
    if let Some(mut watch) = open_watch(&client, watch_args.request).await {
        loop {
            let item = watch.next().await;
            if handle_response(context, &watch, item, &watch_args.command).await?.is_break() {
                break;
            }
        }
    }
    Err(CommandError::new(exit::INTERRUPTED, "watch is canceled by the server"))
}

/// Opens a watch, or reports why it was refused. Servers are retried without a timeout, as etcd's
/// client does.
async fn open_watch(client: &Client, request: pb::WatchCreateRequest) -> Option<ResumedWatch> {
    let opened = ResumedWatch::open_with_leader(&client.without_timeout(), request).await;
    opened.map_err(report_cancellation).ok()
}

fn report_cancellation(error: Error) {
    let reason = match error {
        Error::Compacted { .. } => "etcdserver: mvcc: required revision has been compacted".into(),
        // The reason in the server's response, which has no status code.
        Error::Refused(status) if status.code == Code::FailedPrecondition => status.message,
        error => CallFailure::from(error).to_string(),
    };
    eprintln!("watch was canceled ({reason})");
}

type WatchItem = Option<Result<pb::WatchResponse, Error>>;

/// Prints a response of a watch, and runs the command for its events. Breaks at the watch's end.
async fn handle_response(
    context: &Context,
    watch: &ResumedWatch,
    item: WatchItem,
    command: &[String],
) -> CommandResult<ControlFlow<()>> {
    let reply = match item {
        Some(Ok(reply)) => reply,
        Some(Err(error)) => {
            let last = watch.last_message();
            let is_compacted = matches!(error, Error::Compacted { .. });
            if is_compacted {
                // Print the response too: programs that read the output take the first remaining
                // revision from it.
                context.printer.print(&Reply::Watch(last))?;
            }

            if is_compacted && !last.cancel_reason.is_empty() {
                eprintln!("watch was canceled ({})", last.cancel_reason);
            } else {
                report_cancellation(error);
            }
            return Ok(ControlFlow::Break(()));
        }
        None => return Ok(ControlFlow::Break(())),
    };

    context.printer.print(&Reply::Watch(&reply))?;
    if let [program, args @ ..] = command {
        let revision = reply.header.map_or(0, |header| header.revision);
        for event in &reply.events {
            run_event_command(program, args, revision, event).await?;
        }
    }
    Ok(ControlFlow::Continue(()))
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
        Err(error) => error.to_string(),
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
    let env_key = variable(KEY_VARIABLE);
    let (mut key, mut end) = match tokens {
        [] if !env_key.is_empty() => (env_key, variable("ETCDCTL_WATCH_RANGE_END")),
        [key] => (go::unescape_bytes(key), Vec::new()),
        [key, end] => (go::unescape_bytes(key), go::unescape_bytes(end)),
        [_, _, extra, ..] => {
            let extra = go::quote(&go::unescape_bytes(extra));
            return bad_args(format!("unexpected argument {extra}: a command must follow --"));
        }
        [] => return bad_args(BAD_ARGUMENT_COUNT),
    };

    if line.bool("prefix") {
        if !end.is_empty() {
            return bad_args("`range_end` and `--prefix` are mutually exclusive");
        }
        if key.is_empty() {
            key = vec![0];
            end = vec![0];
        } else {
            end = prefix_end(&key);
        }
    }

    Ok(WatchArgs {
        request: pb::WatchCreateRequest {
            key: Bytes::from(key),
            range_end: Bytes::from(end),
            start_revision: line.uint("rev")?.cast_signed(),
            prev_kv: line.bool("prev-kv"),
            progress_notify: line.bool("progress-notify"),
            ..Default::default()
        },
        command: command.to_vec(),
    })
}

/// Reads the lines of stdin on another thread, so that events are printed while it blocks.
fn read_lines_in_background() -> mpsc::Receiver<io::Result<String>> {
    let (sender, receiver) = mpsc::channel(1);

    tokio::task::spawn_blocking(move || {
        for line in norn_command::stdin::Text::default().lines() {
            let is_last = line.is_err();
            if sender.blocking_send(line).is_err() || is_last {
                break;
            }
        }
    });

    receiver
}

fn unreadable_line(cause: impl std::fmt::Display) -> CommandError {
    CommandError::new(exit::INVALID_INPUT, format!("error reading watch request line: {cause}"))
}

async fn interactive(context: &Context) -> CommandResult {
    let line = &context.line;
    if let Some(argument) = line.args.first() {
        let argument = go::quote(&go::unescape_bytes(argument));
        return bad_args(format!("with -i, {argument} belongs in a line of the input"));
    }
    let mut flags = spec("watch").flags.iter().map(|flag| flag.name);
    if let Some(flag) = flags.find(|flag| *flag != "interactive" && line.is_set(flag)) {
        return bad_args(format!("with -i, --{flag} belongs in a line of the input"));
    }

    let client = context.client().await?;
    let mut lines = read_lines_in_background();
    let mut watches: Vec<(ResumedWatch, Vec<String>)> = Vec::new();
    loop {
        let item = poll_fn(|cx| {
            for (index, (watch, _)) in watches.iter_mut().enumerate() {
                if let Poll::Ready(item) = watch.poll_next(cx) {
                    return Poll::Ready((index, item));
                }
            }
            Poll::Pending
        });

        tokio::select! {
            biased;
            line = lines.recv() => {
                let line = line.ok_or_else(|| unreadable_line("EOF"))?;
                let line = line.map_err(unreadable_line)?;
                match parse_interactive_command(line.trim_ascii())? {
                    InteractiveCommand::Watch(watch_args) => {
                        let WatchArgs { request, command } = *watch_args;
                        if let Some(watch) = open_watch(&client, request).await {
                            watches.push((watch, command));
                        }
                    }
                    InteractiveCommand::Progress => {
                        for (watch, _) in &mut watches {
                            // An error means a broken connection. The watch notices that itself.
                            let _ = watch.request_progress();
                        }
                    }
                    InteractiveCommand::Invalid(message) => eprintln!("{message}"),
                }
            }
            (index, item) = item => {
                let (watch, command) = &watches[index];
                if handle_response(context, watch, item, command).await?.is_break() {
                    watches.remove(index);
                }
            }
        }
    }
}

#[derive(Debug, PartialEq)]
enum InteractiveCommand {
    Watch(Box<WatchArgs>),
    Progress,
    /// A line that is skipped with this message.
    Invalid(String),
}

/// Parses one line of an interactive watch. As in etcdctl, some mistakes end the program.
fn parse_interactive_command(line: &str) -> CommandResult<InteractiveCommand> {
    let invalid =
        |why: &str| InteractiveCommand::Invalid(format!("Invalid command {line} ({why})"));
    if line.is_empty() {
        let message = "Invalid command:  (watch and progress supported)";
        return Ok(InteractiveCommand::Invalid(message.into()));
    }

    let tokens = split_words(line).unwrap_or_default();
    match tokens.first().map(String::as_str) {
        Some("progress") => return Ok(InteractiveCommand::Progress),
        Some("watch") => {}
        _ => return Ok(invalid("only support watch")),
    }
    let has_default_key = std::env::var_os(KEY_VARIABLE).is_some_and(|key| !key.is_empty());
    if tokens.len() < 2 && !has_default_key {
        return Ok(invalid("command type or key is not provided"));
    }

    let grammar = CliSpec { globals: &[], ..grammar("etcdctl") };
    let parsed = match grammar.parse_command(spec("watch"), &tokens[1..]) {
        Ok(parsed) => parsed,
        Err(error) => return bad_args(error.message),
    };
    if parsed.dash_at == Some(parsed.args.len()) {
        return bad_args(format!("{BAD_ARGUMENT_COUNT} (found separator --, but no commands)"));
    }
    if parsed.args.is_empty() && !has_default_key {
        return bad_args(BAD_ARGUMENT_COUNT);
    }

    Ok(match parse_watch_args(&parsed) {
        Ok(watch_args) => InteractiveCommand::Watch(Box::new(watch_args)),
        Err(error) => invalid(&error.message),
    })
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
        assert_eq!(parse_interactive_command("progress").ok(), Some(InteractiveCommand::Progress));
        assert_eq!(
            parse_interactive_command("foo").ok(),
            Some(InteractiveCommand::Invalid("Invalid command foo (only support watch)".into()))
        );
        let message = "Invalid command watch (command type or key is not provided)".into();
        assert_eq!(
            parse_interactive_command("watch").ok(),
            Some(InteractiveCommand::Invalid(message))
        );
    }
}
