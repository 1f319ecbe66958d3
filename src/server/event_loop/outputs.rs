//! Collects what the node produces during a turn.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use norn_flight::Recorder;
use norn_node::{
    CallId, Error, ExportPart, HostEvent, LargeRange, Method, NodeEvent, Ports, StreamId, WatchPart,
};
use norn_raft::Message;
use norn_storage::FileName;

use super::UnaryResponder;
use super::large_reads::UnreadResponse;
use super::pending_calls::{PendingCalls, Waiter};
use super::watch_sender::{self, WatchSender};
use crate::platform::runtime::{self, time::Instant};
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;

/// Deleting a key costs as much time as this many bytes of a response.
const DELETED_KEY_COST_BYTES: usize = 1 << 10;

#[derive(Default)]
pub(super) struct TurnOutputs {
    pub(super) calls: PendingCalls,
    /// Responses produced in this turn, sent when it ends.
    pub(super) responses: Vec<(UnaryResponder, Result<Bytes, Error>)>,
    /// Responses that are read after this turn.
    pub(super) ranges: Vec<UnreadResponse>,
    /// Calls completed in this turn. Their latencies are recorded when it ends.
    pub(super) completed: Vec<CompletedCall>,
    pub(super) streams: BTreeMap<StreamId, WatchSender>,
    /// Watch streams with new responses in this turn, flushed when it ends.
    pub(super) dirty_streams: Vec<StreamId>,
    pub(super) messages: Vec<Message>,
    pub(super) exports: Vec<(FileName, ExportPart)>,
    pub(super) events: Vec<NodeEvent>,
    /// Time at which the disk last finished work in this turn.
    pub(super) disk_done: Option<Instant>,
    pub(super) next_stream: u64,
    pub(super) flight: Option<Box<Recorder>>,
}

/// The part of a turn's outputs that concerns calls.
pub(super) struct Replies {
    pub(super) responses: Vec<(UnaryResponder, Result<Bytes, Error>)>,
    pub(super) completed: Vec<CompletedCall>,
    pub(super) ranges: Vec<UnreadResponse>,
}

/// The part of a turn's outputs that goes to the peers and to the server.
pub(super) struct Deliveries {
    pub(super) messages: Vec<Message>,
    pub(super) events: Vec<NodeEvent>,
    pub(super) exports: Vec<(FileName, ExportPart)>,
}

/// A call that a turn has completed.
pub(super) struct CompletedCall {
    pub(super) call_id: CallId,
    pub(super) info: RequestInfo,
    pub(super) result: Result<ResponseStats, Error>,
    /// False for a large range, whose response is read after the turn and logged then.
    pub(super) is_complete: bool,
}

impl Ports for TurnOutputs {
    fn send(&mut self, messages: Vec<Message>) {
        // Most turns have one output, whose vector needs no copy.
        if self.messages.is_empty() {
            self.messages = messages;
        } else {
            self.messages.extend(messages);
        }
    }

    /// Completes a call, and charges its client for the work. A task gets the result at once, and a
    /// client at the end of the turn. The result of a call that is gone is dropped.
    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        let Some((waiter, info, call)) = self.calls.take_with_client(call_id) else { return };

        let stats = result.as_ref().map(|response| ResponseStats::of(info.method(), response));
        if let Some(call) = call
            && let Ok(stats) = &stats
        {
            let deleted =
                if info.method() == Method::DeleteRange { stats.count as usize } else { 0 };
            call.client().charge_bytes(stats.bytes + deleted * DELETED_KEY_COST_BYTES);
        }

        self.completed.push(CompletedCall {
            call_id,
            info,
            result: stats.map_err(Error::clone),
            is_complete: true,
        });
        match waiter {
            Waiter::Client(response) => self.responses.push((response, result)),
            Waiter::Task(waiter) => {
                // A send error means that the caller is gone.
                let _ = waiter.send(result);
            }
        }
    }

    /// Takes a call out of the table, and queues its large response to be read after the turn.
    fn range(&mut self, call_id: CallId, range: LargeRange) {
        let Some((waiter, info, Some(call))) = self.calls.take_with_client(call_id) else { return };
        let client = Rc::clone(call.client());
        self.ranges.push(UnreadResponse { call_id, waiter, client, info: info.clone(), range });

        let result = Ok(ResponseStats::default());
        self.completed.push(CompletedCall { call_id, info, result, is_complete: false });
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        let Some(sender) = self.streams.get_mut(&stream) else { return };
        let needs_flush = sender.push(&response);
        if needs_flush {
            self.dirty_streams.push(stream);
        }
    }

    fn watch_part(&mut self, stream: StreamId, part: WatchPart) {
        if let Some(status) = watch_sender::failure(&part) {
            // Ending the response closes the stream in the node.
            if let Some(sender) = self.streams.remove(&stream) {
                sender.end(status);
            }
        } else if let Some(sender) = self.streams.get_mut(&stream) {
            sender.push_part(part);
            self.dirty_streams.push(stream);
        }
    }

    fn export_part(&mut self, file: FileName, part: ExportPart) {
        self.exports.push((file, part));
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }

    fn disk_done(&mut self) {
        self.disk_done = Some(Instant::now());
    }

    fn observe(&mut self, event: HostEvent<'_>) {
        runtime::observe_host_event(&event);
        if let Some(recorder) = &mut self.flight {
            recorder.on_event(event);
        }
    }
}
