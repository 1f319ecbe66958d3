//! Watch streams. Requests go in through [`WatchRequests`], and responses come out of
//! [`WatchResponses`]. Both apply backpressure, so their users only move messages.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use norn_knobs::Knob;
use norn_node::{Credentials, NodeInput, StreamId};

use super::driver::EventLoop;
use crate::admission::fair_queue::Client;
use crate::connections::reply::{BodyPart, Status};
use crate::platform::runtime::sync::mpsc;

/// Number of watch requests passed to the node between checks for backpressure. Each request has at
/// most one response, so this limit and `RESPONSES_IN_FLIGHT_MAX` bound what a client that never
/// reads can leave buffered.
const WATCH_REQUESTS_MAX: Knob<usize> = Knob::new(64, 1..=3);

/// The sending half of a watch stream. The stream still gets its events after this half is dropped.
pub(crate) struct WatchRequests {
    event_loop: Rc<EventLoop>,
    stream: StreamId,
    submitted: usize,
}

impl WatchRequests {
    /// Passes a valid `WatchRequest` to the node. Call [`ready`](Self::ready) before the next
    /// request.
    pub(crate) fn submit(&mut self, body: Bytes) {
        self.event_loop.enqueue(NodeInput::WatchRequest { stream: self.stream, body });
        self.submitted += 1;
    }

    /// Waits while too many responses are buffered.
    pub(crate) async fn ready(&mut self) {
        if self.submitted >= WATCH_REQUESTS_MAX.get() {
            self.event_loop.wait_for_watch_capacity(self.stream).await;
            self.submitted = 0;
        }
    }

    /// Responds to a request without the node. Clients match responses to requests by order, so
    /// `response` is called only when the earlier responses are sent.
    pub(crate) async fn respond(&self, response: impl FnOnce() -> Bytes) {
        self.event_loop.wait_for_watch_capacity(self.stream).await;
        self.event_loop.push_server_response(self.stream, &response());
    }

    /// Precedes each response that takes several parts with a copy: see [`PREVIEW_FLAG`].
    ///
    /// [`PREVIEW_FLAG`]: super::PREVIEW_FLAG
    pub(crate) fn enable_previews(&self) {
        if let Some(client) = self.event_loop.watch_client(self.stream) {
            self.event_loop.push(&client, NodeInput::WatchPreviews { stream: self.stream });
        }
    }

    /// Records that the client wants the stream to end when the member is cut off.
    pub(crate) fn require_leader(&self) {
        self.event_loop.require_leader(self.stream);
    }

    pub(crate) fn end(self, status: Status) {
        self.event_loop.end_watch(self.stream, status);
    }
}

/// The receiving half of a watch stream. Dropping it closes the stream.
pub(crate) struct WatchResponses {
    event_loop: Rc<EventLoop>,
    stream: StreamId,
    /// The channel is unbounded but stays short: at `RESPONSES_IN_FLIGHT_MAX` the node stops
    /// sending events, and no more requests are read.
    parts: mpsc::UnboundedReceiver<BodyPart>,
    /// Whether the last part that was returned is not yet counted as consumed. A part counts only
    /// when the next part is requested, or the node would not know what a stalled stream holds.
    holds_part: bool,
}

impl Stream for WatchResponses {
    type Item = BodyPart;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<BodyPart>> {
        if std::mem::take(&mut self.holds_part) {
            self.event_loop.mark_watch_part_consumed(self.stream);
        }

        let part = ready!(self.parts.poll_recv(cx));
        self.holds_part = matches!(part, Some(BodyPart::Message(_) | BodyPart::Raw(_)));
        Poll::Ready(part)
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        self.event_loop.close_watch(self.stream);
    }
}

impl EventLoop {
    /// Opens a watch stream. With `accepts_batches`, the responses of one turn share a body part,
    /// and a large one takes several.
    pub(crate) fn watch(
        self: &Rc<Self>,
        client: &Rc<Client>,
        by: Credentials,
        accepts_batches: bool,
    ) -> (WatchRequests, WatchResponses) {
        let (stream, parts) = self.open_watch(client, by, accepts_batches);

        let requests = WatchRequests { event_loop: Rc::clone(self), stream, submitted: 0 };
        let responses =
            WatchResponses { event_loop: Rc::clone(self), stream, parts, holds_part: false };
        (requests, responses)
    }
}
