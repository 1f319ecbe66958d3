//! Raft's data types: IDs, terms, indexes, entries, snapshots and membership changes.
//!
//! All types here are plain data that travels or is stored; behaviour lives elsewhere. Field
//! meanings follow etcd's `raftpb`, so that [`crate::codec`] can write them byte for byte.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A member of the group, or one of the two local storage threads. Prints as hex without padding.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl NodeId {
    /// No node: no leader, no vote, or a message without an addressee.
    pub const NONE: NodeId = NodeId(0);
    /// The thread that writes to the disk: target of `MsgStorageAppend`, and sender of its
    /// acknowledgement.
    pub const LOCAL_APPEND_THREAD: NodeId = NodeId(u64::MAX);
    /// The thread that applies entries: target of `MsgStorageApply`, and sender of its
    /// acknowledgement.
    pub const LOCAL_APPLY_THREAD: NodeId = NodeId(u64::MAX - 1);

    /// Whether this is [`NodeId::NONE`].
    pub fn is_none(self) -> bool {
        self == NodeId::NONE
    }

    /// Whether this is one of the storage threads of the same process, not a member.
    pub fn is_local_thread(self) -> bool {
        self == NodeId::LOCAL_APPEND_THREAD || self == NodeId::LOCAL_APPLY_THREAD
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Election term. 0 means "before any election" and, in a message, "no term attached".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Position in the log. The first entry has index 1; 0 means "before the log".
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Index(pub u64);

impl Index {
    /// The index before the first entry.
    pub const ZERO: Index = Index(0);

    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// The index before this one; 0 stays 0.
    #[must_use]
    pub fn prev(self) -> Index {
        Index(self.0.saturating_sub(1))
    }

    /// `self - earlier` as a count. `earlier` must not be greater.
    pub fn distance_from(self, earlier: Index) -> usize {
        debug_assert!(earlier <= self, "{earlier} > {self}");
        (self.0 - earlier.0) as usize
    }

    /// The number of entries after `earlier` up to this index, or 0 if `earlier` is greater.
    pub fn since(self, earlier: Index) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The index `count` entries later.
    #[must_use]
    pub fn plus(self, count: usize) -> Index {
        Index(self.0 + count as u64)
    }

    /// The index `count` entries earlier. 0 if that lies before the log.
    #[must_use]
    pub fn minus(self, count: u64) -> Index {
        Index(self.0.saturating_sub(count))
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Kind of an [`Entry`]: tells how to read its payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EntryKind {
    /// Application data, or empty for a new leader's first entry.
    #[default]
    Normal,
    /// Payload is an encoded [`ConfChange`].
    ConfChange,
    /// Payload is an encoded [`ConfChangeV2`]; no bytes at all stand for "leave the joint config".
    ConfChangeV2,
}

/// One log entry. Cloning costs a reference count, never a copy of the payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// How to interpret `data`.
    pub kind: EntryKind,
    /// The term in which the leader appended the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
    /// The payload.
    pub data: Bytes,
}

impl Entry {
    /// A normal entry that has no term or index yet.
    pub fn proposal(data: Bytes) -> Entry {
        Entry { data, ..Entry::default() }
    }
}

/// State that must survive a crash besides the log itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The current term.
    pub term: Term,
    /// The member voted for in this term, or [`NodeId::NONE`].
    pub vote: NodeId,
    /// The commit index. After a crash it may be too low, because a change of the commit index
    /// alone is not synced.
    pub commit: Index,
}

impl HardState {
    /// Whether all fields are zero.
    pub fn is_empty(&self) -> bool {
        *self == HardState::default()
    }
}

/// State that the application should learn at once, but that need not survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftState {
    /// The leader of the current term, or [`NodeId::NONE`] while unknown.
    pub leader: NodeId,
    /// This node's role.
    pub role: Role,
}

/// A node's role in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Replicates the leader's log.
    #[default]
    Follower,
    /// A node that asks whether it could win an election, without changing its term (thesis section
    /// 9.6).
    PreCandidate,
    /// Requests votes in a new term.
    Candidate,
    /// Accepts proposals and replicates them.
    Leader,
}

impl Role {
    /// Name as etcd prints it.
    pub fn name(self) -> &'static str {
        match self {
            Role::Follower => "StateFollower",
            Role::PreCandidate => "StatePreCandidate",
            Role::Candidate => "StateCandidate",
            Role::Leader => "StateLeader",
        }
    }
}

/// Membership at some index. Lists are sorted when produced by this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfState {
    /// The voters; the incoming half when joint.
    pub voters: Vec<NodeId>,
    /// Members that replicate the log but do not vote.
    pub learners: Vec<NodeId>,
    /// The outgoing half of a joint configuration; empty when not joint.
    pub voters_outgoing: Vec<NodeId>,
    /// Voters of the outgoing half that become learners once the joint configuration is left.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint configuration by itself once it has applied it.
    pub auto_leave: bool,
}

