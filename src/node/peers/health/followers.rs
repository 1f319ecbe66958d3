//! What a leader knows about the other voters: their reports, and their acknowledgements.

use std::collections::BTreeMap;

use norn_raft::{Index, Message, NodeId, Progress, ProgressState, RawNode, Term};
use serde::{Deserialize, Serialize};

use super::condition::Report;
use super::policy::Voter;
use crate::peers::liveness::PeerLiveness;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Followers {
    term: Term,
    /// The commit index at the last tick.
    committed: Index,
    /// The commit index at the tick before. A voter that has reached it counts as caught up.
    committed_before: Index,
    voters: BTreeMap<NodeId, Follower>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Follower {
    report: Report,
    matched: Index,
    /// Ticks since its last heartbeat response. `None` before the first of this term.
    silent_ticks: Option<u32>,
    /// Ticks for which it has lacked entries, and has reported that it is receiving none.
    starved_ticks: u32,
}

impl Followers {
    /// Records the report in a voter's heartbeat response. Returns whether that voter has just run
    /// out of space.
    pub(crate) fn observe(&mut self, message: &Message) -> bool {
        let Some(report) = Report::read(message) else { return false };
        if message.term != self.term {
            return false;
        }
        let Some(voter) = self.voters.get_mut(&message.from) else { return false };

        let was_out = voter.report.is_out_of_space;
        voter.report = report;
        voter.silent_ticks = Some(0);
        // A busy voter is receiving entries, so it is not starved. Nor does etcd count as starved,
        // since it sends no report.
        if report.is_busy || report.condition.is_none() {
            voter.starved_ticks = 0;
        }

        report.is_out_of_space && !was_out
    }

    pub(crate) fn lacks_space(&self, id: NodeId) -> bool {
        self.voters.get(&id).is_some_and(|voter| voter.report.lacks_space)
    }

    /// Updates the set of voters, and counts the ticks for which each was silent or starved. A
    /// voter is starved if it responds to heartbeats, but receives none of the entries that it
    /// lacks.
    pub(super) fn tick(&mut self, raft: &RawNode) {
        // What was known in another term does not count.
        let mut before = std::mem::take(&mut self.voters);
        if self.term != raft.term() {
            before.clear();
        }

        for (id, progress) in other_voters(raft) {
            let old = before.remove(&id).unwrap_or_default();
            let is_starved = progress.matched == old.matched
                && progress.matched < raft.last_index()
                && progress.state != ProgressState::Snapshot
                // A member that was away does not count yet: it needs time to receive its first
                // append.
                && old.silent_ticks.is_some_and(|ticks| ticks < raft.config().election_ticks);

            let starved_ticks = if is_starved { old.starved_ticks.saturating_add(1) } else { 0 };
            let matched = progress.matched;
            let silent_ticks = old.silent_ticks.map(|ticks| ticks.saturating_add(1));
            self.voters.insert(id, Follower { matched, silent_ticks, starved_ticks, ..old });
        }

        self.term = raft.term();
        self.committed_before = self.committed;
        self.committed = raft.committed();
    }

    /// The other voters as the policy sees them. A report counts only if its voter is connected and
    /// has responded within half an election timeout.
    pub(super) fn voters(&self, raft: &RawNode, liveness: &PeerLiveness) -> Vec<Voter> {
        let timeout = raft.config().election_ticks;
        let voters = other_voters(raft).map(|(id, progress)| {
            let known = match self.voters.get(&id) {
                Some(known) if self.term == raft.term() => *known,
                _ => Follower::default(),
            };
            let is_connected = !liveness.is_lost(id);
            let responds = known.silent_ticks.is_some_and(|ticks| ticks <= timeout.div_ceil(2));
            let report = (responds && is_connected).then_some(known.report);

            Voter {
                id,
                is_connected,
                condition: report.map(|report| report.condition.unwrap_or_default()),
                reports: known.report.condition.is_some()
                    || (!is_connected && liveness.runs_norn(id) == Some(true)),
                is_out_of_space: report.is_some_and(|report| report.is_out_of_space),
                is_low_on_space: report.is_some_and(|report| report.is_low_on_space),
                has_slow_writes: report.is_some_and(|report| report.has_slow_writes),
                is_solicited: report.is_some_and(|report| report.is_solicited),
                matched: progress.matched,
                is_caught_up: progress.matched >= self.committed_before,
                is_starved: known.starved_ticks > timeout,
            }
        });
        voters.collect()
    }
}

/// The other voters, if this member leads.
fn other_voters(raft: &RawNode) -> impl Iterator<Item = (NodeId, &Progress)> {
    raft.progress()
        .filter(|(id, progress)| raft.is_leader() && *id != raft.id() && !progress.is_learner)
}
