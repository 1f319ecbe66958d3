//! A watch whose streams break at any point. Its consumer must get every event once, in order.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use norn_client::{Client, Error, EtcdError, ResumedWatch};
use norn_harness::rng::mix;
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::watch_request::RequestUnion;

use super::executor::Task;
use super::failures::{DENIED, EXPIRED_TOKEN, NO_LEADER, UNAVAILABLE};
use super::members::{Call, Members, PASSWORD, USER, header};
use super::pace::{Pace, RETRY_DELAY_MAX};
use crate::components::protocols::Check;

/// The store's revision when the watch is created.
const FIRST_REVISION: i64 = 10;

/// What the consumer receives: the header's revision, and those of the events.
type Delivery = (i64, Vec<i64>);

/// Which of the client's watch APIs the episode uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Consumer {
    Typed,
    Raw,
    RawWithProgress,
    RawWithLeader,
}

/// The model of a watch.
struct Watcher {
    consumer: Consumer,
    has_password: bool,
    token: Option<String>,
    received: Rc<RefCell<Vec<Delivery>>>,
    /// The `start_revision` that the next stream must have.
    resume_at: i64,
    /// The last revision whose events were delivered, and the highest header revision.
    delivered: i64,
    header_revision: i64,
    /// The highest header revision and the last event's revision that the client has been sent.
    highest_sent: i64,
    last_event: Option<i64>,
    pace: Pace,
}

/// The store's history: each revision has up to three events of the watched key range.
fn events(revision: i64) -> impl Iterator<Item = mvccpb::Event> {
    let kv = mvccpb::KeyValue { mod_revision: revision, ..Default::default() };
    let event = mvccpb::Event { kv: Some(kv), ..Default::default() };
    std::iter::repeat_n(event, (mix(revision as u64) % 4) as usize)
}

fn revisions(events: &[mvccpb::Event]) -> Vec<i64> {
    events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision).collect()
}

pub(super) fn created(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { header: header(revision), created: true, ..Default::default() }
}

fn canceled(text: &str) -> pb::WatchResponse {
    let cancel_reason = format!("rpc error: code = Unknown desc = {text}");
    pb::WatchResponse { canceled: true, cancel_reason, ..Default::default() }
}

/// Sends the events of one response. Some of the first ones go ahead in fragments of their own.
fn send_in_fragments(
    members: &mut Members<'_>,
    call: &mut Call,
    revision: i64,
    mut batch: Vec<mvccpb::Event>,
) {
    let response = |events, fragment| pb::WatchResponse {
        header: header(revision),
        events,
        fragment,
        ..Default::default()
    };
    while batch.len() > 1 && members.rng.chance_permille(400) {
        let first = batch.remove(0);
        members.send(call, &response(vec![first], true));
    }
    members.send(call, &response(batch, false));
}

/// Reads the request that creates a watch. The client must keep its side of the stream open.
pub(super) fn read_creation(
    members: &mut Members<'_>,
    call: &mut Call,
) -> Check<pb::WatchCreateRequest> {
    match members.read::<pb::WatchRequest>(call)?.request_union {
        Some(RequestUnion::CreateRequest(request)) if !call.is_request_complete => Ok(request),
        other => Err(format!("a watch begins with {other:?}")),
    }
}

/// Appends everything that a watch delivers to `received`. Returns the error that ends the watch,
/// or `None` if it ends without one or continues after one.
async fn consume(
    client: Client,
    consumer: Consumer,
    start: i64,
    received: Rc<RefCell<Vec<Delivery>>>,
) -> Option<Error> {
    match consumer {
        Consumer::Typed => consume_typed(&client, start, &received).await,
        _ => consume_raw(&client, consumer, start, &received).await,
    }
}

async fn consume_typed(
    client: &Client,
    start: i64,
    received: &RefCell<Vec<Delivery>>,
) -> Option<Error> {
    let mut watch = match client.watch("k").start_revision(start).await {
        Ok(watch) => watch,
        Err(error) => return Some(error),
    };

    loop {
        match watch.next().await? {
            Ok(changes) => {
                let revisions = changes.events.iter().map(|event| event.kv.mod_revision);
                received.borrow_mut().push((changes.revision, revisions.collect()));
            }
            Err(error) => return watch.next().await.is_none().then_some(error),
        }
    }
}

