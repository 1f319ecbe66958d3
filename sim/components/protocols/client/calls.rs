//! Unary calls whose attempts fail in any way. The model decides whether and where each is
//! retried, and what its error may claim.

use std::time::Duration;

use norn_client::method::Idempotency;
use norn_client::{Client, Error, EtcdError};
use norn_grpc::Reason;
use norn_grpc::call::{message, timeout};
use norn_harness::rng::Rng;
use prost::Message as _;

use super::executor::Task;
use super::failures::{self, Effect, ErrorStatus, UNAVAILABLE, unknown};
use super::members::{Call, Members, PASSWORD, USER};
use super::operations::{self, FORWARDED_TOKEN, Operation, REQUEST_BYTES_MAX};
use super::pace::{Pace, RETRY_DELAY_MAX};
use crate::components::protocols::Check;

const RESPONSE_BYTES_MAX: usize = 100;
const AUTH_RETRIES_MAX: u32 = 100;
const STALLED_ROUNDS_MAX: u32 = 6;
/// How long a call may wait on a silent connection before the client sends a ping.
const PING_DELAY_MAX: Duration = Duration::from_secs(8);
/// How long after an unanswered ping a call that can fail over may still wait.
const FAILOVER_DELAY_MAX: Duration = Duration::from_secs(5);
/// The configured time from an unanswered ping until the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(8);
/// The slowest upload that the client waits for, in bytes per second.
const UPLOAD_RATE_MIN: usize = 16 << 10;
/// Longer than any failure takes to be detected.
const LONG_TIME: Duration = Duration::from_secs(25);

/// gRPC status codes.
const CANCELLED: u8 = 1;
const UNKNOWN: u8 = 2;
const INVALID_ARGUMENT: u8 = 3;
const DEADLINE_EXCEEDED: u8 = 4;
const RESOURCE_EXHAUSTED: u8 = 8;
const FAILED_PRECONDITION: u8 = 9;
const INTERNAL: u8 = 13;

/// What a member does with an attempt.
#[derive(Clone, Copy, Debug)]
enum Reaction {
    Responds,
    Fails(ErrorStatus),
    FailsInProxy(u16, ErrorStatus),
    RefusesStream,
    ResetsStream,
    ClosesConnection,
    /// The network drops all packets from now on.
    Vanishes,
    NeverResponds,
    SendsTooMuch,
    SendsCompressed,
    SendsGarbage,
    SendsNoMessage,
    SendsNoTrailers,
}

fn draw_reaction(rng: &mut Rng) -> Reaction {
    use Reaction::*;
    match rng.below(20) {
        0..2 => Responds,
        2..8 => Fails(*rng.pick(&failures::retryable())),
        8..10 => Fails(*rng.pick(&failures::OF_SERVER)),
        10..12 => Fails(*rng.pick(&failures::OF_OTHERS)),
        12 => {
            let (http, status) = *rng.pick(&failures::HTTP);
            FailsInProxy(http, status)
        }
        13..18 => {
            *rng.pick(&[RefusesStream, ResetsStream, ClosesConnection, Vanishes, NeverResponds])
        }
        _ => *rng.pick(&[
            SendsTooMuch,
            SendsCompressed,
            SendsGarbage,
            SendsNoMessage,
            SendsNoTrailers,
        ]),
    }
}

/// A failed attempt.
struct Failed {
    status: ErrorStatus,
    /// Whether the transport failed, rather than the call.
    is_transport: bool,
}

fn transport(effect: Effect) -> Failed {
    let status = ErrorStatus { effect, ..unknown(UNAVAILABLE, "") };
    Failed { status, is_transport: true }
}

fn responded(status: ErrorStatus) -> Failed {
    Failed { status, is_transport: false }
}

/// The model of the client.
struct Caller {
    has_password: bool,
    needs_token: bool,
    token: Option<String>,
    wait_for_ready: Option<Duration>,
    /// The connection that the next call uses.
    link: Option<usize>,
}

