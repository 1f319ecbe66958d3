//! The leader's decision about a member that asks to join (`--initial-cluster-state=auto`).
//!
//! ```text
//!   remove the predecessor, if there is one ──> add a learner ──> promote it
//! ```
//!
//! Each request causes at most one step, which follows from the current members. The leader keeps
//! no plan, so a crash, an election or a repeated request needs no recovery.
//!
//! No step costs the quorum. The host has just confirmed a quorum with a ReadIndex round. A removed
//! member was not part of it, and a promoted one adds a vote where the quorum grows by at most one.

use std::fmt;

use norn_raft::{ConfChange, ConfChangeKind, NodeId, RawNode};
use serde::{Deserialize, Serialize};

use super::vacated_urls;
use crate::input::JoinRequest;
use crate::members::generated_id::is_generated_member_id;
use crate::members::learner_limit::context_with_limit;
use crate::members::{ChangeContext, Member, Members, go_json};
use crate::peers::liveness::PeerLiveness;
use crate::state::State;
use crate::turn::Turn;

/// Maximum number of voters that joins may bring about. More voters would slow down every write,
/// for failures that are too unlikely to matter.
const VOTERS_MAX: usize = 7;
/// Joiners may exceed `--max-learners` up to this number. Each that vanishes before its promotion
/// stays a learner until an operator removes it.
const LEARNERS_MAX: usize = 16;

/// The membership change that a [`JoinRequest`] causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinStep {
    /// Removes the member that had the URL before.
    Remove {
        id: u64,
    },
    AddLearner,
    Promote,
}

/// Why a [`JoinRequest`] causes no change now. The message is for the member that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRefusal {
    /// This member is not an established leader, or another change is in progress.
    Busy,
    Downgrading,
    Removed,
    AlreadyVotes,
    /// Another member has the URL, and is connected to the leader.
    UrlInUse {
        id: u64,
    },
    /// The URL is that of a learner which an operator has added.
    ManualLearner {
        id: u64,
    },
    TooManyVoters,
    TooManyLearners,
    Lagging,
    /// The URL is new, and the cluster admits no stranger.
    NoCredential,
}

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinRefusal::Busy => write!(f, "an election or a membership change is in progress"),
            JoinRefusal::Downgrading => {
                write!(f, "a downgrade is enabled; finish it, or run nornctl downgrade cancel")
            }
            JoinRefusal::Removed => write!(f, "this member was removed"),
            JoinRefusal::AlreadyVotes => write!(f, "this member already votes"),
            JoinRefusal::UrlInUse { id } => {
                write!(f, "member {id:x} has the same peer URL, and is still connected; stop it")
            }
            JoinRefusal::ManualLearner { id } => write!(
                f,
                "the learner {id:x} with the same peer URL was added by hand, and has run before. \
                 Stop this member, run nornctl member remove {id:x}, add it again with --learner, \
                 and start it"
            ),
            JoinRefusal::TooManyVoters => {
                write!(f, "the cluster has {VOTERS_MAX} voters; remove one (nornctl member remove)")
            }
            JoinRefusal::TooManyLearners => write!(
                f,
                "the cluster has as many learners as --max-learners allows; unless they are \
                 joining, remove one or raise the limit"
            ),
            JoinRefusal::Lagging => write!(f, "this member is still catching up"),
            JoinRefusal::NoCredential => write!(
                f,
                "the cluster demands credentials, and none of its members had this peer URL. Run \
                 nornctl member add for this member, or start it with root's password in \
                 --initial-root-password-file, or with a certificate of --peer-trusted-ca-file"
            ),
        }
    }
}

impl std::error::Error for JoinRefusal {}

/// What the decision needs to know about the leader.
pub(crate) struct Leader<'a> {
    members: &'a Members,
    can_change: bool,
    is_downgrading: bool,
    learners_max: usize,
    /// The members that are connected, with the last index that each is known to hold.
    connected: Vec<(u64, u64)>,
    /// The members that may run etcd. They would judge a new learner by their own `--max-learners`.
    may_run_etcd: Vec<u64>,
    /// The URLs of removed predecessors, whose successors are not added yet.
    vacated_urls: Vec<String>,
}

impl<'a> Leader<'a> {
    pub(crate) fn of(
        turn: &Turn,
        raft: &RawNode,
        state: &'a State,
        liveness: &PeerLiveness,
    ) -> Leader<'a> {
        let is_connected = |id| id == raft.id() || liveness.shows_life(turn, id);
        let connected = raft.progress().filter(|(id, _)| is_connected(*id));

        // A learner that has not been seen does not count, or a dead learner would block every
        // joiner.
        let may_run_etcd = |member: &&Member| match liveness.runs_norn(member.node_id()) {
            _ if member.node_id() == raft.id() => false,
            Some(runs_norn) => !runs_norn,
            None => !member.is_learner && !is_generated_member_id(member.id),
        };
        let may_run_etcd = state.members.iter().filter(may_run_etcd).map(|member| member.id);

