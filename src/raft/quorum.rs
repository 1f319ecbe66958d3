//! Arithmetic of majorities, single and joint (thesis section 4.3).
//!
//! In a joint configuration everything needs a majority of both halves. A half without voters
//! agrees to everything, so that a plain configuration is a joint one whose outgoing half is empty.

use serde::{Deserialize, Serialize};

use crate::types::{Index, NodeId};

/// The voters: incoming half, and outgoing half while joint. Both sorted, without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// The voters of the new, or only, configuration.
    pub incoming: Vec<NodeId>,
    /// The voters of the old configuration. Empty unless joint.
    pub outgoing: Vec<NodeId>,
}

/// The outcome of a vote so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// Either outcome is still possible.
    Pending,
    /// A quorum can no longer be reached.
    Lost,
    /// A quorum has granted its votes.
    Won,
}

impl VoteResult {
    /// Name as etcd prints it.
    pub fn name(self) -> &'static str {
        match self {
            VoteResult::Pending => "VotePending",
            VoteResult::Lost => "VoteLost",
            VoteResult::Won => "VoteWon",
        }
    }
}

/// The committed index of a half without voters, which does not limit the other half.
pub const UNBOUNDED: Index = Index(u64::MAX);

impl Voters {
    /// Whether this is a joint configuration.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `id` is a voter in either half.
    pub fn contains(&self, id: NodeId) -> bool {
        self.incoming.binary_search(&id).is_ok() || self.outgoing.binary_search(&id).is_ok()
    }

    /// Voters of either half, ascending, each once.
    pub fn ids(&self) -> Vec<NodeId> {
        let mut ids = [self.incoming.as_slice(), &self.outgoing].concat();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// The highest index that a quorum has acknowledged. `None` from `acked` counts as index 0.
    pub fn committed(&self, acked: impl Fn(NodeId) -> Option<Index>) -> Index {
        majority_committed(&self.incoming, &acked).min(majority_committed(&self.outgoing, &acked))
    }

    /// The outcome of a vote. `None` from `votes` means "not voted yet".
    pub fn vote(&self, votes: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
        use VoteResult::*;

        let incoming = majority_vote(&self.incoming, &votes);
        let outgoing = majority_vote(&self.outgoing, &votes);
        match (incoming, outgoing) {
            (Lost, _) | (_, Lost) => Lost,
            (Won, Won) => Won,
            _ => Pending,
        }
    }
}

/// Groups up to this size are counted without an allocation.
const STACK_VOTERS: usize = 8;

/// The highest index that a majority of one half has acknowledged. An empty half sets no limit.
fn majority_committed(voters: &[NodeId], acked: impl Fn(NodeId) -> Option<Index>) -> Index {
    let count = voters.len();
    if count == 0 {
        return UNBOUNDED;
    }

    let mut stack = [Index::ZERO; STACK_VOTERS];
    let mut heap = Vec::new();
    let indexes = if count <= STACK_VOTERS {
        &mut stack[..count]
    } else {
        heap.resize(count, Index::ZERO);
        &mut heap[..]
    };

    for (slot, &voter) in indexes.iter_mut().zip(voters) {
        *slot = acked(voter).unwrap_or(Index::ZERO);
    }
    indexes.sort_unstable();

    // The committed index is the smallest of the `count / 2 + 1` highest.
    let at = count - (count / 2 + 1);
    indexes[at]
}

/// The outcome of a vote in one half. An empty half agrees, so that the other half decides.
fn majority_vote(voters: &[NodeId], votes: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }

    let needed = voters.len() / 2 + 1;
    let mut granted = 0;
    let mut undecided = 0;
    for &voter in voters {
        match votes(voter) {
            Some(true) => granted += 1,
            Some(false) => {}
            None => undecided += 1,
        }
    }

    if granted >= needed {
        VoteResult::Won
    } else if granted + undecided >= needed {
        VoteResult::Pending
    } else {
        VoteResult::Lost
    }
}
