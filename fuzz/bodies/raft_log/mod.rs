//! A follower's log under everything that a leader, a slow disk and a slow application can do,
//! compared with a naive model.
//!
//! The log is driven through the node's public interface. Appends and snapshots arrive as messages
//! from leaders that follow raft's rules. Storage and apply work is acknowledged late. After every
//! operation, all cursors and entries are compared. At the end, copies of the follower restart from
//! a damaged disk, and become the leader.

mod leader;
mod restart;

use std::collections::VecDeque;

use bytes::Bytes;
use norn_raft::{
    ConfState, Config, Entry, HardState, Index, MemStorage, Message, MessageKind, NodeId, RawNode,
    Snapshot, Term,
};

use crate::choices::FuzzInput;

const SELF: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);
const RIVAL: NodeId = NodeId(3);

const STEPS_MAX: usize = 300;

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let mut follower = Follower::new(choices.byte());

    let mut steps = 0;
    while !choices.is_done() && steps < STEPS_MAX {
        steps += 1;
        follower.step(&mut choices);
        follower.compare_with_model();
    }

    restart::check_damaged_disks(&follower);
    leader::check_as_leader(&follower);

    while follower.complete_append() || follower.complete_apply() {
        follower.compare_with_model();
    }

    let model = &follower.model;
    let expected = model.committed.max(model.applied);
    assert_eq!(follower.raw.applied().0, expected, "a committed entry is never applied");
    assert!(follower.due_acks.is_empty(), "never acknowledged: {:?}", follower.due_acks);
}

/// A naive log. `base` is the index of the last compacted entry.
#[derive(Clone)]
struct NaiveLog {
    base: u64,
    base_term: u64,
    entries: Vec<Entry>,
}

impl NaiveLog {
    /// The empty log after a snapshot.
    fn after(base: u64, base_term: u64) -> NaiveLog {
        NaiveLog { base, base_term, entries: Vec::new() }
    }

    fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }

        self.entry(index).map(|entry| entry.term.0)
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.base + 1)?;
        self.entries.get(position as usize)
    }

    /// Entries `low..=high`.
    fn range(&self, low: u64, high: u64) -> Vec<Entry> {
        (low..=high).filter_map(|index| self.entry(index).cloned()).collect()
    }

    fn truncate(&mut self, last: u64) {
        self.entries.truncate(last.saturating_sub(self.base) as usize);
    }

    /// Adds entries. They replace all entries from the first new index on.
    fn append(&mut self, entries: &[Entry]) {
        let base = self.base;
        for entry in entries.iter().filter(|entry| entry.index.0 > base) {
            self.truncate(entry.index.0 - 1);
            assert_eq!(entry.index.0, self.last() + 1, "a gap in what is to be written");
            self.entries.push(entry.clone());
        }
    }

    fn compact(&mut self, index: u64) {
        let term = self.term(index).expect("an index of the log");
        self.entries.drain(..(index - self.base) as usize);
        self.base = index;
        self.base_term = term;
    }
}

struct FollowerModel {
    /// The follower's log as it is in memory, whether written or not.
    log: NaiveLog,
    committed: u64,
    /// Index of the last entry that was handed to the application.
    applying: u64,
    /// Index of the last entry that the application has acknowledged.
    applied: u64,
}

impl FollowerModel {
    /// The state of a follower that starts with this log and commit index.
    fn new(log: NaiveLog, committed: u64) -> FollowerModel {
        let base = log.base;
        FollowerModel { log, committed: committed.max(base), applying: base, applied: base }
    }

    /// Handles an append. Returns the index to acknowledge, or the hint of a rejection: index and
    /// term.
    fn append(
        &mut self,
        prev: u64,
        prev_term: u64,
        entries: &[Entry],
        commit: u64,
    ) -> Result<u64, (u64, u64)> {
        if prev < self.committed {
            return Ok(self.committed);
        }
        if self.log.term(prev) != Some(prev_term) {
            return Err(self.rejection_hint(prev, prev_term));
        }

        let differs = |entry: &Entry| self.log.term(entry.index.0) != Some(entry.term.0);
        if let Some(first_new) = entries.iter().position(differs) {
            let index = entries[first_new].index.0;
            assert!(index > self.committed, "the model's leaders keep what is committed");
            self.log.append(&entries[first_new..]);
        }

        let last_matching = prev + entries.len() as u64;
        self.committed = self.committed.max(commit.min(last_matching));
        Ok(last_matching)
    }

