//! What clients and members send to each other.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_raft::{Message, MessageKind, NodeId, Term};
use serde::{Deserialize, Serialize};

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
}

/// A command, with what is needed to apply it once however often it is sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub id: WriteId,
    /// The client no longer waits for any of its writes before this sequence number.
    pub first_pending: u64,
    /// A position that the group had reached before this write was first sent.
    pub sent_after: u64,
    pub command: Bytes,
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
    Status(Status),
    Changed(Group),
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
    #[error("the member cannot decode the request: {0}. Does it run an older or another program?")]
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
        "only a member's certificate can change the members. It names the host of that member, and \
         is valid for servers"
    )]
    NotPermitted,
}

impl Refusal {
    /// Whether the same request may succeed later, or at another member.
    pub fn is_temporary(&self) -> bool {
        use Refusal::*;

        matches!(self, Unavailable | Busy | Overloaded(_) | DiskStalled)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerMessage {
    Raft(#[serde(with = "raft_codec")] Message),
    /// Writes for the leader. The sender learns their results by applying them itself.
    Forward(Vec<Write>),
    Change(Change),
    ChangeResult(Change, Result<(), Refusal>),
    /// Keeps a link open, and lets a member learn of its removal.
    Probe,
    /// The receiver is no longer a member.
    Removed,
    /// The group's time, from the leader of this term.
    Time(Term, Duration),
}

impl PeerMessage {
    /// Whether it may be large. Heartbeats and votes must not wait behind such a message.
    pub fn is_bulk(&self) -> bool {
        match self {
            PeerMessage::Raft(raft) => matches!(raft.kind, MessageKind::App | MessageKind::Snap),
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

/// Raft's own encoding is stable, and limits the nesting of messages.
mod raft_codec {
    use bytes::Bytes;
    use norn_raft::{Message, codec};
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(message: &Message, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&codec::encode_message(message))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Message, D::Error> {
        codec::decode_message(Bytes::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}
