//! Trace events: everything that can happen in a run of either tier.

use std::fmt;

use bincode::{Decode, Encode};
use norn_raft::{Message, MessageKind, RawNode, Role};

use crate::fault::FaultKind;

/// An event. Members, clients and watchers are numbered from 0, each separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EventKind {
    Start {
        node: usize,
        life: u64,
    },
    /// A start was interrupted by a power loss or a disk error.
    StartCut {
        node: usize,
    },
    Crash {
        node: usize,
        power: bool,
    },
    /// A process exited by itself.
    End {
        node: usize,
    },
    /// A member failed, as it must after a failed sync.
    Failed {
        node: usize,
    },
    Fault {
        kind: FaultKind,
        node: Option<usize>,
    },
    /// A link is cut in one direction. In the cluster tier, client machines are numbered after
    /// member machines.
    Cut {
        from: usize,
        to: usize,
    },
    /// All links are restored.
    Mend,
    Pause {
        node: usize,
        for_us: u64,
    },
    /// All faults have ended.
    Heal,
    /// The status of a member changed.
    Place {
        node: usize,
        place: NodeStatus,
    },
    /// A message is sent. `copies`: number of copies that will arrive, unless the receiver stops
    /// first.
    Send {
        id: u64,
        from: usize,
        to: usize,
        kind: u8,
        term: u64,
        index: u64,
        entries: usize,
        copies: u8,
    },
    /// A message is lost, because the link is cut if `is_cut`, and otherwise because the receiver
    /// is not running.
    Drop {
        id: u64,
        is_cut: bool,
    },
    Arrive {
        id: u64,
        to: usize,
    },
    /// A snapshot's data arrived.
    Snapshot {
        node: usize,
        index: u64,
    },
    /// Bytes were sent on a connection. They are recorded as length and checksum.
    Data {
        from: usize,
        to: usize,
        bytes: u64,
        sum: u64,
    },
    /// A client sends a request.
    Ask {
        op: usize,
        client: usize,
        node: usize,
    },
    /// A client gets a response, or gives up.
    Answer {
        op: usize,
        client: usize,
        end: CallOutcome,
        revision: i64,
    },
    /// A watcher begins to watch.
    Watch {
        watcher: usize,
        node: usize,
        start: i64,
    },
    /// A watcher gets a response.
    Told {
        watcher: usize,
        node: usize,
        revision: i64,
        events: usize,
    },
    /// A watch ended.
    Unwatch {
        watcher: usize,
    },
    Served {
        node: usize,
    },
    Hash {
        node: usize,
        hash: u32,
    },
    Leader {
        node: usize,
    },
    /// The operator sends this member a membership change.
    Operate {
        node: usize,
    },
    /// The machine of a removed member is switched off.
    Retire {
        node: usize,
    },
    /// A line of a member's log.
    Log {
        node: usize,
    },
    /// A step of a small simulation.
    Step,
    /// The turn of this member has violated an invariant.
    Violation {
        node: usize,
    },
}

/// Outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CallOutcome {
    Done,
    Refused,
    Unknown,
}

/// State of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeStatus {
    pub id: u64,
    pub role: u8,
    pub term: u64,
    /// Id of the leader that it knows. 0: none.
    pub leader: u64,
    pub commit: u64,
    pub applied: u64,
    pub revision: i64,
}

impl NodeStatus {
    /// The status of a member whose state machine has no revisions.
    pub fn of_raft(raft: &RawNode) -> NodeStatus {
        NodeStatus {
            id: raft.id().0,
            role: raft.role() as u8,
            term: raft.term().0,
            leader: raft.leader().0,
            commit: raft.committed().0,
            applied: raft.applied().0,
            revision: 0,
        }
    }

    pub fn role(&self) -> Role {
        const ROLES: [Role; 4] =
            [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
        ROLES.get(usize::from(self.role)).copied().unwrap_or_default()
    }
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = self.role();
        let term = self.term;
        let leader = self.leader;
        let commit = self.commit;
        let applied = self.applied;
        let revision = self.revision;
        write!(
            f,
            "{role:?} term {term} leader {leader:x} commit {commit} applied {applied} revision {revision}"
        )
    }
}