/// The model of one call.
#[derive(Default)]
struct Retries {
    deadline: Option<Duration>,
    /// For a call without a deadline: how long it is retried after its first failure.
    retry_timeout: Option<Duration>,
    first_failure: Option<Duration>,
    first_unsent: Option<Duration>,
    attempts: u32,
    auth_retries: u32,
    /// Consecutive attempts of a read on members that cannot apply.
    stalled: u32,
    is_indeterminate: bool,
}

/// Makes six calls with one client, whose credentials and options are drawn.
pub(super) fn run(members: &mut Members<'_>) -> Check {
    let has_password = members.rng.chance_permille(500);
    let token = (!has_password && members.rng.chance_permille(300)).then(|| "fixed".to_owned());
    let wait_for_ready_ms = *members.rng.pick(&[None, None, Some(25), Some(400)]);
    let wait_for_ready = wait_for_ready_ms.map(Duration::from_millis);

    let client = members.client(|mut options| {
        if has_password {
            options = options.user(USER, PASSWORD);
        }
        if let Some(token) = &token {
            options = options.token(token);
        }
        if let Some(timeout) = wait_for_ready {
            options = options.wait_for_ready_timeout(timeout);
        }
        options = options.keep_alive(LONG_TIME, KEEPALIVE_TIMEOUT);
        options.message_limits(REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX)
    })?;

    let mut caller =
        Caller { has_password, needs_token: has_password, token, wait_for_ready, link: None };

    for _ in 0..6 {
        if !members.keeps_next_step() {
            continue;
        }

        if members.rng.chance_permille(100) && caller.link.take().is_some() {
            client.switch_endpoint();
            members.expect_failover();
        }
        caller.call(members, &client)?;
    }
    Ok(())
}

impl Caller {
    /// Starts a random call, and follows its attempts until it ends.
    fn call(&mut self, members: &mut Members<'_>, client: &Client) -> Check {
        // The timeouts are not round numbers, so that no retry is due exactly at the deadline.
        let timeout_ms = *members.rng.pick(&[None, Some(61), Some(1_234), Some(200_001)]);
        let timeout = timeout_ms.map(Duration::from_millis);
        let client =
            timeout.map_or(client.without_timeout(), |timeout| client.with_timeout(timeout));
        let mut op = operations::draw(&mut members.rng, client);

        members.steps.note(format!("{} is {:?}, timeout {timeout:?}", op.method, op.idempotency));

        // A defragmentation has no deadline. Its timeout only limits the retries.
        let mut retries = Retries::default();
        if op.method == "Maintenance/Defragment" {
            retries.retry_timeout = timeout;
        } else {
            retries.deadline = timeout.map(|timeout| members.now() + timeout);
        }

        // Sometimes the member has closed the idle connection, so the first attempt is not sent.
        let is_too_large = op.request.len() > REQUEST_BYTES_MAX;
        let mut failed = None;
        if !is_too_large
            && let Some(link) = self.link
            && members.rng.chance_permille(150)
        {
            members.close(link);
            members.settle()?;
            failed = Some(transport(Effect::NotSent));
        }

        let future = std::mem::replace(&mut op.call, Box::pin(async { Ok(()) }));
        let task = members.executor.spawn(future);
        if is_too_large {
            let result = members.expect_result(&task, Duration::ZERO)?;
            return check_error(result, Effect::Rejected, &unknown(RESOURCE_EXHAUSTED, ""));
        }

        // Some calls meet the same reaction many times in a row, to reach the limits on retries.
        let mut reaction = draw_reaction(&mut members.rng);
        let repeat_permille = *members.rng.pick(&[0, 0, 0, 0, 0, 800, 990]);
        let mut pace = Pace::default();

        loop {
            pace.check_attempt(members.now())?;
            if failed.is_none() {
                failed = self.attempt(members, &op, &task, &retries, reaction)?;
            }
            let Some(failure) = failed.take() else { return Ok(()) };

            // Once an attempt may have been applied, no error may claim otherwise.
            let status = failure.status;
            let is_retried = self.on_failure(members, &op, &mut retries, &failure);
            let effect =
                |otherwise| if retries.is_indeterminate { Effect::Unknown } else { otherwise };

            if !is_retried {
                let result = members.expect_result(&task, Duration::ZERO)?;
                return check_error(result, effect(status.effect), &status);
            }

            // If the deadline comes before the retry, the error must name the last failure.
            members.run_until(members.now() + RETRY_DELAY_MAX, |_| task.is_done())?;
            if let Some(result) = task.take() {
                require_eq!(Some(members.now()), retries.deadline);

                let last = format!("context deadline exceeded, last: {}", status.text);
                require!(result.as_ref().is_err_and(|error| error.to_string().contains(&last)));

                let expected = unknown(DEADLINE_EXCEEDED, "");
                return check_error(result, effect(Effect::NotSent), &expected);
            }

            require!(retries.deadline.is_none_or(|deadline| members.now() < deadline));
            if !members.rng.chance_permille(repeat_permille) {
                reaction = draw_reaction(&mut members.rng);
            }
        }
    }