    /// The last index up to `prev` whose term is at most `prev_term`, and that term.
    fn rejection_hint(&self, prev: u64, prev_term: u64) -> (u64, u64) {
        let mut index = prev.min(self.log.last());
        while self.log.term(index).is_some_and(|term| term > prev_term) {
            index -= 1;
        }
        (index, self.log.term(index).unwrap_or(0))
    }

    /// Handles a snapshot. It replaces the log only if the log lacks its last entry.
    fn restore(&mut self, index: u64, term: u64) {
        if index <= self.committed {
            return;
        }

        self.committed = index;
        if self.log.term(index) != Some(term) {
            self.log = NaiveLog::after(index, term);
        }
    }
}

/// The follower under test, with its model, its disk and the current leader.
struct Follower {
    raw: RawNode,
    /// The byte from which [`config`] derives the configuration.
    settings: u8,
    model: FollowerModel,

    disk: NaiveLog,
    disk_hard_state: HardState,
    /// Storage work that has not completed, oldest first.
    appends: VecDeque<Message>,
    /// Apply work that has not completed, oldest first.
    applies: VecDeque<Message>,
    /// The indexes of the acknowledgements that the follower has yet to emit, oldest first.
    due_acks: VecDeque<u64>,

    /// The log of the leader of `term`.
    leader: NaiveLog,
    /// The leader's commit index. Every later leader has the entries up to it, too.
    leader_commit: u64,
    term: u64,
    /// Counts the leader's entries, so that their data differs in content and length.
    serial: u8,
}

