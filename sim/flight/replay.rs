//! Replay of a whole cluster from its recordings. The steps of all members are repeated in the
//! order of their times.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use norn_flight::{Course, Given, Standing};
use norn_node::{Input, NodeEvent};
use norn_raft::Message;

use super::asked::{Asked, Moment};
use super::member::{Member, Step};
use super::standings::Standings;
use crate::checking::promises::hash::HashCheck;
use crate::checking::promises::raft::RaftCheck;
use crate::tracing::history::{Failure, Verdict};
use crate::tracing::record::{Place, Record, What};
use crate::tracing::recording::{Broken, Recording};
use crate::tracing::report::shorten;
use crate::tracing::trace::Trace;

/// Largest difference between the clocks of two machines. By that much, a message may seem to
/// arrive before it was sent.
const CLOCKS_DIFFER_US: u64 = 10_000_000;
/// Shortest time from the end of a process to its next message: a process must start and open its
/// files.
const START_TAKES_US: u64 = 10_000;
/// Time between two comparisons of the members' data, by their clocks.
const COMPARE_EVERY_US: u64 = 5_000_000;

/// The part whose events are recorded for display, in microseconds since the first start.
/// Everything before its end is replayed.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub from_us: u64,
    pub until_us: u64,
}

/// A turn whose result diverges from the recording, which shows how another build behaves. After
/// it, no cross-member or client invariant is checked: the member still gets the recorded messages,
/// which respond to what it did then.
#[derive(Debug)]
pub struct Difference {
    pub node: usize,
    pub at_us: u64,
    pub recorded: Place,
    /// Whether the member has failed, in the recording and now.
    pub failed: (bool, bool),
    pub now: Place,
    /// The turn's inputs. `gives`: its responses and messages now.
    pub given: String,
    pub gives: String,
}

#[derive(Debug)]
pub struct Summary {
    /// Members, in the order of their directories.
    pub members: Vec<Replayed>,
    pub differences: Vec<Difference>,
    /// Number of calls by clients.
    pub calls: usize,
    /// Number of calls that were compared with the log. This is only possible if the log is known
    /// from its first entry on.
    pub judged: usize,
    /// Number of hashes that were compared with another member's.
    pub hashes_compared: u64,
    pub failure: Option<Failure>,
    pub recording: Recording,
}

#[derive(Clone, Debug, Default)]
pub struct Replayed {
    pub name: String,
    pub id: u64,
    pub cluster: u64,
    pub build: String,
    pub lives: u64,
    pub turns: u64,
    /// Whether the recording had only digests, which cannot be replayed.
    pub is_only_shown: bool,
    /// Number of times that the member's state was compared with a recorded one, byte for byte.
    pub images: u64,
}

/// A member's recorded state.
fn place(id: u64, standing: &Standing) -> Place {
    let Standing { role, term, leader, commit, applied, revision, .. } = *standing;
    Place { id, role, term, leader, commit, applied, revision }
}

/// The fields that match a received message to a sent one. The others are useless, because the peer
/// stream omits what the receiver can infer.
type Key = (u8, u64, u64, u64, u64, u64, usize);

fn key(message: &Message) -> Key {
    let (from, to) = (message.from.0, message.to.0);
    let entries = message.entries.len();
    (message.kind as u8, from, to, message.term.0, message.index.0, message.commit.0, entries)
}

/// Removes records from before the window, except starts, ends and the last state of each member.
fn forget(records: &mut Vec<Record>, from_us: u64) {
    let mut last = BTreeMap::new();
    for (at, record) in records.iter().enumerate() {
        if let What::Place { node, .. } = record.what
            && record.at < from_us
        {
            last.insert(node, at);
        }
    }
    let mut at = 0..;
    records.retain(|record| {
        let at = at.next();
        match record.what {
            _ if record.at >= from_us => true,
            What::Start { .. } | What::End { .. } => true,
            What::Place { node, .. } => last.get(&node).copied() == at,
            _ => false,
        }
    });
}

pub struct Replay {
    members: Vec<Member>,
    told: Vec<Replayed>,
    window: Window,
    /// Time of the first start, in microseconds since 1970.
    zero_us: u64,
    /// Time of the last event that had one, in microseconds since the first start.
    now_us: u64,
    number: u64,
    /// Messages that have not arrived, with their numbers and the times when they were sent.
    messages: BTreeMap<Key, VecDeque<(u64, u64)>>,
    next_message: u64,
    by_id: BTreeMap<u64, usize>,
    /// Shortest time of a message between two members, in microseconds. It is negative if the
    /// receiver's clock is behind by more.
    quickest: BTreeMap<(usize, usize), i64>,
    raft: RaftCheck,
    hashes: HashCheck,
    /// Hashes compared in earlier histories.
    hashes_compared: u64,
    compared_us: u64,
    standings: Standings,
    asked: Asked,
    calls: usize,
    judged: usize,
    trace: Trace,
    differences: Vec<Difference>,
    failure: Option<Failure>,
}

