//! Invariants of the members' durable state. A leader is elected by durable votes and has all
//! committed entries. Committed entries are on the disks of a majority. A restart preserves term,
//! vote and log.
//!
//! The state is read from raft's stable log, to which the node adds a write only when it is
//! durable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use norn_harness::failure::{CheckResult, Failure};
use norn_node::Node;
use norn_raft::quorum::Voters;
use norn_raft::{EntryKind, Index, NodeId, RawNode};

/// Number of configurations remembered per member. A commit may have been counted in any of those
/// of its last turns.
const CONFIGURATIONS: usize = 3;

/// Durable state of one member.
#[derive(Default)]
struct DurableState {
    term: u64,
    vote: u64,
    /// Index of the last entry in the snapshot.
    base: u64,
    /// Term and index of the last entry.
    last: (u64, u64),
    /// Terms of the entries after the snapshot, by index.
    terms: BTreeMap<u64, u64>,
    /// Entries (index, term) whose writes are in flight, including those already replaced in the
    /// log.
    in_flight: BTreeSet<(u64, u64)>,
    /// Index of the first entry that differs between the member's log and its disk. `None`: all are
    /// the same.
    diverged_at: Option<u64>,
    configurations: VecDeque<Voters>,
    /// The member has restarted, and its state has not been read since.
    is_fresh: bool,
    /// Term and commit index after its last turn, if it led then.
    led: Option<(u64, u64)>,
}

/// The committed entries' terms by index, and the highest index committed in each term.
struct CommittedLog<'a> {
    terms: &'a BTreeMap<u64, u64>,
    by_term: &'a BTreeMap<u64, u64>,
}

impl CommittedLog<'_> {
    /// The term in which the entry at `index` was committed.
    fn commit_term(&self, index: u64) -> Option<u64> {
        self.by_term.iter().find(|(_, upto)| **upto >= index).map(|(term, _)| *term)
    }
}

/// Durable state of all members, and the log as far as any member has committed it.
#[derive(Default)]
pub(crate) struct DurableStateCheck {
    members: BTreeMap<u64, DurableState>,
    /// Term of each committed entry, by index.
    committed: BTreeMap<u64, u64>,
    /// Highest committed index, by the term of the member that saw it first.
    by_term: BTreeMap<u64, u64>,
    /// True if some members are not observed. Their disks may be part of a majority.
    pub(crate) misses_some: bool,
    /// Members whose last writes were not observed. Each is cleared at its next start.
    unobserved: BTreeSet<u64>,
}

impl DurableStateCheck {
    pub(crate) fn mark_unobserved(&mut self, id: u64) {
        self.unobserved.insert(id);
    }

    /// Notes a start, so that the member's next state is checked for what the restart has lost.
    pub(crate) fn on_restart(&mut self, id: u64) {
        self.unobserved.remove(&id);
        let disk = self.members.entry(id).or_default();
        disk.is_fresh = true;
        disk.led = None;
    }

    /// Checks a member. Call it after every turn. `is_elected`: the member leads, and this term had
    /// no leader before.
    pub(crate) fn observe(&mut self, node: &Node, is_elected: bool) -> CheckResult {
        self.observe_raft(node.raft(), node.applied(), is_elected)
    }

    /// Records a node's durable state after a turn, and checks its election and its commit index.
    pub(crate) fn observe_raft(
        &mut self,
        raft: &RawNode,
        applied: u64,
        is_elected: bool,
    ) -> CheckResult {
        let id = raft.id().0;
        let known = CommittedLog { terms: &self.committed, by_term: &self.by_term };
        let has_log_changed = self.members.entry(id).or_default().update(id, raft, &known)?;
        if has_log_changed && raft.is_leader() {
            check_single_pending_conf_change(id, raft)?;
        }

        let commit = raft.committed().0;
        if commit < applied || commit > raft.last_index().0 {
            let detail = format!("{id:x}: applied {applied}, {:?}", raft.status());
            return Err(Failure::new(
                "The applied, commit and last indexes are in ascending order.",
                detail,
            ));
        }

        if is_elected {
            self.check_election(id, raft)?;
        }
        self.check_commit(id, raft)?;

        let led = raft.is_leader().then_some((raft.term().0, commit));
        self.members.entry(id).or_default().led = led;
        Ok(())
    }

