//! Replay of a whole cluster from its recordings. The steps of all members are repeated in the
//! order of their times.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use norn_flight::{RecordedTurn, TurnOutcome};
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::{EventKind, NodeStatus, TraceRecord};
use norn_harness::recording::{RecordedFailure, Recording, Setup};
use norn_harness::report::collapse_padding;
use norn_harness::trace::Trace;
use norn_node::{NodeEvent, NodeInput};
use norn_raft::{Message, NodeId};

use super::client_history::{HistoryRecorder, Timestamp};
use super::digest_check::DigestCheck;
use super::member::{RecordedMember, ReplayStep};
use crate::checkers::invariants::hash::HashCheck;
use crate::checkers::invariants::raft::RaftCheck;
use crate::event_log::of_node::status_of;

/// Largest difference between the clocks of two machines. By that much, a message may seem to
/// arrive before it was sent.
const CLOCK_SKEW_MAX_US: u64 = 10_000_000;
/// Shortest time from the end of a process to its next message: a process must start and open its
/// files.
const STARTUP_MIN_US: u64 = 10_000;
/// Time between two comparisons of the members' data, by their clocks.
const COMPARE_INTERVAL_US: u64 = 5_000_000;

/// The part whose events are recorded for display, in microseconds since the first start.
/// Everything before its end is replayed.
#[derive(Clone, Copy, Debug)]
pub struct TimeWindow {
    pub(crate) from_us: u64,
    pub until_us: u64,
}

/// A turn whose result diverges from the recording, which shows how another build behaves. After
/// it, no cross-member or client invariant is checked: the member still gets the recorded messages,
/// which respond to what it did then.
#[derive(Debug)]
pub(crate) struct Divergence {
    pub node: usize,
    pub(crate) at_us: u64,
    pub(crate) recorded: NodeStatus,
    /// Whether the member has failed, in the recording and now.
    pub failed: (bool, bool),
    pub now: NodeStatus,
    /// The turn's inputs. `gives`: its responses and messages now.
    pub(crate) given: String,
    pub(crate) gives: String,
}

#[derive(Debug)]
pub struct Summary {
    /// Members, in the order of their directories.
    pub members: Vec<MemberSummary>,
    pub(crate) differences: Vec<Divergence>,
    /// Number of calls by clients.
    pub calls: usize,
    /// Number of calls that were compared with the log. This is only possible if the log is known
    /// from its first entry on.
    pub(crate) judged: usize,
    /// Number of hashes that were compared with another member's.
    pub(crate) hashes_compared: u64,
    pub failure: Option<Failure>,
    pub(crate) recording: Recording,
}

#[derive(Clone, Debug, Default)]
pub struct MemberSummary {
    pub name: String,
    pub id: u64,
    pub cluster: u64,
    pub build: String,
    pub(crate) lives: u64,
    pub turns: u64,
    /// Whether the recording had only digests, which cannot be replayed.
    pub(crate) is_only_shown: bool,
    /// Number of times that the member's state was compared with a recorded one, byte for byte.
    pub(crate) images: u64,
}

/// A member's recorded state.
fn recorded_status(id: u64, standing: &norn_flight::NodeStatus) -> NodeStatus {
    let norn_flight::NodeStatus { role, term, leader, commit, applied, revision, .. } = *standing;
    NodeStatus { id, role, term, leader, commit, applied, revision }
}

/// The fields that match a received message to a sent one. The others are useless, because the peer
/// stream omits what the receiver can infer.
type MessageKey = (u8, u64, u64, u64, u64, u64, usize);

fn message_key(message: &Message) -> MessageKey {
    (
        message.kind as u8,
        message.from.0,
        message.to.0,
        message.term.0,
        message.index.0,
        message.commit.0,
        message.entries.len(),
    )
}

/// Removes records from before the window, except starts, ends and the last state of each member.
fn drop_records_before(records: &mut Vec<TraceRecord>, from_us: u64) {
    let mut last_statuses = BTreeMap::new();
    for (position, record) in records.iter().enumerate() {
        if let EventKind::Place { node, .. } = record.what
            && record.at < from_us
        {
            last_statuses.insert(node, position);
        }
    }

    let mut positions = 0..;
    records.retain(|record| {
        let position = positions.next();
        match record.what {
            _ if record.at >= from_us => true,
            EventKind::Start { .. } | EventKind::End { .. } => true,
            EventKind::Place { node, .. } => last_statuses.get(&node).copied() == position,
            _ => false,
        }
    });
}

