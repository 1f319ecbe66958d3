//! What the members report to their leader, and what follows from that: the verdicts, the version,
//! and whose turn it is to save a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use norn_raft::NodeId;

use super::digests::{Results, StateDigest};
use super::protocol::{Report, Saving};
use super::verdicts::{Tally, Vote, decide};

/// The most digests in one report or verdict, which then take 4 MiB.
pub(super) const DIGESTS_MAX: usize = 1 << 20;
/// Ticks for which a verdict on results waits for a voter that runs, and has not applied them.
const VOTE_TICKS: u64 = 30;
/// The age in ticks up to which a report shows the program that its member runs.
const FRESH_TICKS: u64 = 10;

/// The members at one moment, as the leader sees them. It is one of them.
pub(super) struct Members {
    pub(super) tick: u64,
    pub(super) own_id: NodeId,
    pub(super) all: Vec<Presence>,
}

pub(super) struct Presence {
    pub(super) id: NodeId,
    pub(super) is_voter: bool,
    pub(super) is_down: bool,
}

/// The state of a leader in one term.
pub(super) struct Reports {
    by_member: BTreeMap<NodeId, Report>,
    /// The first write without a verdict, and the tick since which it has waited.
    pub(super) undecided: u64,
    undecided_since: u64,
    /// The last state with a verdict.
    decided_position: u64,
    /// The state that waits for one, and since when.
    undecided_state: (u64, u64),
    are_results_disputed: bool,
    is_state_disputed: bool,
    /// The member that may save its snapshot, and since when.
    turn: Option<(NodeId, u64)>,
    /// Members that have not finished within their turn. The others do not wait for them.
    lapsed: BTreeSet<NodeId>,
}

impl Reports {
    pub(super) fn new(undecided: u64, decided_position: u64, tick: u64) -> Reports {
        Reports {
            by_member: BTreeMap::new(),
            undecided,
            undecided_since: tick,
            decided_position,
            undecided_state: (0, tick),
            are_results_disputed: false,
            is_state_disputed: false,
            turn: None,
            lapsed: BTreeSet::new(),
        }
    }

    pub(super) fn add(&mut self, from: NodeId, report: Report) {
        if self.by_member.get(&from).is_none_or(|last| last.tick <= report.tick) {
            self.by_member.insert(from, report);
        }
    }

    pub(super) fn forget_others(&mut self, members: &Members) {
        self.by_member.retain(|id, _| members.all.iter().any(|member| member.id == *id));
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Report> {
        self.by_member.get(&id)
    }

    /// The reports of the members that run. `None` for one that has sent none.
    fn running<'a>(
        &'a self,
        members: &'a Members,
    ) -> impl Iterator<Item = (NodeId, Option<&'a Report>)> {
        let running = members.all.iter().filter(|member| !member.is_down);

        running.map(|member| (member.id, self.get(member.id)))
    }

    fn votes<D>(
        &self,
        members: &Members,
        vote: impl Fn(&Report) -> Vote<D>,
    ) -> impl Iterator<Item = Vote<D>> {
        let voters = members.all.iter().filter(|member| member.is_voter);

        voters.map(move |voter| {
            let report = self.get(voter.id);
            let is_witness = report.is_some_and(|report| report.is_witness);

            match report.map_or(Vote::Pending, &vote) {
                Vote::For(digest) if !is_witness => Vote::Unconfirmed(digest),
                Vote::Pending | Vote::Abstains if voter.is_down => Vote::Down,
                vote => vote,
            }
        })
    }

    /// The verdict on as many of the leader's `own` results as can be decided.
    pub(super) fn decide_results(&mut self, own: &Results, members: &Members) -> Results {
        let mut verdict = Results { first: self.undecided, ..Results::default() };
        let is_overdue = members.tick >= self.undecided_since + VOTE_TICKS;
        let mut votes = Vec::new();
        self.are_results_disputed = false;

        while let number = verdict.end()
            && let Some(digest) = own.get(number)
            && verdict.digests.len() < DIGESTS_MAX
        {
            let vote = |report: &Report| match report.results.get(number) {
                Some(digest) => Vote::For(digest),
                None if number < report.results.first => Vote::Abstains,
                None => Vote::Pending,
            };
            votes.clear();
            votes.extend(self.votes(members, vote));

            let tally = decide(digest, &votes, is_overdue);
            self.are_results_disputed = tally == Tally::Disputed;

            let Tally::Decided(decided) = tally else { break };
            verdict.digests.push_back(decided);

            // This member will stop, and its later results say nothing.
            if decided != digest {
                break;
            }
        }

        if !verdict.is_empty() || own.end() <= self.undecided {
            self.undecided = verdict.end();
            self.undecided_since = members.tick;
        }
        verdict
    }

