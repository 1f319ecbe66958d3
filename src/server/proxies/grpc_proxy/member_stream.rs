//! One watch stream to a member, which carries one watch, or the quiet watches of many clients.
//!
//! The stream asks for progress on behalf of all its watches, so an idle watch costs nothing. A
//! member silently drops such a request while any watch lags, and etcd may send the response after
//! that of a later create request, for which it does not hold. So a stream takes no new watch while
//! a progress request is due or unanswered.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message as _;

use super::stream_load::StreamLoad;
use super::watch_inbox::WatchInbox;
use crate::client_api::grpc::streams::decode;
use crate::connections::grpc_client::UpstreamStream;
use crate::connections::reply::Status;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::{select, task, time};

/// The watch ID of responses that are not about one watch: progress responses and refusals.
pub(crate) const NO_WATCH_ID: i64 = -1;

/// Interval between progress requests that no client waits for. Their responses let quiet watches
/// be reopened past compactions. A member's own notifications are minutes apart.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a progress request counts as dropped. Members read the history every 100 ms.
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct MemberStream {
    state: RefCell<StreamState>,
    changed: Notify,
    is_shared: bool,
}

#[derive(Default)]
struct StreamState {
    /// The watches by their IDs, which the proxy chooses and never reuses.
    inboxes: BTreeMap<i64, Rc<WatchInbox>>,
    last_id: i64,
    /// The watches that await their `created` response, in order. A refusal names no watch.
    uncreated: VecDeque<i64>,
    /// At most two requests for each watch, and one for progress.
    unsent: Vec<RequestUnion>,
    progress: Progress,
    is_avoided: bool,
    load: StreamLoad,
}

#[derive(Default)]
struct Progress {
    is_due: bool,
    /// Whether the last request has neither been answered nor timed out.
    is_in_flight: bool,
    /// Number of requests without a response, including those that the member has dropped.
    unanswered: usize,
    /// The watches that have asked since the last request was sent. Its response may be too old.
    asking: BTreeSet<i64>,
    /// The watches that get the next response.
    waiting: BTreeSet<i64>,
    /// The last response, and the highest ID of the watches for which it holds.
    confirmed: Option<(WatchResponse, i64)>,
}

impl MemberStream {
    /// A stream for many watches.
    pub(crate) fn shared() -> MemberStream {
        MemberStream { is_shared: true, ..MemberStream::default() }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared
    }

    pub(crate) fn watch_count(&self) -> usize {
        self.state.borrow().inboxes.len()
    }

    pub(crate) fn accepts_watches(&self) -> bool {
        let state = self.state.borrow();
        !state.is_avoided && !state.progress.is_due && state.progress.unanswered == 0
    }

    /// Creates a watch, and returns its ID and inbox. The first response is the `created` one.
    pub(crate) fn create(&self, request: WatchCreateRequest) -> (i64, Rc<WatchInbox>) {
        let mut state = self.state.borrow_mut();
        state.last_id += 1;
        let watch_id = state.last_id;

        let inbox = Rc::new(WatchInbox::default());
        state.inboxes.insert(watch_id, Rc::clone(&inbox));
        state.uncreated.push_back(watch_id);
        state.unsent.push(RequestUnion::CreateRequest(WatchCreateRequest { watch_id, ..request }));

        self.changed.notify_one();
        (watch_id, inbox)
    }

    pub(crate) fn cancel(&self, watch_id: i64) {
        self.state.borrow_mut().cancel(watch_id);
        self.changed.notify_one();
    }

    /// Gives a watch a progress response, as soon as the member sends one.
    pub(crate) fn request_progress(&self, watch_id: i64) {
        let progress = &mut self.state.borrow_mut().progress;
        progress.asking.insert(watch_id);
        progress.is_due = true;

        self.changed.notify_one();
    }

