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
use super::progress::{ProgressRound, ResumeBounds, common_revision};
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::reply::{BodyPart, Status, framed};
use crate::machine::runtime::sync::{Notify, mpsc};
use crate::machine::runtime::{select, task, time};

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Maximum number of responses queued for one client.
pub const RESPONSES_MAX: usize = 1024;
/// How long a shared watch waits for a receiver with a full queue.
const SLOW_RECEIVER_TIMEOUT: Duration = Duration::from_millis(50);
/// Shared watches with fewer receivers than this are merged into others.
const MERGE_THRESHOLD: usize = 5;
/// The watch ID of responses that apply to all watches of a stream.
const ALL_WATCHES_ID: i64 = -1;
/// Delay before reopening a broken watch.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

/// Identifies a shared watch. Watches can be shared if they have the same keys and the same user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchKey {
    pub key: Bytes,
    pub end: Bytes,
    pub token: Bytes,
    /// Whether the watch ends when there is no leader.
    pub needs_leader: bool,
}

impl WatchKey {
    fn upstream_call(&self) -> UpstreamCall {
        let mut headers = token_headers(&self.token);
        if self.needs_leader {
            headers.insert("hasleader", HeaderValue::from_static("true"));
        }
        UpstreamCall::for_client(PATH, &headers)
    }
}

/// The watches of one stream, by their ids.
pub type WatchReceivers = BTreeMap<i64, (WatchKey, Rc<WatchReceiver>)>;

/// One watch of a client.
pub struct WatchReceiver {
    pub id: i64,
    out: mpsc::Sender<BodyPart>,
    /// Next revision that the client needs. Older events are skipped.
    next: Cell<i64>,
    /// The highest header revision sent to the client. After a reconnect, the new member may be
    /// behind it.
    last_header_revision: Cell<i64>,
    is_created: Cell<bool>,
    wants_prev_kv: bool,
    wants_progress: bool,
    filters: Vec<i32>,
    /// The round of a progress request that waits for this watch.
    round: RefCell<Option<Rc<ProgressRound>>>,
    /// Revision of the last report for such a round.
    reported: Cell<Option<i64>>,
    is_ended: Cell<bool>,
}

impl WatchReceiver {
    pub fn new(
        id: i64,
        request: &WatchCreateRequest,
        out: mpsc::Sender<BodyPart>,
    ) -> WatchReceiver {
        WatchReceiver {
            id,
            out,
            next: Cell::new(request.start_revision),
            last_header_revision: Cell::new(0),
            is_created: Cell::new(false),
            wants_prev_kv: request.prev_kv,
            wants_progress: request.progress_notify,
            filters: request.filters.clone(),
            round: RefCell::default(),
            reported: Cell::new(None),
            is_ended: Cell::new(false),
        }
    }

    /// Marks this watch as ended, so that no progress request waits for it.
    pub fn end(&self) {
        self.is_ended.set(true);
        if let Some(round) = self.round.take() {
            round.count_down();
        }
    }

    /// Records that the shared watch has sent all events up to `revision`.
    fn report_progress(&self, revision: i64) {
        if self.may_report_progress(revision)
            && let Some(round) = self.round.take()
        {
            self.reported.set(Some(revision));
            round.count_down();
        }
    }

    /// Returns `None` if the watch has ended.
    fn resume_bounds(&self) -> Option<ResumeBounds> {
        let last = self.next.get().saturating_sub(1);
        let complete = self.reported.get().map(|reported| reported.max(last));
        let passed = last.max(self.last_header_revision.get());
        (!self.is_ended.get()).then_some(ResumeBounds { passed, complete })
    }

    /// Whether progress up to `revision` may be reported to the client. The shared watch may be
    /// behind the client, which would get duplicate events if it resumed from there.
    fn may_report_progress(&self, revision: i64) -> bool {
        revision + 1 >= self.next.get()
    }

    fn awaits_progress(&self) -> bool {
        self.round.borrow().is_some()
    }