    /// Checks that a new leader has the durable votes of a majority, including its own, and the
    /// entries that were committed in earlier terms.
    fn check_election(&self, id: u64, raft: &RawNode) -> CheckResult {
        let term = raft.term().0;
        // A member that is in a later term by now may have voted in this one.
        let voted = |member: NodeId| {
            if self.unobserved.contains(&member.0) {
                return Some(true);
            }
            let disk = self.members.get(&member.0)?;
            Some(disk.term > term || (disk.term == term && disk.vote == id))
        };
        let may_have_voted = |member| voted(member).unwrap_or(self.misses_some);
        if !is_majority(&raft.membership().voters, may_have_voted) {
            let votes: Vec<_> = self
                .members
                .iter()
                .map(|(id, disk)| format!("{id:x} for {:x} in term {}", disk.vote, disk.term))
                .collect();
            let detail = format!("{id:x} leads term {term}; durable votes: {votes:?}");
            return Err(Failure::new(
                "A leader is elected by durable votes of a majority.",
                detail,
            ));
        }

        if !voted(NodeId(id)).unwrap_or(false) {
            let detail =
                format!("{id:x} leads term {term}, on its disk: {}", self.members[&id].term);
            return Err(Failure::new("A leader's term and vote are durable.", detail));
        }

        // Only entries that were committed in earlier terms are required. A leader may be elected
        // late, when other members are in later terms, and need not have the entries committed
        // there.
        let required_index = self.by_term.range(..term).map(|(_, index)| *index).max();
        if let Some((last, wanted)) =
            required_index.and_then(|index| self.committed.get_key_value(&index))
        {
            let own_term = raft.term_at(Index(*last)).map(|term| term.0);
            let has_entry =
                raft.last_index().0 >= *last && own_term.is_none_or(|term| term == *wanted);
            if !has_entry {
                let detail = format!(
                    "{id:x} leads term {term} and ends at {}; committed: entry {last} of term {wanted}, there: {own_term:?}",
                    raft.last_index()
                );
                return Err(Failure::new("A leader has every committed entry.", detail));
            }
        }
        Ok(())
    }

    /// Checks a member's commit index against the known committed entries. If no member has
    /// committed that far, records the new entries, and checks that a majority has the last on
    /// disk.
    fn check_commit(&mut self, id: u64, raft: &RawNode) -> CheckResult {
        let commit = raft.committed().0;
        let Some(term) = raft.term_at(Index(commit)).map(|term| term.0) else { return Ok(()) };
        let newest = self.committed.last_key_value().map_or(0, |(index, _)| *index);

        if let Some(wanted) = self.committed.get(&commit)
            && *wanted != term
        {
            let detail = format!("{id:x}: entry {commit} of term {term}, committed with {wanted}");
            return Err(Failure::new("A committed entry never changes.", detail));
        }

        if let Some((led_term, commit_before)) = self.members[&id].led
            && raft.is_leader()
            && led_term == raft.term().0
            && commit > commit_before
            && term != led_term
        {
            let detail = format!("{id:x} in term {led_term}: entry {commit} of term {term}");
            return Err(Failure::new(
                "A leader commits by counting replicas only in its own term.",
                detail,
            ));
        }

        if commit <= newest {
            return Ok(());
        }
        self.by_term.insert(raft.term().0, commit);
        for index in newest + 1..=commit {
            if let Some(term) = raft.term_at(Index(index)) {
                self.committed.insert(index, term.0);
            }
        }

        // The bootstrap entries have term 1 and are committed by definition, so only later terms
        // need a majority.
        let has_entry = |member: NodeId| match self.members.get(&member.0) {
            Some(disk) => disk.has(commit, term) || self.unobserved.contains(&member.0),
            None => self.misses_some,
        };
        let mut configurations = self.members[&id].configurations.iter();
        if term > 1 && !configurations.any(|voters| is_majority(voters, has_entry)) {
            let disks: Vec<_> = self
                .members
                .iter()
                .map(|(id, disk)| (format!("{id:x}"), disk.base, disk.last))
                .collect();
            let detail = format!(
                "{id:x} commits entry {commit} of term {term}; durable (member, snapshot, last (term, index)): {disks:?}"
            );
            return Err(Failure::new("A committed entry is durable on a majority.", detail));
        }
        Ok(())
    }
}

