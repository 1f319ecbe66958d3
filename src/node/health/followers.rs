//! What a leader knows about the other voters: their reports, and their acknowledgements.

use std::collections::BTreeMap;

use norn_raft::{Index, Message, NodeId, ProgressState, RawNode, Term};

use super::condition::{Condition, Report};
use super::policy::Voter;
use crate::liveness::PeerLiveness;
use crate::turn::Turn;

#[derive(Clone, Debug, Default)]
pub(super) struct Followers {
    term: Term,
    committed: Index,
    voters: BTreeMap<NodeId, Follower>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    condition: Option<Condition>,
    matched: Index,
    /// Whether it has what was committed a tick ago.
    is_caught_up: bool,
    /// Ticks since its last heartbeat response. `None` before the first of this term.
    silent_ticks: Option<u32>,
    /// Ticks for which it has lacked entries, and has reported that it is receiving none.
    starved_ticks: u32,
}

impl Followers {
    pub(super) fn observe(&mut self, message: &Message) {
        if let Some(report) = Report::read(message).filter(|_| message.term == self.term)
            && let Some(voter) = self.voters.get_mut(&message.from)
        {
            (voter.condition, voter.silent_ticks) = (report.condition, Some(0));
            if report.is_busy || report.condition.is_none() {
                voter.starved_ticks = 0;
            }
        }
    }

    pub(super) fn tick(&mut self, raft: &RawNode) {
        *self = self.refreshed(raft);
    }

    /// The state after another tick. It is empty unless this member leads.
    pub(super) fn refreshed(&self, raft: &RawNode) -> Followers {
        let others = raft.progress().filter(|(id, p)| *id != raft.id() && !p.is_learner);
        let voters = others.filter(|_| raft.is_leader()).map(|(id, progress)| {
            let old = self.voters.get(&id).filter(|_| self.term == raft.term());
            let (old, matched) = (old.copied().unwrap_or_default(), progress.matched);
            let is_starved = matched == old.matched
                && matched < raft.last_index()
                && progress.state != ProgressState::Snapshot
                // A member that was away needs time to receive its first append.
                && old.silent_ticks.is_some_and(|ticks| ticks < raft.config().election_ticks);
            let follower = Follower {
                condition: old.condition,
                matched,
                is_caught_up: matched >= self.committed,
                silent_ticks: old.silent_ticks.map(|ticks| ticks.saturating_add(1)),
                starved_ticks: if is_starved { old.starved_ticks.saturating_add(1) } else { 0 },
            };
            (id, follower)
        });
        Followers { term: raft.term(), committed: raft.committed(), voters: voters.collect() }
    }

    pub(super) fn voters(&self, turn: &Turn, liveness: &PeerLiveness) -> Vec<Voter> {
        let timeout = turn.config.election_ticks;
        let voter = |(id, follower): (&NodeId, &Follower)| {
            let responds = follower.silent_ticks.is_some_and(|ticks| ticks <= timeout.div_ceil(2));
            let is_connected = !liveness.is_lost(*id);
            Voter {
                id: *id,
                is_connected,
                condition: (responds && is_connected)
                    .then(|| follower.condition.unwrap_or_default()),
                matched: follower.matched,
                is_caught_up: follower.is_caught_up,
                is_starved: follower.starved_ticks > timeout,
            }
        };
        self.voters.iter().map(voter).collect()
    }
}

norn_words::fields! { Followers { term, committed, voters } }
norn_words::fields! { Follower { condition, matched, is_caught_up, silent_ticks, starved_ticks } }