    /// Exchanges messages with the member until the last watch is cancelled.
    ///
    /// # Errors
    /// The call has ended with this status. The caller must [`close`](Self::close) the stream.
    pub(crate) async fn run(&self, mut upstream: UpstreamStream) -> Result<(), Status> {
        let mut timer = Box::pin(time::sleep(PROGRESS_INTERVAL));

        while self.watch_count() > 0 {
            if self.state.borrow_mut().start_due_progress_request() {
                timer.set(time::sleep(PROGRESS_TIMEOUT));
            }
            for request in std::mem::take(&mut self.state.borrow_mut().unsent) {
                let request = WatchRequest { request_union: Some(request) };
                upstream.send(&request.encode_to_vec(), false);
            }

            select! {
                () = self.changed.notified() => {}
                () = &mut timer => {
                    self.state.borrow_mut().progress.on_timeout();
                    timer.set(time::sleep(PROGRESS_INTERVAL));
                }
                message = self.receive(&mut upstream) => {
                    let was_in_flight = self.is_progress_in_flight();
                    self.state.borrow_mut().dispatch(message?)?;
                    if was_in_flight && !self.is_progress_in_flight() {
                        timer.set(time::sleep(PROGRESS_INTERVAL));
                    }

                    // Buffered responses must not keep the clients' connections from being served.
                    task::yield_now().await;
                }
            }
        }
        Ok(())
    }

    fn is_progress_in_flight(&self) -> bool {
        self.state.borrow().progress.is_in_flight
    }

    /// Waits for the next message. If the member is avoided meanwhile, the watches are told to
    /// move, and the stream stays open for those that still need its revisions. Cancel safe.
    async fn receive(&self, upstream: &mut UpstreamStream) -> Result<Bytes, Status> {
        let message = loop {
            if self.state.borrow().is_avoided {
                break upstream.next_even_if_avoided().await?;
            }
            match upstream.next().await {
                Err(status) if upstream.is_open() => self.avoid(&status),
                message => break message?,
            }
        };

        message.ok_or_else(|| Status::new(Code::Unavailable, "the member ended the watch"))
    }

    fn avoid(&self, status: &Status) {
        let mut state = self.state.borrow_mut();
        state.is_avoided = true;
        state.pass_on_confirmed_revision();

        for inbox in state.inboxes.values() {
            inbox.interrupt(status.clone());
        }
    }

    /// Ends all watches with this status.
    pub(crate) fn close(&self, status: &Status) {
        let mut state = self.state.borrow_mut();
        state.pass_on_confirmed_revision();

        for inbox in std::mem::take(&mut state.inboxes).values() {
            inbox.close(status.clone());
        }
    }
}