    /// Expects an attempt, and reacts to it. Returns `None` if the call has ended.
    fn attempt(
        &mut self,
        members: &mut Members<'_>,
        op: &Operation,
        task: &Task<Result<(), Error>>,
        retries: &Retries,
        reaction: Reaction,
    ) -> Check<Option<Failed>> {
        if self.needs_token
            && let Some(failed) = self.authenticate(members)?
        {
            return Ok(Some(failed));
        }

        let mut call = members.expect_call(op.method, Duration::ZERO)?;
        self.check_request(members, &mut call, op, retries)?;

        let left = retries.time_left(members);
        let has_time = left.is_none_or(|left| left > 2 * LONG_TIME);
        if has_time && !matches!(reaction, Reaction::Vanishes) && members.rng.chance_permille(40) {
            // A member that is slow, but acknowledges pings, keeps the call.
            members.expect_silence(LONG_TIME)?;
        }

        members.steps.note(format!("{reaction:?}"));
        let server = &mut members.links[call.link].server;
        let undecodable = |code| Failed { status: unknown(code, ""), ..transport(Effect::Unknown) };

        let failed = match reaction {
            Reaction::Fails(status) => {
                members.finish(&call, status.code, status.text);
                responded(status)
            }
            Reaction::FailsInProxy(http, status) => {
                server.send_headers(call.stream, http, &[], true);
                responded(status)
            }
            Reaction::RefusesStream => {
                server.reset(call.stream, Reason::RefusedStream);
                transport(Effect::NotSent)
            }
            Reaction::ResetsStream => {
                server.reset(call.stream, *members.rng.pick(&[Reason::Cancel, Reason::NoError]));
                transport(Effect::Unknown)
            }
            Reaction::ClosesConnection => {
                members.close(call.link);
                transport(Effect::Unknown)
            }
            // A retry timeout counts from a failure, whose time is not known for a silent member.
            Reaction::Vanishes if has_time && retries.retry_timeout.is_none() => {
                vanish(members, &call, op, task, retries)?;
                transport(Effect::Unknown)
            }
            Reaction::NeverResponds if left.is_some() => {
                let left = retries.time_left(members).unwrap_or_default();
                let result = members.expect_result(task, left)?;

                self.abandon(members);
                check_error(result, Effect::Unknown, &unknown(DEADLINE_EXCEEDED, ""))?;
                return Ok(None);
            }
            Reaction::SendsTooMuch => {
                members.respond(&mut call, &UnknownField::of_size(RESPONSE_BYTES_MAX + 1));
                undecodable(RESOURCE_EXHAUSTED)
            }
            Reaction::SendsCompressed => {
                members.send_bytes(&mut call, vec![1, 0, 0, 0, 0].into());
                undecodable(INTERNAL)
            }
            Reaction::SendsGarbage if !op.is_relayed => {
                members.send_bytes(&mut call, message::framed(&[0xff]));
                members.finish(&call, 0, "");

                let result = members.expect_result(task, Duration::ZERO)?;
                check_error(result, Effect::Unknown, &unknown(INTERNAL, ""))?;
                return Ok(None);
            }
            Reaction::SendsNoMessage => {
                members.finish(&call, 0, "");
                responded(unknown(INTERNAL, ""))
            }
            Reaction::SendsNoTrailers => {
                members.send(&mut call, &());
                members.links[call.link].server.finish(call.stream, &[]);
                responded(unknown(INTERNAL, ""))
            }
            _ => {
                members.respond(&mut call, &UnknownField::of_size(RESPONSE_BYTES_MAX));
                require_eq!(members.expect_result(task, Duration::ZERO)?, Ok(()));
                return Ok(None);
            }
        };
        Ok(Some(failed))
    }

