//! The leader's outbox: a queue of append messages per member, and the rules for pacing them.
//!
//! A member that was away, or has just installed a snapshot, may be owed megabytes as soon as it
//! responds. Sending them in one turn would make every client wait while they are encoded, and keep
//! the member's disk and thread busy for even longer. So each turn sends a limited amount per
//! member, and clients are served in between.
//!
//! Messages to learners are also batched: their acknowledgements count towards no quorum, so no
//! client waits for them. A busy leader runs thousands of turns per second with a few entries each.
//! A message, a write, a sync and an acknowledgement per turn would make a learner as expensive as
//! a voter.
//!
//! A learner catches up at twice the rate at which the log grows, not at full speed. That would
//! take a whole core, and other members may share the machine.
//!
//! Raft repeats an unacknowledged probe after every heartbeat response. On a slow link the copies
//! of a large probe would queue up faster than they are delivered, so they are sent with a backoff.

use std::collections::{BTreeMap, VecDeque};

use norn_knobs::Knob;
use norn_raft::{Index, Message, MessageKind, NodeId, RawNode};
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::members::Members;
use crate::peers::acks::AckFilter;
use crate::peers::health::Report;
use crate::turn::Turn;

/// Maximum delay of messages to a learner. Its election timeout is a hundred times as long.
const LEARNER_BATCH_DELAY_MS: u64 = 5;
/// Payload bytes at which a batch to a learner is sent without further delay.
const LEARNER_BATCH_BYTES: Knob<u64> = Knob::new(64 << 10, 100..=1_000);
/// Pause between two sends to a learner that is catching up, while clients are active.
const CATCH_UP_PAUSE_MS: u64 = 2;
/// Minimum bytes per send to a learner in addition to the log's growth: 8 MB/s. It gets twice the
/// growth if that is more.
const CATCH_UP_BYTES_MIN: Knob<u64> = Knob::new(16 << 10, 100..=1_000);
/// Maximum payload bytes per send to a learner. No log grows by 250 MB/s for long.
const LEARNER_BYTES_MAX: Knob<u64> = Knob::new(1 << 20, 200..=4_000);

/// Payload bytes from which an append is repeated with a backoff. Ten smaller ones per second need
/// less than 1 Mbit/s.
const LARGE_APPEND_BYTES: Knob<u64> = Knob::new(8 << 10, 100..=1_000);
/// Longest backoff, in election timeouts. It bounds the delay if the append was really lost.
const REPEAT_TIMEOUTS_MAX: u64 = 8;

/// The last large append to a member, which has not responded to any append since.
#[derive(Debug, Serialize, Deserialize)]
struct LargeAppend {
    index: Index,
    /// When it was last sent, or last reported to be arriving.
    since: Time,
    backoff_ms: u64,
}

/// The messages queued for one member.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PeerQueue {
    messages: VecDeque<Message>,
    /// Payload bytes of `messages`.
    bytes: u64,
    /// The last heartbeat, which replaces all earlier ones.
    heartbeat: Option<Message>,
    /// Since when the queue has been non-empty.
    since: Option<Time>,
    sent_at: Time,
    /// Payload bytes sent in this turn.
    sent_in_turn: u64,
    /// `Outbox::log_bytes` at the last send, or when the queue was last empty.
    log_bytes_at_send: u64,
    /// Payload bytes sent to a learner beyond its budget, because messages are sent whole.
    overshoot: u64,
    large: Option<LargeAppend>,
}

impl PeerQueue {
    /// Whether to send an append. A large append that is probably still in flight is not sent.
    /// Admitting a large append starts or doubles the backoff for its repetition.
    fn admit(&mut self, turn: &Turn, append: &Message) -> bool {
        if payload_bytes(append) < LARGE_APPEND_BYTES.get() {
            return true;
        }

        let timeout_ms = turn.config.election_ms();
        let backoff_ms = match self.large.as_ref().filter(|last| last.index == append.index) {
            Some(last) if turn.now.since(last.since) < last.backoff_ms => return false,
            Some(last) => (2 * last.backoff_ms).min(REPEAT_TIMEOUTS_MAX * timeout_ms),
            None => timeout_ms / 2,
        };

        self.large = Some(LargeAppend { index: append.index, since: turn.now, backoff_ms });
        true
    }

