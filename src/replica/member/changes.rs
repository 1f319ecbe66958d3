//! The leader's decisions on the members. It proposes one change at a time, and none after which
//! the voters that respond would be no majority.

use std::collections::BTreeMap;

use norn_raft::{ConfChange, ConfChangeKind, Index, NodeId, RawNode};

use super::protocol::{Change, MEMBERS_MAX, MemberStatus, Peer, Refusal};
use super::roster::Roster;

/// Ticks without a response after which a member counts as down: an election timeout.
const DOWN_TICKS: u64 = 10;
/// Ticks for which a change waits for members to respond, or to turn out to be down.
const WAIT_TICKS: u64 = DOWN_TICKS + 3;
/// Ticks within which a member that runs has usually responded.
const RESPONSE_TICKS: u64 = 3;
/// The most changes that wait at once.
const WAITING_MAX: usize = 64;

/// The state of a leader in one term.
pub(super) struct Changes {
    elected_at: u64,
    /// The tick at which each member has last responded to an append or a heartbeat.
    responded_at: BTreeMap<NodeId, u64>,
    /// A learner with this entry has caught up: the commit index at the last tick.
    caught_up_at: Index,
    waiting: Vec<Waiting>,
}

struct Waiting {
    change: Change,
    /// The member that has a client for the result.
    requester: NodeId,
    since: u64,
}

/// The result of a change, and the member that has asked for it.
pub(super) type Verdict = (NodeId, Change, Result<(), Refusal>);

enum Decision {
    Done(Result<(), Refusal>),
    /// The change is refused like this if nothing changes in time.
    Wait(Refusal),
    Propose(ConfChange),
    /// The leader is to be removed, which its successor does without an election timeout.
    HandOver,
}

