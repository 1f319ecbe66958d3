//! The event loop's table of watch streams. The methods ignore a stream that is already closed.

use std::rc::Rc;

use bytes::Bytes;
use norn_node::{Credentials, NodeInput, RESPONSES_IN_FLIGHT_MAX, StreamId};

use super::EventLoop;
use crate::admission::fair_queue::Client;
use crate::connections::reply::{BodyPart, Status};
use crate::event_loop::watch_sender::WatchSender;
use crate::platform::runtime::sync::mpsc;

impl EventLoop {
    /// Opens a stream. With `accepts_batches`, the responses of one turn share a body part, and a
    /// large one takes several.
    pub(in crate::event_loop) fn open_watch(
        &self,
        client: &Rc<Client>,
        credentials: Credentials,
        accepts_batches: bool,
    ) -> (StreamId, mpsc::UnboundedReceiver<BodyPart>) {
        let (parts, receiver) = mpsc::unbounded_channel();
        let sender = WatchSender::new(Rc::clone(client), parts, accepts_batches);
        let stream = self.add_watch_stream(sender);

        self.push(client, NodeInput::WatchOpen { stream, credentials });
        (stream, receiver)
    }

    /// Closes a stream whose client is gone.
    pub(in crate::event_loop) fn close_watch(&self, stream: StreamId) {
        self.enqueue(NodeInput::WatchClose { stream });
        self.remove_watch_stream(stream);
    }

    /// Closes a stream, and sends its client a status.
    pub(in crate::event_loop) fn end_watch(&self, stream: StreamId, status: Status) {
        self.enqueue(NodeInput::WatchClose { stream });
        if let Some(sender) = self.remove_watch_stream(stream) {
            sender.end(status);
        }
    }

    /// Waits until the node has processed the queued inputs of the stream's connection, and the
    /// stream has capacity for more responses or is closed.
    pub(in crate::event_loop) async fn wait_for_watch_capacity(&self, stream: StreamId) {
        let Some(client) = self.watch_client(stream) else { return };
        let mut turn_end = self.node.next_turn_end();
        let last = client.pushed();
        self.wake.notify_one();

        loop {
            turn_end.await;
            // Every consumed response triggers a turn, and with it another check.
            turn_end = self.node.next_turn_end();
            if client.has_taken(last) && !self.is_watch_stream_full(stream) {
                return;
            }
        }
    }

    /// Registers a stream, and returns its new ID.
    fn add_watch_stream(&self, sender: WatchSender) -> StreamId {
        let mut outputs = self.outputs.borrow_mut();
        outputs.next_stream += 1;
        let stream = StreamId(outputs.next_stream);
        outputs.streams.insert(stream, sender);
        stream
    }

    fn remove_watch_stream(&self, stream: StreamId) -> Option<WatchSender> {
        self.outputs.borrow_mut().streams.remove(&stream)
    }

    /// The connection to which a stream belongs.
    pub(in crate::event_loop) fn watch_client(&self, stream: StreamId) -> Option<Rc<Client>> {
        let outputs = self.outputs.borrow();
        let sender = outputs.streams.get(&stream)?;
        Some(Rc::clone(&sender.client))
    }

    /// Sends a response that the server has generated without the node.
    pub(in crate::event_loop) fn push_server_response(&self, stream: StreamId, response: &Bytes) {
        if let Some(sender) = self.outputs.borrow_mut().streams.get_mut(&stream) {
            sender.push_server_response(response);
        }
    }

    /// Records that the client wants the stream to end when the member has no leader.
    pub(in crate::event_loop) fn require_leader(&self, stream: StreamId) {
        if let Some(sender) = self.outputs.borrow_mut().streams.get_mut(&stream) {
            sender.requires_leader = true;
        }
    }

    /// Records that the connection has consumed the oldest body part of a stream, and reports that
    /// to the node in the next turn.
    pub(in crate::event_loop) fn mark_watch_part_consumed(&self, stream: StreamId) {
        let mut outputs = self.outputs.borrow_mut();
        let Some(sender) = outputs.streams.get_mut(&stream) else { return };
        let count = sender.mark_consumed();
        drop(outputs);

        self.inbox.borrow_mut().push_watch_drained(stream, count);
        self.wake.notify_one();
    }

    /// Whether a stream cannot take another response: too many are queued, or one is partly sent.
    fn is_watch_stream_full(&self, stream: StreamId) -> bool {
        let outputs = self.outputs.borrow();
        outputs.streams.get(&stream).is_some_and(|sender| {
            sender.queued() >= RESPONSES_IN_FLIGHT_MAX || sender.is_within_response()
        })
    }

    /// Number of watch responses that their connections have not consumed yet.
    pub(in crate::event_loop) fn watch_responses_queued(&self) -> usize {
        self.outputs.borrow().streams.values().map(WatchSender::queued).sum()
    }
}
