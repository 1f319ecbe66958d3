//! Decides whose messages a member accepts, from its log and its membership alone.
//!
//! A member that has lost its disk has forgotten its votes and acknowledgements, but its flags give
//! it the same ID again. Only its peers can tell it from a new member.

use std::collections::{BTreeMap, BTreeSet};

use norn_knobs::sometimes;
use norn_membership::DIVERGED;
use norn_raft::{EntryKind, Index, Message, MessageKind, NodeId, RawNode, Role};
use norn_storage::REMEDY;
use serde::{Deserialize, Serialize};

use crate::log::BOOTSTRAP_TERM;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dropped::DropReason;

/// So many rejections of an entry that a follower has acknowledged cannot all be delayed ones. A
/// follower that is stuck sends one for each heartbeat.
const REJECTIONS_MAX: u32 = 30;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PeerFilter {
    /// Whether the log was complete at startup, so that it does not come from a restore.
    was_bootstrapped_here: bool,
    /// Peers that have confirmed that this member has not run before.
    pub(crate) confirmations: BTreeSet<NodeId>,
    /// For each follower, the last acknowledged entry that it has rejected, and how often.
    rejections: BTreeMap<NodeId, (Index, u32)>,
}

impl PeerFilter {
    pub(crate) fn new(raft: &RawNode) -> PeerFilter {
        let was_bootstrapped_here = raft.first_index() == Index(1);
        PeerFilter {
            was_bootstrapped_here,
            confirmations: BTreeSet::new(),
            rejections: BTreeMap::new(),
        }
    }

    /// Checks that raft may see a message. If not, the drop is logged.
    pub(crate) fn check(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &State,
        message: &Message,
    ) -> Result<(), DropReason> {
        let from = message.from;
        let reason = if state.members.is_removed(from.0) {
            sometimes!("a removed member sends a message");
            DropReason::Removed
        } else if !self.confirmations.contains(&from) && needs_bootstrap_check(turn, raft, state) {
            DropReason::Unconfirmed
        } else if from != state.id && has_always_been_alone(raft, state) {
            // Beside another log, a restored member only drops the message: the operator wants it
            // to run rather than the old members.
            if state.log_id.is_stamped_on(message) {
                stop_as_rolled_back(turn, raft, message);
            } else if self.was_bootstrapped_here {
                stop_if_superseded(turn, raft, message);
            }
            DropReason::NeverAdded
        } else if state.log_id.conflicts(raft, message.kind, message.vote) {
            sometimes!("a message comes from a log of another origin");
            DropReason::OtherLog
        } else if acknowledges_beyond_log(raft, message) || self.keeps_rejecting(raft, message) {
            DropReason::BeyondLog
        } else {
            return Ok(());
        };

        turn.log_drop(reason, message);
        Err(reason)
    }

    /// A follower that runs etcd acknowledges its commit index without comparing the entry. If that
    /// differs from the leader's, it then rejects every append that follows it.
    fn keeps_rejecting(&mut self, raft: &RawNode, message: &Message) -> bool {
        let is_rejection = message.kind == MessageKind::AppResp && message.reject;
        if !(is_rejection && raft.is_leader() && message.term == raft.term()) {
            return false;
        }

        let progress = raft.progress().find(|(id, _)| *id == message.from);
        let was_acknowledged = progress.is_some_and(|(_, own)| own.matched == message.index);
        if !was_acknowledged {
            return false;
        }

        let (index, count) = self.rejections.entry(message.from).or_default();
        *count = if *index == message.index { count.saturating_add(1) } else { 1 };
        *index = message.index;

        *count > REJECTIONS_MAX
    }
}

/// A follower that runs etcd does not notice that its leader lacks committed entries. It only
/// acknowledges its own commit index, for ever.
fn acknowledges_beyond_log(raft: &RawNode, message: &Message) -> bool {
    let is_acknowledgement = message.kind == MessageKind::AppResp && !message.reject;
    let is_for_this_leader = raft.is_leader() && message.term == raft.term();

    is_acknowledgement && is_for_this_leader && message.index > raft.last_index()
}

/// What raft may see of a vote request from another log: its term, with a log that gets no vote.
///
/// The sender may be a peer whose first request was never committed. Without pre-votes its term
/// rises with each campaign, and it ignores every candidate that has not learned that term. Only a
/// candidate takes the term, so that a survivor of another cluster cannot depose a leader.
pub(crate) fn term_of_vote_request(raft: &RawNode, message: &Message) -> Option<Message> {
    let is_newer_request = message.kind == MessageKind::Vote && message.term > raft.term();
    let is_needed = is_newer_request && raft.role() == Role::Candidate;

    is_needed.then(|| Message {
        from: message.from,
        term: message.term,
        ..Message::new(MessageKind::Vote, message.to)
    })
}