    /// Adds an append message, and drops queued ones that start at or after it: raft has rewound
    /// and continues from this message. It does so on every rejection by a member that lacks
    /// entries, and such a member may reject a long run of appends.
    fn add(&mut self, message: Message, now: Time) {
        debug_assert_eq!(message.kind, MessageKind::App, "only appends are queued in order");

        while let Some(queued) = self.messages.back().filter(|last| last.index >= message.index) {
            self.bytes -= payload_bytes(queued);
            self.messages.pop_back();
        }

        self.bytes += payload_bytes(&message);
        self.since.get_or_insert(now);
        self.messages.push_back(message);
    }

    /// Piggybacks a newer commit index on a queued message, if possible. Returns whether it did.
    fn merge_commit(&mut self, message: &Message) -> bool {
        if !message.entries.is_empty() {
            return false;
        }
        let Some(last) = self.messages.back_mut() else { return false };

        let ends_at = last.entries.last().map_or(last.index, |entry| entry.index);
        let is_next = (last.term, ends_at) == (message.term, message.index);
        if is_next {
            last.commit = last.commit.max(message.commit);
        }
        is_next
    }

    /// When this queue is due to be sent. `None` if it is empty.
    fn due(&self, turn: &Turn, is_learner: bool) -> Option<Time> {
        let count = self.messages.len();
        assert!(self.since.is_some() || count == 0, "{count} messages wait, and are never due");
        let since = self.since?;
        if !is_learner {
            return Some(since);
        }

        let due = if self.bytes >= LEARNER_BATCH_BYTES.get() {
            since
        } else {
            since + LEARNER_BATCH_DELAY_MS
        };
        let pause_ms = if turn.has_recent_requests() { CATCH_UP_PAUSE_MS } else { 0 };
        Some(due.max(self.sent_at + pause_ms))
    }

    /// Moves messages to `out` until their payload reaches `bytes`, and then the heartbeat. Returns
    /// the payload bytes sent.
    fn send(&mut self, bytes: u64, now: Time, out: &mut Vec<Message>) -> u64 {
        let mut sent = 0;
        while sent < bytes
            && let Some(message) = self.messages.pop_front()
        {
            sent += payload_bytes(&message);
            out.push(message);
        }
        if let Some(heartbeat) = self.heartbeat.take() {
            out.push(heartbeat);
        }

        self.bytes -= sent;
        assert!(
            self.bytes == 0 || !self.messages.is_empty(),
            "{} bytes without a message",
            self.bytes
        );

        self.sent_in_turn += sent;
        self.sent_at = now;
        self.since = (!self.messages.is_empty()).then_some(now);
        sent
    }
}

/// The per-member send queues.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    queues: BTreeMap<NodeId, PeerQueue>,
    /// Payload bytes of all entries that this member has appended since startup.
    log_bytes: u64,
    pub(crate) acks: AckFilter,
}

impl Outbox {
    /// Counts the entries of an append to the log.
    pub(crate) fn record_append(&mut self, append: &Message) {
        debug_assert_eq!(append.kind, MessageKind::StorageAppend, "the log does not grow by this");
        self.log_bytes += payload_bytes(append);
    }

    /// Ends the backoff of the last large append if the peer has responded to an append, and
    /// restarts the backoff if the peer reports that it is still busy.
    pub(crate) fn observe(&mut self, now: Time, message: &Message) {
        let Some(queue) = self.queues.get_mut(&message.from) else { return };
        let is_busy = Report::read(message).is_some_and(|report| report.is_busy);
        if message.kind == MessageKind::AppResp {
            queue.large = None;
        } else if is_busy && let Some(large) = &mut queue.large {
            large.since = now;
        }
    }

    /// Resets each member's per-turn send budget.
    pub(crate) fn begin_turn(&mut self) {
        for queue in self.queues.values_mut() {
            queue.sent_in_turn = 0;
        }
    }

    /// Drops the messages queued for a member, which raft now treats as lost.
    pub(crate) fn drop_queue(&mut self, member: NodeId) {
        self.queues.remove(&member);
    }

    /// Moves everything queued for a member to `out`, without a byte limit (`u64::MAX`).
    pub(crate) fn flush(&mut self, member: NodeId, now: Time, out: &mut Vec<Message>) {
        if let Some(mut queue) = self.queues.remove(&member) {
            queue.send(u64::MAX, now, out);
        }
    }

    /// Payload bytes of the longest queue.
    pub(crate) fn max_queued_bytes(&self) -> u64 {
        self.queues.values().map(|queue| queue.bytes).max().unwrap_or(0)
    }

