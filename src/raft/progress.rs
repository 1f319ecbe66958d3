//! Progress of each member as the leader knows it, and the membership.

use std::fmt;

use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::inflights::Inflights;
use crate::quorum::{VoteResult, Voters};
use crate::types::{ConfState, Index, NodeId};

/// Ways in which a leader sends entries to a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgressState {
    /// The leader does not know where the logs diverge. It sends one append at a time.
    #[default]
    Probe,
    /// The leader knows where the logs match, and pipelines appends.
    Replicate,
    /// The leader waits for a snapshot to arrive.
    Snapshot,
}

impl ProgressState {
    /// Name as etcd prints it.
    pub fn name(self) -> &'static str {
        match self {
            ProgressState::Probe => "StateProbe",
            ProgressState::Replicate => "StateReplicate",
            ProgressState::Snapshot => "StateSnapshot",
        }
    }
}

/// A leader's view of one member. `matched < next` always.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Highest index up to which the member's log is known to be durable and equal to ours. It
    /// never decreases within a term.
    pub matched: Index,
    /// First index of the next append.
    pub next: Index,
    /// Highest commit index sent to the member. The message may have been lost.
    pub sent_commit: Index,
    /// How the leader sends entries to the member.
    pub state: ProgressState,
    /// Index of the snapshot in flight, in state Snapshot.
    pub pending_snapshot: Index,
    /// Whether the member was heard from since the last quorum check.
    pub recent_active: bool,
    /// Whether the next append waits for a heartbeat response or an acknowledgement.
    pub flow_paused: bool,
    /// The unacknowledged appends, in state Replicate.
    pub inflights: Inflights,
    /// Whether the member is a learner.
    pub is_learner: bool,
}

impl Progress {
    pub(crate) fn new(next: Index, inflights: Inflights, is_learner: bool) -> Progress {
        Progress {
            matched: Index::ZERO,
            next,
            sent_commit: Index::ZERO,
            state: ProgressState::Probe,
            pending_snapshot: Index::ZERO,
            recent_active: false,
            flow_paused: false,
            inflights,
            is_learner,
        }
    }

    /// Whether flow control or a snapshot in flight blocks further appends.
    pub fn is_paused(&self) -> bool {
        self.flow_paused || self.state == ProgressState::Snapshot
    }

    /// Enters `state`, unpaused, and forgets the appends and the snapshot in flight.
    fn reset_state(&mut self, state: ProgressState) {
        self.state = state;
        self.flow_paused = false;
        self.pending_snapshot = Index::ZERO;
        self.inflights.reset();
    }

    /// Returns to sending one append at a time, from the end of what the member is thought to have.
    pub(crate) fn become_probe(&mut self) {
        // The snapshot may have arrived: probe after it, not below it.
        let after_snapshot = self.pending_snapshot.next();
        let was_snapshot = self.state == ProgressState::Snapshot;

        self.reset_state(ProgressState::Probe);
        self.next = self.matched.next();
        if was_snapshot {
            self.next = self.next.max(after_snapshot);
        }
        self.sent_commit = self.sent_commit.min(self.next.prev());
        self.assert_order();
    }

    pub(crate) fn become_replicate(&mut self) {
        self.reset_state(ProgressState::Replicate);
        self.next = self.matched.next();
        self.assert_order();
    }

    /// Pauses appends while a snapshot up to `index` is in flight.
    pub(crate) fn become_snapshot(&mut self, index: Index) {
        let matched = self.matched;
        assert!(index > matched, "a snapshot of {index} for a log that matches to {matched}");

        self.reset_state(ProgressState::Snapshot);
        self.pending_snapshot = index;
        self.next = index.next();
        self.sent_commit = index;
    }

    /// Records that an append of `count` entries with `bytes` of payload was sent.
    pub(crate) fn on_sent(&mut self, count: usize, bytes: u64) {
        assert!(
            !self.flow_paused,
            "an append is sent, while the previous one is unacknowledged: {self}"
        );

        match self.state {
            ProgressState::Replicate => {
                if count > 0 {
                    self.next = self.next.plus(count);
                    self.inflights.add(self.next.prev(), bytes);
                }
                self.flow_paused = self.inflights.is_full();
            }
            ProgressState::Probe => self.flow_paused = count > 0,
            ProgressState::Snapshot => panic!("an append is sent while a snapshot is in flight"),
        }
    }

