//! Watch coalescing: clients that watch the same keys share one upstream watch.
//!
//! A receiver is one client watch. It tracks the next revision it needs, so it can join any shared
//! watch that has not passed that revision, and move to another later, without losing or
//! duplicating events. A receiver that reads more slowly than the others gets a dedicated watch,
//! which waits for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use norn_node::{Code, Error};
use norn_proto::etcdserverpb::watch_create_request::FilterType;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchRequest, WatchResponse};
use norn_proto::mvccpb::event::EventType;
use prost::Message;

use super::authorization::{may_read, token_headers};
use super::namespace::Namespace;
use super::progress::{Position, Round, common_revision};
use crate::connections::grpc_client::{Call, GrpcClient};
use crate::connections::reply::{Part, Status, framed};
use crate::machine::runtime::sync::{Notify, mpsc};
use crate::machine::runtime::{select, task, time};

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Maximum number of responses queued for one client.
pub const RESPONSES_MAX: usize = 1024;
/// How long a shared watch waits for a receiver with a full queue.
const PATIENCE: Duration = Duration::from_millis(50);
/// Shared watches with fewer receivers than this are merged into others.
const FEW: usize = 5;
/// The watch ID of responses that apply to all watches of a stream.
const ALL: i64 = -1;
/// Delay before reopening a broken watch.
const REOPEN: Duration = Duration::from_millis(100);

/// Identifies a shared watch. Watches can be shared if they have the same keys and the same user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub key: Bytes,
    pub end: Bytes,
    pub token: Bytes,
    /// Whether the watch ends when there is no leader.
    pub needs_leader: bool,
}

impl Subject {
    fn call(&self) -> Call {
        let mut headers = token_headers(&self.token);
        if self.needs_leader {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        Call::of(PATH, &headers)
    }
}

/// The watches of one stream, by their ids.
pub type Receivers = BTreeMap<i64, (Subject, Rc<Receiver>)>;

/// One watch of a client.
pub struct Receiver {
    pub id: i64,
    out: mpsc::Sender<Part>,
    /// Next revision that the client needs. Older events are skipped.
    next: Cell<i64>,
    /// The highest header revision sent to the client. After a reconnect, the new member may be
    /// behind it.
    shown: Cell<i64>,
    is_created: Cell<bool>,
    wants_old_values: bool,
    wants_progress: bool,
    ignores: Vec<i32>,
    /// The round of a progress request that waits for this watch.
    round: RefCell<Option<Rc<Round>>>,
    /// Revision of the last report for such a round.
    reported: Cell<Option<i64>>,
    is_over: Cell<bool>,
}

impl Receiver {
    pub fn new(id: i64, request: &WatchCreateRequest, out: mpsc::Sender<Part>) -> Receiver {
        Receiver {
            id,
            out,
            next: Cell::new(request.start_revision),
            shown: Cell::new(0),
            is_created: Cell::new(false),
            wants_old_values: request.prev_kv,
            wants_progress: request.progress_notify,
            ignores: request.filters.clone(),
            round: RefCell::default(),
            reported: Cell::new(None),
            is_over: Cell::new(false),
        }
    }

    /// Marks this watch as ended, so that no progress request waits for it.
    pub fn end(&self) {
        self.is_over.set(true);
        if let Some(round) = self.round.take() {
            round.count();
        }
    }

    /// Records that the shared watch has sent all events up to `revision`.
    fn report(&self, revision: i64) {
        if self.is_reached(revision)
            && let Some(round) = self.round.take()
        {
            self.reported.set(Some(revision));
            round.count();
        }
    }

    /// Returns `None` if the watch has ended.
    fn position(&self) -> Option<Position> {
        let last = self.next.get().saturating_sub(1);
        let complete = self.reported.get().map(|reported| reported.max(last));
        let passed = last.max(self.shown.get());
        (!self.is_over.get()).then_some(Position { passed, complete })
    }

    /// Whether progress up to `revision` may be reported to the client. The shared watch may be
    /// behind the client, which would get duplicate events if it resumed from there.
    fn is_reached(&self, revision: i64) -> bool {
        revision + 1 >= self.next.get()
    }

    fn is_asked(&self) -> bool {
        self.round.borrow().is_some()
    }