        Leader {
            may_run_etcd: may_run_etcd.collect(),
            members: &state.members,
            vacated_urls: vacated_urls::read(&state.backend),
            can_change: raft.is_leader()
                && raft.has_committed_in_term()
                && raft.pending_conf_index() <= raft.applied()
                && liveness.can_propose(raft),
            is_downgrading: state.downgrade_target().is_some(),
            learners_max: turn.config.learners_max,
            connected: connected.map(|(id, progress)| (id.0, progress.matched.0)).collect(),
        }
    }

    /// Decides which step the request causes next, or why it causes none. This changes nothing.
    pub(crate) fn decide(&self, request: &JoinRequest) -> Result<JoinStep, JoinRefusal> {
        let matched = |id| {
            let found = self.connected.iter().find(|(connected, _)| *connected == id);
            found.map(|(_, matched)| *matched)
        };
        let has_url =
            |member: &&Member| member.peer_urls.iter().any(|url| request.peer_urls.contains(url));

        let own = self.members.member(request.id);
        // The member itself, or its predecessor.
        let holder = own.or_else(|| self.members.iter().find(has_url));

        // Limits are checked first, so that no member is removed for a joiner that cannot be added.
        let others = self.members.iter().filter(|member| Some(*member) != holder);
        let (learners, voters): (Vec<_>, Vec<_>) = others.partition(|member| member.is_learner);
        let learners = self.counted_learners(learners, holder);

        let is_vacated = |url| self.vacated_urls.contains(url);
        let is_new_url = holder.is_none() && !request.peer_urls.iter().any(is_vacated);

        match holder {
            _ if !self.can_change => Err(JoinRefusal::Busy),
            _ if is_new_url && !request.may_use_new_url => Err(JoinRefusal::NoCredential),
            _ if self.is_downgrading => Err(JoinRefusal::Downgrading),
            _ if self.members.is_removed(request.id) => Err(JoinRefusal::Removed),
            _ if own.is_some_and(|own| !own.is_learner) => Err(JoinRefusal::AlreadyVotes),
            Some(&Member { id, is_learner: true, .. }) if !is_generated_member_id(id) => {
                Err(JoinRefusal::ManualLearner { id })
            }
            _ if voters.len() >= VOTERS_MAX => Err(JoinRefusal::TooManyVoters),
            _ if own.is_some() => match matched(request.id) {
                Some(matched) if matched >= request.commit => Ok(JoinStep::Promote),
                _ => Err(JoinRefusal::Lagging),
            },
            _ if learners.len() >= self.learners_max => Err(JoinRefusal::TooManyLearners),
            Some(&Member { id, .. }) if matched(id).is_some() => Err(JoinRefusal::UrlInUse { id }),
            Some(&Member { id, .. }) => Ok(JoinStep::Remove { id }),
            None => Ok(JoinStep::AddLearner),
        }
    }

    /// The learners that count towards `--max-learners` for a joiner. Among Norn members, only
    /// other joiners that are catching up do, so that neither a standby nor a dead learner blocks a
    /// replacement.
    fn counted_learners<'m>(
        &self,
        mut learners: Vec<&'m Member>,
        predecessor: Option<&Member>,
    ) -> Vec<&'m Member> {
        let stays = |id: &u64| predecessor.is_none_or(|predecessor| predecessor.id != *id);
        if self.may_run_etcd.iter().any(stays) || learners.len() >= LEARNERS_MAX {
            return learners;
        }

        let is_connected = |id| self.connected.iter().any(|(connected, _)| *connected == id);
        learners.retain(|learner| is_generated_member_id(learner.id) && is_connected(learner.id));
        learners
    }
}

/// The context of an entry that removes a predecessor. etcd ignores it, and every Norn member
/// reports the replacement when it applies the entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct Replacement {
    #[serde(flatten)]
    pub(crate) predecessor: Member,
    #[serde(rename = "replacedBy")]
    pub(crate) successor: u64,
}

/// Proposes a step at once. A queued change could be forwarded to a later leader, for which the
/// decision may not hold.
pub(crate) fn propose(turn: &mut Turn, raft: &mut RawNode, request: JoinRequest, step: JoinStep) {
    debug_assert!(raft.is_leader(), "{step:?} would be forwarded to another leader");

    let JoinRequest { id, peer_urls, .. } = request;
    let (kind, node_id, context) = match step {
        JoinStep::Remove { id: old } => {
            let predecessor = Member { id: old, peer_urls, ..Member::default() };
            (ConfChangeKind::RemoveNode, old, go_json(&Replacement { predecessor, successor: id }))
        }
        JoinStep::AddLearner => {
            let member = Member { id, peer_urls, is_learner: true, ..Member::default() };
            let context = ChangeContext { member, is_promote: false };
            // `decide` may not have counted every learner, so the entry's limit must admit one
            // more.
            let limit = turn.config.learners_max.max(raft.conf_state().learners.len() + 1);
            let context = context_with_limit(context, limit);
            (ConfChangeKind::AddLearnerNode, id, context)
        }
        JoinStep::Promote => {
            let member = Member { id, ..Member::default() };
            (ConfChangeKind::AddNode, id, ChangeContext { member, is_promote: true }.to_json())
        }
    };

    let node_id = NodeId(node_id);
    let context = context.into();
    // If the proposal is dropped, the member asks again.
    let _ = raft.propose_conf_change(ConfChange { id: turn.ids.next(), kind, node_id, context });
}

#[cfg(test)]
mod tests;