    /// Builds this client's view of a response, or `None` if the response has nothing for it.
    fn filter_response(&self, response: &WatchResponse, namespace: &Namespace) -> Option<BodyPart> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let mut outgoing = WatchResponse {
            header: response.header,
            watch_id: self.id,
            ..WatchResponse::default()
        };
        if response.events.is_empty() {
            // A response without events means that everything up to its revision has been sent.
            let should_send = self.wants_progress
                && response.watch_id != ALL_WATCHES_ID
                && self.may_report_progress(revision)
                && revision >= self.last_header_revision.get();
            return should_send.then(|| self.encode(outgoing));
        }
        let is_wanted = |event: &&norn_proto::mvccpb::Event| {
            let ignored = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            revision >= self.next.get() && !self.filters.contains(&(ignored as i32))
        };
        for event in response.events.iter().filter(is_wanted) {
            let mut event = event.clone();
            if !self.wants_prev_kv {
                event.prev_kv = None;
            }
            namespace.strip_kvs(event.kv.iter_mut().chain(&mut event.prev_kv));
            outgoing.events.push(event);
        }
        (!outgoing.events.is_empty()).then(|| self.encode(outgoing))
    }

    /// Encodes a response, keeping the header revision monotonic.
    fn encode(&self, mut outgoing: WatchResponse) -> BodyPart {
        let header = outgoing.header.get_or_insert_default();
        header.revision = header.revision.max(self.last_header_revision.get());
        self.last_header_revision.set(header.revision);
        BodyPart::Message(framed(&outgoing.encode_to_vec()))
    }

    /// Builds the watch's `created` response. Without a start revision, the client gets the events
    /// after the header's revision.
    fn created_response(&self, header: pb::ResponseHeader) -> BodyPart {
        self.is_created.set(true);
        let header = Some(header);
        let outgoing =
            WatchResponse { header, watch_id: self.id, created: true, ..WatchResponse::default() };
        self.encode(outgoing)
    }
}

/// One upstream watch and its receivers.
struct UpstreamWatch {
    /// The lowest revision that the next event can have, or 0 if the watch has not started.
    next: Cell<i64>,
    receivers: RefCell<Vec<Rc<WatchReceiver>>>,
    /// Whether the watch serves a single slow receiver and waits for it.
    is_dedicated: Cell<bool>,
    abandoned: Notify,
    /// Notified when a receiver requests progress.
    progress_requested: Notify,
}

impl UpstreamWatch {
    /// Advances to a compacted revision and removes the receivers that need older events. The
    /// others joined at a later revision and have lost nothing.
    fn skip_to(&self, compacted: i64) -> Vec<Rc<WatchReceiver>> {
        self.next.set(compacted);
        let mut receivers = self.receivers.borrow_mut();
        receivers.extract_if(.., |receiver| receiver.next.get() < compacted).collect()
    }

    fn request_progress(&self) {
        if self.receivers.borrow().iter().any(|receiver| receiver.awaits_progress()) {
            self.progress_requested.notify_one();
        }
    }
}

/// How an upstream watch ended.
enum WatchEnd {
    /// The member cancelled it.
    Canceled(WatchResponse),
    Failed(Status),
    /// Its receivers have moved to another watch.
    Merged,
}

