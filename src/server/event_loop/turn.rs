//! One turn of the event loop: runs the node on a batch of inputs, and delivers its outputs.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{ExportPart, Node, NodeInput, Time};

use super::outputs::{CompletedCall, TurnOutputs};
use super::{Core, long_ranges};
use crate::connections::reply::Status;
use crate::log::Value;
use crate::platform::runtime;
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::time::Instant;
use crate::telemetry::spans::RequestTracer;

impl Core {
    /// Returns when the next turn is due.
    pub(super) fn turn(self: &Rc<Core>) -> Time {
        let began = Instant::now();
        let mut outbox = self.outbox.borrow_mut();
        let mut node = self.node.lock_for_turn();
        let now = self.now();
        let deadline = self.run_node(&mut node, &mut outbox, now);
        self.flush_watch_streams(&node, &mut outbox);
        self.update_availability(&node, &mut outbox);
        runtime::observe_turn(&node);
        self.audit_turn(&mut node, &outbox);
        let apply = self.turn_metrics.record_turn(began, &node);
        let disk_done = outbox.disk_done.take();
        let applied = self.telemetry().map(|telemetry| {
            telemetry.record_turn(began, disk_done.unwrap_or(began), &node);
            (telemetry, Instant::now())
        });
        drop(node);
        self.node.notify_turn_end();
        outbox.calls.expire_abandoned(now);
        while let Some(token) = outbox.calls.pop_overdue(self.now()) {
            self.enqueue(NodeInput::DeadlineExceeded { id: token });
        }
        let deadline = outbox.calls.deadline().map_or(deadline, |first| deadline.min(first));
        drop(outbox);
        self.respond(began, apply, applied);
        self.deliver_messages_and_events();
        // Inputs that did not fit into this turn trigger the next one immediately.
        let inbox = self.inbox.borrow();
        let deadline = inbox.requests.deadline().map_or(deadline, |paced| deadline.min(paced));
        if inbox.is_idle() { deadline } else { self.now() }
    }

    /// Gives the node the next batch of inputs. Returns its deadline.
    fn run_node(
        self: &Rc<Core>,
        node: &mut Node<Reader>,
        outbox: &mut TurnOutputs,
        now: Time,
    ) -> Time {
        let (inputs, blocked) =
            self.inbox.borrow_mut().take(now, |token| outbox.calls.is_live(token));
        blocked.into_iter().for_each(|client| self.resume_when_admitted(client));
        runtime::observe_turn_inputs(&inputs);
        if let Some(recorder) = &mut outbox.flight {
            recorder.record_inputs(now, self.now_us(), &inputs);
        }
        let mut disk = self.disk.borrow_mut();
        let deadline = norn_node::run_turn(node, &mut *disk, Node::install, now, inputs, outbox);
        drop(disk);
        if let Some(mut recorder) = outbox.flight.take() {
            match recorder.finish_turn(node) {
                Ok(()) => outbox.flight = Some(recorder),
                Err(error) => {
                    let error = error.to_string();
                    let fields = [("error", Value::from(&error))];
                    self.log
                        .warn("the flight recorder has stopped; the member keeps running", &fields);
                    recorder.abort();
                }
            }
        }
        deadline
    }

    fn flush_watch_streams(&self, node: &Node<Reader>, outbox: &mut TurnOutputs) {
        let TurnOutputs { dirty_streams, streams, .. } = outbox;
        for stream in dirty_streams.drain(..) {
            if let Some(parts) = streams.get_mut(&stream) {
                parts.flush();
                parts.watchers.resize(node.watchers().watcher_bytes(stream));
                if let assembled @ 1.. = parts.take_assembled() {
                    self.inbox.borrow_mut().push_watch_drained(stream, assembled);
                }
            }
        }
    }

    /// Sends the turn's responses, and records its calls. `apply` is the time per applied request,
    /// and `applied` has the time at which the node was done, if tracing is enabled.
    fn respond(
        self: &Rc<Core>,
        began: Instant,
        apply: Option<Duration>,
        applied: Option<(&Rc<RequestTracer>, Instant)>,
    ) {
        let mut outbox = self.outbox.borrow_mut();
        let mut responses = std::mem::take(&mut outbox.responses);
        let mut completed = std::mem::take(&mut outbox.completed);
        let ranges = std::mem::take(&mut outbox.ranges);
        drop(outbox);
        for (response, result) in responses.drain(..) {
            response.finish(&self.grpc_metrics, result.map_err(Status::from));
        }
        ranges.into_iter().for_each(|unread| long_ranges::spawn(self, unread));
        self.slow_log.log_turn(apply, completed.iter().map(|call| &call.info), &self.disk_metrics);
        self.count_responses(&completed);
        for CompletedCall { token, info, result, is_complete } in completed.drain(..) {
            if let Some((telemetry, applied)) = applied {
                let code = result.as_ref().err().map_or(0, |error| error.code() as u8);
                telemetry.finish(token, info.body(), (began, applied), code);
            }
            if is_complete {
                self.slow_log.log_request(&info, result.as_ref().ok().copied());
            }
            self.turn_metrics.record_completed(info, result.as_ref().err(), &self.disk_metrics);
        }
        // Put the emptied vectors back to reuse their allocations.
        let mut outbox = self.outbox.borrow_mut();
        (outbox.responses, outbox.completed) = (responses, completed);
    }

    fn deliver_messages_and_events(self: &Rc<Core>) {
        let mut outbox = self.outbox.borrow_mut();
        let messages = std::mem::take(&mut outbox.messages);
        let events = std::mem::take(&mut outbox.events);
        let exports = std::mem::take(&mut outbox.exports);
        drop(outbox);
        for (file, part) in exports {
            if let ExportPart::Failed(error) = &part {
                self.export_failed(error);
            }
            self.transport.exports.push(file, part);
        }
        if !messages.is_empty() {
            runtime::observe_messages(&messages);
            self.transport.send(self, messages);
        }
        for event in events {
            self.handle_node_event(event);
        }
    }
}