    /// Builds this client's view of a response, or `None` if the response has nothing for it.
    fn part(&self, response: &WatchResponse, namespace: &Namespace) -> Option<Part> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let mut told = WatchResponse {
            header: response.header,
            watch_id: self.id,
            ..WatchResponse::default()
        };
        if response.events.is_empty() {
            // A response without events means that everything up to its revision has been sent.
            let is_told = self.wants_progress
                && response.watch_id != ALL
                && self.is_reached(revision)
                && revision >= self.shown.get();
            return is_told.then(|| self.show(told));
        }
        let is_wanted = |event: &&norn_proto::mvccpb::Event| {
            let ignored = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            revision >= self.next.get() && !self.ignores.contains(&(ignored as i32))
        };
        for event in response.events.iter().filter(is_wanted) {
            let mut event = event.clone();
            if !self.wants_old_values {
                event.prev_kv = None;
            }
            namespace.remove_pairs(event.kv.iter_mut().chain(&mut event.prev_kv));
            told.events.push(event);
        }
        (!told.events.is_empty()).then(|| self.show(told))
    }

    /// Encodes a response, keeping the header revision monotonic.
    fn show(&self, mut told: WatchResponse) -> Part {
        let header = told.header.get_or_insert_default();
        header.revision = header.revision.max(self.shown.get());
        self.shown.set(header.revision);
        Part::Message(framed(&told.encode_to_vec()))
    }

    /// Builds the watch's `created` response. Without a start revision, the client gets the events
    /// after the header's revision.
    fn created(&self, header: pb::ResponseHeader) -> Part {
        self.is_created.set(true);
        let header = Some(header);
        let told =
            WatchResponse { header, watch_id: self.id, created: true, ..WatchResponse::default() };
        self.show(told)
    }
}

/// One upstream watch and its receivers.
struct Shared {
    /// The lowest revision that the next event can have, or 0 if the watch has not started.
    next: Cell<i64>,
    receivers: RefCell<Vec<Rc<Receiver>>>,
    /// Whether the watch serves a single slow receiver and waits for it.
    is_patient: Cell<bool>,
    unwanted: Notify,
    /// Notified when a receiver requests progress.
    asked: Notify,
}

impl Shared {
    /// Advances to a compacted revision and removes the receivers that need older events. The
    /// others joined at a later revision and have lost nothing.
    fn skip_to(&self, compacted: i64) -> Vec<Rc<Receiver>> {
        self.next.set(compacted);
        let mut receivers = self.receivers.borrow_mut();
        receivers.extract_if(.., |receiver| receiver.next.get() < compacted).collect()
    }

    fn ask_for_progress(&self) {
        if self.receivers.borrow().iter().any(|receiver| receiver.is_asked()) {
            self.asked.notify_one();
        }
    }
}

/// How an upstream watch ended.
enum End {
    /// The member cancelled it.
    Canceled(WatchResponse),
    Failed(Status),
    /// Its receivers have moved to another watch.
    Merged,
}

pub struct SharedWatches {
    upstream: Rc<GrpcClient>,
    namespace: Namespace,
    shared: RefCell<BTreeMap<Subject, Vec<Rc<Shared>>>>,
    /// Newest revision that any client has seen.
    newest: Cell<i64>,
    /// Number of events that the cluster did not have to send again.
    pub events_saved: Cell<u64>,
}

impl SharedWatches {
    pub fn new(upstream: Rc<GrpcClient>, namespace: Namespace) -> SharedWatches {
        SharedWatches {
            upstream,
            namespace,
            shared: RefCell::default(),
            newest: Cell::new(0),
            events_saved: Cell::new(0),
        }
    }

    /// Records that a client has seen this revision. New watches must start after it.
    pub fn told(&self, revision: i64) {
        self.newest.set(self.newest.get().max(revision));
    }

    /// Number of receivers that did not need a watch of their own.
    pub fn watches_saved(&self) -> usize {
        let shared = self.shared.borrow();
        shared
            .values()
            .flatten()
            .map(|shared| shared.receivers.borrow().len().saturating_sub(1))
            .sum()
    }

    /// Starts a client's watch at revision `start`, or at the current revision if it is 0.
    ///
    /// It joins a shared watch only if a member has just authorized it. Otherwise it gets a watch of
    /// its own, which the member accepts or refuses.
    pub async fn join(self: &Rc<Self>, subject: &Subject, receiver: &Rc<Receiver>, start: i64) {
        let Subject { key, end, token, .. } = subject;
        let may_join = self.joinable(subject, start).is_some()
            && may_read(&self.upstream, token, key, end).await;
        // Reserve capacity for the first response now, so that nothing below awaits and no event
        // can slip in between.
        let Ok(room) = receiver.out.reserve().await else { return };
        // The shared watch may have advanced or ended meanwhile.
        let Some(shared) = self.joinable(subject, start).filter(|_| may_join) else {
            drop(room);
            return self.begin(subject, Rc::clone(receiver), start, false);
        };
        let newest = self.newest.get();
        if start == 0 {
            receiver.next.set(newest + 1);
        }
        room.send(receiver.created(pb::ResponseHeader { revision: newest, ..Default::default() }));
        shared.receivers.borrow_mut().push(Rc::clone(receiver));
    }