    /// Expects a request for a token, and sometimes fails it. Such a failure never means that the
    /// call itself was applied.
    fn authenticate(&mut self, members: &mut Members<'_>) -> Check<Option<Failed>> {
        let mut call = members.expect_call("Auth/Authenticate", Duration::ZERO)?;
        self.link = Some(call.link);

        match members.rng.below(30) {
            0 => {
                members.close(call.link);
                return Ok(Some(transport(Effect::NotSent)));
            }
            1 => {
                members.finish(&call, UNAVAILABLE, "etcdserver: request timed out");
                return Ok(Some(transport(Effect::NotSent)));
            }
            2 => {
                let status = unknown(INVALID_ARGUMENT, "etcdserver: authentication failed");

                members.finish(&call, status.code, status.text);
                return Ok(Some(responded(ErrorStatus { effect: Effect::Rejected, ..status })));
            }
            3 => {
                members.finish(&call, UNKNOWN, "etcdserver: too many requests");
                let status = ErrorStatus {
                    effect: Effect::NotSent,
                    known_as: Some(EtcdError::TooManyRequests),
                    ..unknown(UNKNOWN, "")
                };
                return Ok(Some(Failed { status, ..transport(Effect::NotSent) }));
            }
            4..7 => {
                members.finish(
                    &call,
                    FAILED_PRECONDITION,
                    "etcdserver: authentication is not enabled",
                );
                self.token = None;
            }
            _ => self.token = Some(members.issue_token(&mut call)?),
        }

        self.needs_token = false;
        Ok(None)
    }

    /// Checks the connection, the message and the metadata of an attempt.
    fn check_request(
        &mut self,
        members: &mut Members<'_>,
        call: &mut Call,
        op: &Operation,
        retries: &Retries,
    ) -> Check {
        require!(self.link.is_none_or(|link| link == call.link));
        self.link = Some(call.link);

        require!(members.read_bytes(call)?.is_some_and(|bytes| bytes == op.request));
        require!(call.is_request_complete);

        require_eq!(call.header("hasleader"), op.needs_leader.then_some("true"));
        let token = if op.forwards_token { Some(FORWARDED_TOKEN) } else { self.token.as_deref() };
        require_eq!(call.header("token"), token);

        let sent =
            call.header("grpc-timeout").and_then(|text| timeout::parse(text.as_bytes()).ok());

        // The header has at most eight digits.
        let left = retries.time_left(members).map(|left| match left.as_secs() {
            ..100 => left,
            whole_seconds => Duration::from_secs(whole_seconds),
        });
        require_eq!(sent, left);
        Ok(())
    }

    /// Expects the client to give up its connection, and to fail over to the next member.
    fn abandon(&mut self, members: &mut Members<'_>) {
        self.link = None;
        members.expect_failover();
    }