impl DurableState {
    fn has(&self, index: u64, term: u64) -> bool {
        index <= self.base || self.terms.get(&index) == Some(&term)
    }

    /// Replaces this record with the member's present durable state. Fails if the member has lost a
    /// term, a vote or entries that it had to keep. Returns whether the log changed.
    fn update(
        &mut self,
        id: u64,
        raft: &RawNode,
        committed: &CommittedLog<'_>,
    ) -> Result<bool, Failure> {
        let storage = raft.storage();
        let hard = storage.hard_state();
        let term = hard.term.0;
        let vote = hard.vote.0;
        let last = storage.last_index().0;
        let last_term = storage.term(Index(last)).map_or(0, |term| term.0);
        let now = (term, vote, (last_term, last));

        // Index of the first entry on the disk that was about to be replaced by a queued one. If
        // there is none, `u64::MAX` is above every index.
        let replaced_from = self.replaced_from().unwrap_or(u64::MAX);
        // A crash may write only the first of the entries that were to replace others. The log is
        // shorter then, and nothing was forgotten.
        let is_replaced = replaced_from <= last && self.in_flight.contains(&(last, last_term));
        let has_lost_entries = self.is_fresh && (last_term, last) < self.last && !is_replaced;
        let has_changed_vote = term == self.term && vote != self.vote && self.vote != 0;
        if term < self.term || has_lost_entries || has_changed_vote {
            let before = (self.term, self.vote, self.last);
            let invariant = if self.is_fresh {
                "Term, vote and log survive a restart."
            } else {
                "A member votes at most once per term."
            };
            let detail =
                format!("{id:x}: (term, vote, last (term, index)) {before:?}, then {now:?}");
            return Err(Failure::new(invariant, detail));
        }

        self.is_fresh = false;
        self.term = term;
        self.vote = vote;
        self.base = storage.first_index().0 - 1;

        let is_changed = (last_term, last) != self.last;
        if is_changed {
            self.last = (last_term, last);
            let mut replaced = self.terms.split_off(&(last + 1));
            for index in (self.base + 1..=last).rev() {
                let term = storage.term(Index(index)).map_or(0, |term| term.0);
                // An entry with an equal term means that all entries before it are equal, too.
                match self.terms.insert(index, term) {
                    Some(old) if old == term => break,
                    Some(old) => replaced.insert(index, old),
                    None => None,
                };
            }

            // Entries from `replaced_from` on may be lost: their replacements may have been queued
            // before other members committed the entry, and then this copy was not counted.
            let is_lost = |(index, term): &(&u64, &u64)| {
                **index > self.base
                    && **index < replaced_from
                    && committed.terms.get(*index) == Some(*term)
            };
            if let Some((index, term)) = replaced.iter().find(is_lost) {
                let detail =
                    format!("{id:x} had entry {index} of term {term}, and now ends at {last}");
                return Err(Failure::new("A member never loses a committed entry.", detail));
            }
        }
        self.track_in_flight(id, raft, committed)?;

        let voters = &raft.membership().voters;
        if self.configurations.back() != Some(voters) {
            self.configurations.push_back(voters.clone());
            if self.configurations.len() > CONFIGURATIONS {
                self.configurations.pop_front();
            }
        }
        Ok(is_changed)
    }

    /// Index of the first durable entry that a queued one will replace. Queued entries past the end
    /// of the durable log replace nothing.
    fn replaced_from(&self) -> Option<u64> {
        // The bound includes the last durable index with any term.
        let mut overlapping = self.in_flight.range(..=(self.last.1, u64::MAX));
        overlapping.find(|(index, term)| self.conflicts(*index, *term)).map(|(index, _)| *index)
    }

