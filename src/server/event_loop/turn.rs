//! Connects a turn of the event loop to the server's services. The turn's outputs are passed to
//! clients and peers, and reported to the metrics and the logs.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{ExportPart, Time};

use super::driver::TurnEnd;
use super::outputs::{CompletedCall, Deliveries};
use super::{Core, large_reads};
use crate::connections::reply::Status;
use crate::platform::runtime;
use crate::platform::runtime::time::Instant;
use crate::telemetry::spans::RequestTracer;

/// The times of one turn, for the metrics, the slow log and tracing.
#[derive(Clone, Copy)]
struct TurnTimes<'a> {
    began: Instant,
    /// The time per applied request.
    apply: Option<Duration>,
    /// The tracer and the time at which the node was done, if tracing is enabled.
    traced: Option<(&'a Rc<RequestTracer>, Instant)>,
}

impl Core {
    /// Runs one turn, and delivers its outputs. Returns the deadline for the next turn.
    pub(super) fn turn(self: &Rc<Core>) -> Time {
        let began = Instant::now();
        let end = self.event_loop.turn(|node, outputs| {
            self.availability.update(&self.event_loop, node, outputs);
            runtime::observe_turn(node);
            self.observers.audit.record_turn(node, outputs);

            let apply = self.turn_metrics.record_turn(began, node);
            let disk_done = outputs.disk_done.take();
            let mut traced = None;
            if let Some(tracer) = self.observers.tracer() {
                tracer.record_turn(began, disk_done.unwrap_or(began), node);
                traced = Some((tracer, Instant::now()));
            }
            TurnTimes { began, apply, traced }
        });
        let TurnEnd { deadline, blocked, recorder_error, inspected: times } = end;

        for client in blocked {
            self.event_loop.resume_when_admitted(client);
        }
        if let Some(error) = &recorder_error {
            let fields = [("error", error.into())];
            self.log.warn("the flight recorder has stopped; the member keeps running", &fields);
        }

        self.respond(times);
        self.deliver_messages_and_events();
        deadline
    }

    /// Sends the turn's responses, and records its calls.
    fn respond(self: &Rc<Core>, times: TurnTimes<'_>) {
        let TurnTimes { began, apply, traced } = times;

        let mut replies = self.event_loop.take_replies();
        for (response, result) in replies.responses.drain(..) {
            response.finish(&self.grpc_metrics, result.map_err(Status::from));
        }
        for unread in replies.ranges.drain(..) {
            large_reads::spawn(self, unread);
        }

        let infos = replies.completed.iter().map(|call| &call.info);
        self.observers.slow_log.log_turn(apply, infos, &self.disk_metrics);
        if self.observers.load.is_measuring() {
            for call in &replies.completed {
                self.observers.load.count_response(&call.info, call.result.as_ref().ok().copied());
            }
        }

        for CompletedCall { call_id, info, result, is_complete } in replies.completed.drain(..) {
            if let Some((tracer, applied)) = traced {
                // 0 is gRPC's code for OK.
                let code = result.as_ref().err().map_or(0, |error| error.code() as u8);
                tracer.finish(call_id, info.body(), began..applied, code);
            }
            if is_complete {
                self.observers.slow_log.log_request(&info, result.as_ref().ok().copied());
            }
            self.turn_metrics.record_completed(info, result.as_ref().err(), &self.disk_metrics);
        }

        self.event_loop.recycle(replies);
    }

    fn deliver_messages_and_events(self: &Rc<Core>) {
        let Deliveries { messages, events, exports } = self.event_loop.take_deliveries();

        for (file, part) in exports {
            if let ExportPart::Failed(error) = &part {
                self.repairs.on_export_failed(error);
            }
            self.transport.exports.push(file, part);
        }

        if !messages.is_empty() {
            if self.is_protected() {
                self.transport.close_unproved_streams();
            }

            runtime::observe_messages(&messages);
            self.transport.send(self, messages);
        }

        for event in events {
            self.handle_node_event(event);
        }
    }
}