pub(crate) struct Replay {
    members: Vec<RecordedMember>,
    summaries: Vec<MemberSummary>,
    window: TimeWindow,
    /// Time of the first start, in microseconds since 1970.
    zero_us: u64,
    /// Time of the last event that had one, in microseconds since the first start.
    now_us: u64,
    number: u64,
    /// Messages that have not arrived, with their numbers and the times when they were sent.
    messages: BTreeMap<MessageKey, VecDeque<(u64, u64)>>,
    next_message: u64,
    by_id: BTreeMap<u64, usize>,
    /// Shortest time of a message between two members, in microseconds. It is negative if the
    /// receiver's clock is behind by more.
    min_latency_us: BTreeMap<(usize, usize), i64>,
    raft: RaftCheck,
    hashes: HashCheck,
    /// Hashes compared in earlier histories.
    hashes_compared: u64,
    compared_us: u64,
    digest_check: DigestCheck,
    history: HistoryRecorder,
    calls: usize,
    checked: usize,
    trace: Trace,
    differences: Vec<Divergence>,
    failure: Option<Failure>,
}

/// Replays the recordings in these directories, one for each member.
///
/// # Errors
/// A recording cannot be read, or not by this build.
pub fn replay(dirs: &[PathBuf], window: TimeWindow) -> Result<Summary, String> {
    let members =
        dirs.iter().map(|dir| RecordedMember::read(dir)).collect::<Result<Vec<_>, _>>()?;
    let mut replay = Replay::new(members, window);

    while replay.failure.is_none()
        && let Some(node) = replay.next_member()
    {
        replay.step(node)?;
    }
    Ok(replay.into_summary())
}

impl Replay {
    fn new(members: Vec<RecordedMember>, window: TimeWindow) -> Replay {
        let summarize = |member: &RecordedMember| MemberSummary {
            name: member.name().unwrap_or_default().to_owned(),
            build: member.build().unwrap_or_default().to_owned(),
            ..MemberSummary::default()
        };
        let summaries = members.iter().map(summarize).collect();
        let zero_us = members.iter().filter_map(RecordedMember::next_step_time).min().unwrap_or(0);

        Replay {
            members,
            summaries,
            window,
            zero_us,
            now_us: 0,
            number: 0,
            messages: BTreeMap::new(),
            next_message: 0,
            by_id: BTreeMap::new(),
            min_latency_us: BTreeMap::new(),
            raft: RaftCheck::for_real_members(),
            hashes: HashCheck::default(),
            compared_us: 0,
            digest_check: DigestCheck::default(),
            history: HistoryRecorder::default(),
            calls: 0,
            checked: 0,
            hashes_compared: 0,
            trace: Trace::new(true),
            differences: Vec::new(),
            failure: None,
        }
    }

    /// The member with the next step. `None`: all are at the end.
    fn next_member(&self) -> Option<usize> {
        let end_us = self.zero_us.saturating_add(self.window.until_us);
        let due = |(node, member): (usize, &RecordedMember)| Some((member.next_step_time()?, node));
        let (due_us, earliest) = self.members.iter().enumerate().filter_map(due).min()?;
        if due_us > end_us {
            return None;
        }

        // The sender of a message must come before its receiver, and may itself wait for another
        // sender.
        let mut node = earliest;
        for _ in 0..self.members.len() {
            match self.waits_for(node) {
                Some(sender) => node = sender,
                None => return Some(node),
            }
        }

        // Members wait for each other if one has a message whose sending was not recorded.
        Some(earliest)
    }