    fn conflicts(&self, index: u64, term: u64) -> bool {
        self.terms.get(&index).is_some_and(|own| *own != term)
    }

    /// Records the entries whose writes are in flight. None of them may replace a durable,
    /// committed entry.
    fn track_in_flight(
        &mut self,
        id: u64,
        raft: &RawNode,
        committed: &CommittedLog<'_>,
    ) -> CheckResult {
        let first = raft.first_unstable().0.max(self.base + 1);
        let end = raft.last_index().0;
        if first > end {
            self.diverged_at = None;
            // Nothing is in flight if the durable log ends where the log does. If it ends
            // elsewhere, a snapshot is in flight, and the entries queued before it must stay
            // recorded.
            if self.last.1 == end {
                self.in_flight.clear();
            }
            return Ok(());
        }

        let log =
            (first..=end).map(|index| (index, raft.term_at(Index(index)).map_or(0, |term| term.0)));
        // An entry that is known means that all entries before it are known, too.
        let mut new_from = end + 1;
        for entry in log.clone().rev() {
            if !self.in_flight.insert(entry) {
                break;
            }
            new_from = entry.0;
        }

        let mut overlapping = log.take_while(|(index, _)| *index <= self.last.1);
        let conflict = overlapping.find(|(index, term)| self.conflicts(*index, *term));
        if conflict.is_none() && self.replaced_from().is_none() {
            // Entries that have reached the disk need not be remembered.
            self.in_flight = self.in_flight.split_off(&(self.last.1 + 1, 0));
        }

        let diverged_at = conflict.map(|(index, _)| index);
        let diverged_before = self.diverged_at;
        self.diverged_at = diverged_at;
        let Some(from) = diverged_at else { return Ok(()) };

        // A committed entry may still be replaced by a leader of an earlier term than the one that
        // committed it, on a member that has not heard of the later term.
        let replacing_term = raft.term_at(Index(from)).map_or(0, |term| term.0);
        let is_late = |index| {
            committed
                .commit_term(index)
                .is_some_and(|since| replacing_term < since && self.term < since)
        };
        let is_lost = |(index, term): &(&u64, &u64)| {
            committed.terms.get(*index) == Some(*term) && !is_late(**index)
        };

        // Without an earlier conflict, all durable entries from `from` on are checked.
        let upto = diverged_before.unwrap_or(u64::MAX);
        // A conflict that is not new was checked in an earlier turn. Only the disk has advanced.
        let is_new = new_from <= from && from < upto;
        if is_new && let Some((index, term)) = self.terms.range(from..upto).find(is_lost) {
            let detail = format!(
                "{id:x} has entry {index} of term {term} on its disk, and replaces all from {from} on"
            );
            return Err(Failure::new("A member never loses a committed entry.", detail));
        }
        Ok(())
    }
}

/// Checks that the leader's log has at most one change of the membership that is not committed,
/// whichever leader proposed it.
fn check_single_pending_conf_change(id: u64, raft: &RawNode) -> CheckResult {
    let storage = raft.storage();
    let from = raft.committed().0.max(storage.first_index().0 - 1) + 1;
    let end = storage.last_index().next();
    // `u64::MAX` lifts the limit on bytes.
    let Ok(uncommitted) = storage.entries(Index(from), end, u64::MAX) else { return Ok(()) };

    let changes: Vec<_> =
        uncommitted.iter().filter(|entry| entry.kind != EntryKind::Normal).collect();
    // Term 1 is exempt, because the bootstrap writes one change for each initial member.
    if raft.term().0 > 1 && changes.len() > 1 {
        let detail = format!("{id:x} leads term {}: {changes:?}", raft.term());
        return Err(Failure::new("At most one membership change is pending.", detail));
    }
    Ok(())
}

/// Whether `has` holds for a majority of the voters, in both halves of a joint configuration.
fn is_majority(voters: &Voters, has: impl Fn(NodeId) -> bool) -> bool {
    [&voters.incoming, &voters.outgoing]
        .into_iter()
        .all(|half| half.is_empty() || 2 * half.iter().filter(|id| has(**id)).count() > half.len())
}