/// Replays the recordings in these directories, one for each member.
///
/// # Errors
/// A recording cannot be read, or not by this build.
pub fn replay(dirs: &[PathBuf], window: Window) -> Result<Summary, String> {
    let members = dirs.iter().map(|dir| Member::read(dir)).collect::<Result<Vec<_>, _>>()?;
    let told = members.iter().map(|member| Replayed {
        name: member.name().unwrap_or_default().to_owned(),
        build: member.build().unwrap_or_default().to_owned(),
        ..Replayed::default()
    });
    let told = told.collect();
    let zero_us = members.iter().filter_map(Member::due).min().unwrap_or(0);
    let mut replay = Replay {
        members,
        told,
        window,
        zero_us,
        now_us: 0,
        number: 0,
        messages: BTreeMap::new(),
        next_message: 0,
        by_id: BTreeMap::new(),
        quickest: BTreeMap::new(),
        raft: RaftCheck::of_real(),
        hashes: HashCheck::default(),
        compared_us: 0,
        standings: Standings::default(),
        asked: Asked::default(),
        calls: 0,
        judged: 0,
        hashes_compared: 0,
        trace: Trace::new(true),
        differences: Vec::new(),
        failure: None,
    };
    while replay.failure.is_none()
        && let Some(node) = replay.next()
    {
        replay.step(node)?;
    }
    Ok(replay.sum_up())
}

impl Replay {
    /// The member with the next step. `None`: all are at the end.
    fn next(&self) -> Option<usize> {
        let end = self.zero_us.saturating_add(self.window.until_us);
        let due = |(node, member): (usize, &Member)| Some((member.due()?, node));
        let (at, mut node) = self.members.iter().enumerate().filter_map(due).min()?;
        if at > end {
            return None;
        }
        // The sender of a message must come before its receiver, and may itself wait for another
        // sender.
        for _ in 0..self.members.len() {
            match self.waits_for(node) {
                Some(sender) => node = sender,
                None => break,
            }
        }
        Some(node)
    }

    /// The member whose step must come first, because it sends a message that `node` gets in its
    /// next turn. `None`: no member.
    fn waits_for(&self, node: usize) -> Option<usize> {
        let at = self.members[node].due()?;
        let unsent = |input: &Input| match input {
            Input::Peer(message) => {
                let is_sent = self.messages.get(&key(message)).is_some_and(|sent| !sent.is_empty());
                self.by_id.get(&message.from.0).copied().filter(|_| !is_sent)
            }
            _ => None,
        };
        let can_still_send = |sender: &usize| {
            let member = &self.members[*sender];
            let latest = if member.life > 1 && !member.has_turned {
                // The last messages of an earlier incarnation may be unrecorded. The next one must
                // not run ahead to look for them.
                let took = self.quickest.get(&(*sender, node)).copied().unwrap_or(0);
                at.saturating_add_signed(-took) + START_TAKES_US
            } else {
                at + CLOCKS_DIFFER_US
            };
            *sender != node && member.due().is_some_and(|due| due <= latest)
        };
        let inputs = &self.members[node].next_given()?.inputs;
        inputs.iter().filter_map(unsent).find(can_still_send)
    }

    fn step(&mut self, node: usize) -> Result<(), String> {
        // The end of an incarnation and the start of a part have no time of their own, and use the
        // previous event's.
        if let Some(due) = self.members[node].due().filter(|due| *due > 0) {
            self.now_us = due.saturating_sub(self.zero_us);
        }
        let at_us = self.now_us;
        self.number += 1;
        let now = (at_us, self.number);
        let is_shown = at_us >= self.window.from_us;
        match self.members[node].step()? {
            Step::Started { unix_us, joins, goes_on } => {
                // A member that joins with an empty directory continues the history of the others.
                let is_alone = self.members.iter().filter_map(Member::node).count() == 1;
                let goes_on = goes_on || (joins && !is_alone);
                self.started((unix_us.saturating_sub(self.zero_us), self.number), node, goes_on)?;
            }
            Step::Refused(why) => {
                self.trace.tell(now.0, What::Failed { node }, || why);
            }
            Step::Ended { is_known } => {
                if !is_known {
                    self.raft.overlook(self.told[node].id);
                }
                self.asked.ended(now, node, &mut self.trace);
                self.trace.note(at_us, What::End { node });
            }
            Step::Part { agrees: Some(true) } => self.told[node].images += 1,
            Step::Part { agrees: Some(false) } => {
                self.failure = Some(Failure::new(
                    "A replayed member is what it was.",
                    format!("n{} after {} turns", node + 1, self.members[node].turns),
                ));
            }
            Step::Part { agrees: None } => {}
            Step::Shown(given, course) => self.shown(now, node, &given, course),
            Step::Turned(given) => self.turned(now, node, &given),
            Step::Differs { given, recorded } => {
                self.differs(at_us, node, &given, &recorded);
                self.turned(now, node, &given);
            }
            Step::Panicked(text) => {
                let detail = format!("n{}: {text}", node + 1);
                self.failure = Some(Failure::new("A node never panics.", detail));
            }
        }
        if !is_shown && let Some(records) = &mut self.trace.records {
            forget(records, self.window.from_us);
        }
        Ok(())
    }