    /// The member whose step must come first, because it sends a message that `node` gets in its
    /// next turn. `None`: no member.
    fn waits_for(&self, node: usize) -> Option<usize> {
        let due_us = self.members[node].next_step_time()?;

        let sender_if_unsent = |input: &NodeInput| match input {
            // Notices of the transport are addressed to no member, and none has sent them.
            NodeInput::Message(message) if message.to != NodeId::NONE => {
                let is_sent =
                    self.messages.get(&message_key(message)).is_some_and(|sent| !sent.is_empty());
                self.by_id.get(&message.from.0).copied().filter(|_| !is_sent)
            }
            _ => None,
        };

        let can_still_send = |sender: &usize| {
            let member = &self.members[*sender];
            let latest = if member.life > 1 && !member.has_turned {
                // The last messages of an earlier incarnation may be unrecorded. The next one must
                // not run ahead to look for them.
                let latency_us = self.min_latency_us.get(&(*sender, node)).copied().unwrap_or(0);
                due_us.saturating_add_signed(-latency_us) + STARTUP_MIN_US
            } else {
                due_us + CLOCK_SKEW_MAX_US
            };
            *sender != node && member.next_step_time().is_some_and(|due| due <= latest)
        };

        let inputs = &self.members[node].next_input()?.inputs;
        inputs.iter().filter_map(sender_if_unsent).find(can_still_send)
    }

    fn step(&mut self, node: usize) -> Result<(), String> {
        // The end of an incarnation and the start of a part have no time of their own, and use the
        // previous event's.
        if let Some(due) = self.members[node].next_step_time().filter(|due| *due > 0) {
            self.now_us = due.saturating_sub(self.zero_us);
        }

        self.number += 1;
        let at_us = self.now_us;
        let now = (at_us, self.number);
        let is_shown = at_us >= self.window.from_us;

        match self.members[node].step()? {
            ReplayStep::Started { unix_us, joins, goes_on } => {
                // A member that joins with an empty directory continues the history of the others.
                let is_alone = self.members.iter().filter_map(RecordedMember::node).count() == 1;
                let goes_on = goes_on || (joins && !is_alone);
                self.on_start(unix_us.saturating_sub(self.zero_us), node, goes_on)?;
            }
            ReplayStep::Refused(reason) => {
                self.trace.record_with_detail(now.0, EventKind::Failed { node }, || reason);
            }
            ReplayStep::Ended { is_known } => {
                if !is_known {
                    self.raft.mark_unobserved(self.summaries[node].id);
                }
                self.history.on_exit(now, node, &mut self.trace);
                self.trace.record(at_us, EventKind::End { node });
            }
            ReplayStep::Part { agrees: Some(true) } => self.summaries[node].images += 1,
            ReplayStep::Part { agrees: Some(false) } => {
                self.failure = Some(Failure::new(
                    "A replayed member's state matches its recorded image.",
                    format!("n{} after {} turns", node + 1, self.members[node].turns),
                ));
            }
            ReplayStep::Part { agrees: None } => {}
            ReplayStep::Shown(given, outcome) => self.on_digest_turn(now, node, &given, outcome),
            ReplayStep::Turned(given) => self.on_turn(now, node, &given),
            ReplayStep::Differs { given, recorded } => {
                self.record_divergence(at_us, node, &given, &recorded);
                self.on_turn(now, node, &given);
            }
            ReplayStep::Panicked(text) => {
                let detail = format!("n{}: {text}", node + 1);
                self.failure = Some(Failure::new("A node never panics.", detail));
            }
        }

        if !is_shown && let Some(records) = &mut self.trace.records {
            drop_records_before(records, self.window.from_us);
        }
        Ok(())
    }

    fn on_start(&mut self, at_us: u64, node: usize, goes_on: bool) -> Result<(), String> {
        let life = self.members[node].life;
        self.trace.record(at_us, EventKind::Start { node, life });
        self.summaries[node].lives = life;
        self.digest_check.on_start(node);

        if !goes_on {
            self.restart_checks();
        }

        let Some(started) = self.members[node].node() else { return Ok(()) };
        let id = started.id();
        self.by_id.insert(id, node);

        let mut others = self.members.iter().filter_map(RecordedMember::node);
        if let Some(other) = others.find(|other| other.cluster_id() != started.cluster_id()) {
            return Err(format!(
                "{id:x} belongs to cluster {:x}, and {:x} to {:x} at the same time: replay them apart",
                started.cluster_id(),
                other.id(),
                other.cluster_id()
            ));
        }

        let summary = &mut self.summaries[node];
        summary.id = id;
        summary.cluster = started.cluster_id();
        summary.lives = life;

        self.raft.set_host(id, node);
        self.raft.on_restart(id);
        self.raft.observe_initial_state(started);
        let verdict = self.raft.observe(started);
        self.record_verdict(verdict);
        Ok(())
    }