/// What has created a log to which no leader has written yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogOrigin {
    /// The member was started on an empty directory.
    Bootstrap,
    /// A tool has restored it from a snapshot.
    Restore,
}

/// What has created the log. `None` once a leader has written to it.
pub(crate) fn log_origin(raft: &RawNode) -> Option<LogOrigin> {
    let log = raft.storage();
    let is_new = log.term(log.last_index()).is_ok_and(|term| term <= BOOTSTRAP_TERM);
    let is_restored = raft.term_at(raft.first_index().prev()) == Some(BOOTSTRAP_TERM);
    is_new.then_some(if is_restored { LogOrigin::Restore } else { LogOrigin::Bootstrap })
}

/// Whether a peer must confirm that this member is new before its messages count: this is one of
/// several initial members, and no leader has written to its durable log.
pub(crate) fn needs_bootstrap_check(turn: &Turn, raft: &RawNode, state: &State) -> bool {
    let voters = &raft.membership().voters.incoming;

    // Raft has the voters of a snapshot at once, and a member that joins is among them. Until the
    // snapshot is durable, only the applied entries show whether this is an initial member.
    let is_saving_snapshot = raft.first_index() > raft.storage().first_index();
    let is_joining = is_saving_snapshot && state.members.member(state.id.0).is_none();

    turn.config.bootstrap_check
        && !is_joining
        && log_origin(raft).is_some()
        && voters.len() > 1
        && voters.contains(&raft.id())
}

/// Whether the log has never had another member. Such a member commits every change itself, so no
/// other can have joined without its knowledge.
fn has_always_been_alone(raft: &RawNode, state: &State) -> bool {
    let State { members, id, applied, .. } = state;
    let mut unapplied =
        (applied.0 + 1..=raft.last_index().0).filter_map(|index| raft.entry(Index(index)));

    members.len() == 1
        && members.member(id.0).is_some()
        && members.removed().next().is_none()
        && *applied >= raft.first_index().prev()
        && unapplied.all(|entry| entry.kind == EntryKind::Normal)
}

/// Stops the node if the message comes from a leader of its own log, which has therefore had more
/// members than this copy knows. The member may have acknowledged writes since its start.
fn stop_as_rolled_back(turn: &mut Turn, raft: &RawNode, message: &Message) {
    use MessageKind::{App, Heartbeat, Snap};
    if matches!(message.kind, App | Heartbeat | Snap) {
        sometimes!("a member was rolled back to a time at which it was alone");
        turn.fail(&format!(
            "member {leader} leads the cluster of member {id}, whose disk was rolled back to a \
             time at which it was the only member. Keep its files; {DIVERGED}",
            id = raft.id(),
            leader = message.from,
        ));
    }
}

/// Stops the node if the message comes from a leader. A leader that counts this member as its
/// follower proves that the cluster runs without it, and that this member has bootstrapped a second
/// cluster with the same ID.
fn stop_if_superseded(turn: &mut Turn, raft: &RawNode, message: &Message) {
    use MessageKind::{App, Heartbeat, Snap};
    if matches!(message.kind, App | Heartbeat | Snap) {
        sometimes!("a member that has always been alone hears from a leader");
        turn.fail_with_data_loss(&format!(
            "member {id} has already been bootstrapped: member {leader} leads its cluster, but this data directory has never had \
             another member. It was probably created after the member had lost its disk, from an --initial-cluster that lists \
             only the member itself. Writes to it are not in the cluster. If it is meant to be a new cluster, stop the old \
             members, and start it once with --force-new-cluster. Otherwise {REMEDY}",
            id = raft.id(),
            leader = message.from,
        ));
    }
}

/// Stops the node because raft has taken uncommitted entries of this log for those of a leader with
/// another log ID: their indexes and terms are equal.
pub(crate) fn stop_after_mixing_logs(turn: &mut Turn, raft: &RawNode) {
    turn.fail_with_data_loss(&format!(
        "member {id} has already been bootstrapped: its log has another origin than that of its \
         leader. It has probably lost its data, and started a second cluster with the same ID; \
         {REMEDY}",
        id = raft.id(),
    ));
}

/// Stops the node if a leader's message continues other entries than this member has committed.
/// Raft compares only the numbers of terms, and for a snapshot nothing. Returns whether it stops.
pub(crate) fn stop_if_terms_conflict(turn: &mut Turn, state: &State, message: &Message) -> bool {
    let Some(index) = state.terms.conflict_with(message) else { return false };

    turn.fail(&format!(
        "leader {leader} has another entry at index {index} than member {id} has committed, as \
         after a rollback of disks. This member may have the last copy of some writes, so keep its \
         files; {DIVERGED}",
        leader = message.from,
        id = state.id,
    ));
    true
}
