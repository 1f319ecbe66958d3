//! The monitors of whole nodes. A tier shows them each turn's inputs and outputs, then the node.

mod calls;
mod catch_up;
mod deadlines;
mod file_order;
mod full_disk;
mod idle;
mod lease_proposals;
mod log_id;
mod membership;
mod overlaps;
mod progress;
mod refusals;
mod renewals;
mod retention;
mod snapshots;
mod stalls;
mod watch_order;

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_node::{CallId, Error, Method, Node, NodeEvent, NodeInput, NodeOutput, WatchOutput};
use norn_proto::etcdserverpb::WatchResponse;
use norn_raft::Index;
use norn_storage::{Completion, DiskError, FileName};
use prost::Message as _;

use self::calls::Call;
use self::overlaps::Noticed;
pub(crate) use self::overlaps::Overlaps;
use crate::run_plan::overlap::Interruption;
use norn_harness::monitors::{Moment, RaftMonitors};

struct Turn<'a> {
    node: &'a Node,
    at: Moment,
    /// See [`RaftMonitors::confirmed`].
    confirmed: Moment,
    has_applied: bool,
    /// Whether the node has submitted a disk batch in this turn.
    has_written: bool,
    /// The index of the newest snapshot that the node has received, or else of its initial state.
    base: u64,
    pending: &'a BTreeMap<CallId, Call>,
    /// The calls that this turn has completed, with their results. A response that is read between
    /// turns is empty here.
    responses: &'a [(Call, Result<Bytes, Error>)],
    log_lines: &'a [LogLine],
}

/// The text of a line, and its first field if that is a number.
type LogLine = (&'static str, Option<u64>);

impl Turn<'_> {
    fn has_renewals(&self) -> bool {
        let mut calls = self.responses.iter().map(|(call, _)| call).chain(self.pending.values());
        calls.any(|call| call.method == Method::LeaseKeepAlive)
    }

    /// The number in the first field of this turn's last log line with this text.
    fn logged(&self, text: &str) -> Option<u64> {
        self.log_lines.iter().rfind(|(line, _)| *line == text)?.1
    }
}

#[derive(Default)]
pub(crate) struct Monitors {
    members: BTreeMap<usize, MemberMonitors>,
    committed: Index,
    membership: membership::Monitor,
    /// Whether any member has run with lease checkpoints.
    has_lease_checkpoints: bool,
    pub overlaps: Overlaps,
}

/// The events that have made files of one incarnation obsolete.
#[derive(Clone, Default)]
pub(crate) struct FileHistory {
    /// The databases that leaders have sent.
    pub received: Vec<FileName>,
    /// The index of the last checkpoint. After a checkpoint, the member purges older files.
    pub checkpoint: u64,
}

/// The monitors of one incarnation.
#[derive(Default)]
pub(crate) struct MemberMonitors {
    raft: RaftMonitors,
    applied: Option<u64>,
    base: u64,
    has_connected: bool,
    is_compacting: bool,
    has_written: bool,
    files: FileHistory,
    arrived: Vec<Call>,
    pending: BTreeMap<CallId, Call>,
    replies: Vec<(CallId, Result<Bytes, Error>)>,
    log_lines: Vec<LogLine>,
    noticed: Noticed,
    catch_up: catch_up::Monitor,
    file_order: file_order::Monitor,
    full_disk: full_disk::Monitor,
    idle: idle::Monitor,
    lease_proposals: lease_proposals::Monitor,
    log_id: log_id::Monitor,
    progress: progress::Monitor,
    renewals: renewals::Monitor,
    retention: retention::Monitor,
    snapshots: snapshots::Monitor,
    stalls: stalls::Monitor,
    watch_order: watch_order::Monitor,
}

impl Monitors {
    pub(crate) fn on_start(&mut self, machine: usize) {
        self.members.remove(&machine);
    }

    pub(crate) fn file_history(&self, machine: usize) -> FileHistory {
        self.members.get(&machine).map(|member| member.files.clone()).unwrap_or_default()
    }