    /// Ends the checks of one history, and begins those of the next.
    fn restart_checks(&mut self) {
        self.check_responses();
        self.hashes_compared += std::mem::take(&mut self.hashes).compared;

        self.raft = RaftCheck::for_real_members();
        for node in self.members.iter().filter_map(RecordedMember::node) {
            self.raft.observe_initial_state(node);
        }
    }

    fn record_divergence(
        &mut self,
        at_us: u64,
        node: usize,
        given: &RecordedTurn,
        recorded: &norn_flight::NodeStatus,
    ) {
        let member = &self.members[node];
        let Some(host) = member.node() else { return };
        let now = status_of(host);

        self.differences.push(Divergence {
            node,
            at_us,
            recorded: recorded_status(now.id, recorded),
            failed: (recorded.has_failed, host.has_failed()),
            now,
            given: collapse_padding(&format!("{:?}", given.inputs)),
            gives: collapse_padding(&member.describe_outputs()),
        });
    }

    /// Records the inputs of a member, for the page.
    fn record_inputs(&mut self, now: Timestamp, node: usize, given: &RecordedTurn) {
        let incarnation = self.members[node].life;
        for input in &given.inputs {
            match input {
                NodeInput::Message(message) | NodeInput::SnapshotReceived { message, .. } => {
                    self.record_arrival(now.0, node, message);
                }
                _ => self.history.on_input(now, node, incarnation, input, &mut self.trace),
            }
        }
    }

    fn on_turn(&mut self, now: Timestamp, node: usize, given: &RecordedTurn) {
        self.record_inputs(now, node, given);

        let outputs = self.members[node].take_outputs();
        for message in outputs.sent {
            self.record_send(now.0, node, &message);
        }
        for (call_id, result) in outputs.replies {
            self.history.on_response(now, node, call_id, result, &mut self.trace);
        }
        for (stream, response) in outputs.watch {
            self.history.on_watch_response(now, node, stream, response, &mut self.trace);
        }
        for event in outputs.events {
            self.record_event(now.0, node, event);
        }

        let Some(host) = self.members[node].node() else { return };
        self.trace.record_status(now.0, node, status_of(host));
        let verdict = self.raft.observe(host);
        self.record_verdict(verdict);

        if now.0 >= self.compared_us + COMPARE_INTERVAL_US {
            self.compared_us = now.0;
            self.compare_hashes();
        }
    }

    /// Records a turn that was only recorded as a digest.
    fn on_digest_turn(
        &mut self,
        now: Timestamp,
        node: usize,
        given: &RecordedTurn,
        outcome: TurnOutcome,
    ) {
        self.summaries[node].is_only_shown = true;
        self.record_inputs(now, node, given);

        for message in &outcome.sent {
            self.by_id.insert(message.from.0, node);
            self.summaries[node].id = message.from.0;
            self.record_send(now.0, node, message);
        }

        for (call_id, is_done) in outcome.answered {
            let revision = is_done.then_some(outcome.standing.revision);
            self.history.on_response_digest(now, node, call_id, revision, &mut self.trace);
        }

        let status = recorded_status(self.summaries[node].id, &outcome.standing);
        self.trace.record_status(now.0, node, status);

        let verdict = self.digest_check.observe(node, &outcome.standing);
        self.record_verdict(verdict);
    }

    fn record_send(&mut self, at: u64, from: usize, message: &Message) {
        self.next_message += 1;
        let id = self.next_message;
        self.messages.entry(message_key(message)).or_default().push_back((id, at));

        let Some(&to) = self.by_id.get(&message.to.0) else { return };
        self.trace.record(at, EventKind::sent(id, from, to, message, 1));
    }