impl ConfState {
    /// Whether both are the same membership, whatever the order of the lists.
    pub fn is_equivalent(&self, other: &ConfState) -> bool {
        fn sorted(ids: &[NodeId]) -> Vec<NodeId> {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        }

        self.auto_leave == other.auto_leave
            && sorted(&self.voters) == sorted(&other.voters)
            && sorted(&self.learners) == sorted(&other.learners)
            && sorted(&self.voters_outgoing) == sorted(&other.voters_outgoing)
            && sorted(&self.learners_next) == sorted(&other.learners_next)
    }
}

/// The state machine up to and including `index`, opaque to this crate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The application's state.
    pub data: Bytes,
    /// Index of the last entry included.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// The membership at `index`.
    pub conf_state: ConfState,
}

impl Snapshot {
    /// Whether this means "no snapshot". Old peers attach an empty one to messages of other
    /// kinds.
    pub fn is_empty(&self) -> bool {
        self.index == Index::ZERO
    }
}

/// One kind of membership change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfChangeKind {
    /// Add a voter, or promote a learner.
    #[default]
    AddNode,
    /// Remove a voter or a learner.
    RemoveNode,
    /// No change for raft: carries a context to the application.
    UpdateNode,
    /// Add a learner, or demote a voter.
    AddLearnerNode,
}

impl ConfChangeKind {
    /// Name as protobuf prints it.
    pub fn name(self) -> &'static str {
        match self {
            ConfChangeKind::AddNode => "ConfChangeAddNode",
            ConfChangeKind::RemoveNode => "ConfChangeRemoveNode",
            ConfChangeKind::UpdateNode => "ConfChangeUpdateNode",
            ConfChangeKind::AddLearnerNode => "ConfChangeAddLearnerNode",
        }
    }
}

/// Way in which a change of several members passes through the joint configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConfChangeTransition {
    /// Simple if at most one change, else joint with automatic leave.
    #[default]
    Auto,
    /// Always joint, with automatic leave.
    JointImplicit,
    /// Always joint; the application proposes the leave.
    JointExplicit,
}

impl ConfChangeTransition {
    /// Name as protobuf prints it.
    pub fn name(self) -> &'static str {
        match self {
            ConfChangeTransition::Auto => "ConfChangeTransitionAuto",
            ConfChangeTransition::JointImplicit => "ConfChangeTransitionJointImplicit",
            ConfChangeTransition::JointExplicit => "ConfChangeTransitionJointExplicit",
        }
    }
}

/// The original, single-member change (the only one etcd's server proposes).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfChange {
    /// Id by which the application recognises its own change. Raft ignores it.
    pub id: u64,
    /// What to do with the member.
    pub kind: ConfChangeKind,
    /// The member. [`NodeId::NONE`] makes the change a no-op.
    pub node_id: NodeId,
    /// Application data, opaque to Raft.
    pub context: Bytes,
}

impl ConfChange {
    /// The same change in the general form.
    pub fn to_v2(&self) -> ConfChangeV2 {
        ConfChangeV2 {
            transition: ConfChangeTransition::Auto,
            changes: vec![ConfChangeSingle { kind: self.kind, node_id: self.node_id }],
            context: self.context.clone(),
        }
    }
}

/// One step of a [`ConfChangeV2`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfChangeSingle {
    /// What to do with the member.
    pub kind: ConfChangeKind,
    /// The member. [`NodeId::NONE`] makes the step a no-op.
    pub node_id: NodeId,
}

/// A change of any number of members. No changes at all: leave the joint configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChangeV2 {
    /// Whether and how to use a joint configuration.
    pub transition: ConfChangeTransition,
    /// The steps, applied in order.
    pub changes: Vec<ConfChangeSingle>,
    /// Application data, opaque to Raft.
    pub context: Bytes,
}

impl ConfChangeV2 {
    /// Whether applying this leaves a joint configuration. The context does not matter.
    pub fn leaves_joint(&self) -> bool {
        self.transition == ConfChangeTransition::Auto && self.changes.is_empty()
    }

    /// `Some(auto_leave)` if applying this must pass through a joint configuration.
    pub fn enters_joint(&self) -> Option<bool> {
        match self.transition {
            ConfChangeTransition::Auto => (self.changes.len() > 1).then_some(true),
            ConfChangeTransition::JointImplicit => Some(true),
            ConfChangeTransition::JointExplicit => Some(false),
        }
    }
}

/// A change in either form, on its way into the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyConfChange {
    /// A single-member change.
    V1(ConfChange),
    /// A change of any number of members.
    V2(ConfChangeV2),
}

impl From<ConfChange> for AnyConfChange {
    fn from(change: ConfChange) -> Self {
        AnyConfChange::V1(change)
    }
}

impl From<ConfChangeV2> for AnyConfChange {
    fn from(change: ConfChangeV2) -> Self {
        AnyConfChange::V2(change)
    }
}

/// An initial member of a new group, for [`crate::RawNode::bootstrap`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The member's ID.
    pub id: NodeId,
    /// Context of the entry that adds the member.
    pub context: Bytes,
}

/// A linearizable read that may be served once the state machine has applied `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadState {
    /// The read index.
    pub index: Index,
    /// Context that the caller passed to [`crate::RawNode::read_index`].
    pub context: Bytes,
}