    /// A shared watch that has not passed the revision `start`.
    fn joinable(&self, subject: &Subject, start: i64) -> Option<Rc<Shared>> {
        // A watch from the current revision must not join one that starts in the future.
        let latest = if start == 0 { self.newest.get() + 1 } else { start };
        let fits = |shared: &&Rc<Shared>| {
            let next = shared.next.get();
            !shared.is_patient.get() && next != 0 && next <= latest
        };
        self.shared.borrow().get(subject)?.iter().find(fits).cloned()
    }

    fn begin(
        self: &Rc<Self>,
        subject: &Subject,
        receiver: Rc<Receiver>,
        start: i64,
        is_patient: bool,
    ) {
        let shared = Rc::new(Shared {
            next: Cell::new(0),
            receivers: RefCell::new(vec![receiver]),
            is_patient: Cell::new(is_patient),
            unwanted: Notify::new(),
            asked: Notify::new(),
        });
        self.shared.borrow_mut().entry(subject.clone()).or_default().push(Rc::clone(&shared));
        task::spawn_local(Rc::clone(self).follow(subject.clone(), shared, start));
    }

    /// Starts a round of a progress request. It ends when the client's watches have all events up
    /// to now.
    pub fn ask(&self, receivers: &Receivers, number: u32) -> Rc<Round> {
        let open = || receivers.values().filter(|(_, receiver)| !receiver.is_over.get());
        let round = Rc::new(Round::new(number, open().count()));
        for (_, receiver) in open() {
            receiver.round.replace(Some(Rc::clone(&round)));
        }
        for (subject, _) in open() {
            let all = self.shared.borrow().get(subject).cloned().unwrap_or_default();
            all.iter().for_each(|shared| shared.ask_for_progress());
        }
        round
    }

    /// The response to a progress request, if one revision suits all of a client's watches. It must
    /// be sent immediately, before any further event.
    pub fn progress(&self, receivers: &Receivers) -> Option<Part> {
        let positions = receivers.values().filter_map(|(_, receiver)| receiver.position());
        let revision = common_revision(positions, self.newest.get())?;
        for (_, receiver) in receivers.values() {
            receiver.shown.set(revision);
        }
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        let told = WatchResponse { header, watch_id: ALL, ..WatchResponse::default() };
        Some(Part::Message(framed(&told.encode_to_vec())))
    }

    /// Removes a receiver that its client has cancelled.
    pub fn leave(&self, subject: &Subject, receiver: &Rc<Receiver>) {
        let all = self.shared.borrow().get(subject).cloned().unwrap_or_default();
        for shared in all {
            let mut receivers = shared.receivers.borrow_mut();
            receivers.retain(|other| !Rc::ptr_eq(other, receiver));
            if receivers.is_empty() {
                // The task ends later. A receiver that joined in the meantime would never get an
                // event.
                self.remove(subject, &shared);
                shared.unwanted.notify_one();
            }
        }
    }

    fn remove(&self, subject: &Subject, shared: &Rc<Shared>) {
        let mut all = self.shared.borrow_mut();
        if let Some(others) = all.get_mut(subject) {
            others.retain(|other| !Rc::ptr_eq(other, shared));
            if others.is_empty() {
                all.remove(subject);
            }
        }
    }

    /// Keeps an upstream watch open for as long as it has receivers.
    async fn follow(self: Rc<Self>, subject: Subject, shared: Rc<Shared>, start: i64) {
        loop {
            let from = match shared.next.get() {
                0 => start,
                next => next,
            };
            let end = select! {
                end = self.watch(&subject, &shared, from) => end,
                () = shared.unwanted.notified() => break,
            };
            let receivers = match &end {
                End::Merged => break,
                End::Failed(status)
                    if status.code == Code::Unavailable as u8
                        && status.message != Error::NoLeader.to_string() =>
                {
                    time::sleep(REOPEN).await;
                    if shared.receivers.borrow().is_empty() {
                        break;
                    }
                    continue;
                }
                End::Canceled(response) if response.compact_revision > from.max(0) => {
                    shared.skip_to(response.compact_revision)
                }
                _ => std::mem::take(&mut *shared.receivers.borrow_mut()),
            };
            for receiver in receivers {
                let part = match &end {
                    End::Failed(status) => Part::End(status.clone()),
                    End::Canceled(response) => {
                        let created = response.created && !receiver.is_created.get();
                        let told =
                            WatchResponse { watch_id: receiver.id, created, ..response.clone() };
                        Part::Message(framed(&told.encode_to_vec()))
                    }
                    End::Merged => continue,
                };
                // Use a separate task, because the client may be slow to read. Progress responses
                // must follow the cancellation, because events before it may be missing.
                task::spawn_local(async move {
                    drop(receiver.out.send(part).await);
                    receiver.end();
                });
            }
            if shared.receivers.borrow().is_empty() {
                break;
            }
        }
        self.remove(&subject, &shared);
    }