impl Changes {
    pub(super) fn new(raft: &RawNode, tick: u64) -> Changes {
        Changes {
            elected_at: tick,
            responded_at: BTreeMap::new(),
            caught_up_at: raft.last_index(),
            waiting: Vec::new(),
        }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn on_response(&mut self, from: NodeId, tick: u64) {
        self.responded_at.insert(from, tick);
    }

    pub(super) fn on_tick(&mut self, raft: &RawNode) {
        self.caught_up_at = raft.committed();
    }

    /// A change beyond the limit is dropped, and its request times out.
    pub(super) fn request(&mut self, requester: NodeId, change: Change, tick: u64) {
        let is_repeated =
            self.waiting.iter().any(|own| own.requester == requester && own.change == change);

        if !is_repeated && self.waiting.len() < WAITING_MAX {
            self.waiting.push(Waiting { change, requester, since: tick });
        }
    }

    /// Takes the next step of the waiting changes, or promotes a learner. `roster` must be that of
    /// Raft's applied index.
    pub(super) fn poll(&mut self, raft: &mut RawNode, roster: &Roster, tick: u64) -> Vec<Verdict> {
        let mut verdicts = Vec::new();

        for waiting in std::mem::take(&mut self.waiting) {
            let decision = can_change(raft).then(|| self.decide(&waiting, raft.id(), roster, tick));
            let is_overdue = tick >= waiting.since + WAIT_TICKS;

            match decision {
                Some(Decision::Done(result)) => {
                    verdicts.push((waiting.requester, waiting.change, result));
                    continue;
                }
                Some(Decision::Wait(refusal)) if is_overdue => {
                    verdicts.push((waiting.requester, waiting.change, Err(refusal)));
                    continue;
                }
                // A change that is overdue may have lost its client, and must not surprise later.
                _ if tick >= waiting.since + 2 * WAIT_TICKS => continue,
                Some(Decision::Propose(change)) => drop(raft.propose_conf_change(change)),
                Some(Decision::HandOver) => drop(self.hand_over(raft, &[], tick)),
                Some(Decision::Wait(_)) | None => {}
            }
            self.waiting.push(waiting);
        }

        if can_change(raft) {
            self.promote_learner(raft, tick);
        }
        verdicts
    }

    fn decide(&self, waiting: &Waiting, own_id: NodeId, roster: &Roster, tick: u64) -> Decision {
        let removal = |member| self.decide_removal(member, own_id, roster, waiting.since);

        let Peer { id, address } = match &waiting.change {
            Change::Remove(id) if roster.removed.contains(id) => return Decision::Done(Ok(())),
            Change::Remove(id) => {
                let unknown = Decision::Done(Err(Refusal::NoSuchMember));
                return roster.member(*id).map_or(unknown, removal);
            }
            Change::Join(peer) => peer,
        };

        if roster.member(*id).is_some() {
            return Decision::Done(Ok(()));
        }
        if roster.removed.contains(id) || id.is_none() || id.is_local_thread() {
            return Decision::Done(Err(Refusal::NoSuchMember));
        }

        match roster.members.iter().find(|member| member.address == *address) {
            Some(old) if old.id != own_id.0 && self.is_down(NodeId(old.id), tick) => removal(old),
            Some(_) => Decision::Wait(Refusal::AddressInUse(address.clone())),
            None if roster.members.len() >= MEMBERS_MAX => {
                Decision::Done(Err(Refusal::TooManyMembers))
            }
            None => Decision::Propose(ConfChange {
                context: address.clone().into(),
                ..conf_change(ConfChangeKind::AddLearnerNode, *id)
            }),
        }
    }

    /// Only responses after the request count, because a member may have died just before it.
    fn decide_removal(
        &self,
        member: &MemberStatus,
        own_id: NodeId,
        roster: &Roster,
        requested_at: u64,
    ) -> Decision {
        let voters = roster.members.iter().filter(|other| other.is_voter && other.id != member.id);
        let voters: Vec<NodeId> = voters.map(|voter| NodeId(voter.id)).collect();

        let responds =
            |id: &&NodeId| **id == own_id || self.has_responded_after(**id, requested_at);
        let responding = voters.iter().filter(responds).count();
        let remaining = voters.len();

        if responding <= remaining / 2 {
            Decision::Wait(Refusal::WouldLoseQuorum { remaining, responding })
        } else if member.id == own_id.0 {
            Decision::HandOver
        } else {
            Decision::Propose(conf_change(ConfChangeKind::RemoveNode, NodeId(member.id)))
        }
    }

    fn promote_learner(&self, raft: &mut RawNode, tick: u64) {
        // The last tick may precede the learner's addition, or even the first commit.
        let needed = self.caught_up_at.max(raft.pending_conf_index());

        let has_caught_up = |(id, progress): &(NodeId, &norn_raft::Progress)| {
            progress.is_learner && progress.matched >= needed && self.runs(*id, tick)
        };

        let learner = raft.progress().find(has_caught_up).map(|(id, _)| id);
        if let Some(id) = learner {
            let _ = raft.propose_conf_change(conf_change(ConfChangeKind::AddNode, id));
        }
    }

    /// Transfers the leadership to the running voter with the longest log, and returns it.
    pub(super) fn hand_over(
        &self,
        raft: &mut RawNode,
        excluded: &[NodeId],
        tick: u64,
    ) -> Option<NodeId> {
        let voters = raft.progress().filter(|(id, voter)| {
            !voter.is_learner && self.runs(*id, tick) && !excluded.contains(id)
        });
        let successor = voters.max_by_key(|(_, voter)| voter.matched).map(|(id, _)| id);

        successor.inspect(|id| raft.transfer_leader(*id))
    }

    fn has_responded_after(&self, id: NodeId, tick: u64) -> bool {
        self.responded_at.get(&id).is_some_and(|responded_at| *responded_at > tick)
    }

    fn runs(&self, id: NodeId, tick: u64) -> bool {
        self.responded_at.get(&id).is_some_and(|responded_at| responded_at + RESPONSE_TICKS >= tick)
    }

    pub(super) fn is_down(&self, id: NodeId, tick: u64) -> bool {
        tick >= self.responded_at.get(&id).unwrap_or(&self.elected_at) + DOWN_TICKS
    }
}

/// Whether the applied members are the latest, so that a decision on them holds.
fn can_change(raft: &RawNode) -> bool {
    let applied = raft.applied();

    raft.is_leader()
        && raft.leader_transferee().is_none()
        && raft.pending_conf_index() <= applied
        && raft.term_at(applied) == Some(raft.term())
}

fn conf_change(kind: ConfChangeKind, node_id: NodeId) -> ConfChange {
    ConfChange { kind, node_id, ..ConfChange::default() }
}