    /// The verdict on the leader's `own` snapshot, if it is new and can be decided.
    pub(super) fn decide_state(
        &mut self,
        own: StateDigest,
        members: &Members,
        turn_ticks: u64,
    ) -> Option<StateDigest> {
        let StateDigest { position, digest } = own;
        if position <= self.decided_position {
            return None;
        }

        if self.undecided_state.0 != position {
            self.undecided_state = (position, members.tick);
        }
        let ticks_max = turn_ticks * members.all.len() as u64;
        let is_overdue = members.tick >= self.undecided_state.1 + ticks_max;

        let vote = |report: &Report| match report.state {
            Some(state) if state.position == position => Vote::For(state.digest),
            _ if report.finished_checkpoint >= position => Vote::Abstains,
            _ => Vote::Pending,
        };
        let tally = decide(digest, &self.votes(members, vote).collect::<Vec<_>>(), is_overdue);

        // A dispute lasts until a verdict, also while the votes on a later state are open.
        self.is_state_disputed |= tally == Tally::Disputed;
        let Tally::Decided(digest) = tally else { return None };

        self.is_state_disputed = false;
        self.decided_position = position;
        Some(StateDigest { position, digest })
    }

    pub(super) fn is_disputed(&self) -> bool {
        self.are_results_disputed || self.is_state_disputed
    }

    pub(super) fn all_results(&self) -> impl Iterator<Item = &Results> {
        self.by_member.values().map(|report| &report.results)
    }

    /// The newest version that every member has just been seen to contain.
    pub(super) fn common_version(&self, members: &Members) -> Option<u32> {
        let has_version = |member: &Presence, version: &u32| {
            self.get(member.id).is_some_and(|report| {
                report.tick + FRESH_TICKS >= members.tick && report.versions.contains(version)
            })
        };

        let own = self.get(members.own_id)?.versions.iter();
        own.filter(|version| members.all.iter().all(|member| has_version(member, version)))
            .max()
            .copied()
    }

    pub(super) fn turn(&self) -> Option<NodeId> {
        self.turn.map(|(id, _)| id)
    }

    /// Ends a turn that is over, and begins the next. The leader comes first, because a follower
    /// may need its snapshot.
    pub(super) fn pass_turn(&mut self, members: &Members, turn_ticks: u64) {
        let busy = self.running(members).filter_map(|(id, report)| Some((id, report?.saving)));
        let busy: BTreeMap<_, _> = busy.filter(|(_, saving)| *saving != Saving::Idle).collect();

        if let Some((id, since)) = self.turn {
            if busy.contains_key(&id) && members.tick < since + turn_ticks {
                return;
            }
            self.lapsed.insert(id);
        }
        self.lapsed.retain(|id| busy.get(id) == Some(&Saving::Running));

        let candidates = busy.iter().filter(|(id, _)| !self.lapsed.contains(id));
        let next = candidates
            .max_by_key(|(id, saving)| (**saving == Saving::Running, **id == members.own_id));
        self.turn = next.map(|(id, _)| (*id, members.tick));
    }

    /// Whether every running member has dealt with a checkpoint that was applied in this tick.
    pub(super) fn has_finished_round(&self, members: &Members, began_at: u64) -> bool {
        let has_reported = |(id, report): (NodeId, Option<&Report>)| {
            id == members.own_id || report.is_some_and(|report| report.tick > began_at)
        };
        let is_late = members.tick >= began_at + FRESH_TICKS;

        self.turn.is_none() && (is_late || self.running(members).all(has_reported))
    }

    /// The position that a checkpoint must reach for the members' clients.
    pub(super) fn wanted_checkpoint(&self) -> u64 {
        self.by_member.values().map(|report| report.wanted_checkpoint).max().unwrap_or(0)
    }
}