    fn started(&mut self, (at_us, _): Moment, node: usize, goes_on: bool) -> Result<(), String> {
        let life = self.members[node].life;
        self.trace.note(at_us, What::Start { node, life });
        self.told[node].lives = life;
        self.standings.started(node);
        if !goes_on {
            // A new history begins, and the checks begin anew.
            self.judge_answers();
            self.hashes_compared += std::mem::take(&mut self.hashes).compared;
            self.raft = RaftCheck::of_real();
            for node in self.members.iter().filter_map(Member::node) {
                self.raft.take_state(node);
            }
        }
        let Some(started) = self.members[node].node() else { return Ok(()) };
        let id = started.id();
        self.by_id.insert(id, node);
        let mut others = self.members.iter().filter_map(Member::node);
        if let Some(other) = others.find(|other| other.cluster_id() != started.cluster_id()) {
            return Err(format!(
                "{id:x} belongs to cluster {:x}, and {:x} to {:x} at the same time: replay them apart",
                started.cluster_id(),
                other.id(),
                other.cluster_id()
            ));
        }
        let told = &mut self.told[node];
        (told.id, told.cluster, told.lives) = (id, started.cluster_id(), life);
        self.raft.lives_on(id, node);
        self.raft.restarted(id);
        self.raft.take_state(started);
        let seen = self.raft.observe(started);
        self.judge(seen);
        Ok(())
    }

    fn differs(&mut self, at_us: u64, node: usize, given: &Given, recorded: &Standing) {
        let member = &self.members[node];
        let Some(host) = member.node() else { return };
        let now = Place::of(host);
        self.differences.push(Difference {
            node,
            at_us,
            recorded: place(now.id, recorded),
            failed: (recorded.has_failed, host.has_failed()),
            now,
            given: shorten(&format!("{:?}", given.inputs)),
            gives: shorten(&member.gives()),
        });
    }

    /// Records the inputs of a member, for the page.
    fn takes(&mut self, now: Moment, node: usize, given: &Given) {
        let at = (node, self.members[node].life);
        for input in &given.inputs {
            match input {
                Input::Peer(message) | Input::SnapshotReceived { message, .. } => {
                    self.arrives(now.0, node, message);
                }
                _ => self.asked.given(now, at, input, &mut self.trace),
            }
        }
    }

    fn turned(&mut self, now: Moment, node: usize, given: &Given) {
        self.takes(now, node, given);
        let seen = self.members[node].take_seen();
        for message in seen.sent {
            self.sent(now.0, node, &message);
        }
        for (token, result) in seen.replies {
            self.asked.answered(now, node, token, result, &mut self.trace);
        }
        for (stream, response) in seen.watch {
            self.asked.told(now, node, stream, response, &mut self.trace);
        }
        for event in seen.events {
            self.happened(now.0, node, event);
        }
        let Some(host) = self.members[node].node() else { return };
        self.trace.place(now.0, node, Place::of(host));
        let seen = self.raft.observe(host);
        self.judge(seen);
        if now.0 >= self.compared_us + COMPARE_EVERY_US {
            self.compared_us = now.0;
            self.compare();
        }
    }

    /// Records a turn that was only recorded as a digest.
    fn shown(&mut self, now: Moment, node: usize, given: &Given, course: Course) {
        self.told[node].is_only_shown = true;
        self.takes(now, node, given);
        for message in &course.sent {
            self.by_id.insert(message.from.0, node);
            self.told[node].id = message.from.0;
            self.sent(now.0, node, message);
        }
        for (token, is_done) in course.answered {
            let revision = course.standing.revision;
            self.asked.heard(now, node, token, is_done.then_some(revision), &mut self.trace);
        }
        self.trace.place(now.0, node, place(self.told[node].id, &course.standing));
        let seen = self.standings.observe(node, &course.standing);
        self.judge(seen);
    }

