//! A follower's log under everything that a leader, a slow disk and a slow application can do,
//! compared with a naive model.
//!
//! The log is driven through the node's public interface. Appends and snapshots arrive as messages
//! from leaders that follow raft's rules. Storage and apply work is acknowledged late. After every
//! operation, all cursors and terms are compared.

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

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let mut follower = Follower::new(choices.byte());
    let mut steps = 0;
    while !choices.is_done() && steps < 300 {
        steps += 1;
        follower.step(&mut choices);
        follower.compare();
    }
    while follower.complete_append() || follower.complete_apply() {
        follower.compare();
    }
    let model = &follower.model;
    let wanted = model.committed.max(model.applied);
    assert_eq!(follower.raw.applied().0, wanted, "a committed entry is never applied");
}

/// A naive log. `base` is the index of the last compacted entry.
#[derive(Clone, Debug, Default, PartialEq)]
struct NaiveLog {
    base: u64,
    base_term: u64,
    entries: Vec<Entry>,
}

impl NaiveLog {
    fn last(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }
        let at = index.checked_sub(self.base + 1)?;
        self.entries.get(at as usize).map(|entry| entry.term.0)
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.base + 1)? as usize)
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

#[derive(Default)]
struct FollowerModel {
    /// The follower's log as it is in memory, whether written or not.
    log: NaiveLog,
    committed: u64,
    /// Index of the last entry that was handed to the application. `applied` is the last that it
    /// acknowledged.
    applying: u64,
    applied: u64,
}

struct Follower {
    raw: RawNode,
    model: FollowerModel,
    disk: NaiveLog,
    hard: HardState,
    appends: VecDeque<Message>,
    applies: VecDeque<Message>,
    /// The log of the leader of `term`. Entries up to index `final_to` are committed, so every
    /// later leader has them too.
    leader: NaiveLog,
    term: u64,
    final_to: u64,
    settings: u8,
    serial: u8,
}

