//! Opens and closes watch streams, and tells the node how much their connections have consumed.

use std::rc::Rc;

use bytes::Bytes;
use norn_node::{Credentials, NodeInput, RESPONSES_IN_FLIGHT_MAX, StreamId};

use super::Core;
use super::watch_sender::WatchSender;
use crate::admission::fair_queue::Client;
use crate::connections::reply::{BodyPart, Status};
use crate::platform::runtime::sync::mpsc;

impl Core {
    /// Opens a watch stream that delivers one response per body part.
    pub fn open_watch(&self, by: Credentials) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        self.open_watch_with(self.client_at(None), by, false)
    }

    /// Opens a watch stream. With `accepts_batches`, the responses of one turn share a body part,
    /// and a large one takes several.
    pub(crate) fn open_watch_with(
        &self,
        client: Rc<Client>,
        by: Credentials,
        accepts_batches: bool,
    ) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut outbox = self.outbox.borrow_mut();
        outbox.next_stream += 1;
        let stream = StreamId(outbox.next_stream);
        outbox
            .streams
            .insert(stream, WatchSender::new(Rc::clone(&client), sender, accepts_batches));
        drop(outbox);
        self.input_from(&client, NodeInput::WatchOpen { stream, credentials: by });
        (stream, receiver)
    }

    pub fn close_watch(&self, stream: StreamId) {
        self.enqueue(NodeInput::WatchClose { stream });
        self.outbox.borrow_mut().streams.remove(&stream);
    }

    /// Ends a watch stream with a status.
    pub fn end_watch(&self, stream: StreamId, status: Status) {
        self.enqueue(NodeInput::WatchClose { stream });
        if let Some(completed) = self.outbox.borrow_mut().streams.remove(&stream) {
            completed.end(status);
        }
    }

    pub(super) fn watch_client(&self, stream: StreamId) -> Option<Rc<Client>> {
        self.outbox.borrow().streams.get(&stream).map(|parts| Rc::clone(&parts.client))
    }

    /// Records that the connection consumed one response of a watch stream.
    pub fn watch_response_consumed(&self, stream: StreamId) {
        self.watch_responses_consumed(stream, 1);
    }

    /// Records that the connection consumed `taken` responses of a watch stream.
    pub(crate) fn watch_responses_consumed(&self, stream: StreamId, mut taken: usize) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            taken = parts.mark_consumed(taken);
        }
        self.inbox.borrow_mut().push_watch_drained(stream, taken);
        self.wake.notify_one();
    }

    /// Sends a response on a watch stream without involving the node.
    pub(crate) fn send_watch_response(&self, stream: StreamId, response: &Bytes) {
        if let Some(parts) = self.outbox.borrow_mut().streams.get_mut(&stream) {
            parts.push_server_response(response);
        }
    }

    /// Waits until the node has processed the queued inputs of the stream's connection, and the
    /// stream has capacity for more responses or is closed.
    pub async fn wait_for_watch_capacity(&self, stream: StreamId) {
        let Some(client) = self.watch_client(stream) else { return };
        let mut turned = self.node.next_turn_end();
        let last = client.pushed();
        self.wake.notify_one();
        loop {
            turned.await;
            // Every consumed response triggers a turn, and with it another check.
            turned = self.node.next_turn_end();
            if !client.has_taken(last) {
                continue;
            }
            let outbox = self.outbox.borrow();
            let has_capacity = |parts: &WatchSender| {
                parts.queued() < RESPONSES_IN_FLIGHT_MAX && !parts.is_within_response()
            };
            if outbox.streams.get(&stream).is_none_or(has_capacity) {
                return;
            }
        }
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub fn watch_responses_queued(&self) -> usize {
        self.outbox.borrow().streams.values().map(WatchSender::queued).sum()
    }
}