    /// Returns the number of a member's last turn, and that of [`RaftMonitors::confirmed`].
    #[cfg(madsim)]
    pub(crate) fn turns(&mut self, machine: usize) -> (u64, u64) {
        let raft = &self.of(machine).raft;
        (raft.last_turn().turn, raft.confirmed().turn)
    }

    /// The monitors of a machine's current incarnation, which are created on first use.
    pub(crate) fn of(&mut self, machine: usize) -> &mut MemberMonitors {
        self.members.entry(machine).or_default()
    }

    /// Checks the turn whose inputs and outputs the member's monitors have seen.
    pub(crate) fn check(&mut self, machine: usize, node: &Node) -> CheckResult {
        // A failed node is not checked, because it has stopped in the middle of a turn.
        if node.has_failed() {
            return Ok(());
        }

        self.has_lease_checkpoints |= node.config().lease_checkpoint;
        let member = self.members.entry(machine).or_default();
        let has_applied = member.applied != Some(node.applied());

        let now_ms = node.now().ms;
        let tick_ms = node.config().tick_ms;
        let raft_checked = member.raft.check(node.raft(), now_ms, tick_ms, &mut self.committed);
        let checked = raft_checked.and_then(|()| member.check(node, self.has_lease_checkpoints));

        let noticed = std::mem::take(&mut member.noticed);
        self.overlaps.observe(machine, node, member.pending.values(), noticed);

        let name_member = |failure: Failure| Failure {
            detail: format!("n{}: {}", machine + 1, failure.detail),
            ..failure
        };
        checked
            .and_then(|()| if has_applied { self.membership.check(node) } else { Ok(()) })
            .map_err(name_member)
    }
}

