//! Joins a turn of the event loop to the server's services: it passes the outputs to clients and
//! peers, and reports them to the metrics and the logs.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{ExportPart, Time};

use super::driver::TurnEnd;
use super::outputs::CompletedCall;
use super::{Core, chunked_reads};
use crate::connections::reply::Status;
use crate::platform::runtime;
use crate::platform::runtime::time::Instant;
use crate::telemetry::spans::RequestTracer;

impl Core {
    /// Returns the deadline for the next turn.
    pub(super) fn turn(self: &Rc<Core>) -> Time {
        let began = Instant::now();
        let end = self.event_loop.turn(|node, outputs| {
            self.update_availability(node, outputs);
            runtime::observe_turn(node);
            self.audit_turn(node, outputs);
            let apply = self.turn_metrics.record_turn(began, node);
            let disk_done = outputs.disk_done.take();
            let applied = self.telemetry().map(|telemetry| {
                telemetry.record_turn(began, disk_done.unwrap_or(began), node);
                (telemetry, Instant::now())
            });
            (apply, applied)
        });
        let TurnEnd { deadline, blocked, recorder_error, inspected: (apply, applied) } = end;
        blocked.into_iter().for_each(|client| self.resume_when_admitted(client));
        if let Some(error) = &recorder_error {
            let fields = [("error", error.into())];
            self.log.warn("the flight recorder has stopped; the member keeps running", &fields);
        }
        self.respond(began, apply, applied);
        self.deliver_messages_and_events();
        deadline
    }

    /// Sends the turn's responses, and records its calls. `apply` is the time per applied request,
    /// and `applied` has the time at which the node was done, if tracing is enabled.
    fn respond(
        self: &Rc<Core>,
        began: Instant,
        apply: Option<Duration>,
        applied: Option<(&Rc<RequestTracer>, Instant)>,
    ) {
        let mut outputs = self.event_loop.outputs.borrow_mut();
        let mut responses = std::mem::take(&mut outputs.responses);
        let mut completed = std::mem::take(&mut outputs.completed);
        let ranges = std::mem::take(&mut outputs.ranges);
        drop(outputs);
        for (response, result) in responses.drain(..) {
            response.finish(&self.grpc_metrics, result.map_err(Status::from));
        }
        ranges.into_iter().for_each(|unread| chunked_reads::spawn(self, unread));
        self.slow_log.log_turn(apply, completed.iter().map(|call| &call.info), &self.disk_metrics);
        self.count_responses(&completed);
        for CompletedCall { call_id, info, result, is_complete } in completed.drain(..) {
            if let Some((telemetry, applied)) = applied {
                let code = result.as_ref().err().map_or(0, |error| error.code() as u8);
                telemetry.finish(call_id, info.body(), (began, applied), code);
            }
            if is_complete {
                self.slow_log.log_request(&info, result.as_ref().ok().copied());
            }
            self.turn_metrics.record_completed(info, result.as_ref().err(), &self.disk_metrics);
        }
        // Put the emptied vectors back to reuse their allocations.
        let mut outputs = self.event_loop.outputs.borrow_mut();
        outputs.responses = responses;
        outputs.completed = completed;
    }

    fn deliver_messages_and_events(self: &Rc<Core>) {
        let mut outputs = self.event_loop.outputs.borrow_mut();
        let messages = std::mem::take(&mut outputs.messages);
        let events = std::mem::take(&mut outputs.events);
        let exports = std::mem::take(&mut outputs.exports);
        drop(outputs);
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