    async fn watch(self: &Rc<Self>, subject: &Subject, shared: &Rc<Shared>, from: i64) -> End {
        let request = WatchCreateRequest {
            key: subject.key.clone(),
            range_end: subject.end.clone(),
            start_revision: from,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let mut exchange = match self.upstream.open(&subject.call()) {
            Ok(exchange) => exchange,
            Err(status) => return End::Failed(status),
        };
        exchange.say(&request.encode_to_vec(), false);
        loop {
            let answer = select! {
                answer = exchange.next() => answer,
                () = shared.asked.notified() => {
                    let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    let request = WatchRequest { request_union: Some(request) };
                    exchange.say(&request.encode_to_vec(), false);
                    continue;
                }
            };
            let message = match answer {
                Ok(Some(message)) => message,
                Ok(None) => {
                    return End::Failed(Status::new(
                        Code::Unavailable,
                        "the member ended the watch",
                    ));
                }
                Err(status) => return End::Failed(status),
            };
            let response = match WatchResponse::decode(message) {
                Ok(response) => response,
                Err(error) => return End::Failed(Status::new(Code::Internal, error.to_string())),
            };
            if response.canceled {
                return End::Canceled(response);
            }
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            if response.created {
                if shared.next.get() == 0 {
                    shared.next.set(if from == 0 { revision + 1 } else { from });
                }
                self.told(revision);
                self.begun(shared, response.header.unwrap_or_default()).await;
                shared.ask_for_progress();
                continue;
            }
            // Advance `next` before sending the events, so that a receiver that joins meanwhile
            // does not expect them.
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let next = last.map_or(revision, |kv| kv.mod_revision) + 1;
            shared.next.set(next.max(shared.next.get()));
            self.told(next - 1);
            self.tell(subject, shared, &response).await;
            if self.merge(subject, shared) {
                return End::Merged;
            }
        }
    }

    async fn begun(&self, shared: &Shared, header: pb::ResponseHeader) {
        let receivers = shared.receivers.borrow().clone();
        for receiver in receivers.iter().filter(|receiver| !receiver.is_created.get()) {
            if receiver.next.get() == 0 {
                receiver.next.set(shared.next.get());
            }
            // A send error means that the client is gone, which the task reading its requests will
            // notice.
            let _ = receiver.out.send(receiver.created(header)).await;
        }
    }

    async fn tell(
        self: &Rc<Self>,
        subject: &Subject,
        shared: &Rc<Shared>,
        response: &WatchResponse,
    ) {
        let receivers = shared.receivers.borrow().clone();
        let saved = response.events.len() * receivers.len().saturating_sub(1);
        self.events_saved.set(self.events_saved.get() + saved as u64);
        for receiver in &receivers {
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let told_up_to = last.map_or(0, |kv| kv.mod_revision);
            if response.events.is_empty()
                && let Some(header) = response.header
            {
                receiver.report(header.revision);
            }
            let Some(part) = receiver.part(response, &self.namespace) else {
                receiver.next.set(receiver.next.get().max(told_up_to + 1));
                continue;
            };
            let sent = receiver.out.send(part);
            if receivers.len() == 1 {
                let _ = sent.await;
            } else if time::timeout(PATIENCE, sent).await.is_err() {
                self.leave(subject, receiver);
                self.begin(subject, Rc::clone(receiver), receiver.next.get(), true);
                continue;
            }
            receiver.next.set(receiver.next.get().max(told_up_to + 1));
        }
    }

    /// Moves the receivers of a small watch to another one that is not ahead of it.
    fn merge(&self, subject: &Subject, shared: &Rc<Shared>) -> bool {
        let mut own = shared.receivers.borrow_mut();
        if own.len() >= FEW {
            return false;
        }
        if shared.is_patient.get() {
            let reads_again = |receiver: &Rc<Receiver>| receiver.out.capacity() > RESPONSES_MAX / 2;
            if !own.iter().all(reads_again) {
                return false;
            }
            shared.is_patient.set(false);
        }
        let all = self.shared.borrow();
        let others = all.get(subject).into_iter().flatten();
        let other = others.filter(|other| !Rc::ptr_eq(other, shared)).find(|other| {
            let next = other.next.get();
            !other.is_patient.get() && next != 0 && next <= shared.next.get()
        });
        let Some(other) = other else { return false };
        other.receivers.borrow_mut().append(&mut own);
        other.ask_for_progress();
        true
    }
}