    /// Whether sending `commit` could advance the follower's commit index. A follower commits only
    /// entries that it has, so a commit index that covers all entries sent cannot be improved.
    pub(crate) fn can_bump_commit(&self, commit: Index) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next.prev()
    }

    /// Records an acknowledgement up to `index`. Returns whether it advanced `matched`.
    pub(crate) fn on_acked(&mut self, index: Index) -> bool {
        if index <= self.matched {
            sometimes!("an ack is older than the match index", index < self.matched);
            return false;
        }

        self.matched = index;
        self.next = self.next.max(index.next());
        self.flow_paused = false;
        self.assert_order();
        true
    }

    /// Records that the append after `rejected` was rejected, and that `probe` is the index to try
    /// next. Returns false for a stale rejection: they can be late, duplicated or reordered.
    pub(crate) fn on_rejected(&mut self, rejected: Index, probe: Index) -> bool {
        if self.state == ProgressState::Replicate {
            // The member has acknowledged this index since it sent the rejection.
            if rejected <= self.matched {
                sometimes!("a rejection arrives after the ack of its index");
                return false;
            }

            self.next = self.matched.next();
            self.sent_commit = self.sent_commit.min(self.next.prev());
            return true;
        }

        // Only one probe is in flight; any other rejection is stale.
        if self.next.prev() != rejected {
            return false;
        }

        // Move back to the hint, by at least one entry, but not into the entries that are known to
        // match.
        self.next = rejected.min(probe.next()).max(self.matched.next());
        self.sent_commit = self.sent_commit.min(self.next.prev());
        self.flow_paused = false;
        self.assert_order();
        true
    }

    /// Checks that `matched < next`, and that only state Snapshot has a pending snapshot.
    fn assert_order(&self) {
        assert!(self.matched < self.next, "{} is sent, and {} matches", self.next, self.matched);

        let is_snapshot = self.state == ProgressState::Snapshot;
        let pending = self.pending_snapshot;
        assert!(is_snapshot || pending == Index::ZERO, "a snapshot of {pending}: {self}");
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} match={} next={}", self.state.name(), self.matched, self.next)?;

        if self.is_learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > Index::ZERO {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            write!(f, " inflight={}", self.inflights.count())?;
            if self.inflights.is_full() {
                f.write_str("[full]")?;
            }
        }

        Ok(())
    }
}

/// Voters and learners. All lists are sorted.
///
/// Learners are in neither half of the voters; `learners_next` are voters of the outgoing half
/// only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The voters, with both halves if the configuration is joint.
    pub voters: Voters,
    /// Members that replicate the log but do not vote.
    pub learners: Vec<NodeId>,
    /// Outgoing voters that become learners when the joint configuration is left.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint configuration automatically.
    pub auto_leave: bool,
}

impl Membership {
    /// Converts to the form that is stored in snapshots.
    pub fn to_conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters.incoming.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.voters.outgoing.clone(),
            learners_next: self.learners_next.clone(),
            auto_leave: self.auto_leave,
        }
    }

    /// Whether `id` is the only voter, and so decides alone.
    pub(crate) fn is_sole_voter(&self, id: NodeId) -> bool {
        !self.voters.is_joint() && self.voters.incoming == [id]
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn ids(f: &mut fmt::Formatter<'_>, ids: &[NodeId]) -> fmt::Result {
            f.write_str("(")?;
            for (i, id) in ids.iter().enumerate() {
                write!(f, "{}{id}", if i > 0 { " " } else { "" })?;
            }
            f.write_str(")")
        }

        f.write_str("voters=")?;
        ids(f, &self.voters.incoming)?;
        if self.voters.is_joint() {
            f.write_str("&&")?;
            ids(f, &self.voters.outgoing)?;
        }

        if !self.learners.is_empty() {
            f.write_str(" learners=")?;
            ids(f, &self.learners)?;
        }
        if !self.learners_next.is_empty() {
            f.write_str(" learners_next=")?;
            ids(f, &self.learners_next)?;
        }
        if self.auto_leave {
            f.write_str(" autoleave")?;
        }

        Ok(())
    }
}