pub struct SharedWatches {
    upstream: Rc<GrpcClient>,
    namespace: Namespace,
    shared: RefCell<BTreeMap<WatchKey, Vec<Rc<UpstreamWatch>>>>,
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
    pub fn observe_revision(&self, revision: i64) {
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
    /// It joins a shared watch only if a member has just authorized it. Otherwise it gets a watch
    /// of its own, which the member accepts or refuses.
    pub async fn join(
        self: &Rc<Self>,
        watch_key: &WatchKey,
        receiver: &Rc<WatchReceiver>,
        start: i64,
    ) {
        let WatchKey { key, end, token, .. } = watch_key;
        let may_join = self.joinable(watch_key, start).is_some()
            && may_read(&self.upstream, token, key, end).await;
        // Reserve capacity for the first response now, so that nothing below awaits and no event
        // can slip in between.
        let Ok(permit) = receiver.out.reserve().await else { return };
        // The shared watch may have advanced or ended meanwhile.
        let Some(shared) = self.joinable(watch_key, start).filter(|_| may_join) else {
            drop(permit);
            return self.spawn_upstream(watch_key, Rc::clone(receiver), start, false);
        };
        let newest = self.newest.get();
        if start == 0 {
            receiver.next.set(newest + 1);
        }
        permit.send(
            receiver
                .created_response(pb::ResponseHeader { revision: newest, ..Default::default() }),
        );
        shared.receivers.borrow_mut().push(Rc::clone(receiver));
    }

    /// A shared watch that has not passed the revision `start`.
    fn joinable(&self, watch_key: &WatchKey, start: i64) -> Option<Rc<UpstreamWatch>> {
        // A watch from the current revision must not join one that starts in the future.
        let latest = if start == 0 { self.newest.get() + 1 } else { start };
        let fits = |shared: &&Rc<UpstreamWatch>| {
            let next = shared.next.get();
            !shared.is_dedicated.get() && next != 0 && next <= latest
        };
        self.shared.borrow().get(watch_key)?.iter().find(fits).cloned()
    }

    fn spawn_upstream(
        self: &Rc<Self>,
        watch_key: &WatchKey,
        receiver: Rc<WatchReceiver>,
        start: i64,
        is_dedicated: bool,
    ) {
        let shared = Rc::new(UpstreamWatch {
            next: Cell::new(0),
            receivers: RefCell::new(vec![receiver]),
            is_dedicated: Cell::new(is_dedicated),
            abandoned: Notify::new(),
            progress_requested: Notify::new(),
        });
        self.shared.borrow_mut().entry(watch_key.clone()).or_default().push(Rc::clone(&shared));
        task::spawn_local(Rc::clone(self).run_upstream(watch_key.clone(), shared, start));
    }

    /// Starts a round of a progress request. It ends when the client's watches have all events up
    /// to now.
    pub fn start_progress_round(
        &self,
        receivers: &WatchReceivers,
        number: u32,
    ) -> Rc<ProgressRound> {
        let open = || receivers.values().filter(|(_, receiver)| !receiver.is_ended.get());
        let round = Rc::new(ProgressRound::new(number, open().count()));
        for (_, receiver) in open() {
            receiver.round.replace(Some(Rc::clone(&round)));
        }
        for (watch_key, _) in open() {
            let all = self.shared.borrow().get(watch_key).cloned().unwrap_or_default();
            all.iter().for_each(|shared| shared.request_progress());
        }
        round
    }

    /// The response to a progress request, if one revision suits all of a client's watches. It must
    /// be sent immediately, before any further event.
    pub fn progress_response(&self, receivers: &WatchReceivers) -> Option<BodyPart> {
        let positions = receivers.values().filter_map(|(_, receiver)| receiver.resume_bounds());
        let revision = common_revision(positions, self.newest.get())?;
        for (_, receiver) in receivers.values() {
            receiver.last_header_revision.set(revision);
        }
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        let outgoing =
            WatchResponse { header, watch_id: ALL_WATCHES_ID, ..WatchResponse::default() };
        Some(BodyPart::Message(framed(&outgoing.encode_to_vec())))
    }

    /// Removes a receiver that its client has cancelled.
    pub fn leave(&self, watch_key: &WatchKey, receiver: &Rc<WatchReceiver>) {
        let all = self.shared.borrow().get(watch_key).cloned().unwrap_or_default();
        for shared in all {
            let mut receivers = shared.receivers.borrow_mut();
            receivers.retain(|other| !Rc::ptr_eq(other, receiver));
            if receivers.is_empty() {
                // The task ends later. A receiver that joined in the meantime would never get an
                // event.
                self.remove(watch_key, &shared);
                shared.abandoned.notify_one();
            }
        }
    }

    fn remove(&self, watch_key: &WatchKey, shared: &Rc<UpstreamWatch>) {
        let mut all = self.shared.borrow_mut();
        if let Some(others) = all.get_mut(watch_key) {
            others.retain(|other| !Rc::ptr_eq(other, shared));
            if others.is_empty() {
                all.remove(watch_key);
            }
        }
    }

    /// Keeps an upstream watch open for as long as it has receivers.
    async fn run_upstream(
        self: Rc<Self>,
        watch_key: WatchKey,
        shared: Rc<UpstreamWatch>,
        start: i64,
    ) {
        loop {
            let from = match shared.next.get() {
                0 => start,
                next => next,
            };
            let end = select! {
                end = self.watch_once(&watch_key, &shared, from) => end,
                () = shared.abandoned.notified() => break,
            };
            let receivers = match &end {
                WatchEnd::Merged => break,
                WatchEnd::Failed(status)
                    if status.code == Code::Unavailable as u8
                        && status.message != Error::NoLeader.to_string() =>
                {
                    time::sleep(REOPEN_DELAY).await;
                    if shared.receivers.borrow().is_empty() {
                        break;
                    }
                    continue;
                }
                WatchEnd::Canceled(response) if response.compact_revision > from.max(0) => {
                    shared.skip_to(response.compact_revision)
                }
                _ => std::mem::take(&mut *shared.receivers.borrow_mut()),
            };
            for receiver in receivers {
                let part = match &end {
                    WatchEnd::Failed(status) => BodyPart::End(status.clone()),
                    WatchEnd::Canceled(response) => {
                        let created = response.created && !receiver.is_created.get();
                        let outgoing =
                            WatchResponse { watch_id: receiver.id, created, ..response.clone() };
                        BodyPart::Message(framed(&outgoing.encode_to_vec()))
                    }
                    WatchEnd::Merged => continue,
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
        self.remove(&watch_key, &shared);
    }

    async fn watch_once(
        self: &Rc<Self>,
        watch_key: &WatchKey,
        shared: &Rc<UpstreamWatch>,
        from: i64,
    ) -> WatchEnd {
        let request = WatchCreateRequest {
            key: watch_key.key.clone(),
            range_end: watch_key.end.clone(),
            start_revision: from,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let mut upstream_stream = match self.upstream.open(&watch_key.upstream_call()) {
            Ok(upstream_stream) => upstream_stream,
            Err(status) => return WatchEnd::Failed(status),
        };
        upstream_stream.send(&request.encode_to_vec(), false);
        loop {
            let received = select! {
                received = upstream_stream.next() => received,
                () = shared.progress_requested.notified() => {
                    let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    let request = WatchRequest { request_union: Some(request) };
                    upstream_stream.send(&request.encode_to_vec(), false);
                    continue;
                }
            };
            let message = match received {
                Ok(Some(message)) => message,
                Ok(None) => {
                    return WatchEnd::Failed(Status::new(
                        Code::Unavailable,
                        "the member ended the watch",
                    ));
                }
                Err(status) => return WatchEnd::Failed(status),
            };
            let response = match WatchResponse::decode(message) {
                Ok(response) => response,
                Err(error) => {
                    return WatchEnd::Failed(Status::new(Code::Internal, error.to_string()));
                }
            };
            if response.canceled {
                return WatchEnd::Canceled(response);
            }
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            if response.created {
                if shared.next.get() == 0 {
                    shared.next.set(if from == 0 { revision + 1 } else { from });
                }
                self.observe_revision(revision);
                self.send_created(shared, response.header.unwrap_or_default()).await;
                shared.request_progress();
                continue;
            }
            // Advance `next` before sending the events, so that a receiver that joins meanwhile
            // does not expect them.
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let next = last.map_or(revision, |kv| kv.mod_revision) + 1;
            shared.next.set(next.max(shared.next.get()));
            self.observe_revision(next - 1);
            self.broadcast(watch_key, shared, &response).await;
            if self.try_merge(watch_key, shared) {
                return WatchEnd::Merged;
            }
        }
    }

    async fn send_created(&self, shared: &UpstreamWatch, header: pb::ResponseHeader) {
        let receivers = shared.receivers.borrow().clone();
        for receiver in receivers.iter().filter(|receiver| !receiver.is_created.get()) {
            if receiver.next.get() == 0 {
                receiver.next.set(shared.next.get());
            }
            // A send error means that the client is gone, which the task reading its requests will
            // notice.
            let _ = receiver.out.send(receiver.created_response(header)).await;
        }
    }

    async fn broadcast(
        self: &Rc<Self>,
        watch_key: &WatchKey,
        shared: &Rc<UpstreamWatch>,
        response: &WatchResponse,
    ) {
        let receivers = shared.receivers.borrow().clone();
        let saved = response.events.len() * receivers.len().saturating_sub(1);
        self.events_saved.set(self.events_saved.get() + saved as u64);
        for receiver in &receivers {
            let last = response.events.last().and_then(|event| event.kv.as_ref());
            let sent_up_to = last.map_or(0, |kv| kv.mod_revision);
            if response.events.is_empty()
                && let Some(header) = response.header
            {
                receiver.report_progress(header.revision);
            }
            let Some(part) = receiver.filter_response(response, &self.namespace) else {
                receiver.next.set(receiver.next.get().max(sent_up_to + 1));
                continue;
            };
            let sent = receiver.out.send(part);
            if receivers.len() == 1 {
                let _ = sent.await;
            } else if time::timeout(SLOW_RECEIVER_TIMEOUT, sent).await.is_err() {
                self.leave(watch_key, receiver);
                self.spawn_upstream(watch_key, Rc::clone(receiver), receiver.next.get(), true);
                continue;
            }
            receiver.next.set(receiver.next.get().max(sent_up_to + 1));
        }
    }

    /// Moves the receivers of a small watch to another one that is not ahead of it.
    fn try_merge(&self, watch_key: &WatchKey, shared: &Rc<UpstreamWatch>) -> bool {
        let mut own = shared.receivers.borrow_mut();
        if own.len() >= MERGE_THRESHOLD {
            return false;
        }
        if shared.is_dedicated.get() {
            let has_caught_up =
                |receiver: &Rc<WatchReceiver>| receiver.out.capacity() > RESPONSES_MAX / 2;
            if !own.iter().all(has_caught_up) {
                return false;
            }
            shared.is_dedicated.set(false);
        }
        let all = self.shared.borrow();
        let others = all.get(watch_key).into_iter().flatten();
        let other = others.filter(|other| !Rc::ptr_eq(other, shared)).find(|other| {
            let next = other.next.get();
            !other.is_dedicated.get() && next != 0 && next <= shared.next.get()
        });
        let Some(other) = other else { return false };
        other.receivers.borrow_mut().append(&mut own);
        other.request_progress();
        true
    }
}