/// An event with its time, in microseconds, and a detail text.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TraceRecord {
    pub at: u64,
    pub what: EventKind,
    pub more: String,
}

impl EventKind {
    /// The event for a sent message. For a snapshot, the index is the snapshot's.
    pub fn sent(id: u64, from: usize, to: usize, message: &Message, copies: u8) -> EventKind {
        EventKind::Send {
            id,
            from,
            to,
            kind: message.kind as u8,
            term: message.term.0,
            index: message.snapshot.as_ref().map_or(message.index, |snapshot| snapshot.index).0,
            entries: message.entries.len(),
            copies,
        }
    }

    /// The event as numbers for the hash: its kind, and up to three of its fields.
    pub fn hash_words(&self) -> [u64; 4] {
        let n = |n: usize| n as u64;
        match *self {
            EventKind::Start { node, life } => [1, n(node), life, 0],
            EventKind::StartCut { node } => [2, n(node), 0, 0],
            EventKind::Crash { node, power } => [3, n(node), power.into(), 0],
            EventKind::End { node } => [4, n(node), 0, 0],
            EventKind::Failed { node } => [5, n(node), 0, 0],
            EventKind::Fault { kind, node } => [6, kind as u64, node.map_or(u64::MAX, n), 0],
            EventKind::Cut { from, to } => [7, n(from), n(to), 0],
            EventKind::Mend => [8, 0, 0, 0],
            EventKind::Pause { node, for_us } => [9, n(node), for_us, 0],
            EventKind::Heal => [10, 0, 0, 0],
            EventKind::Place { node, place: p } => [
                11 ^ p.leader ^ n(node) << 32,
                p.term ^ u64::from(p.role) << 56,
                p.commit ^ p.revision.cast_unsigned() << 32,
                p.applied,
            ],
            EventKind::Send { id, from, to, kind, term, index, entries, copies } => [
                12 ^ n(from) << 16 ^ n(to) << 32 ^ u64::from(kind) << 48,
                id ^ u64::from(copies) << 56,
                term,
                index ^ n(entries) << 48,
            ],
            EventKind::Drop { id, is_cut } => [13, id, is_cut.into(), 0],
            EventKind::Arrive { id, to } => [14, id, n(to), 0],
            EventKind::Snapshot { node, index } => [15, n(node), index, 0],
            EventKind::Data { from, to, bytes, sum } => [16, n(from) << 32 ^ n(to), bytes, sum],
            EventKind::Ask { op, client, node } => [17, n(op), n(client), n(node)],
            EventKind::Answer { op, client, end, revision } => {
                [18, n(op), n(client) ^ (end as u64) << 32, revision.cast_unsigned()]
            }
            EventKind::Watch { watcher, node, start } => {
                [19, n(watcher), n(node), start.cast_unsigned()]
            }
            EventKind::Told { watcher, node, revision, events } => {
                [20, n(watcher) ^ n(node) << 32, revision.cast_unsigned(), n(events)]
            }
            EventKind::Unwatch { watcher } => [21, n(watcher), 0, 0],
            EventKind::Served { node } => [22, n(node), 0, 0],
            EventKind::Hash { node, hash } => [23, n(node), hash.into(), 0],
            EventKind::Leader { node } => [24, n(node), 0, 0],
            EventKind::Log { node } => [25, n(node), 0, 0],
            EventKind::Operate { node } => [26, n(node), 0, 0],
            EventKind::Retire { node } => [27, n(node), 0, 0],
            EventKind::Step => [28, 0, 0, 0],
            EventKind::Violation { node } => [29, n(node), 0, 0],
        }
    }
}

/// A message on one line, without its payloads.
pub fn describe_message(message: &Message) -> String {
    let Message { kind, from, to, term, index, .. } = message;

    format!(
        "{} from {from} to {to}: term {term} index {index} {}",
        kind.name(),
        details_of(message)
    )
}