impl MemberMonitors {
    /// Passes a turn's inputs to the monitors, and records which calls have arrived or were
    /// cancelled.
    pub(crate) fn on_inputs(&mut self, inputs: &[NodeInput]) {
        let traffic = &mut self.raft.traffic;

        for input in inputs {
            self.catch_up.on_input(input);

            match input {
                NodeInput::Message(message) => traffic.received.push(message.clone()),
                NodeInput::SnapshotReceived { message, file } => {
                    self.files.received.push(file.clone());
                    self.log_id.on_snapshot(message);
                    self.noticed.has_received_snapshot = true;

                    let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index.0);
                    self.base = self.base.max(index);
                    traffic.received.push(message.clone());
                }
                NodeInput::SnapshotSent { peer, .. } => self.snapshots.on_sent(*peer),
                NodeInput::PeerDown { .. } => traffic.may_campaign_early = true,
                NodeInput::PeerActive { is_active: false, .. } => {
                    self.noticed.events.push(Interruption::LostConnection);
                }
                // The first connection shortens the first election timeout.
                NodeInput::PeerActive { is_active: true, .. } if !self.has_connected => {
                    self.has_connected = true;
                    traffic.may_campaign_early = true;
                }
                NodeInput::Call { id, method, body, credentials } => {
                    self.arrived.push(Call::new(*id, *method, body, credentials));
                }
                NodeInput::Cancel { id } | NodeInput::DeadlineExceeded { id } => {
                    self.arrived.retain(|call| call.id != *id);
                    self.pending.remove(id);
                }
                NodeInput::WatchRequest { stream, body } => self.progress.on_request(*stream, body),
                NodeInput::WatchDrained { stream, count } => {
                    self.progress.on_drained(*stream, *count);
                }
                NodeInput::WatchClose { stream } => {
                    self.progress.on_close(*stream);
                    self.watch_order.on_close(*stream);
                }
                _ => {}
            }
        }
    }

    /// Passes the completion of a disk batch to the monitors, and notes whether the disk was full.
    /// `on_inputs` does not see completions, because the host polls the disk during a turn.
    pub(crate) fn on_disk_completion(&mut self, completion: &Completion) {
        self.catch_up.on_completion(completion);
        self.full_disk.on_completion(completion);
        self.noticed.has_completed_write = true;
        if matches!(completion.result, Err(DiskError::NoSpace { .. })) {
            self.noticed.events.push(Interruption::FullDisk);
        }
    }

    /// Passes a turn's output to the monitors, and keeps its replies and log lines for `check`.
    pub(crate) fn on_output(&mut self, output: &NodeOutput) {
        self.raft.traffic.sent.extend_from_slice(&output.messages);
        self.replies.extend_from_slice(&output.replies);
        self.replies.extend(output.ranges.iter().map(|(id, _)| (*id, Ok(Bytes::new()))));
        self.has_written |= !output.disk.is_empty();

        self.lease_proposals.on_messages(&output.messages);
        self.log_id.on_messages(&output.messages);
        self.catch_up.on_output(output);
        self.file_order.on_batches(&output.disk);
        self.full_disk.on_batches(&output.disk);

        for (stream, output) in &output.watch {
            let response = match output {
                WatchOutput::Response(response) => WatchResponse::decode(response.clone()).ok(),
                _ => None,
            };
            self.progress.on_output(*stream, response.as_ref());
            if let Some(response) = &response {
                self.watch_order.on_response(*stream, response);
            }
        }

        for event in &output.events {
            match event {
                NodeEvent::Log { text, fields, .. } => {
                    if *text == "applied snapshot" {
                        self.noticed.events.push(Interruption::Installation);
                    }
                    let number = fields.first().and_then(|(_, value)| value.parse().ok());
                    self.log_lines.push((text, number));
                }
                NodeEvent::SendSnapshot { message, .. } => self.snapshots.on_sending(message.to.0),
                _ => {}
            }
        }
    }

    /// Ends a turn: pairs its replies with the pending calls, and runs the monitors of this member.
    fn check(&mut self, node: &Node, has_lease_checkpoints: bool) -> CheckResult {
        let at = self.raft.last_turn();
        let before = self.applied.replace(node.applied());
        let has_applied = before != Some(node.applied());
        if before.is_none() {
            self.base = self.base.max(node.applied());
        }

        let was_compacting =
            std::mem::replace(&mut self.is_compacting, node.store().is_compacting());
        for call in self.arrived.drain(..) {
            // No refusal is required if this turn has applied an entry, because the call may have
            // seen an earlier state.
            let due_refusal = refusals::due(node, &call, was_compacting).filter(|_| !has_applied);
            self.pending.insert(call.id, Call { arrived: at, due_refusal, ..call });
        }

        let mut responses = Vec::new();
        for (id, result) in self.replies.drain(..) {
            if let Some(call) = self.pending.remove(&id) {
                responses.push((call, result));
            }
        }

        let log_lines = std::mem::take(&mut self.log_lines);
        let turn = Turn {
            node,
            at,
            confirmed: self.raft.confirmed(),
            has_applied,
            has_written: std::mem::take(&mut self.has_written),
            base: self.base,
            pending: &self.pending,
            responses: &responses,
            log_lines: &log_lines,
        };

        for (call, _) in responses.iter().filter(|(_, result)| result.is_ok()) {
            if call.is_linearizable_read() {
                self.raft.check_read(call.arrived, Index(node.applied()))?;
            }
        }
        if let Some(index) = turn.logged("saved snapshot to disk") {
            self.files.checkpoint = index;
        }

        refusals::check(&turn)?;
        deadlines::check(&turn)?;

        self.renewals.check(&turn, has_lease_checkpoints)?;
        self.lease_proposals.check(&turn)?;
        self.log_id.check(&turn)?;
        self.progress.check(&turn)?;
        self.snapshots.check(&turn)?;
        self.catch_up.check(&turn)?;
        self.stalls.check(&turn)?;
        self.idle.check(&turn)?;
        self.retention.check(&turn)?;

        self.file_order.check()?;
        self.full_disk.check()?;
        self.watch_order.check()
    }
}
