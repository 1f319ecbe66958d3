//! What clients and members send to each other. The members of a group may run different releases,
//! so a later one only appends variants, and a member skips a message that it cannot decode.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_raft::{Index, Message, MessageKind, NodeId, Term, codec};
use serde::{Deserialize, Serialize};

use super::digests::{Results, StateDigest};
use crate::encoding::hash;

/// The longest encoded command or query.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The longest encoded output or answer.
pub const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// A write or a message beyond this size may take long on a slow link.
pub const LARGE_BYTES: usize = 128 << 10;
/// The most members of a group, learners included.
pub(super) const MEMBERS_MAX: usize = 15;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Write(Write),
    Query(Bytes),
    /// The members, as a linearizable read.
    Members,
    /// What this member knows, even without a quorum.
    Status,
    Change(Change),
    /// A query that is answered once its answer is another than this one.
    Wait(Bytes, Seen),
    /// Asks for a snapshot with every command that has completed.
    Snapshot,
    /// Asks for the piece of a snapshot's file at this offset.
    ReadSnapshot(SnapshotId, u64),
}

/// An answer that a client has, and the position of the state that has given it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Seen {
    pub position: u64,
    hash: u64,
}

impl Seen {
    pub fn new(position: u64, answer: &[u8]) -> Seen {
        Seen { position, hash: hash(0, answer) }
    }

    /// An equal answer may have its hash maps in another order. That only ends a wait early.
    pub(super) fn is(self, answer: &[u8]) -> bool {
        hash(0, answer) == self.hash
    }
}

/// A query or a wait.
#[derive(Clone)]
pub(super) struct Read {
    pub(super) query: Bytes,
    pub(super) seen: Option<Seen>,
}

/// One file. The snapshots of two members differ in their bytes, even at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    pub(super) member: NodeId,
    pub(super) index: Index,
    pub bytes: u64,
}

/// A command, with what is needed to apply it once however often it is sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write<C = Bytes> {
    pub id: WriteId,
    /// The client no longer waits for any of its writes before this sequence number.
    pub first_pending: u64,
    /// A position that the group had reached before this write was first sent.
    pub sent_after: u64,
    /// It is empty in the log if the leader could not decode it.
    pub command: C,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WriteId {
    pub client: u64,
    pub sequence: u64,
}

/// A change of the members. Repeating one has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a learner, in place of a member that had its address and no longer responds.
    Join(Peer),
    Remove(NodeId),
}

/// A member, and the address at which the others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub id: NodeId,
    pub address: String,
}

/// What never changes in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// A random number, by which members recognize those of another group.
    pub id: u64,
    /// The member that has created the group, and is its only voter before the first entry.
    pub first_member: Peer,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Response {
    /// The number of batches of commands that the member had applied.
    pub position: u64,
    pub result: Result<Reply, Refusal>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The encoded output of a command, or answer to a query.
    Value(Bytes),
    Status(Box<Status>),
    Changed(Group),
    /// A wait has ended without another answer. Its client sends it again.
    Unchanged,
    Snapshot(SnapshotId),
}

/// What a member knows about itself and its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// This member's address.
    pub address: String,
    /// False while this member is a learner, and after its removal.
    pub is_voter: bool,
    /// The leader's address. `None` during an election, or if this member is cut off.
    pub leader: Option<String>,
    /// Raft's term, which grows with each election.
    pub term: u64,
    /// The index of the last entry that this member has applied.
    pub applied: u64,
    /// All members, in the order of their addresses.
    pub members: Vec<MemberStatus>,
    /// The index of the last entry that this member knows to be committed.
    #[serde(skip)]
    pub committed: u64,
    /// For each other member's address, the committed entries that it lacks. Only a leader knows.
    #[serde(skip)]
    pub lags: BTreeMap<String, u64>,
    /// The size of the commands since the last snapshot.
    #[serde(skip)]
    pub log_bytes: u64,
    /// The size of the last snapshot.
    #[serde(skip)]
    pub snapshot_bytes: u64,
    /// The version of the service that the group runs, as far as this member has applied its log.
    #[serde(skip)]
    pub version: u32,
    /// For each address, the newest version in that member's program. Only a leader knows those of
    /// the others.
    #[serde(skip)]
    pub programs: BTreeMap<String, u32>,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// A random number, which is new each time that a member joins.
    pub id: u64,
    /// The address at which the others reach it.
    pub address: String,
    /// False for a learner, which is still catching up.
    pub is_voter: bool,
}

