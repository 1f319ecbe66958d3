//! The monitors of one incarnation of a Raft node.

/// Fails with `rule` unless the condition holds.
#[macro_export]
macro_rules! demand {
    ($condition:expr, $rule:expr, $($detail:tt)*) => {
        let holds: bool = $condition;
        if !holds {
            let detail = format!($($detail)*);
            return Err($crate::failure::Failure::new($rule, detail));
        }
    };
}

mod acknowledgements;
mod campaigns;
mod leadership;
mod read_index;
mod replication;
mod votes;

use crate::difference::changed_fields;
use crate::failure::{CheckResult, Failure};
use norn_raft::quorum::Voters;
use norn_raft::{EntryKind, Index, Message, MessageKind, NodeId, RawNode, Role, Status, Term};

/// Ticks by which a node may be ahead of its clock: after a stall, two follow each other at once.
const TICK_SLACK: u64 = 3;

/// When a turn of a member took place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Counts the turns of this incarnation from 1.
    pub turn: u64,
    /// The member's own clock.
    pub now_ms: u64,
    /// The time for which the member has run. A pause counts as one tick, as it does in the node.
    pub awake_ms: u64,
    /// The highest index that any member had committed before the turn.
    pub committed: Index,
}

/// The messages that a node has received and sent in one turn.
#[derive(Default)]
pub struct Traffic {
    pub received: Vec<Message>,
    pub sent: Vec<Message>,
    /// Whether its host gave it a reason not to wait for the election timeout.
    pub may_campaign_early: bool,
}

pub(super) struct RaftState {
    pub status: Status,
    voters: Voters,
    last: (Term, Index),
    /// The index of a snapshot that is not durable yet, or else of the first membership change that
    /// is committed and not applied.
    pending_membership: Option<Index>,
}

impl RaftState {
    fn of(raft: &RawNode) -> RaftState {
        let last = (raft.term_at(raft.last_index()).unwrap_or_default(), raft.last_index());
        let voters = raft.membership().voters.clone();

        let is_change =
            |index: &Index| raft.entry(*index).is_some_and(|entry| entry.kind != EntryKind::Normal);
        let pending_membership = if raft.first_index() > raft.storage().first_index() {
            Some(raft.first_index().prev())
        } else {
            (raft.applied().0 + 1..=raft.committed().0).map(Index).find(is_change)
        };

        RaftState { status: raft.status(), voters, last, pending_membership }
    }

    /// The node's term, if it is the leader.
    pub(super) fn led_term(&self) -> Option<Term> {
        (self.status.role == Role::Leader).then_some(self.status.hard_state.term)
    }
}

struct Turn<'a> {
    raft: &'a RawNode,
    before: &'a RaftState,
    after: &'a RaftState,
    traffic: &'a Traffic,
    at: Moment,
    tick_ms: u64,
}

impl Turn<'_> {
    fn received(&self, kind: MessageKind) -> impl Iterator<Item = &Message> {
        self.traffic.received.iter().filter(move |message| message.kind == kind)
    }

    fn sent(&self, kind: MessageKind) -> impl Iterator<Item = &Message> {
        self.traffic.sent.iter().filter(move |message| message.kind == kind)
    }

    fn election_ticks(&self) -> u64 {
        self.raft.config().election_ticks.into()
    }

    /// The least number of ticks that the node has had since then.
    fn ticks_since(&self, then: Moment) -> u64 {
        ((self.at.awake_ms - then.awake_ms) / self.tick_ms).saturating_sub(1)
    }

    /// The highest value that a quorum has reached, in the membership before or after the turn.
    fn quorum_value<T: Ord + Copy + Default>(&self, value: impl Fn(NodeId) -> T) -> T {
        let after = quorum_value(&self.after.voters, &value);
        if self.before.voters == self.after.voters {
            after
        } else {
            after.max(quorum_value(&self.before.voters, &value))
        }
    }
}

/// The highest value that a quorum has reached. This deliberately shares no code with Raft.
fn quorum_value<T: Ord + Copy + Default>(voters: &Voters, value: impl Fn(NodeId) -> T) -> T {
    let of_half = |half: &Vec<NodeId>| {
        let count = |least: T| half.iter().filter(|id| value(**id) >= least).count();
        half.iter().map(|id| value(*id)).filter(|least| 2 * count(*least) > half.len()).max()
    };
    [&voters.incoming, &voters.outgoing].into_iter().filter_map(of_half).min().unwrap_or_default()
}

#[derive(Default)]
pub struct RaftMonitors {
    pub traffic: Traffic,
    /// The last turn, and the state after it.
    at: Moment,
    state: Option<RaftState>,
    acknowledgements: acknowledgements::Monitor,
    campaigns: campaigns::Monitor,
    leadership: leadership::Monitor,
    read_index: read_index::Monitor,
    replication: replication::Monitor,
    votes: votes::Monitor,
}

impl RaftMonitors {
    /// Checks a turn, whose messages are in `traffic`. Clears `traffic` if the turn passes.
    /// `committed` is the highest commit index of any member, and is raised to this member's.
    pub fn check(
        &mut self,
        raft: &RawNode,
        now_ms: u64,
        tick_ms: u64,
        committed: &mut Index,
    ) -> CheckResult {
        let awake_ms = self.at.awake_ms + now_ms.saturating_sub(self.at.now_ms).min(tick_ms);
        self.at = Moment { turn: self.at.turn + 1, now_ms, awake_ms, committed: *committed };
        *committed = raft.committed().max(*committed);

        let before = self.state.take();
        let after = RaftState::of(raft);
        let before = before.as_ref().unwrap_or(&after);
        let turn =
            Turn { raft, before, after: &after, traffic: &self.traffic, at: self.at, tick_ms };

        let has_live_leader = self.campaigns.has_live_leader(&turn);
        (self.votes.check(&turn, has_live_leader))
            .and_then(|()| self.campaigns.check(&turn))
            .and_then(|()| self.leadership.check(&turn))
            .and_then(|()| self.replication.check(&turn))
            .and_then(|()| self.acknowledgements.check(&turn))
            .and_then(|()| self.read_index.check(&turn))
            .map_err(|failure| {
                let changed = changed_fields(&before.status, &after.status);
                let detail = format!("{}\nchanged in this turn: {changed}", failure.detail);
                Failure { detail, ..failure }
            })?;

        self.state = Some(after);
        self.traffic.received.clear();
        self.traffic.sent.clear();
        self.traffic.may_campaign_early = false;
        Ok(())
    }

    pub fn last_turn(&self) -> Moment {
        self.at
    }

    /// The last moment at which, as a quorum has confirmed, no newer leader had been elected.
    pub fn confirmed(&self) -> Moment {
        self.read_index.confirmed
    }

    /// Checks a read that arrived at `arrived`, and is now served from the state at `index`.
    pub fn check_read(&self, arrived: Moment, index: Index) -> CheckResult {
        self.read_index.check_read(arrived, index)
    }
}