/// The members with their progress, and the votes of the current election.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tracker {
    /// The membership in force.
    pub membership: Membership,
    /// One entry for every member, by ascending id: groups are small, so a sorted list beats a
    /// tree.
    pub(crate) progress: Vec<(NodeId, Progress)>,
    votes: Vec<(NodeId, bool)>,
    inflight_messages_max: usize,
    inflight_bytes_max: u64,
}

impl Tracker {
    /// A tracker without members. The limits are those of [`Config`].
    pub fn new(inflight_messages_max: usize, inflight_bytes_max: u64) -> Tracker {
        Tracker {
            membership: Membership::default(),
            progress: Vec::new(),
            votes: Vec::new(),
            inflight_messages_max,
            inflight_bytes_max,
        }
    }

    pub(crate) fn from_config(config: &Config) -> Tracker {
        Tracker::new(config.inflight_messages_max, config.inflight_bytes_max)
    }

    /// Takes over the result of a membership change.
    ///
    /// # Panics
    /// If `progress` has other members than `membership`, or is not in the order of their ids.
    pub fn replace(&mut self, membership: Membership, progress: Vec<(NodeId, Progress)>) {
        let is_sorted = progress.is_sorted_by(|(a, _), (b, _)| a < b);
        assert!(is_sorted, "a search would miss members of {membership}");
        let count = membership.voters.ids().len() + membership.learners.len();
        assert_eq!(progress.len(), count, "members with a progress in {membership}");

        self.membership = membership;
        self.progress = progress;
    }

    pub(crate) fn new_inflights(&self) -> Inflights {
        Inflights::new(self.inflight_messages_max, self.inflight_bytes_max)
    }

    pub(crate) fn len(&self) -> usize {
        self.progress.len()
    }

    /// The ID of the member at `position`. It lets a loop over the members borrow the node mutably.
    pub(crate) fn id_at(&self, position: usize) -> NodeId {
        self.progress[position].0
    }

    /// Iterates over the members' progress, by ascending ID.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.progress.iter().map(|(id, progress)| (*id, progress))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Progress)> {
        self.progress.iter_mut().map(|(id, progress)| (*id, progress))
    }

    /// The progress of `id`, if it is a member.
    pub fn progress(&self, id: NodeId) -> Option<&Progress> {
        let position = self.progress.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&self.progress[position].1)
    }

    pub(crate) fn progress_mut(&mut self, id: NodeId) -> Option<&mut Progress> {
        let position = self.progress.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(&mut self.progress[position].1)
    }

    /// The highest index that is durable on a quorum.
    pub(crate) fn committed(&self) -> Index {
        self.membership.voters.committed(|id| self.progress(id).map(|progress| progress.matched))
    }

    /// Whether a quorum was heard from since the last call of [`Tracker::reset_activity`].
    pub(crate) fn is_quorum_active(&self) -> bool {
        let active = |id| Some(self.progress(id).is_some_and(|progress| progress.recent_active));
        self.membership.voters.vote(active) == VoteResult::Won
    }

    /// Begins a new period of the quorum check, in which only this node counts as active so far.
    pub(crate) fn reset_activity(&mut self, own_id: NodeId) {
        for (id, progress) in self.iter_mut() {
            progress.recent_active = id == own_id;
        }
    }

    pub(crate) fn reset_votes(&mut self) {
        self.votes.clear();
    }

    /// Records a vote. Only the first vote of each member counts.
    pub(crate) fn record_vote(&mut self, id: NodeId, granted: bool) {
        if !self.votes.iter().any(|(voter, _)| *voter == id) {
            self.votes.push((id, granted));
        }
    }

    /// Numbers of granted and rejected votes so far, and the outcome.
    pub(crate) fn tally(&self) -> (usize, usize, VoteResult) {
        let vote = |id| {
            let (_, granted) = self.votes.iter().find(|(voter, _)| *voter == id)?;
            Some(*granted)
        };

        let mut granted = 0;
        let mut rejected = 0;
        for (id, _) in self.iter().filter(|(_, progress)| !progress.is_learner) {
            match vote(id) {
                Some(true) => granted += 1,
                Some(false) => rejected += 1,
                None => {}
            }
        }

        (granted, rejected, self.membership.voters.vote(vote))
    }
}
