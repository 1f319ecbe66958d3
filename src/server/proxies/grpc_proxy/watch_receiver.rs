//! One watch of a client. It tracks the next revision that it needs, so it can move between
//! upstream watches without losing or duplicating events.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use norn_proto::etcdserverpb::watch_create_request::FilterType;
use norn_proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use norn_proto::mvccpb::Event;
use norn_proto::mvccpb::event::EventType;
use prost::Message;

use super::event_batches::{self, EventBatch, event_revision};
use super::member_stream::NO_WATCH_ID;
use super::member_watch::{MemberWatch, WatchKey};
use super::progress::{ProgressRound, ResumeBounds};
use super::response_queue::ResponseQueue;
use crate::connections::reply::Status;
use crate::platform::runtime::sync::mpsc;

/// The client stream of a receiver.
#[derive(Clone)]
pub(crate) struct ReceiverOutput {
    pub responses: ResponseQueue,
    /// Takes the IDs of paused receivers, so it holds at most one for each watch.
    pub paused: mpsc::UnboundedSender<i64>,
}

pub(crate) struct WatchReceiver {
    /// Identifies the receiver among those of all streams.
    pub serial: u64,
    id: i64,
    pub watch_key: WatchKey,
    out: ReceiverOutput,
    /// Next revision that the client needs. Older events are skipped.
    next: Cell<i64>,
    /// The last header, with the highest revision that the client has seen. After a failover, the
    /// new member may lag behind it.
    last_header: Cell<ResponseHeader>,
    wants_prev_kv: bool,
    wants_progress: bool,
    wants_fragments: bool,
    filters: Vec<i32>,
    /// The round of a progress request that waits for this watch.
    round: RefCell<Option<Rc<ProgressRound>>>,
    /// Revision of the last report for such a round.
    reported: Cell<Option<i64>>,
    is_paused: Cell<bool>,
    is_ended: Cell<bool>,
}

impl WatchReceiver {
    /// Creates a receiver that starts where `watch` does, and sends its `created` response.
    pub(crate) fn create(
        serial: u64,
        id: i64,
        watch_key: WatchKey,
        request: WatchCreateRequest,
        watch: &MemberWatch,
        out: ReceiverOutput,
    ) -> WatchReceiver {
        let receiver = WatchReceiver {
            serial,
            id,
            watch_key,
            out,
            next: Cell::new(watch.start),
            last_header: Cell::new(watch.header),
            wants_prev_kv: request.prev_kv,
            wants_progress: request.progress_notify,
            wants_fragments: request.fragment,
            filters: request.filters,
            round: RefCell::default(),
            reported: Cell::new(None),
            is_paused: Cell::new(false),
            is_ended: Cell::new(false),
        };
        receiver.send(watch.header, WatchResponse { created: true, ..WatchResponse::default() });
        receiver
    }

    pub(crate) fn next_revision(&self) -> i64 {
        self.next.get()
    }

    /// Sends the part of a response that the client needs. If its queue is full, pauses the
    /// receiver instead and returns `false`.
    pub(crate) fn deliver(&self, response: &WatchResponse) -> bool {
        let header = response.header;
        let Some(last) = response.events.last() else {
            self.deliver_progress(response);
            return true;
        };

        let mut wanted = response.events.iter().filter(|event| self.wants(event)).peekable();
        if let Some(first) = wanted.peek() {
            if self.out.responses.is_full() {
                self.next.set(event_revision(first));
                self.is_paused.set(true);
                // An error means that the client is gone.
                let _ = self.out.paused.send(self.id);
                return false;
            }

            let own_copy = |event: &Event| Event {
                r#type: event.r#type,
                kv: event.kv.clone(),
                prev_kv: event.prev_kv.clone().filter(|_| self.wants_prev_kv),
            };
            let events = wanted.map(own_copy).collect();
            for batch in event_batches::split(events, self.wants_fragments) {
                let EventBatch { events, is_fragment: fragment } = batch;

                // Some clients resume after the header's revision, so it is that of the last event.
                let revision = events.last().map_or(0, event_revision);
                let header = ResponseHeader { revision, ..header.unwrap_or_default() };
                self.send(header, WatchResponse { events, fragment, ..WatchResponse::default() });
            }
        }

        self.next.set(self.next.get().max(event_revision(last) + 1));
        true
    }

    /// Clears the paused state, and returns whether it was set.
    pub(crate) fn take_paused(&self) -> bool {
        self.is_paused.take()
    }

    fn wants(&self, event: &Event) -> bool {
        let filter = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        event_revision(event) >= self.next.get() && !self.filters.contains(&(filter as i32))
    }

    /// Handles a response without events: everything up to its revision has been sent.
    fn deliver_progress(&self, response: &WatchResponse) {
        let header = response.header;
        let revision = header.unwrap_or_default().revision;
        // The upstream watch may lag behind the client, which would get duplicate events if it
        // resumed from there.
        if revision + 1 < self.next.get() {
            return;
        }

        if let Some(round) = self.round.take() {
            self.reported.set(Some(revision));
            round.count_down();
        }
        if self.wants_progress
            && response.watch_id != NO_WATCH_ID
            && revision >= self.last_header.get().revision
            && !self.out.responses.is_full()
        {
            self.send(header.unwrap_or_default(), WatchResponse::default());
        }
    }

    fn send(&self, header: ResponseHeader, response: WatchResponse) {
        let revision = header.revision.max(self.last_header.get().revision);
        self.last_header.set(ResponseHeader { revision, ..header });

        let response = WatchResponse { header: Some(header), watch_id: self.id, ..response };
        self.out.responses.push(&response.encode_to_vec());
    }

    /// Ends the watch with this response.
    pub(crate) fn cancel(&self, response: &WatchResponse) {
        let header = response.header.or(Some(self.last_header.get()));
        let response = WatchResponse { header, watch_id: self.id, ..response.clone() };
        self.out.responses.push(&response.encode_to_vec());
        self.end();
    }

    /// Marks the watch as ended, so that no progress request waits for it.
    pub(crate) fn end(&self) {
        self.is_ended.set(true);
        if let Some(round) = self.round.take() {
            round.count_down();
        }
    }

    /// Ends the client's whole stream.
    pub(crate) fn fail(&self, status: Status) {
        self.out.responses.end(status);
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.get()
    }

    /// Makes `round` wait for this watch's next progress report.
    pub(crate) fn join_round(&self, round: &Rc<ProgressRound>) {
        self.round.replace(Some(Rc::clone(round)));
    }

    pub(crate) fn awaits_progress(&self) -> bool {
        self.round.borrow().is_some()
    }

    pub(crate) fn resume_bounds(&self) -> ResumeBounds {
        let last = self.next.get().saturating_sub(1);
        let complete = self.reported.get().map(|reported| reported.max(last));
        ResumeBounds { passed: last.max(self.last_header.get().revision), complete }
    }

    /// Records a progress response for the whole stream, and returns a header for it.
    pub(crate) fn advance_header(&self, revision: i64) -> ResponseHeader {
        self.last_header.set(ResponseHeader { revision, ..self.last_header.get() });
        self.last_header.get()
    }
}
