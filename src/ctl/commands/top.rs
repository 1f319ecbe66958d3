//! `top`: which clients, users and key prefixes load each member.

mod render;

use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use futures_util::future::{FutureExt as _, LocalBoxFuture};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use norn_client::{Code, Error, method};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_proto::nornpb::top_request::Order;
use norn_proto::nornpb::{TopRequest, TopResponse};

use super::member::list_members;
use crate::connect::{CallFailure, Client, Config};
use crate::context::Context;
use crate::print::Format;

/// The range that members accept.
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(60);
/// How long a sample waits for the other members once one has responded, unless
/// `--command-timeout` is given. A later response is part of a later sample.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);
const LOGIN_HINT: &str = "a login needs a quorum, so check that most members are running";
/// Moves the cursor to the top left corner, and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(super) async fn top(context: &Context) -> CommandResult {
    let request = parse_request(context)?;
    let Ok(count) = u64::try_from(context.line.int("count")) else {
        return bad_args("--count must not be negative");
    };

    let format = context.printer.format;
    let redraws = count != 1 && format != Format::Json && std::io::stdout().is_terminal();
    let member = |endpoint| Member { endpoint, client: None, in_flight: None };
    let mut members: Vec<Member> = endpoints(context).await?.into_iter().map(member).collect();
    let mut has_failed = false;

    for number in 1.. {
        let began = Instant::now();
        let samples = sample_all(context, &mut members, request).await;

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
        let are_failures_permanent =
            samples.iter().all(|sample| matches!(sample, Err(Failure::Permanent(_))));
        if number == count || are_failures_permanent {
            break;
        }
        // Only calls that failed return early.
        tokio::time::sleep(interval(request).saturating_sub(began.elapsed())).await;
    }
    if has_failed { failed("") } else { Ok(()) }
}

fn parse_request(context: &Context) -> CommandResult<TopRequest> {
    if !context.line.args.is_empty() {
        return bad_args("top takes no arguments: name the members with --endpoints or --cluster");
    }
    if !matches!(context.printer.format, Format::Simple | Format::Table | Format::Json) {
        return bad_args("top supports --write-out=simple, table and json");
    }
    let positive =
        |name| Some(context.line.int(name).min(u32::MAX.into())).filter(|value| *value > 0);
    let (Some(depth), Some(limit)) = (positive("depth"), positive("limit")) else {
        return bad_args("--depth and --limit must be at least 1");
    };
    let Some(order) = Order::from_str_name(&context.line.text("sort").to_ascii_uppercase()) else {
        return bad_args("--sort must be cost, requests or bytes");
    };
    let interval = context.line.duration("interval");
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

/// The member list is read from one member's own state, so that `top` works without a quorum.
async fn endpoints(context: &Context) -> CommandResult<Vec<String>> {
    if !context.line.bool("cluster") {
        return Ok(context.config.endpoints.clone());
    }

    let client = context.client().await.map_err(|mut error| {
        if error.message.contains("deadline exceeded")
            || error.message.contains("etcdserver: no leader")
        {
            error.message = format!("cannot log in: {}; {LOGIN_HINT}", error.message);
        }
        error
    })?;
    match list_members(&client, true).await {
        Ok(list) => Ok(list.members.into_iter().flat_map(|member| member.client_ur_ls).collect()),
        Err(error) => failed(format!("cannot list the members: {}", error.0.message)),
    }
}

type Sample = Result<TopResponse, Failure>;
type Call<'a> = LocalBoxFuture<'a, (Option<Client>, Sample)>;

struct Member<'a> {
    endpoint: String,
    /// `None` until it has connected and authenticated, and while a call is in flight.
    client: Option<Client>,
    /// A call that may outlast its sample, and when it began. It returns the client.
    in_flight: Option<(Instant, Call<'a>)>,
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

impl<'a> Member<'a> {
    /// Starts a call, or continues the one in flight. It may be canceled.
    async fn sample(&mut self, config: &'a Config, request: TopRequest) -> Sample {
        let (_, call) = self.in_flight.get_or_insert_with(|| {
            let endpoint = self.endpoint.clone();
            let mut client = self.client.take();
            let call = async move {
                let sample = measure(config, &endpoint, &mut client, request).await;
                (client, sample)
            };
            (Instant::now(), call.boxed_local())
        });

        let (client, sample) = call.await;
        self.client = client;
        self.in_flight = None;
        sample
    }
}

/// Samples all members. One that does not respond delays the others only once.
async fn sample_all<'a>(
    context: &'a Context,
    members: &mut [Member<'a>],
    request: TopRequest,
) -> Vec<Sample> {
    let mut samples: Vec<Option<Sample>> = members.iter().map(|_| None).collect();
    let mut is_awaited: Vec<bool> =
        members.iter().map(|member| member.in_flight.is_none()).collect();
    let mut calls: FuturesUnordered<_> = members
        .iter_mut()
        .enumerate()
        .map(|(at, member)| member.sample(&context.config, request).map(move |sample| (at, sample)))
        .collect();

    let mut deadline = None;
    loop {
        let next = match deadline {
            Some(deadline) => tokio::time::timeout_at(deadline, calls.next()).await.ok().flatten(),
            None => calls.next().await,
        };
        let Some((at, sample)) = next else { break };
        if sample.is_ok() && !context.config.command_timeout_set {
            deadline.get_or_insert(tokio::time::Instant::now() + STRAGGLER_TIMEOUT);
        }
        samples[at] = Some(sample);
        is_awaited[at] = false;
        if deadline.is_some() && !is_awaited.contains(&true) {
            break;
        }
    }
    drop(calls);

    let overdue = |member: &Member| {
        let waited = member.in_flight.as_ref().map_or(0, |(began, _)| began.elapsed().as_secs());
        Err(Failure::Transient(format!("no response after {waited}s")))
    };
    samples
        .into_iter()
        .zip(members)
        .map(|(sample, member)| sample.unwrap_or_else(|| overdue(member)))
        .collect()
}

async fn measure(
    config: &Config,
    endpoint: &str,
    client: &mut Option<Client>,
    request: TopRequest,
) -> Sample {
    let client = match client {
        Some(client) => client,
        None => client.insert(Client::fail_fast(config, endpoint).await.map_err(login_failure)?),
    };

    let client = match config.command_timeout {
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
            // An expired token is replaced by another login.
            _ if config.user.is_some() && may_lack_quorum(&failure) => {
                Failure::Transient(format!("{}; {LOGIN_HINT}", failure.0.message))
            }
            _ => Failure::Transient(failure.0.message),
        }
    })
}

fn login_failure(error: Error) -> Failure {
    let failure = CallFailure::from(error);
    if may_lack_quorum(&failure) {
        Failure::Transient(format!("cannot log in: {}; {LOGIN_HINT}", failure.0.message))
    } else if failure.0.code == Code::Unavailable {
        Failure::Transient(failure.0.message)
    } else {
        // Retrying a wrong password would only add load.
        Failure::Permanent(failure.0.message)
    }
}

/// Whether the call has timed out, or the member itself has reported that it is unavailable.
fn may_lack_quorum(CallFailure(status): &CallFailure) -> bool {
    status.code == Code::DeadlineExceeded
        || (status.code == Code::Unavailable && status.message.starts_with("etcdserver: "))
}