impl Follower {
    fn new(settings: u8) -> Follower {
        let storage = MemStorage::from_snapshot(snapshot(1, 1));
        let log = NaiveLog::after(1, 1);

        Follower {
            raw: RawNode::new(config(settings), storage).expect("a valid disk"),
            settings,
            model: FollowerModel::new(log.clone(), 1),
            disk: log.clone(),
            disk_hard_state: HardState::default(),
            appends: VecDeque::new(),
            applies: VecDeque::new(),
            due_acks: VecDeque::new(),
            leader: log,
            leader_commit: 1,
            term: 1,
            serial: 0,
        }
    }

    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        match choices.byte() % 16 {
            0..=3 => self.send_append(choices),
            4 => self.elect_leader(choices),
            5 => self.advance_leader(choices),
            6..=8 => self.process_ready(),
            9 | 10 => drop(self.complete_append()),
            11 | 12 => drop(self.complete_apply()),
            13 => self.send_snapshot(choices),
            14 => match choices.byte() % 4 {
                0 => self.crash(),
                1 => self.request_vote(choices),
                _ => self.compact(choices),
            },
            _ => self.send_heartbeat(choices),
        }
    }

    fn extend_leader_log(&mut self, count: usize) {
        for _ in 0..count {
            self.serial = self.serial.wrapping_add(1);
            let index = Index(self.leader.last() + 1);
            let data = Bytes::from(vec![self.serial; usize::from(self.serial) % 24]);
            let entry = Entry { term: Term(self.term), index, data, ..Entry::default() };
            self.leader.entries.push(entry);
        }
    }

    /// Has the leader append and commit, without telling the follower.
    fn advance_leader(&mut self, choices: &mut FuzzInput<'_>) {
        self.extend_leader_log(1 + choices.below(3));

        let commit = self.leader_commit + choices.below(4) as u64;
        self.leader_commit = commit.min(self.leader.last());
    }

    /// Elects a new leader. Its log has all committed entries, followed by any prefix of the old
    /// leader's or the follower's later entries.
    fn elect_leader(&mut self, choices: &mut FuzzInput<'_>) {
        self.term += 1 + choices.below(2) as u64;

        let copies_follower = choices.bool();
        if copies_follower && self.last_matching_index() >= self.leader_commit {
            let log = &self.model.log;
            self.leader.truncate(self.leader_commit);
            self.leader.append(&log.range(self.leader_commit + 1, log.last()));
        }

        let uncommitted = self.leader.last() - self.leader_commit;
        let kept = choices.below(uncommitted as usize + 1) as u64;
        self.leader.truncate(self.leader_commit + kept);
        self.extend_leader_log(1);
    }

    fn message(&self, kind: MessageKind, from: NodeId) -> Message {
        Message { kind, from, to: SELF, term: Term(self.term), ..Message::default() }
    }

    /// Sends any slice of the leader's log, including a stale one or one too far ahead.
    fn send_append(&mut self, choices: &mut FuzzInput<'_>) {
        self.extend_leader_log(choices.below(3));

        let back = choices.below(self.leader.entries.len() + 1) as u64;
        let continues_follower_log = choices.bool();
        let prev = if continues_follower_log {
            self.model.log.last().clamp(self.leader.base, self.leader.last())
        } else {
            self.leader.last() - back
        };
        let prev_term = self.leader.term(prev).expect("an index of the leader's log");

        let count = choices.below(6) as u64;
        let entries = self.leader.range(prev + 1, (prev + count).min(self.leader.last()));
        let commit = self.leader_commit.saturating_sub(choices.below(3) as u64);

        let response = self.model.append(prev, prev_term, &entries, commit);
        let message = Message {
            index: Index(prev),
            log_term: Term(prev_term),
            entries,
            commit: Index(commit),
            ..self.message(MessageKind::App, LEADER)
        };
        self.raw.step(message).expect("a leader's message");

        match response {
            Ok(index) => self.due_acks.push_back(index),
            Err((hint, hint_term)) => self.check_rejection(prev, hint, hint_term),
        }
    }

    fn check_rejection(&mut self, prev: u64, hint: u64, hint_term: u64) {
        let rejections =
            self.responses(|message| message.kind == MessageKind::AppResp && message.reject);
        let last = rejections.last().expect("a rejection is sent");

        assert_eq!((last.index.0, last.reject_hint.0), (prev, hint), "where to probe next");
        assert_eq!(last.log_term.0, hint_term, "the term there");
    }

    fn send_heartbeat(&mut self, choices: &mut FuzzInput<'_>) {
        // A leader sends no commit index beyond the entries that it knows to match.
        let commit_max = self.leader_commit.min(self.last_matching_index());
        let commit = commit_max.saturating_sub(choices.below(2) as u64);
        self.model.committed = self.model.committed.max(commit);

        let message =
            Message { commit: Index(commit), ..self.message(MessageKind::Heartbeat, LEADER) };
        self.raw.step(message).expect("a leader's message");
    }

    /// The index up to which the logs of leader and follower are equal.
    fn last_matching_index(&self) -> u64 {
        let log = &self.model.log;
        let last_in_both = self.leader.last().min(log.last());

        // Compacted entries are committed, so every leader has them.
        let mut index = log.base;
        while index < last_in_both && self.leader.entry(index + 1) == log.entry(index + 1) {
            index += 1;
        }
        index
    }

    /// Sends a snapshot at a committed index, which may be older than the follower's log.
    fn send_snapshot(&mut self, choices: &mut FuzzInput<'_>) {
        let committed_count = (self.leader_commit - self.leader.base) as usize;
        let back = choices.below(committed_count.min(200) + 1) as u64;
        let index = self.leader_commit - back;
        let term = self.leader.term(index).expect("an index of the leader's log");

        self.model.restore(index, term);
        self.due_acks.push_back(self.model.committed);
        let message = Message {
            snapshot: Some(Box::new(snapshot(index, term))),
            ..self.message(MessageKind::Snap, LEADER)
        };
        self.raw.step(message).expect("a leader's message");
    }

    /// Has a rival request a vote, which the follower grants only if the rival's log is at least as
    /// up to date as its own.
    fn request_vote(&mut self, choices: &mut FuzzInput<'_>) {
        let last = self.model.log.last();
        let last_term = self.model.log.term(last).expect("known");

        // The rival's last entry is within two indexes and one term of the follower's.
        let index = (last + 2).saturating_sub(choices.below(5) as u64);
        let log_term = (last_term + 1).saturating_sub(choices.below(3) as u64);

        self.term += 1;
        let message = Message {
            index: Index(index),
            log_term: Term(log_term),
            ..self.message(MessageKind::Vote, RIVAL)
        };
        self.raw.step(message).expect("a rival's message");

        let responses = self.responses(|message| message.kind == MessageKind::VoteResp);
        let response = responses.last().expect("a vote request gets a response");
        let is_rival_behind = (log_term, index) < (last_term, last);
        assert_eq!(response.reject, is_rival_behind, "vote for {log_term}/{index}");

        // The next leader has a term of its own.
        self.term += 1;
        self.extend_leader_log(1);
    }

    /// Processes every `Ready` and returns the new responses that `is_wanted` selects, including
    /// those that wait for the disk.
    fn responses(&mut self, is_wanted: impl Fn(&Message) -> bool) -> Vec<Message> {
        let queued_before = self.appends.len();
        let mut responses = self.process_ready_and_collect();

        for work in self.appends.iter().skip(queued_before) {
            responses.extend(work.responses.iter().cloned());
        }

        responses.retain(|message| is_wanted(message));
        responses
    }

    fn process_ready(&mut self) {
        let _ = self.process_ready_and_collect();
    }

    /// Processes every `Ready`, queues its storage and apply work, and returns the messages that
    /// are sent immediately.
    fn process_ready_and_collect(&mut self) -> Vec<Message> {
        let mut sent = Vec::new();
        while self.raw.has_ready() {
            for message in self.raw.ready().messages {
                match message.to {
                    NodeId::LOCAL_APPEND_THREAD => self.queue_append(message),
                    NodeId::LOCAL_APPLY_THREAD => self.queue_apply(message),
                    _ => sent.push(message),
                }
            }
        }

        self.check_queued_appends();
        sent
    }

    /// Queues storage work. Its acknowledgements name exactly the entries that were compared.
    fn queue_append(&mut self, work: Message) {
        for response in &work.responses {
            if response.kind == MessageKind::AppResp && !response.reject {
                assert_eq!(Some(response.index.0), self.due_acks.pop_front(), "acknowledged");
            }
        }

        self.appends.push_back(work);
    }

    /// Checks that the disk will have the follower's log once all storage work has completed.
    fn check_queued_appends(&self) {
        let mut future_disk = self.disk.clone();
        for work in &self.appends {
            if let Some(snapshot) = &work.snapshot {
                future_disk = NaiveLog::after(snapshot.index.0, snapshot.term.0);
            }
            future_disk.append(&work.entries);
        }

        let log = &self.model.log;
        assert_eq!(future_disk.last(), log.last(), "the disk's last entry");

        let first = log.base.max(future_disk.base) + 1;
        for index in first..=log.last() {
            let queued = future_disk.entry(index);
            assert_eq!(queued, log.entry(index), "entry {index} on its way to the disk");
        }
    }

    /// Hands entries to the application. They are committed, durable, and follow the entries that
    /// were handed out before.
    fn queue_apply(&mut self, work: Message) {
        for entry in &work.entries {
            let index = entry.index.0;
            assert_eq!(index, self.model.applying + 1, "handed out of order");
            assert!(index <= self.model.committed, "{index} is not committed");
            assert_eq!(Some(entry), self.model.log.entry(index), "handed out something else");
            assert_eq!(Some(entry), self.disk.entry(index), "{index} is not on disk");

            self.model.applying = index;
        }

        self.applies.push_back(work);
    }

    /// Completes the oldest storage task. Returns `false` if there is none.
    fn complete_append(&mut self) -> bool {
        self.process_ready();
        let Some(work) = self.appends.pop_front() else { return false };

        self.write_to_disk(&work);

        for response in work.responses {
            if response.to == SELF {
                self.raw.step(response).expect("our own acknowledgement");
            } else if response.kind == MessageKind::AppResp && !response.reject {
                self.check_ack(&response);
            }
        }
        true
    }

    /// Writes the hard state, snapshot and entries of a storage task to the node's storage and to
    /// the model of the disk.
    fn write_to_disk(&mut self, work: &Message) {
        let storage = self.raw.storage_mut();

        let hard_state = HardState { term: work.term, vote: work.vote, commit: work.commit };
        if !hard_state.is_empty() {
            storage.set_hard_state(hard_state);
            self.disk_hard_state = hard_state;
        }

        if let Some(snapshot) = &work.snapshot {
            storage.apply_snapshot((**snapshot).clone()).expect("newer than the one before");

            let index = snapshot.index.0;
            self.disk = NaiveLog::after(index, snapshot.term.0);
            self.model.applied = self.model.applied.max(index);
            self.model.applying = self.model.applying.max(index);
        }

        storage.append(work.entries.clone());
        self.disk.append(&work.entries);
    }

    /// Checks an acknowledgement sent to the leader: all entries up to its index are on disk and
    /// match the leader's. One from an older term is not checked. It was true before the follower
    /// learned of a newer leader, and every vote since then took these entries into account.
    fn check_ack(&self, response: &Message) {
        if response.term != self.raw.term() {
            return;
        }

        let index = response.index.0;
        assert!(self.disk.last() >= index, "{index} is acknowledged and not on disk");

        let is_for_current_leader = response.term.0 == self.term && response.to == LEADER;
        if is_for_current_leader && index >= self.disk.base {
            let first = self.disk.base.max(self.leader.base) + 1;
            for at in first..=index {
                assert_eq!(self.disk.entry(at), self.leader.entry(at), "acknowledged {index}");
            }
        }
    }

    /// Completes the oldest apply task. Returns `false` if there is none.
    fn complete_apply(&mut self) -> bool {
        self.process_ready();
        let Some(work) = self.applies.pop_front() else { return false };

        let last = work.entries.last().expect("something to apply").index.0;
        self.model.applied = self.model.applied.max(last);

        for response in work.responses {
            self.raw.step(response).expect("our own acknowledgement");
        }
        true
    }

    fn compact(&mut self, choices: &mut FuzzInput<'_>) {
        // A log is compacted only up to entries that are applied and on disk.
        let index_max = self.model.applied.min(self.disk.last());
        let index = index_max.saturating_sub(choices.below(4) as u64);
        if index <= self.disk.base || self.model.log.term(index) != self.disk.term(index) {
            return;
        }

        let storage = self.raw.storage_mut();
        storage.create_snapshot(Index(index), conf_state(), Bytes::new()).expect("a newer one");
        storage.compact(Index(index)).expect("an index of the log");

        self.disk.compact(index);
        if self.model.log.base < index {
            self.model.log.compact(index);
        }
    }

    /// Restarts the follower with only the state of its disk.
    fn crash(&mut self) {
        let storage = restart::recover(&self.disk, self.disk_hard_state);
        self.raw = RawNode::new(config(self.settings), storage).expect("what it had written");

        self.appends.clear();
        self.applies.clear();
        self.due_acks.clear();
        self.model = FollowerModel::new(self.disk.clone(), self.disk_hard_state.commit.0);
    }

    fn compare_with_model(&self) {
        let raw = &self.raw;
        let model = &self.model;
        assert_eq!(raw.committed().0, model.committed, "committed");
        assert_eq!(raw.applied().0, model.applied, "applied");
        assert_has_log(raw, &model.log);

        assert!(model.applied <= model.applying && model.applying <= model.committed);
        assert!(model.committed <= model.log.last(), "committed beyond the end");
        assert!(model.log.base <= model.applied.max(model.committed));
    }
}