    fn sent(&mut self, at: u64, from: usize, message: &Message) {
        self.next_message += 1;
        let id = self.next_message;
        self.messages.entry(key(message)).or_default().push_back((id, at));
        let Some(&to) = self.by_id.get(&message.to.0) else { return };
        self.trace.note(at, What::sent(id, from, to, message, 1));
    }

    fn arrives(&mut self, at: u64, to: usize, message: &Message) {
        let Some(sent) = self.messages.get_mut(&key(message)) else { return };
        while let Some((_, sent_at)) = sent.front()
            && sent_at + CLOCKS_DIFFER_US < at
        {
            // This copy was lost: it is older than clocks can differ.
            sent.pop_front();
        }
        let Some((id, sent_at)) = sent.pop_front() else { return };
        if let Some(&from) = self.by_id.get(&message.from.0) {
            let took = at.cast_signed() - sent_at.cast_signed();
            let quickest = self.quickest.entry((from, to)).or_insert(took);
            *quickest = took.min(*quickest);
        }
        self.trace.note(at, What::Arrive { id, to });
    }

    fn happened(&mut self, at: u64, node: usize, event: NodeEvent) {
        match event {
            NodeEvent::Raft(line) => self.trace.tell(at, What::Log { node }, || line.text.clone()),
            NodeEvent::Log { text, fields, .. } => {
                self.trace.tell(at, What::Log { node }, || format!("{text} {fields:?}"));
            }
            NodeEvent::LeaderChanged { leader } => {
                self.trace.tell(at, What::Leader { node }, || format!("{:x}", leader.0));
            }
            NodeEvent::SendSnapshot { message, .. } => self.sent(at, node, &message),
            NodeEvent::Failed { reason } => {
                self.trace.tell(at, What::Failed { node }, || reason.clone());
            }
            _ => {}
        }
    }

    /// Compares the keys of all members, at the newest revision that all of them have.
    fn compare(&mut self) {
        let running = self.members.iter().enumerate();
        let running: Vec<_> =
            running.filter_map(|(at, member)| Some((at, member.node()?))).collect();
        let Some(revision) = running.iter().map(|(_, node)| node.store().current()).min() else {
            return;
        };
        let mut seen = Ok(());
        for (at, node) in running {
            // The member has compacted this revision, or has failed.
            let Ok(hash) = node.hash(revision) else { continue };
            let hashed = (hash.hash_revision, hash.compact_revision, false);
            seen = seen.and(self.hashes.hash(at, hashed, hash.hash));
        }
        self.judge(seen);
    }

    fn judge(&mut self, verdict: Verdict) {
        if let Err(failure) = verdict
            && self.differences.is_empty()
        {
            self.failure.get_or_insert(failure);
        }
    }

    /// Checks all client responses since the last call against the model.
    fn judge_answers(&mut self) {
        let doubt_us = self.quickest.values().map(|took| took.unsigned_abs()).max().unwrap_or(0);
        let answers = self.asked.take_answers();
        self.calls += answers.len();
        if self.failure.is_none() && self.differences.is_empty() && self.raft.lost_at.is_none() {
            self.judged += answers.len();
            let verdict = answers.judge(&self.raft.model, doubt_us);
            self.judge(verdict);
        }
    }

    fn sum_up(mut self) -> Summary {
        self.compare();
        self.judge_answers();
        for (told, member) in self.told.iter_mut().zip(&self.members) {
            told.turns = member.turns;
        }
        let mut records = self.trace.records.take().unwrap_or_default();
        // Steps are not always in the order of their times, because the members' clocks differ.
        records.sort_by_key(|record| record.at);
        let failure = self.failure.as_ref().map(|failure| Broken {
            promise: failure.promise.to_owned(),
            detail: shorten(&failure.detail),
            calls: failure.calls.clone(),
            watch: failure.watch,
        });
        let nodes = self.members.len();
        let recording = Recording {
            nodes,
            machines: nodes,
            clients: self.asked.clients(),
            watchers: self.asked.watchers(),
            options: format!("{:#?}", self.told),
            hash: self.trace.hash,
            failure,
            records,
        };
        Summary {
            members: self.told,
            differences: self.differences,
            calls: self.calls,
            judged: self.judged,
            hashes_compared: self.hashes_compared + self.hashes.compared,
            failure: self.failure,
            recording,
        }
    }
}