impl StreamState {
    fn cancel(&mut self, watch_id: i64) {
        if self.inboxes.remove(&watch_id).is_some() {
            self.unsent.push(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }
        self.progress.asking.remove(&watch_id);
        self.progress.waiting.remove(&watch_id);
    }

    /// Queues a progress request if one is due, and returns whether it did. It waits for all
    /// `created` responses, which etcd could send after the progress response.
    fn start_due_progress_request(&mut self) -> bool {
        let progress = &mut self.progress;
        if !progress.is_due || progress.is_in_flight || !self.uncreated.is_empty() {
            return false;
        }

        progress.is_due = false;
        progress.is_in_flight = true;
        progress.unanswered += 1;
        progress.waiting.append(&mut progress.asking);

        self.unsent.push(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        true
    }

    /// Passes a response to the watches that it is for.
    fn dispatch(&mut self, message: Bytes) -> Result<(), Status> {
        let bytes = message.len();
        let response: WatchResponse = decode(message)?;

        if response.created {
            if let Some(watch_id) = self.uncreated.pop_front() {
                self.deliver(watch_id, response, bytes);
            }
        } else if response.watch_id != NO_WATCH_ID {
            if !response.events.is_empty() {
                self.count_load(response.watch_id, bytes);
            }
            self.deliver(response.watch_id, response, bytes);
        } else {
            for watch_id in std::mem::take(&mut self.progress.waiting) {
                self.deliver(watch_id, response.clone(), bytes);
            }
            self.progress.is_in_flight = false;
            self.progress.unanswered = self.progress.unanswered.saturating_sub(1);
            self.progress.confirmed = Some((response, self.last_id));
        }
        Ok(())
    }

    fn deliver(&mut self, watch_id: i64, response: WatchResponse, bytes: usize) {
        let Some(inbox) = self.inboxes.get(&watch_id) else { return };
        if !inbox.is_full() {
            inbox.push(response, bytes);
            return;
        }

        // The watch is reopened after the responses that it has.
        inbox.close(Status::new(Code::Unavailable, "the proxy has fallen behind a watch"));
        self.cancel(watch_id);
    }

    fn count_load(&mut self, watch_id: i64, bytes: usize) {
        let Some(inbox) = self.inboxes.get(&watch_id) else { return };

        if self.load.count(watch_id, bytes, time::Instant::now()) {
            inbox.is_busy.set(true);
        }
    }

    /// Tells the watches where they can resume. Until then, telling them would only cost time.
    fn pass_on_confirmed_revision(&mut self) {
        let Some((response, last_id)) = self.progress.confirmed.take() else { return };

        for (_, inbox) in self.inboxes.range(..=last_id) {
            inbox.push(response.clone(), response.encoded_len());
        }
    }
}

impl Progress {
    /// Repeats a dropped request at once if a watch waits for it, and otherwise after an interval.
    fn on_timeout(&mut self) {
        let was_dropped = std::mem::take(&mut self.is_in_flight);
        self.is_due |= !was_dropped || !self.waiting.is_empty();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Lets the member send a response without events.
    fn respond(stream: &MemberStream, watch_id: i64, created: bool, revision: i64) {
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        let response = WatchResponse { header, watch_id, created, ..Default::default() };

        stream.state.borrow_mut().dispatch(response.encode_to_vec().into()).unwrap();
    }

    fn created_watch(stream: &MemberStream) -> (i64, Rc<WatchInbox>) {
        let (watch_id, inbox) = stream.create(WatchCreateRequest::default());
        respond(stream, watch_id, true, 1);

        assert_eq!(revisions(&inbox), [1]);
        (watch_id, inbox)
    }

    /// The revisions of the responses that wait in an inbox.
    fn revisions(inbox: &WatchInbox) -> Vec<i64> {
        let responses = std::iter::from_fn(|| inbox.next().now_or_never()?.ok());
        responses.map(|response| response.header.unwrap().revision).collect()
    }

    fn sends_progress_request(stream: &MemberStream) -> bool {
        stream.state.borrow_mut().start_due_progress_request()
    }

    #[test]
    fn idle_watches_learn_of_progress_only_when_their_stream_ends() {
        let stream = MemberStream::default();
        let (_, idle) = created_watch(&stream);

        for revision in [5, 7] {
            stream.state.borrow_mut().progress.on_timeout();
            assert!(sends_progress_request(&stream));
            respond(&stream, NO_WATCH_ID, false, revision);
        }
        assert!(revisions(&idle).is_empty());

        let (_, later) = created_watch(&stream);
        stream.close(&Status::new(Code::Unavailable, ""));
        assert_eq!((revisions(&idle), revisions(&later)), (vec![7], vec![]));
    }

    #[test]
    fn a_watch_gets_no_progress_from_before_its_request() {
        let stream = MemberStream::default();
        let (first_id, first) = created_watch(&stream);
        let (second_id, second) = created_watch(&stream);

        stream.request_progress(first_id);
        assert!(sends_progress_request(&stream));
        stream.request_progress(second_id);
        assert!(!sends_progress_request(&stream));

        respond(&stream, NO_WATCH_ID, false, 5);
        assert!(sends_progress_request(&stream));
        respond(&stream, NO_WATCH_ID, false, 7);

        assert_eq!((revisions(&first), revisions(&second)), (vec![5], vec![7]));
        assert!(stream.accepts_watches());
    }

    #[test]
    fn a_dropped_progress_request_is_repeated_and_keeps_new_watches_away() {
        let stream = MemberStream::default();
        let (watch_id, inbox) = created_watch(&stream);

        stream.request_progress(watch_id);
        assert!(sends_progress_request(&stream));
        stream.state.borrow_mut().progress.on_timeout();
        assert!(sends_progress_request(&stream));

        respond(&stream, NO_WATCH_ID, false, 5);
        assert_eq!(revisions(&inbox), [5]);
        assert!(!stream.accepts_watches());
    }

    #[test]
    fn an_unread_watch_is_cancelled_without_a_gap() {
        let stream = MemberStream::default();
        let (watch_id, inbox) = created_watch(&stream);

        for _ in 0..3 {
            stream.state.borrow_mut().deliver(watch_id, WatchResponse::default(), 3 << 20);
        }

        let mut reads = std::iter::from_fn(|| inbox.next_until_closed().now_or_never());
        assert_eq!(reads.position(|read| read.is_err()), Some(2));
        assert_eq!(stream.watch_count(), 0);
    }
}
