//! `watch`: one watch from the command line, or many from stdin with `-i`. Events are printed, or
//! passed to a command.

use std::ffi::OsString;
use std::future::poll_fn;
use std::os::unix::ffi::OsStringExt as _;
use std::task::Poll;

use bytes::Bytes;
use norn_client::{Error, ResumedWatch};
use norn_command::exit::{self, Exit, Outcome, bad_args, failed};
use norn_command::flags::Line;
use norn_go as go;
use norn_proto::{etcdserverpb as pb, mvccpb};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::connect::{Client, Failure};
use crate::context::Context;
use crate::flag_defaults::{grammar, spec};
use crate::print::{Reply, prefix_end};
use crate::typed_line::split_words;

/// The keys to watch, and the command to run for each event.
#[derive(Debug, PartialEq)]
struct Wish {
    request: pb::WatchCreateRequest,
    command: Vec<String>,
}

pub async fn watch(c: &Context) -> Outcome {
    if c.line.bool("interactive") {
        return interactive(c).await;
    }
    let wish = wish(&c.line)?;
    let client = c.client().await?;
    let mut watch = open(&client, wish.request).await?;
    loop {
        let told = watch.next().await;
        show(c, &watch, told, &wish.command).await?;
    }
}

/// Opens a watch. Servers are retried without a timeout, as etcd's client does.
async fn open(client: &Client, request: pb::WatchCreateRequest) -> Outcome<ResumedWatch> {
    match ResumedWatch::open_with_leader(&client.patient(), request).await {
        Ok(watch) => Ok(watch),
        Err(error) => canceled(&Failure::from(error).to_string()),
    }
}

fn canceled<T>(reason: &str) -> Outcome<T> {
    eprintln!("watch was canceled ({reason})");
    Err(Exit::new(exit::INTERRUPTED, "watch is canceled by the server"))
}

type Told = Option<Result<pb::WatchResponse, Error>>;

/// Prints a response of a watch, and runs the command for its events.
async fn show(c: &Context, watch: &ResumedWatch, told: Told, command: &[String]) -> Outcome {
    let reply = match told {
        Some(Ok(reply)) => reply,
        Some(Err(Error::Compacted { .. })) => {
            // Print the response too: programs that read the output take the first remaining
            // revision from it.
            c.printer.print(&Reply::Watch(watch.last_message()))?;
            return canceled("etcdserver: mvcc: required revision has been compacted");
        }
        Some(Err(error)) => return canceled(&Failure::from(error).to_string()),
        None => return canceled("stream closed"),
    };
    c.printer.print(&Reply::Watch(&reply))?;
    if let [program, args @ ..] = command {
        let revision = reply.header.map_or(0, |header| header.revision);
        for event in &reply.events {
            run(program, args, revision, event).await?;
        }
    }
    Ok(())
}

async fn run(program: &str, args: &[String], revision: i64, event: &mvccpb::Event) -> Outcome {
    let kv = event.kv.clone().unwrap_or_default();
    let kind = event.r#type().as_str_name();
    let any = |word: &str| OsString::from_vec(go::bytes(word));
    let status = tokio::process::Command::new(any(program))
        .args(args.iter().map(|word| any(word)))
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
    let words: Vec<&str> =
        std::iter::once(program).chain(args.iter().map(String::as_str)).collect();
    eprintln!("command {:?} error ({why})", words);
    failed("")
}

/// Reads the keys to watch from the arguments. Without any, they come from the environment.
fn wish(line: &Line) -> Outcome<Wish> {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default().into_vec();
    let split = line.dash_at.unwrap_or(line.args.len());
    let (words, command) = line.args.split_at(split);
    let env_key = variable("ETCDCTL_WATCH_KEY");
    let (mut key, mut end) = match words {
        [] if !env_key.is_empty() => (env_key, variable("ETCDCTL_WATCH_RANGE_END")),
        [key] => (go::bytes(key), Vec::new()),
        [key, end] => (go::bytes(key), go::bytes(end)),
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
    Ok(Wish {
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

async fn interactive(c: &Context) -> Outcome {
    let client = c.client().await?;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut watches: Vec<(ResumedWatch, Vec<String>)> = Vec::new();
    loop {
        let told = poll_fn(|cx| {
            let mut all = watches.iter_mut().enumerate();
            let told = all.find_map(|(place, (watch, _))| match watch.poll_next(cx) {
                Poll::Ready(told) => Some((place, told)),
                Poll::Pending => None,
            });
            told.map_or(Poll::Pending, Poll::Ready)
        });
        tokio::select! {
            biased;
            line = lines.next_line() => {
                let Ok(Some(line)) = line else {
                    return Err(Exit::new(exit::INVALID_INPUT, "error reading watch request line: EOF"));
                };
                match order(line.trim()) {
                    Ok(Order::Watch(wish)) => {
                        watches.push((open(&client, wish.request).await?, wish.command));
                    }
                    Ok(Order::Progress) => {
                        for (watch, _) in &mut watches {
                            // An error means a broken connection. The watch notices that itself.
                            let _ = watch.request_progress();
                        }
                    }
                    Err(message) => eprintln!("{message}"),
                }
            }
            (place, told) = told => {
                let (watch, command) = &watches[place];
                show(c, watch, told, command).await?;
            }
        }
    }
}

#[derive(Debug, PartialEq)]
enum Order {
    Watch(Box<Wish>),
    Progress,
}

/// Parses one line of an interactive watch.
fn order(line: &str) -> Result<Order, String> {
    let bad = |why: &str| format!("Invalid command {line} ({why})");
    let words = split_words(line).unwrap_or_default();
    match words.first().map(String::as_str) {
        Some("progress") => return Ok(Order::Progress),
        Some("watch") => {}
        _ => return Err(bad("only support watch")),
    }
    if words.len() < 2 {
        return Err(bad("command type or key is not provided"));
    }
    let line = grammar("etcdctl")
        .parse_command(spec("watch"), &words[1..])
        .map_err(|e| bad(&e.message))?;
    let wish = wish(&line).map_err(|e| bad(&e.message))?;
    Ok(Order::Watch(Box::new(wish)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders() {
        let Ok(Order::Watch(w)) = order("watch --rev 3 foo --prefix -- echo 'a b'") else {
            panic!()
        };
        assert_eq!((&w.request.key[..], &w.request.range_end[..]), (&b"foo"[..], &b"fop"[..]));
        assert_eq!((w.request.start_revision, w.command.len()), (3, 2));
        assert_eq!(order("progress"), Ok(Order::Progress));
        assert_eq!(order("foo"), Err("Invalid command foo (only support watch)".into()));
        assert_eq!(
            order("watch"),
            Err("Invalid command watch (command type or key is not provided)".into())
        );
    }
}