    /// Sends a message to another member, or queues it until it is due.
    pub(crate) fn send(&mut self, turn: &mut Turn, raft: &RawNode, message: Message) {
        let is_learner = is_learner_member(raft, message.to);
        let waits = match message.kind {
            MessageKind::App => true,
            MessageKind::Heartbeat => is_learner,
            _ => false,
        };
        if !waits {
            turn.out.messages.push(message);
            return;
        }

        let queue = self.queues.entry(message.to).or_default();
        // A learner's budget must not grow while its queue is empty.
        if queue.since.is_none() {
            queue.log_bytes_at_send = self.log_bytes;
            queue.overshoot = 0;
        }

        if message.kind == MessageKind::Heartbeat {
            queue.since.get_or_insert(turn.now);
            queue.heartbeat = Some(message);
            return;
        }

        // Raft's in-flight limit should keep the queue short, but raft resets its count when it
        // goes back to probing. So a full queue drops the message.
        if queue.bytes >= turn.config.inflight_bytes() || !queue.admit(turn, &message) {
            return;
        }

        let is_merged = is_learner && queue.merge_commit(&message);
        if !is_merged {
            queue.add(message, turn.now);
        }
    }

    /// When the next messages are due. `None` if none are queued.
    pub(crate) fn due(&self, turn: &Turn, raft: &RawNode) -> Option<Time> {
        // A node that has failed sends nothing more.
        if turn.is_failed {
            return None;
        }

        let queues = self.queues.iter();
        queues.filter_map(|(id, queue)| queue.due(turn, is_learner_member(raft, *id))).min()
    }

    /// Sends the messages that are due, within this turn's budget.
    pub(crate) fn flush_due(&mut self, turn: &mut Turn, raft: &RawNode, members: &Members) {
        if self.queues.values().all(|queue| queue.since.is_none()) {
            return;
        }

        self.queues.retain(|member, _| !members.is_removed(member.0));
        let turn_bytes = turn.config.limits.turn_bytes;
        for (member, queue) in &mut self.queues {
            let is_learner = is_learner_member(raft, *member);
            let is_due = queue.due(turn, is_learner).is_some_and(|due| due <= turn.now);
            if !is_due || queue.sent_in_turn >= turn_bytes {
                continue;
            }

            if !is_learner || !turn.has_recent_requests() {
                let bytes = turn_bytes - queue.sent_in_turn;
                queue.send(bytes, turn.now, &mut turn.out.messages);
                continue;
            }

            // While clients are active, a learner is paced by the growth of the log.
            let grown = self.log_bytes;
            let before = queue.log_bytes_at_send;
            assert!(before <= grown, "the log grew by {before} bytes, and then by {grown}");
            let growth = grown - before;
            let allowed =
                (growth + CATCH_UP_BYTES_MIN.get().max(growth)).min(LEARNER_BYTES_MAX.get());

            let bytes = allowed.saturating_sub(queue.overshoot);
            let sent = queue.send(bytes, turn.now, &mut turn.out.messages);
            queue.overshoot = (queue.overshoot + sent).saturating_sub(allowed);
            queue.log_bytes_at_send = self.log_bytes;
        }
    }

    /// Drops all queued messages after losing leadership.
    pub(crate) fn on_leadership_lost(&mut self) {
        self.queues.clear();
    }
}

fn is_learner_member(raft: &RawNode, member: NodeId) -> bool {
    raft.membership().learners.contains(&member)
}

pub(crate) fn payload_bytes(message: &Message) -> u64 {
    message.entries.iter().map(|entry| entry.data.len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use norn_raft::{Entry, Index};

    use super::*;

    #[test]
    fn rewound_appends_replace_queued_ones() {
        let append = |index| {
            let entries = vec![Entry { data: vec![0; 10].into(), ..Entry::default() }];
            Message { index: Index(index), entries, ..Message::new(MessageKind::App, NodeId(2)) }
        };
        let mut queue = PeerQueue::default();
        let mut add = |indexes: &[u64]| {
            for index in indexes {
                queue.add(append(*index), Time::default());
            }
            let queued: Vec<u64> = queue.messages.iter().map(|message| message.index.0).collect();
            (queued, queue.bytes)
        };

        assert_eq!(add(&[5, 6, 7, 8]), (vec![5, 6, 7, 8], 40));
        assert_eq!(add(&[5, 6, 7, 8, 9]), (vec![5, 6, 7, 8, 9], 50));
        assert_eq!(add(&[7]), (vec![5, 6, 7], 30));
        assert_eq!(add(&[3]), (vec![3], 10));
    }
}
