//! Errors of rejected calls. Such a call has changed nothing, except with [`StepError::Broken`].

use std::fmt;

use crate::types::{Index, NodeId, Term};

/// Why a proposal was dropped. The caller may retry, here or at the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DropReason {
    /// The current term has no leader yet.
    NoLeader,
    /// This node is a follower, and must not forward proposals.
    ForwardingDisabled,
    /// A leadership transfer is in progress.
    Transferring,
    /// The leader is no longer a member.
    NotMember,
    /// The leader would hold more uncommitted bytes than `uncommitted_bytes_max`.
    UncommittedLimit,
    /// The proposal has no entries.
    Empty,
    /// The payload of a membership change cannot be decoded.
    BadConfChange,
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DropReason::NoLeader => "no leader",
            DropReason::ForwardingDisabled => "forwarding is disabled",
            DropReason::Transferring => "leadership is being transferred",
            DropReason::NotMember => "not a member",
            DropReason::UncommittedLimit => "too much is uncommitted",
            DropReason::Empty => "nothing proposed",
            DropReason::BadConfChange => "malformed membership change",
        })
    }
}

/// A proposal was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposeError(pub DropReason);

impl fmt::Display for ProposeError {
    /// etcd's text, without the reason.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("raft proposal dropped")
    }
}

impl std::error::Error for ProposeError {}

/// A message was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepError {
    /// The message is of a local kind, but does not come from a storage thread.
    Local,
    /// The message is a response from a node that is not a member.
    PeerNotFound,
    /// A forwarded proposal was dropped.
    Dropped(DropReason),
    /// This node must stop: acknowledged entries were lost, here or on a majority of the members.
    SafetyViolation(SafetyViolation),
}

/// Evidence that acknowledged entries were lost. It cannot occur while this member and a majority
/// keep what they have acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SafetyViolation {
    /// The entry at `index` is committed here, but the leader's log has another entry there.
    Conflict {
        /// The leader that sent the message.
        leader: NodeId,
        /// The index of the entry.
        index: Index,
        /// The term of this member's entry.
        own_term: Term,
        /// The term of the leader's entry.
        leader_term: Term,
    },
    /// This member acknowledged entries up to `acknowledged`, but its log ends at `last`.
    Lost {
        /// The leader that sent the message.
        leader: NodeId,
        /// The last index that this member had acknowledged.
        acknowledged: Index,
        /// The last index of the log.
        last: Index,
    },
}

impl fmt::Display for SafetyViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SafetyViolation::Conflict { leader, index, own_term, leader_term } => write!(
                f,
                "entry {index} is committed here with term {own_term}, and with term {leader_term} at the leader {leader}"
            ),
            SafetyViolation::Lost { leader, acknowledged, last } => write!(
                f,
                "this member acknowledged entry {acknowledged} to leader {leader}, but its log ends at {last}"
            ),
        }
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StepError::Local => f.write_str("raft: cannot step raft local message"),
            StepError::PeerNotFound => f.write_str("raft: cannot step as peer not found"),
            StepError::Dropped(reason) => ProposeError(*reason).fmt(f),
            StepError::SafetyViolation(violation) => violation.fmt(f),
        }
    }
}

impl std::error::Error for StepError {}

impl From<ProposeError> for StepError {
    fn from(error: ProposeError) -> Self {
        StepError::Dropped(error.0)
    }
}