/// Asserts that a node has the entries and terms of `log`, and none before or after them.
fn assert_has_log(raw: &RawNode, log: &NaiveLog) {
    assert_eq!(raw.first_index().0, log.base + 1, "first");
    assert_eq!(raw.last_index().0, log.last(), "last");

    for index in log.base - 1..=log.last() + 1 {
        let term = raw.term_at(Index(index)).map(|term| term.0);
        assert_eq!(term, log.term(index), "term at {index}");
        assert_eq!(raw.entry(Index(index)), log.entry(index), "entry {index}");
    }
}

fn conf_state() -> ConfState {
    ConfState { voters: vec![SELF, LEADER, RIVAL], ..ConfState::default() }
}

fn snapshot(index: u64, term: u64) -> Snapshot {
    Snapshot { index: Index(index), term: Term(term), conf_state: conf_state(), data: Bytes::new() }
}

/// Configuration of the follower. `settings` selects how many bytes are handed to the application
/// at once: practically all, 60, or one entry at a time. It selects the size of a message too.
fn config(settings: u8) -> Config {
    let committed_bytes_max = [1 << 20, 60, 1][usize::from(settings) % 3];
    let message_bytes_max = [1 << 20, 90, 40][usize::from(settings) / 3 % 3];
    Config {
        async_storage_writes: true,
        check_quorum: false,
        pre_vote: false,
        committed_bytes_max,
        message_bytes_max,
        ..Config::new(SELF, 3)
    }
}
