//! Acts on the node's events: logs them, and passes them to the transport and the lifecycle.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{NodeEvent, Severity};

use super::{Core, Phase};
use crate::log::{Level, Value};
use crate::platform::runtime;

impl Core {
    pub(super) fn handle_node_event(self: &Rc<Core>, event: NodeEvent) {
        match event {
            NodeEvent::Raft(line) => {
                let level = match line.level {
                    norn_raft::LogLevel::Debug => Level::Debug,
                    norn_raft::LogLevel::Info => Level::Info,
                    norn_raft::LogLevel::Warn => Level::Warn,
                    _ => Level::Error,
                };
                self.log.line(level, Some("raft"), &line.text, &[]);
            }
            NodeEvent::Log { level, text, fields } => {
                let level = match level {
                    Severity::Info => Level::Info,
                    Severity::Warn => Level::Warn,
                    Severity::Error => Level::Error,
                };
                let fields: Vec<(&str, Value<'_>)> =
                    fields.iter().map(|(name, value)| (*name, Value::from(value))).collect();
                self.log.line(level, None, text, &fields);
            }
            NodeEvent::Proposed { op, took_ms, is_ok } => {
                self.turn_metrics.record_request(op, is_ok, Duration::from_millis(took_ms));
            }
            NodeEvent::LeaderChanged { .. } => {}
            NodeEvent::MembersChanged => {
                let members: Vec<_> =
                    self.with_node(|node| node.members().iter().cloned().collect());
                let removed = self.with_node(|node| node.members().removed().collect());
                self.transport.set_members(self, members, removed);
                self.membership.version_limit.warn_of_rise(self.event_loop.node(), &self.log);
            }
            NodeEvent::Serving => {
                self.phase.send_if_modified(|phase| {
                    let is_starting = *phase == Phase::Starting;
                    if is_starting {
                        *phase = Phase::Serving;
                    }
                    is_starting
                });
            }
            NodeEvent::SendSnapshot { message, file } => {
                runtime::observe_messages(std::slice::from_ref(&message));
                self.transport.send_snapshot(self, message, file);
            }
            NodeEvent::Removed => {
                self.phase.send_replace(Phase::Removed);
            }
            NodeEvent::Failed { reason } => {
                self.phase.send_replace(Phase::Failed(reason));
                self.fail_pending_calls();
            }
        }
    }
}