    fn record_arrival(&mut self, at: u64, to: usize, message: &Message) {
        let Some(sent) = self.messages.get_mut(&message_key(message)) else { return };
        while let Some((_, sent_at)) = sent.front()
            && sent_at + CLOCK_SKEW_MAX_US < at
        {
            // This copy was lost: it is older than clocks can differ.
            sent.pop_front();
        }

        let Some((id, sent_at)) = sent.pop_front() else { return };
        if let Some(&from) = self.by_id.get(&message.from.0) {
            let latency_us = at.cast_signed() - sent_at.cast_signed();
            let min_latency_us = self.min_latency_us.entry((from, to)).or_insert(latency_us);
            *min_latency_us = latency_us.min(*min_latency_us);
        }

        self.trace.record(at, EventKind::Arrive { id, to });
    }

    fn record_event(&mut self, at: u64, node: usize, event: NodeEvent) {
        match event {
            NodeEvent::Raft(line) => {
                self.trace.record_with_detail(at, EventKind::Log { node }, || line.text.clone());
            }
            NodeEvent::Log { text, fields, .. } => {
                self.trace.record_with_detail(at, EventKind::Log { node }, || {
                    format!("{text} {fields:?}")
                });
            }
            NodeEvent::LeaderChanged { leader } => {
                self.trace.record_with_detail(at, EventKind::Leader { node }, || {
                    format!("{:x}", leader.0)
                });
            }
            NodeEvent::SendSnapshot { message, .. } => self.record_send(at, node, &message),
            NodeEvent::Failed { reason } => {
                self.trace.record_with_detail(at, EventKind::Failed { node }, || reason.clone());
            }
            _ => {}
        }
    }

    /// Compares the keys of all members, at the newest revision that all of them have.
    fn compare_hashes(&mut self) {
        let members = self.members.iter().enumerate();
        let running: Vec<_> =
            members.filter_map(|(position, member)| Some((position, member.node()?))).collect();
        let Some(revision) = running.iter().map(|(_, node)| node.store().current()).min() else {
            return;
        };

        let mut verdict = Ok(());
        for (position, node) in running {
            // The member has compacted this revision, or has failed.
            let Ok(hash) = node.hash(revision) else { continue };
            let hashed = (hash.hash_revision, hash.compact_revision, false);
            verdict = verdict.and(self.hashes.check_hash(position, hashed, hash.hash));
        }

        self.record_verdict(verdict);
    }

    fn record_verdict(&mut self, verdict: CheckResult) {
        if let Err(failure) = verdict
            && self.differences.is_empty()
        {
            self.failure.get_or_insert(failure);
        }
    }

    /// Checks all client responses since the last call against the model.
    fn check_responses(&mut self) {
        let latencies_us = self.min_latency_us.values().map(|latency_us| latency_us.unsigned_abs());
        let clock_skew_us = latencies_us.max().unwrap_or(0);

        let responses = self.history.take_history();
        self.calls += responses.len();

        if self.failure.is_none() && self.differences.is_empty() && self.raft.lost_at.is_none() {
            self.checked += responses.len();
            let verdict = responses.check(&self.raft.model, clock_skew_us);
            self.record_verdict(verdict);
        }
    }

    fn into_summary(mut self) -> Summary {
        self.compare_hashes();
        self.check_responses();

        for (summary, member) in self.summaries.iter_mut().zip(&self.members) {
            summary.turns = member.turns;
        }

        let mut records = self.trace.records.take().unwrap_or_default();
        // Steps are not always in the order of their times, because the members' clocks differ.
        records.sort_by_key(|record| record.at);

        let failure = self.failure.as_ref().map(|failure| RecordedFailure {
            invariant: failure.invariant.to_owned(),
            detail: collapse_padding(&failure.detail),
            calls: failure.calls.clone(),
            watch: failure.watch,
        });

        let nodes = self.members.len();
        let setup = Setup {
            nodes,
            machines: nodes,
            clients: self.history.clients(),
            watchers: self.history.watchers(),
            options: format!("{:#?}", self.summaries),
        };
        let recording = Recording { setup, hash: self.trace.hash, failure, records };

        Summary {
            members: self.summaries,
            differences: self.differences,
            calls: self.calls,
            judged: self.checked,
            hashes_compared: self.hashes_compared + self.hashes.compared,
            failure: self.failure,
            recording,
        }
    }
}