async fn consume_raw(
    client: &Client,
    consumer: Consumer,
    start: i64,
    received: &RefCell<Vec<Delivery>>,
) -> Option<Error> {
    let request = pb::WatchCreateRequest {
        key: "k".into(),
        start_revision: start,
        progress_notify: consumer == Consumer::RawWithProgress,
        ..Default::default()
    };
    let opened = match consumer {
        Consumer::RawWithLeader => ResumedWatch::open_with_leader(client, request).await,
        _ => ResumedWatch::open(client, request).await,
    };
    let mut watch = match opened {
        Ok(watch) => watch,
        Err(error) => return Some(error),
    };

    loop {
        match watch.next().await? {
            Ok(response) => {
                let delivery = (response.header?.revision, revisions(&response.events));
                received.borrow_mut().push(delivery);
            }
            Err(error) => return watch.next().await.is_none().then_some(error),
        }
    }
}

/// Runs a watch through up to eleven broken streams, and then ends it with a permanent error.
pub(super) fn run(members: &mut Members<'_>) -> Check {
    use Consumer::{Raw, RawWithLeader, RawWithProgress, Typed};
    let consumer = *members.rng.pick(&[Typed, Raw, RawWithProgress, RawWithLeader]);
    let has_password = members.rng.chance_permille(500);
    let start = *members.rng.pick(&[0, 5]);
    members.steps.note(format!("{consumer:?} watch from {start}, password: {has_password}"));

    let client = members
        .client(|options| if has_password { options.user(USER, PASSWORD) } else { options })?;
    let mut watcher = Watcher {
        consumer,
        has_password,
        token: None,
        received: Rc::default(),
        resume_at: start,
        delivered: if start == 0 { FIRST_REVISION } else { start - 1 },
        header_revision: 0,
        highest_sent: FIRST_REVISION,
        last_event: None,
        pace: Pace::default(),
    };
    let task = members.executor.spawn(consume(client, consumer, start, watcher.received.clone()));

    for _ in 0..members.rng.below(12) {
        if !members.keeps_next_step() {
            continue;
        }

        let mut call = watcher.accept(members)?;
        let next = watcher.stream_events(members, &mut call)?;
        watcher.break_stream(members, call, next)?;
    }
    watcher.end(members, &task)
}

impl Watcher {
    /// Demands a new stream, with a new token if there is none.
    fn expect_stream(&mut self, members: &mut Members<'_>) -> Check<Call> {
        if self.has_password && self.token.is_none() {
            let mut call = members.expect_call("Auth/Authenticate", RETRY_DELAY_MAX)?;
            self.token = Some(members.issue_token(&mut call)?);
        }

        let mut call = members.expect_call("Watch/Watch", RETRY_DELAY_MAX)?;
        self.pace.check_attempt(members.now())?;

        let request = read_creation(members, &mut call)?;
        require_eq!((request.start_revision, request.progress_notify), (self.resume_at, true));
        require_eq!(call.header("token"), self.token.as_deref());
        Ok(call)
    }

    /// Demands a new stream, and confirms its watch. Sometimes it first rejects the token.
    fn accept(&mut self, members: &mut Members<'_>) -> Check<Call> {
        let mut call = self.expect_stream(members)?;
        if self.resume_at == 0 && self.has_password && members.rng.chance_permille(500) {
            // etcd 3.4 reports an expired token as a missing permission.
            let text = members.rng.pick(&[EXPIRED_TOKEN, DENIED]).text;
            members.send(&mut call, &pb::WatchResponse { created: true, ..canceled(text) });
            self.token = None;
            call = self.expect_stream(members)?;
        }

        members.send(&mut call, &created(FIRST_REVISION));
        if self.resume_at == 0 {
            self.resume_at = FIRST_REVISION + 1;
        }
        self.confirm_history(members)?;
        Ok(call)
    }

    /// Demands the reads by which the client tells a lagging member from a restored cluster.
    fn confirm_history(&self, members: &mut Members<'_>) -> Check {
        let mut response =
            pb::RangeResponse { header: header(self.highest_sent), ..Default::default() };
        if self.highest_sent > FIRST_REVISION {
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;
            require_eq!((request.revision, request.serializable), (0, false));
        }

        if let Some(revision) = self.last_event {
            response.kvs.extend(events(revision).filter_map(|event| event.kv).take(1));
            let request: pb::RangeRequest = members.serve("KV/Range", &response)?;
            require_eq!(request.revision, revision);
        }
        Ok(())
    }

