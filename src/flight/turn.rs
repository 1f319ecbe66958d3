//! One turn of a node: its time, its inputs, and their outcome.

use norn_node::{CallId, ExportPart, HostEvent, LargeRange, Node, NodeInput, NodeOutput, Time};
use norn_raft::Message;
use norn_storage::{Completion, DiskOp};
use serde::{Deserialize, Serialize};

/// Time and inputs of a turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordedTurn {
    /// Time by the node's clock.
    pub now: Time,
    /// Microseconds since that clock was at zero.
    pub at_us: u64,
    pub inputs: Vec<NodeInput>,
}

/// What happened during a turn, and the resulting state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnOutcome {
    /// Disk completions, each with the number of times that the node had polled the disk before it.
    pub done: Vec<(u32, Completion)>,
    /// Large ranges whose readers were gone when the turn began.
    pub ranges_over: Vec<CallId>,
    /// Checksum of all output so far.
    pub sum: u32,
    pub standing: NodeStatus,
    /// Messages sent to other members, and completed calls with whether each succeeded. Only in
    /// recordings with digests.
    pub sent: Vec<Message>,
    pub answered: Vec<(CallId, bool)>,
}

/// State of a member after a turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub role: u8,
    pub term: u64,
    /// The leader's ID, or 0 if unknown.
    pub leader: u64,
    pub commit: u64,
    pub applied: u64,
    pub revision: i64,
    pub has_failed: bool,
}

impl RecordedTurn {
    /// Encodes a turn from borrowed inputs, which the node is about to consume.
    pub(crate) fn encode_borrowed(now: Time, at_us: u64, inputs: &[NodeInput], out: &mut Vec<u8>) {
        norn_words::encode(&(now, at_us, inputs), out);
    }
}

impl NodeStatus {
    pub(crate) fn from_node(node: &Node) -> NodeStatus {
        let raft = node.raft();
        NodeStatus {
            role: raft.role() as u8,
            term: raft.term().0,
            leader: raft.leader().0,
            commit: raft.committed().0,
            applied: node.applied(),
            revision: node.store().current(),
            has_failed: node.has_failed(),
        }
    }
}

/// Observes turns, both during recording and during replay.
#[derive(Debug, Default)]
pub struct TurnObserver {
    outcome: TurnOutcome,
    polls: u32,
    /// Whether messages and call results are kept too.
    keeps_outputs: bool,
}

impl TurnObserver {
    /// Creates an observer that continues from the checksum `sum`.
    pub fn resume_from(sum: u32) -> TurnObserver {
        TurnObserver {
            outcome: TurnOutcome { sum, ..TurnOutcome::default() },
            ..TurnObserver::default()
        }
    }

    /// Creates an observer that also keeps messages and call results.
    pub(crate) fn with_outputs() -> TurnObserver {
        TurnObserver { keeps_outputs: true, ..TurnObserver::default() }
    }

    pub fn checksum(&self) -> u32 {
        self.outcome.sum
    }

    pub fn on_event(&mut self, event: HostEvent<'_>) {
        match event {
            HostEvent::DiskCompleted(completion) => {
                self.outcome.done.push((self.polls, completion.clone()));
            }
            HostEvent::DiskPolled => self.polls += 1,
            HostEvent::Output(output) => {
                self.outcome.sum = checksum_outputs(self.outcome.sum, output);
                self.add_ranges(&output.ranges);
                if self.keeps_outputs {
                    self.outcome.sent.extend(output.messages.iter().cloned());
                    let results =
                        output.replies.iter().map(|(call_id, result)| (*call_id, result.is_ok()));
                    self.outcome.answered.extend(results);
                }
            }
        }
    }

    pub(crate) fn add_ranges(&mut self, ranges: &[(CallId, LargeRange)]) {
        for (id, _) in ranges {
            self.outcome.sum = crc32c::crc32c_append(self.outcome.sum, &id.0.to_le_bytes());
        }
    }

    /// Records the node's state after the turn and returns the outcome.
    pub fn end_turn(&mut self, node: &Node) -> &mut TurnOutcome {
        self.polls = 0;
        self.outcome.ranges_over.extend(node.finished_ranges());
        self.outcome.standing = NodeStatus::from_node(node);
        &mut self.outcome
    }

    /// Clears the outcome for the next turn.
    pub fn begin_turn(&mut self) {
        self.outcome.done.clear();
        self.outcome.ranges_over.clear();
        self.outcome.sent.clear();
        self.outcome.answered.clear();
    }
}

/// Checksums every byte sent to the disk, to clients and to watchers, and the raft messages to
/// other members. Log lines are excluded, because their wording may change without a change in
/// behaviour.
fn checksum_outputs(mut sum: u32, output: &NodeOutput) -> u32 {
    let mut numbers = |numbers: &[u64]| {
        for number in numbers {
            sum = crc32c::crc32c_append(sum, &number.to_le_bytes());
        }
    };
    numbers(&[output.disk.len() as u64, output.messages.len() as u64, output.replies.len() as u64]);
    for message in &output.messages {
        let last = message.entries.last().map_or(0, |entry| entry.term.0);
        numbers(&[
            message.kind as u64,
            message.to.0,
            message.term.0,
            message.index.0,
            message.commit.0,
            message.entries.len() as u64 ^ last << 32,
            message.reject_hint.0 ^ u64::from(message.reject) << 63,
        ]);
    }

    for op in output.disk.iter().flat_map(|batch| &batch.ops) {
        if let DiskOp::Write { offset, data, .. } = op {
            sum = crc32c::crc32c_append(sum, &offset.to_le_bytes());
            sum = crc32c::crc32c_append(sum, data);
        }
    }
    for (call_id, result) in &output.replies {
        sum = crc32c::crc32c_append(sum, &call_id.0.to_le_bytes());
        sum = match result {
            Ok(bytes) => crc32c::crc32c_append(sum, bytes),
            Err(error) => crc32c::crc32c_append(sum, &[error.code() as u8]),
        };
    }
    for (stream, response) in &output.watch {
        sum = crc32c::crc32c_append(sum, &stream.0.to_le_bytes());
        sum = crc32c::crc32c_append(sum, response.bytes());
    }
    for (_, part) in &output.exports {
        if let ExportPart::Data(data) = part {
            sum = data.iter().fold(sum, |sum, bytes| crc32c::crc32c_append(sum, bytes));
        }
    }
    sum
}