impl Follower {
    fn new(settings: u8) -> Follower {
        let storage = MemStorage::from_snapshot(snapshot(1, 1));
        let naive_log = NaiveLog { base: 1, base_term: 1, entries: Vec::new() };
        Follower {
            raw: RawNode::new(config(settings), storage).expect("a valid disk"),
            model: FollowerModel { log: naive_log.clone(), committed: 1, applying: 1, applied: 1 },
            disk: naive_log.clone(),
            hard: HardState::default(),
            appends: VecDeque::new(),
            applies: VecDeque::new(),
            leader: naive_log,
            term: 1,
            final_to: 1,
            settings,
            serial: 0,
        }
    }

    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        match choices.byte() % 16 {
            0..=3 => self.append(choices),
            4 => self.new_leader(choices),
            5 => {
                // The leader appends and commits, possibly without the follower learning of it.
                self.extend(1 + choices.below(3));
                self.final_to += choices.below(4) as u64;
                self.final_to = self.final_to.min(self.leader.last());
            }
            6..=8 => self.process_ready(),
            9 | 10 => drop(self.complete_append()),
            11 | 12 => drop(self.complete_apply()),
            13 => self.snapshot(choices),
            14 => match choices.byte() % 4 {
                0 => self.crash(),
                1 => self.vote(choices),
                _ => self.compact(choices),
            },
            _ => self.heartbeat(choices),
        }
    }

    fn extend(&mut self, count: usize) {
        for _ in 0..count {
            self.serial = self.serial.wrapping_add(1);
            let index = Index(self.leader.last() + 1);
            let data = Bytes::from(vec![self.serial; usize::from(self.serial) % 24]);
            let entry = Entry { term: Term(self.term), index, data, ..Entry::default() };
            self.leader.entries.push(entry);
        }
    }

    /// Elects a new leader. Its log has all entries up to `final_to`, followed by any prefix of the
    /// old leader's or the follower's later entries.
    fn new_leader(&mut self, choices: &mut FuzzInput<'_>) {
        self.term += 1 + choices.below(2) as u64;
        if choices.bool() {
            let own = self.model.log.range(self.leader.base + 1, self.model.log.last());
            let agrees = self.model.log.last() >= self.final_to
                && self.model.log.base <= self.leader.base
                && self.model.log.entry(self.final_to) == self.leader.entry(self.final_to);
            if agrees {
                self.leader.entries = own;
            }
        }
        let free = self.leader.last() - self.final_to;
        self.leader.truncate(self.final_to + choices.below(free as usize + 1) as u64);
        self.extend(1);
    }

    fn message(&self, kind: MessageKind, from: NodeId) -> Message {
        Message { kind, from, to: SELF, term: Term(self.term), ..Message::default() }
    }

    /// Sends any slice of the leader's log, including a stale one or one too far ahead.
    fn append(&mut self, choices: &mut FuzzInput<'_>) {
        self.extend(choices.below(3));
        let back = choices.below((self.leader.last() - self.leader.base) as usize + 1) as u64;
        let prev = if choices.bool() {
            self.model.log.last().clamp(self.leader.base, self.leader.last())
        } else {
            self.leader.last() - back
        };
        let count = choices.below(6) as u64;
        let entries = self.leader.range(prev + 1, (prev + count).min(self.leader.last()));
        let commit = self.final_to - (choices.below(3) as u64).min(self.final_to);
        let log_term = self.leader.term(prev).expect("an index of the leader's log");
        let message = Message {
            index: Index(prev),
            log_term: Term(log_term),
            entries: entries.clone(),
            commit: Index(commit),
            ..self.message(MessageKind::App, LEADER)
        };
        let rejected = self.model_append(prev, log_term, &entries, commit);
        self.raw.step(message).expect("a leader's message");
        if let Some((hint, hint_term)) = rejected {
            let found =
                self.drain(|message| message.kind == MessageKind::AppResp && message.reject);
            let last = found.last().expect("a rejection is sent");
            assert_eq!((last.index.0, last.reject_hint.0), (prev, hint), "where to probe next");
            assert_eq!(last.log_term.0, hint_term, "the term there");
        }
    }

    /// Appends to the model. If the model rejects the append, returns the hint for the leader:
    /// index and term.
    fn model_append(
        &mut self,
        prev: u64,
        prev_term: u64,
        entries: &[Entry],
        commit: u64,
    ) -> Option<(u64, u64)> {
        let model = &mut self.model;
        if prev < model.committed {
            return None;
        }
        if model.log.term(prev) != Some(prev_term) {
            // The hint is the last index up to `prev` whose term is not greater, found one entry at
            // a time.
            let mut at = prev.min(model.log.last());
            while model.log.term(at).is_some_and(|term| term > prev_term) {
                at -= 1;
            }
            return Some((at, model.log.term(at).unwrap_or(0)));
        }
        let differs = |entry: &&Entry| model.log.term(entry.index.0) != Some(entry.term.0);
        if let Some(first) = entries.iter().find(differs).map(|entry| entry.index.0) {
            assert!(first > model.committed, "the model's leaders keep what is committed");
            let from = entries.iter().position(|entry| entry.index.0 == first).expect("just found");
            model.log.append(&entries[from..]);
        }
        model.committed = model.committed.max(commit.min(prev + entries.len() as u64));
        None
    }

    fn heartbeat(&mut self, choices: &mut FuzzInput<'_>) {
        // A leader sends no commit index beyond the entries that it knows to match.
        let mut matching = self.leader.base;
        while matching < self.leader.last().min(self.model.log.last())
            && self.leader.entry(matching + 1) == self.model.log.entry(matching + 1)
        {
            matching += 1;
        }
        if self.model.log.base > self.leader.base {
            return;
        }
        let commit = self.final_to.min(matching).saturating_sub(choices.below(2) as u64);
        let message =
            Message { commit: Index(commit), ..self.message(MessageKind::Heartbeat, LEADER) };
        self.model.committed = self.model.committed.max(commit);
        self.raw.step(message).expect("a leader's message");
    }

    fn snapshot(&mut self, choices: &mut FuzzInput<'_>) {
        let available = (self.final_to - self.leader.base) as usize;
        let index = self.final_to - choices.below(available.min(200) + 1) as u64;
        let term = self.leader.term(index).expect("an index of the leader's log");
        let snapshot = snapshot(index, term);
        let message = Message {
            snapshot: Some(Box::new(snapshot)),
            ..self.message(MessageKind::Snap, LEADER)
        };
        let model = &mut self.model;
        if index > model.committed {
            model.committed = index;
            if model.log.term(index) != Some(term) {
                model.log = NaiveLog { base: index, base_term: term, entries: Vec::new() };
            }
        }
        self.raw.step(message).expect("a leader's message");
    }

    /// Has a rival request a vote, which the follower grants only if the rival's log is at least as
    /// up to date as its own.
    fn vote(&mut self, choices: &mut FuzzInput<'_>) {
        self.term += 1;
        let log = &self.model.log;
        let last = log.last();
        let last_term = log.term(log.last()).expect("known");
        let index = (last + 2).saturating_sub(choices.below(5) as u64);
        let log_term = (last_term + 1).saturating_sub(choices.below(3) as u64);
        let message = Message {
            index: Index(index),
            log_term: Term(log_term),
            ..self.message(MessageKind::Vote, RIVAL)
        };
        self.raw.step(message).expect("a rival's message");
        let responses = self.drain(|message| message.kind == MessageKind::VoteResp);
        let response = responses.last().expect("a vote request gets a response");
        assert_eq!(
            response.reject,
            (log_term, index) < (last_term, last),
            "vote for {log_term}/{index}"
        );
        // The next leader has a term of its own.
        self.term += 1;
        self.extend(1);
    }

    /// Processes all work and returns the responses that `wanted` selects, including those that
    /// wait for the disk.
    fn drain(&mut self, wanted: impl Fn(&Message) -> bool) -> Vec<Message> {
        let queued = self.appends.len();
        let mut found = self.process_ready_and_collect();
        let waiting = self.appends.iter().skip(queued).flat_map(|work| work.responses.iter());
        found.extend(waiting.cloned());
        found.retain(|message| wanted(message));
        found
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
                    NodeId::LOCAL_APPEND_THREAD => self.appends.push_back(message),
                    NodeId::LOCAL_APPLY_THREAD => self.queue_apply(message),
                    _ => sent.push(message),
                }
            }
        }
        // Every entry of the log is on disk, or in the disk's queue in this order.
        let mut naive_log = self.disk.clone();
        for work in &self.appends {
            if let Some(snapshot) = &work.snapshot {
                naive_log = NaiveLog {
                    base: snapshot.index.0,
                    base_term: snapshot.term.0,
                    entries: Vec::new(),
                };
            }
            naive_log.append(&work.entries);
        }
        let log = &self.model.log;
        assert_eq!(naive_log.last(), log.last(), "the disk's last entry");
        for index in log.base.max(naive_log.base) + 1..=log.last() {
            assert_eq!(
                naive_log.entry(index),
                log.entry(index),
                "entry {index} on its way to the disk"
            );
        }
        sent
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
        let hard = HardState { term: work.term, vote: work.vote, commit: work.commit };
        let storage = self.raw.storage_mut();
        if !hard.is_empty() {
            storage.set_hard_state(hard);
            self.hard = hard;
        }
        if let Some(snapshot) = &work.snapshot {
            storage.apply_snapshot((**snapshot).clone()).expect("newer than the one before");
            let base = snapshot.index.0;
            let base_term = snapshot.term.0;
            self.disk = NaiveLog { base, base_term, entries: Vec::new() };
            self.model.applied = self.model.applied.max(base);
            self.model.applying = self.model.applying.max(base);
        }
        self.raw.storage_mut().append(work.entries.clone());
        self.disk.append(&work.entries);
        for response in work.responses {
            if response.to == SELF {
                self.raw.step(response).expect("our own acknowledgement");
            } else if response.kind == MessageKind::AppResp && !response.reject {
                self.check_ack(&response);
            }
        }
        true
    }

    /// Checks an acknowledgement sent to the leader: all entries up to its index are on disk and
    /// match the leader's. One from an older term is not checked. It was true before the follower
    /// learned of a newer leader, and every vote since then took these entries into account.
    fn check_ack(&self, response: &Message) {
        let index = response.index.0;
        if response.term != self.raw.term() {
            return;
        }
        assert!(self.disk.last() >= index, "{index} is acknowledged and not on disk");
        if response.term.0 == self.term && response.to == LEADER && index >= self.disk.base {
            for at in self.disk.base.max(self.leader.base) + 1..=index {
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
        let most = self.model.applied.min(self.disk.last());
        let back = choices.below(4) as u64;
        let Some(index) = most.checked_sub(back).filter(|index| *index > self.disk.base) else {
            return;
        };
        if self.model.log.term(index) != self.disk.term(index) {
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
        let base = snapshot(self.disk.base, self.disk.base_term);
        let storage = MemStorage::recovered(base, self.hard, self.disk.entries.clone());
        self.raw = RawNode::new(config(self.settings), storage).expect("what it had written");
        self.appends.clear();
        self.applies.clear();
        let base = self.disk.base;
        self.model = FollowerModel {
            log: self.disk.clone(),
            committed: self.hard.commit.0.max(base),
            applying: base,
            applied: base,
        };
    }

    fn compare(&self) {
        let raw = &self.raw;
        let model = &self.model;
        assert_eq!(raw.committed().0, model.committed, "committed");
        assert_eq!(raw.applied().0, model.applied, "applied");
        assert_eq!(raw.last_index().0, model.log.last(), "last");
        assert!(model.applied <= model.applying && model.applying <= model.committed);
        assert!(model.committed <= model.log.last(), "committed beyond the end");
        assert!(model.log.base <= model.applied.max(model.committed));
        for index in model.log.base..=model.log.last() + 1 {
            let term = raw.term_at(Index(index)).map(|term| term.0);
            assert_eq!(term, model.log.term(index), "term at {index}");
        }
    }
}

fn conf_state() -> ConfState {
    ConfState { voters: vec![SELF, LEADER, RIVAL], ..ConfState::default() }
}

fn snapshot(index: u64, term: u64) -> Snapshot {
    Snapshot { index: Index(index), term: Term(term), conf_state: conf_state(), data: Bytes::new() }
}

/// Configuration of the follower. `settings` selects how many bytes are handed to the application
/// at once: practically all, 60, or one entry at a time.
fn config(settings: u8) -> Config {
    let committed_bytes_max = [1 << 20, 60, 1][usize::from(settings) % 3];
    Config {
        async_storage_writes: true,
        check_quorum: false,
        pre_vote: false,
        committed_bytes_max,
        ..Config::new(SELF, 3)
    }
}