    /// Sends events and progress notifications. Returns the next revision.
    fn stream_events(&mut self, members: &mut Members<'_>, call: &mut Call) -> Check<i64> {
        // Some members repeat revisions, and some lag behind the previous one.
        let mut next = self.resume_at - *members.rng.pick(&[0, 0, 2]);
        for _ in 0..members.rng.below(5) {
            let end = next + members.rng.below(3) as i64;
            let batch: Vec<_> = (next..end).flat_map(events).collect();
            // The header of a response with events may be ahead of them.
            let lead = if batch.is_empty() { 0 } else { members.rng.below(9) as i64 };
            let revision = end - 1 + lead;
            let event_revisions = revisions(&batch);
            members.steps.note(format!("events {event_revisions:?} at revision {revision}"));

            send_in_fragments(members, call, revision, batch);
            members.settle()?;

            let expected: Vec<_> =
                self.expect_delivery(revision, event_revisions).into_iter().collect();
            require_eq!(self.received.take(), expected);
            next = end;
        }
        Ok(next)
    }

    /// Updates the model for a response, and returns what the consumer must receive for it.
    fn expect_delivery(&mut self, revision: i64, mut events: Vec<i64>) -> Option<Delivery> {
        self.highest_sent = self.highest_sent.max(revision);
        self.last_event = events.last().copied().or(self.last_event);

        // A response without events is a progress notification.
        if events.is_empty() {
            self.resume_at = self.resume_at.max(revision);
            let is_delivered = revision >= self.header_revision;
            self.header_revision = self.header_revision.max(revision);
            return (is_delivered && self.consumer == Consumer::RawWithProgress)
                .then_some((revision, events));
        }

        // The client drops events that it has delivered before.
        events.retain(|event| *event > self.delivered);
        self.delivered = *events.last()?;
        self.resume_at = self.delivered + 1;
        self.header_revision = self.header_revision.max(revision);
        Some((revision, events))
    }

    /// Ends a stream in a way that the client must recover from.
    fn break_stream(&mut self, members: &mut Members<'_>, mut call: Call, next: i64) -> Check {
        // The consumer must never see a response whose last fragment is missing.
        if members.rng.chance_permille(300) {
            let events = events(next).collect();
            let fragment = pb::WatchResponse { events, fragment: true, ..Default::default() };
            members.send(&mut call, &fragment);
        }

        // Most streams end at once, so that the client has to pause between them.
        let age_secs = *members.rng.pick(&[0, 0, 0, 0, 2]);
        members.expect_silence(Duration::from_secs(age_secs))?;

        match members.rng.below(4) {
            0 if self.has_password => {
                members.send(&mut call, &canceled(EXPIRED_TOKEN.text));
                self.token = None;
                return Ok(());
            }
            1 => members.close(call.link),
            2 => members.finish(&call, 0, ""),
            _ => members.finish(&call, UNAVAILABLE, "etcdserver: server stopped"),
        }

        members.expect_failover();
        Ok(())
    }

    /// Ends the watch with an error that a new stream cannot fix.
    fn end(&mut self, members: &mut Members<'_>, task: &Task<Option<Error>>) -> Check {
        let mut call = self.accept(members)?;
        let compacted = pb::WatchResponse { compact_revision: 99, ..canceled("") };

        let expected = match members.rng.below(4) {
            _ if self.consumer == Consumer::RawWithLeader => {
                for _ in 1..members.order.len() {
                    members.finish(&call, NO_LEADER.code, NO_LEADER.text);
                    members.expect_failover();
                    call = self.expect_stream(members)?;
                }
                members.finish(&call, NO_LEADER.code, NO_LEADER.text);
                EtcdError::NoLeader
            }
            0 if !self.has_password => {
                members.send(&mut call, &canceled(EXPIRED_TOKEN.text));
                EtcdError::InvalidAuthToken
            }
            1 => {
                members.send(&mut call, &canceled(DENIED.text));
                EtcdError::PermissionDenied
            }
            _ => {
                members.send(&mut call, &compacted);
                EtcdError::Compacted
            }
        };

        let error = members.expect_result(task, Duration::ZERO)?.ok_or("no final error")?;
        require_eq!((error.etcd_error(), self.received.take()), (Some(expected), Vec::new()));
        require!(expected != EtcdError::Compacted || error == Error::Compacted { revision: 99 });
        Ok(())
    }
}