    /// Updates the model for a failed attempt, and returns whether the call must be retried.
    fn on_failure(
        &mut self,
        members: &mut Members<'_>,
        op: &Operation,
        retries: &mut Retries,
        failed: &Failed,
    ) -> bool {
        let status = failed.status;
        let now = members.now();
        let is_learner = status.known_as == Some(EtcdError::NotSupportedForLearner);
        if failed.is_transport || status.code == UNAVAILABLE || is_learner {
            self.abandon(members);
        }

        retries.attempts += 1;
        retries.is_indeterminate |=
            status.effect == Effect::Unknown && op.idempotency != Idempotency::ReadOnly;

        let failing_for = now - *retries.first_failure.get_or_insert(now);
        let has_time = retries.retry_timeout.is_none_or(|timeout| failing_for < timeout);

        // Without a token, the caller is authenticated by its certificate.
        let has_raced = status.known_as == Some(EtcdError::AuthOldRevision) && self.token.is_none();
        if status.is_token_rejection() && !op.forwards_token && (self.has_password || has_raced) {
            self.needs_token = self.has_password;
            retries.auth_retries += 1;
            return has_time && retries.auth_retries < AUTH_RETRIES_MAX;
        }

        let member_count = members.order.len() as u32;
        let is_transient = matches!(status.code, CANCELLED | DEADLINE_EXCEEDED | UNAVAILABLE);
        let is_stalled = status.known_as == Some(EtcdError::NotApplied) && op.method == "KV/Range";
        retries.stalled = if is_stalled { retries.stalled + 1 } else { 0 };

        let is_retried = match status.effect {
            _ if retries.stalled >= STALLED_ROUNDS_MAX * member_count => false,
            Effect::NotSent => {
                let unsent_for = now - *retries.first_unsent.get_or_insert(now);
                self.wait_for_ready.is_none_or(|timeout| unsent_for < timeout)
            }
            _ if is_learner => member_count > 1,
            // A proxy's client that requires a leader is told when no member has one.
            _ if status.known_as == Some(EtcdError::NoLeader)
                && op.is_relayed
                && op.needs_leader =>
            {
                retries.attempts < member_count
            }
            Effect::Rejected => is_transient,
            Effect::Unknown => is_transient && op.idempotency != Idempotency::NonIdempotent,
        };
        is_retried && has_time
    }
}

impl Retries {
    fn time_left(&self, members: &Members<'_>) -> Option<Duration> {
        self.deadline.map(|deadline| deadline - members.now())
    }
}

/// Makes the connection silent, and waits until the client has noticed by an unanswered ping.
fn vanish(
    members: &mut Members<'_>,
    call: &Call,
    op: &Operation,
    task: &Task<Result<(), Error>>,
    retries: &Retries,
) -> Check {
    let start = members.now();
    members.links[call.link].is_silent = true;
    members.expect_ping(call.link, Duration::ZERO, PING_DELAY_MAX)?;

    // A call that may be retried fails over early, but a retry first gets the time to upload. Any
    // other call waits until the connection is closed.
    let upload = Duration::from_secs((op.request.len() / UPLOAD_RATE_MIN) as u64);
    let (earliest, latest) =
        if op.idempotency != Idempotency::NonIdempotent && members.order.len() > 1 {
            let grace = if retries.attempts > 0 { upload } else { Duration::ZERO };
            (start + grace, members.now() + FAILOVER_DELAY_MAX)
        } else {
            let closed_at = members.now() + KEEPALIVE_TIMEOUT + upload;
            (closed_at, closed_at + RETRY_DELAY_MAX)
        };

    members.run_until(latest, |_| task.is_done())?;
    require!(task.is_done() || members.has_request());
    require!(members.now() >= earliest);
    Ok(())
}

/// Checks a call's error, and what it claims about the call's effect. An empty text in `expected`
/// matches any.
fn check_error(result: Result<(), Error>, effect: Effect, expected: &ErrorStatus) -> Check {
    let error = result.err().ok_or("the call has succeeded")?;
    let (claimed, status) = match &error {
        Error::NotSent(status) => (Effect::NotSent, status),
        Error::Refused(status) => (Effect::Rejected, status),
        Error::Unanswered(status) => (Effect::Unknown, status),
        other => return Err(format!("unexpected error: {other}")),
    };

    require_eq!((claimed, status.code as u8), (effect, expected.code));
    require_eq!(error.may_have_happened(), effect == Effect::Unknown);
    require_eq!(error.to_string().contains("may have taken effect"), effect == Effect::Unknown);
    require!(expected.text.is_empty() || status.message == expected.text);
    require_eq!(error.etcd_error(), expected.known_as);
    Ok(())
}

/// A valid response to every method.
#[derive(Clone, PartialEq, prost::Message)]
struct UnknownField {
    #[prost(bytes = "vec", tag = "1000")]
    bytes: Vec<u8>,
}

impl UnknownField {
    fn of_size(bytes: usize) -> UnknownField {
        let overhead = UnknownField { bytes: vec![0] }.encoded_len() - 1;
        UnknownField { bytes: vec![0; bytes - overhead] }
    }
}
