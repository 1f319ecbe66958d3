//! Watch streams. Requests go in through [`WatchRequests`], and responses come out of
//! [`WatchResponses`]. Both apply backpressure, so their users only move messages.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use norn_knobs::Knob;
use norn_node::{Credentials, NodeInput, StreamId};

use super::Core;
use super::watch_sender::WatchSender;
use crate::admission::fair_queue::Client;
use crate::connections::reply::{BodyPart, Status};
use crate::platform::runtime::sync::mpsc;

/// Number of watch requests passed to the node between checks for backpressure. Each request has at
/// most one response, so this limit and `RESPONSES_IN_FLIGHT_MAX` bound what a client that never
/// reads can leave buffered.
const WATCH_REQUESTS_MAX: Knob<usize> = Knob::new(64, 1..=3);

/// The sending half of a watch stream. The stream still gets its events after this half is dropped.
pub(crate) struct WatchRequests {
    core: Rc<Core>,
    stream: StreamId,
    submitted: usize,
}

impl WatchRequests {
    /// Passes a valid `WatchRequest` to the node. Call [`ready`](Self::ready) before the next
    /// request.
    pub(crate) fn submit(&mut self, body: Bytes) {
        self.core.enqueue(NodeInput::WatchRequest { stream: self.stream, body });
        self.submitted += 1;
    }

    /// Waits while too many responses are buffered.
    pub(crate) async fn ready(&mut self) {
        if self.submitted >= WATCH_REQUESTS_MAX.get() {
            self.core.wait_for_watch_capacity(self.stream).await;
            self.submitted = 0;
        }
    }

    /// Responds to a request without the node. Clients match responses to requests by order, so
    /// `response` is called only when the earlier responses are sent.
    pub(crate) async fn respond(&self, response: impl FnOnce() -> Bytes) {
        self.core.wait_for_watch_capacity(self.stream).await;
        self.core.event_loop.push_server_response(self.stream, &response());
    }

    /// Precedes each response that takes several parts with a copy: see [`PREVIEW_FLAG`].
    ///
    /// [`PREVIEW_FLAG`]: super::PREVIEW_FLAG
    pub(crate) fn enable_previews(&self) {
        if let Some(client) = self.core.event_loop.watch_client(self.stream) {
            self.core.input_from(&client, NodeInput::WatchPreviews { stream: self.stream });
        }
    }

    /// Records that the client wants the stream to end when the member is cut off.
    pub(crate) fn require_leader(&self) {
        self.core.event_loop.require_leader(self.stream);
    }

    pub(crate) fn end(self, status: Status) {
        self.core.end_watch(self.stream, status);
    }
}

/// The receiving half of a watch stream. Dropping it closes the stream.
pub(crate) struct WatchResponses {
    core: Rc<Core>,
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
            self.core.watch_response_consumed(self.stream);
        }

        let part = ready!(self.parts.poll_recv(cx));
        self.holds_part = matches!(part, Some(BodyPart::Message(_) | BodyPart::Raw(_)));
        Poll::Ready(part)
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        self.core.close_watch(self.stream);
    }
}

impl Core {
    /// Opens a watch stream. With `accepts_batches`, the responses of one turn share a body part,
    /// and a large one takes several.
    pub(crate) fn watch(
        self: &Rc<Core>,
        client: Rc<Client>,
        by: Credentials,
        accepts_batches: bool,
    ) -> (WatchRequests, WatchResponses) {
        let (stream, parts) = self.open_watch_with(client, by, accepts_batches);
        let requests = WatchRequests { core: Rc::clone(self), stream, submitted: 0 };
        let responses = WatchResponses { core: Rc::clone(self), stream, parts, holds_part: false };
        (requests, responses)
    }

    /// Opens a watch stream that delivers one response per body part.
    pub fn open_watch(&self, by: Credentials) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        let accepts_batches = false;
        self.open_watch_with(self.client_at(None), by, accepts_batches)
    }

    fn open_watch_with(
        &self,
        client: Rc<Client>,
        by: Credentials,
        accepts_batches: bool,
    ) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        let (parts, receiver) = mpsc::unbounded_channel();
        let sender = WatchSender::new(Rc::clone(&client), parts, accepts_batches);
        let stream = self.event_loop.add_watch_stream(sender);

        self.input_from(&client, NodeInput::WatchOpen { stream, credentials: by });
        (stream, receiver)
    }

    pub fn close_watch(&self, stream: StreamId) {
        self.enqueue(NodeInput::WatchClose { stream });
        self.event_loop.remove_watch_stream(stream);
    }

    /// Ends a watch stream with a status.
    pub fn end_watch(&self, stream: StreamId, status: Status) {
        self.enqueue(NodeInput::WatchClose { stream });
        if let Some(sender) = self.event_loop.remove_watch_stream(stream) {
            sender.end(status);
        }
    }

    /// Records that the connection consumed one body part of a watch stream.
    pub fn watch_response_consumed(&self, stream: StreamId) {
        self.event_loop.mark_watch_part_consumed(stream);
    }

    /// Waits until the node has processed the queued inputs of the stream's connection, and the
    /// stream has capacity for more responses or is closed.
    pub async fn wait_for_watch_capacity(&self, stream: StreamId) {
        let Some(client) = self.event_loop.watch_client(stream) else { return };
        let mut turn_end = self.event_loop.node().next_turn_end();
        let last = client.pushed();
        self.wake.notify_one();

        loop {
            turn_end.await;
            // Every consumed response triggers a turn, and with it another check.
            turn_end = self.event_loop.node().next_turn_end();
            if client.has_taken(last) && !self.event_loop.is_watch_stream_full(stream) {
                return;
            }
        }
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub fn watch_responses_queued(&self) -> usize {
        self.event_loop.watch_responses_queued()
    }
}