/// Why a member has no result for a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The member has not reached a quorum in time. A command may still take effect.
    #[error("the member has not reached a majority of its group in time")]
    Unavailable,
    /// The member has too many requests in progress.
    #[error("the member has too many requests in progress")]
    Busy,
    /// The request was not executed.
    #[error("the request is larger than the limit of {REQUEST_BYTES_MAX} bytes")]
    RequestTooLarge,
    /// A command has taken effect nevertheless.
    #[error(
        "the request was executed, but its result is larger than the limit of {RESPONSE_BYTES_MAX} bytes"
    )]
    ResponseTooLarge,
    /// A command has taken effect nevertheless.
    #[error("the request was executed, but its result cannot be encoded: {0}")]
    Unencodable(String),
    /// The request was not executed.
    #[error("the request cannot be decoded: {0}")]
    Undecodable(String),
    /// The command is not executed now, but an earlier attempt may have been.
    #[error(
        "the group no longer remembers whether it has executed this command, because the first \
         attempt is long ago, or because it has too many clients or results"
    )]
    Forgotten,
    /// Nothing was changed.
    #[error(
        "only {responding} of the {remaining} voters that would remain are responding, which is no \
         majority. Start the others, or remove a member that is down first"
    )]
    WouldLoseQuorum {
        /// The number of voters after the change.
        remaining: usize,
        /// How many of those have responded to the leader.
        responding: usize,
    },
    /// Nothing was changed.
    #[error("a member that is running has the address {0}. Give each member its own")]
    AddressInUse(String),
    /// Nothing was changed.
    #[error("a group has at most {MEMBERS_MAX} members. Remove one first")]
    TooManyMembers,
    /// Nothing was changed.
    #[error("the group has no such member")]
    NoSuchMember,
    /// The state is unchanged, and the member goes on.
    #[error("the service has panicked in this query. The member's output has the message")]
    QueryPanicked,
    /// The request was not executed. The text names the limit.
    #[error("the member has reached its limit of {0}")]
    Overloaded(String),
    /// A command may still take effect.
    #[error("the member's disk does not complete its writes")]
    DiskStalled,
    /// Nothing was changed.
    #[error(
        "only a member's certificate can change the members, or ask for a snapshot or a backup. It \
         names the host of that member, and is valid for servers"
    )]
    NotPermitted,
    /// The member keeps its log, and goes on.
    #[error("the state cannot be saved, because {0}")]
    Unsavable(String),
    /// A backup begins again.
    #[error("the member has replaced its snapshot during the backup")]
    SnapshotReplaced,
    /// This attempt was not executed.
    #[error(
        "members differ, and the group waits for the others to decide. Its leader's log has more"
    )]
    Disputed,
}

impl Refusal {
    /// Whether the same request may succeed later, or at another member.
    pub fn is_temporary(&self) -> bool {
        use Refusal::*;

        matches!(self, Unavailable | Busy | Overloaded(_) | DiskStalled | Disputed)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerMessage {
    /// Raft's own encoding follows, which is stable and limits the nesting of messages.
    Raft(#[serde(skip)] Message),
    /// Writes for the leader. The sender learns their results by applying them itself.
    Forward(Vec<Write>),
    Change(Change),
    ChangeResult(Change, Result<(), Refusal>),
    /// Keeps a link open, and lets a member learn of its removal.
    Probe,
    /// The receiver is no longer a member.
    Removed,
    Poll(Poll),
    Report(Box<Report>),
    /// The sender needs to learn of commits at once.
    HasRequests,
}

/// The leader's request for a [`Report`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Poll {
    pub(super) term: Term,
    pub(super) tick: u64,
    /// The group's time.
    pub(super) time: Duration,
    /// The first write on whose result the leader has no verdict.
    pub(super) first_result: u64,
    /// The member that may save its snapshot now.
    pub(super) turn: Option<NodeId>,
    /// Whether members differ, and it is not known which is right.
    pub(super) is_disputed: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Those of the poll, so that the leader knows the age of this report.
    pub(super) term: Term,
    pub(super) tick: u64,
    /// The versions of the service that the member's program contains.
    pub(super) versions: Vec<u32>,
    /// False while its state comes from a snapshot that no verdict has confirmed. That may be a
    /// copy of another member's, and would give that member a second vote.
    pub(super) is_witness: bool,
    pub(super) results: Results,
    /// Its newest snapshot.
    pub(super) state: Option<StateDigest>,
    pub(super) saving: Saving,
    /// The positions of the last checkpoint that it has dealt with, and of one that it needs.
    pub(super) finished_checkpoint: u64,
    pub(super) wanted_checkpoint: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Saving {
    Idle,
    /// It would save a snapshot if it had the turn.
    Waiting,
    Running,
}

impl PeerMessage {
    pub fn encoded_len(&self) -> usize {
        let own = postcard::serialized_size(self).expect("plain data is encodable");

        own + if let PeerMessage::Raft(raft) = self { codec::message_len(raft) } else { 0 }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        postcard::to_extend(self, out).expect("plain data is encodable");

        if let PeerMessage::Raft(raft) = self {
            codec::encode_message_into(raft, out);
        }
    }

    /// The entries share the memory of `bytes`. `None` may be a message of a later release.
    pub fn decode(bytes: &Bytes) -> Option<PeerMessage> {
        match postcard::take_from_bytes(bytes).ok()? {
            (PeerMessage::Raft(_), rest) => {
                codec::decode_message(bytes.slice_ref(rest)).ok().map(PeerMessage::Raft)
            }
            (other, _) => Some(other),
        }
    }

    /// Whether it may be large. Heartbeats and votes must not wait behind such a message.
    pub fn is_bulk(&self) -> bool {
        match self {
            PeerMessage::Raft(raft) => matches!(raft.kind, MessageKind::App | MessageKind::Snap),
            PeerMessage::Report(report) => 4 * report.results.digests.len() >= LARGE_BYTES,
            other => matches!(other, PeerMessage::Forward(_)),
        }
    }

    /// Whether both append the same entries. A leader that probes sends them with each heartbeat.
    pub fn repeats(&self, earlier: &PeerMessage) -> bool {
        let (PeerMessage::Raft(own), PeerMessage::Raft(earlier)) = (self, earlier) else {
            return false;
        };
        let range = |of: &Message| (of.kind, of.term, of.index, of.entries.len());

        own.kind == MessageKind::App && !own.entries.is_empty() && range(own) == range(earlier)
    }
}
