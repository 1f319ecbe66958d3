//! What [`decide`](crate::decide) can tell a member to do.

use std::fmt;

use crate::instructions::shell_word;
use crate::lineage::Successor;
use crate::member::Member;

/// What a member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It starts, or keeps running.
    Serve,
    /// It serves nothing, and queries its peers again.
    Wait,
    /// It was to start a new cluster, and never does so without another request of its operator.
    GiveUp,
    /// It stops for good, because this cluster has taken the place of its own.
    Stop(Successor),
    /// It is empty, and takes this step into a cluster.
    Enter(Step),
    /// It must not make its first start.
    Refuse(Conflict),
    /// It stops, because its cluster has removed it.
    Leave,
    /// Its bootstrap can never be completed, so it quarantines its files and becomes empty.
    StartOver,
}

/// Why a member must not make its first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// A member with its ID has run before.
    HasRun,
    /// A running cluster has added it under another ID, so it must join that cluster.
    WasAdded,
    /// A listed peer belongs to another cluster with the same token.
    OtherCluster,
    /// A peer has the same IDs, but its log begins with other data.
    OtherInitialState,
}

/// The next step of a member with an empty data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// All listed members are empty. If the next round has the same IDs, they were all empty at one
    /// instant.
    Confirm(Vec<Member>),
    /// Start as one of these initial members.
    Bootstrap(Vec<Member>),
    /// Start as a learner of the cluster of the peer with this name.
    Join(String),
    /// Start as the member with this ID, which an operator has added to the cluster of the peer
    /// with this name.
    Adopt(u64, String),
    /// Ask the leader at these URLs to be added.
    Ask(Vec<String>),
    /// Generate another ID, because this one can no longer be used.
    GenerateId,
    /// Wait, for a reason that [`advise`](crate::advise) does not cover.
    Postpone(Hindrance),
}

/// What keeps an empty member from its next step. Its text says what the operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hindrance {
    /// The peer with this name has another list or state.
    OtherFlags(String),
    /// The peer with this name bootstraps the cluster.
    Bootstrapper(String),
    /// This member has the same name, but other URLs.
    NameInUse(Member),
    /// The leader is registered with other URLs than these listed ones.
    Unregistered(Member, Vec<String>),
}

impl fmt::Display for Hindrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Hindrance::OtherFlags(name) => write!(
                f,
                "{name} has another --initial-cluster or --initial-cluster-state; make them equal"
            ),
            Hindrance::Bootstrapper(name) => write!(
                f,
                "all listed members are empty, and {name} is about to bootstrap the cluster"
            ),
            Hindrance::NameInUse(Member { id, peer_urls, .. }) => write!(
                f,
                "member {id:x} has this member's name, but the URL {}. Correct --initial-cluster, \
                 or run nornctl member remove {id:x} if the member has moved",
                peer_urls.join(",")
            ),
            Hindrance::Unregistered(Member { id, peer_urls, .. }, listed) => write!(
                f,
                "the leader is registered as {}, but listed as {listed}. Correct \
                 --initial-cluster, or run nornctl member update {id:x} --peer-urls={}",
                peer_urls.join(","),
                shell_word(&listed.join(",")),
                listed = listed.join(",")
            ),
        }
    }
}
