//! `top`: which clients, users and key prefixes load each member.

mod render;

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use norn_client::{Code, method};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_proto::nornpb::top_request::Order;
use norn_proto::nornpb::{TopRequest, TopResponse};

use super::endpoint::endpoints;
use crate::connect::{CallFailure, Client};
use crate::context::Context;
use crate::print::Format;

/// The range that members accept.
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(60);
/// Moves the cursor to the top left corner, and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(super) async fn top(c: &Context) -> CommandResult {
    let request = parse_request(c)?;
    let Ok(count) = u64::try_from(c.line.int("count")) else {
        return bad_args("--count must not be negative");
    };
    let format = c.printer.format;
    let redraws = count != 1 && format != Format::Json && std::io::stdout().is_terminal();
    let member = |endpoint| Member { endpoint, client: None };
    let mut members: Vec<Member> = endpoints(c).await?.into_iter().map(member).collect();
    let mut has_failed = false;
    for number in 1.. {
        let began = Instant::now();
        let samples = join_all(members.iter_mut().map(|member| member.sample(c, request))).await;
        if redraws {
            print!("{CLEAR_SCREEN}");
        }
        for (Member { endpoint, .. }, sample) in members.iter().zip(&samples) {
            match sample {
                Ok(report) => print!("{}", render::report(format, endpoint, report)),
                Err(error) => eprintln!("Failed to measure member[{endpoint}]: {error}"),
            }
        }
        // A failure shows at the next `print!`.
        let _ = std::io::stdout().flush();
        has_failed |= samples.iter().any(Result::is_err);
        let is_hopeless = samples.iter().all(|sample| matches!(sample, Err(Failure::Permanent(_))));
        if number == count || is_hopeless {
            break;
        }
        // Only calls that failed return early.
        tokio::time::sleep(interval(request).saturating_sub(began.elapsed())).await;
    }
    if has_failed { failed("") } else { Ok(()) }
}

fn parse_request(c: &Context) -> CommandResult<TopRequest> {
    if !c.line.args.is_empty() {
        return bad_args("top takes no arguments: name the members with --endpoints or --cluster");
    }
    if !matches!(c.printer.format, Format::Simple | Format::Table | Format::Json) {
        return bad_args("top supports --write-out=simple, table and json");
    }
    let positive = |name| Some(c.line.int(name).min(u32::MAX.into())).filter(|value| *value > 0);
    let (Some(depth), Some(limit)) = (positive("depth"), positive("limit")) else {
        return bad_args("--depth and --limit must be at least 1");
    };
    let Some(order) = Order::from_str_name(&c.line.text("sort").to_ascii_uppercase()) else {
        return bad_args("--sort must be cost, requests or bytes");
    };
    let interval = c.line.duration("interval");
    if !INTERVALS.contains(&interval) {
        return bad_args("--interval must be between 1ms and 1m");
    }
    Ok(TopRequest {
        duration_ms: interval.as_millis() as u32,
        depth: depth as u32,
        limit: limit as u32,
        order: order.into(),
    })
}

fn interval(request: TopRequest) -> Duration {
    Duration::from_millis(request.duration_ms.into())
}

struct Member {
    endpoint: String,
    /// `None` until it has connected and authenticated.
    client: Option<Client>,
}

enum Failure {
    /// The next sample may succeed.
    Transient(String),
    Permanent(String),
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Failure::Transient(text) | Failure::Permanent(text)) = self;
        f.write_str(text)
    }
}

impl Member {
    async fn sample(&mut self, c: &Context, request: TopRequest) -> Result<TopResponse, Failure> {
        let client = match &self.client {
            Some(client) => client,
            None => {
                let connected = Client::with_endpoints(&c.config, vec![self.endpoint.clone()]);
                // Retrying a wrong password would only add load.
                self.client.insert(connected.await.map_err(|e| Failure::Permanent(e.message))?)
            }
        };
        let client = match c.config.command_timeout {
            Duration::ZERO => client.without_timeout(),
            timeout => client.with_timeout(timeout.saturating_add(interval(request))),
        };
        client.call(&method::TOP, &request).await.map_err(|error| {
            let failure = CallFailure::from(error);
            match failure.0.code {
                Code::Unimplemented => Failure::Permanent(
                    "it runs etcd or an older Norn, or is a proxy: these do not support top".into(),
                ),
                Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument => {
                    Failure::Permanent(format!("{failure}; top requires a user with the root role"))
                }
                _ => Failure::Transient(failure.to_string()),
            }
        })
    }
}