/// The fields of a message that its [`EventKind::Send`] lacks.
pub fn details_of(message: &Message) -> String {
    let mut details = format!("log-term {} commit {}", message.log_term, message.commit);

    if let (Some(first), Some(last)) = (message.entries.first(), message.entries.last()) {
        details += &format!(
            ", entries {} (term {}) to {} (term {})",
            first.index, first.term, last.index, last.term
        );
    }
    if let Some(snapshot) = &message.snapshot {
        details += &format!(", snapshot at {} (term {})", snapshot.index, snapshot.term);
    }
    if message.reject {
        details += &format!(", rejected with hint {}", message.reject_hint);
    }

    details
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = |node: usize| format!("n{}", node + 1);
        match *self {
            EventKind::Start { node, life } => {
                write!(f, "start     {} (incarnation {life})", n(node))
            }
            EventKind::StartCut { node } => write!(f, "aborted   start of {}", n(node)),
            EventKind::Crash { node, power: true } => write!(f, "power off {}", n(node)),
            EventKind::Crash { node, .. } => write!(f, "killed    {}", n(node)),
            EventKind::End { node } => write!(f, "exited    {}", n(node)),
            EventKind::Failed { node } => write!(f, "failed    {}", n(node)),
            EventKind::Fault { kind, .. } => write!(f, "fault     {}", kind.name()),
            EventKind::Cut { from, to } => write!(f, "cut       {} -> {}", n(from), n(to)),
            EventKind::Mend => write!(f, "reconnect"),
            EventKind::Pause { node, for_us } => write!(f, "pause     {} for {for_us} us", n(node)),
            EventKind::Heal => write!(f, "heal"),
            EventKind::Place { node, place } => write!(f, "status    {} {place}", n(node)),
            EventKind::Send { id, from, to, kind, term, index, entries, copies } => {
                let name = MessageKind::from_number(kind.into()).unwrap_or_default().name();
                let from = n(from);
                let to = n(to);
                write!(f, "send      #{id} {from} -> {to} {name} term {term} index {index}")?;
                if entries > 0 {
                    write!(f, " entries {entries}")?;
                }
                if copies == 1 { Ok(()) } else { write!(f, " copies {copies}") }
            }
            EventKind::Drop { id, is_cut: true } => write!(f, "drop      #{id}: link cut"),
            EventKind::Drop { id, .. } => write!(f, "drop      #{id}: receiver down"),
            EventKind::Arrive { id, to } => write!(f, "arrive    #{id} at {}", n(to)),
            EventKind::Snapshot { node, index } => write!(f, "snapshot  {} index {index}", n(node)),
            EventKind::Data { from, to, bytes, sum } => {
                write!(f, "data      {from} -> {to} {bytes} bytes, {sum:08x}")
            }
            EventKind::Ask { op, client, node } => {
                write!(f, "request   {op} c{client} -> {}", n(node))
            }
            EventKind::Answer { op, client, end, revision } => {
                write!(f, "response  {op} c{client} {end:?} revision {revision}")
            }
            EventKind::Watch { watcher, node, start } => {
                write!(f, "watch     w{watcher} at {} from {start}", n(node))
            }
            EventKind::Told { watcher, node, revision, events } => {
                write!(f, "events    w{watcher} by {} {events} to {revision}", n(node))
            }
            EventKind::Unwatch { watcher } => write!(f, "unwatch   w{watcher}"),
            EventKind::Served { node } => write!(f, "served    {}", n(node)),
            EventKind::Hash { node, hash } => write!(f, "hash      {} {hash:08x}", n(node)),
            EventKind::Leader { node } => write!(f, "leader    {}", n(node)),
            EventKind::Operate { node } => write!(f, "operator  {}", n(node)),
            EventKind::Retire { node } => write!(f, "retired   {}", n(node)),
            EventKind::Log { node } => write!(f, "log       {}", n(node)),
            EventKind::Step => write!(f, "step     "),
            EventKind::Violation { node } => write!(f, "VIOLATION {}", n(node)),
        }
    }
}

impl fmt::Display for TraceRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let s = self.at / 1_000_000;
        let us = self.at % 1_000_000;
        write!(f, "{s:3}.{us:06} {} {}", self.what, self.more)
    }
}
