//! What one copy has that another lacks. The recorded epochs say where two copies part. Their
//! writes are compared too, because a rollback of disks and `etcdutl` record no epoch.

use std::ops::RangeInclusive;

use norn_membership::{Branch, Epoch, Position};
use norn_node::Terms;
use serde::Deserialize as _;

use super::history::{History, Overlap};

/// What a copy holds.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) epoch: Epoch,
    pub(super) history: History,
    /// Orders the states of the users and roles within one history.
    pub(super) users_version: (u64, bool),
    /// The term and the index of its last entry. A continuous backup records none.
    pub(super) last_entry: Option<Position>,
    /// Later revisions come from entries that are not known to be committed.
    pub(super) committed_revision: i64,
    /// The index of the last entry that is known to be committed, or 0.
    pub(super) committed_index: u64,
    /// The terms of its committed entries. A damaged WAL has a record on each side of a gap.
    pub(super) terms: Vec<Terms>,
    pub(super) is_damaged: bool,
    /// Whether damage has removed revisions before its last one.
    pub(super) has_gaps: bool,
    /// The revisions that those gaps may have affected.
    pub(super) lost_revisions: Vec<RangeInclusive<i64>>,
    /// The target and the timeline, if it is a continuous backup.
    pub(super) timeline: Option<(String, u32)>,
    /// Whether its cluster has or may have two histories, as after a rollback.
    pub(super) has_diverged: bool,
}

/// What one copy has that another lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Surplus {
    /// The last revision that they are known to have in common.
    pub(super) after: i64,
    /// The number of later writes.
    pub(super) writes: i64,
    pub(super) precision: Precision,
    /// The number of further revisions from entries that a later term has replaced. Only a quorum
    /// that was rolled back can have acknowledged them.
    pub(super) replaced: i64,
    /// The number of common writes that damage may have removed from the other copy.
    pub(super) in_gaps: i64,
}

impl Surplus {
    pub(super) fn is_empty(&self) -> bool {
        self.writes == 0 && self.in_gaps == 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    Exact,
    /// A compaction hides whether the other copy has some of the writes too.
    UpperBound,
    /// A compaction hides which revisions were writes, and which were skipped by a restore.
    LowerBound,
}

impl Contents {
    pub(super) fn new(epoch: Epoch, history: History) -> Contents {
        Contents {
            last_entry: epoch.position,
            committed_revision: epoch.revision,
            committed_index: 0,
            terms: Vec::new(),
            users_version: (0, false),
            epoch,
            history,
            is_damaged: false,
            has_gaps: false,
            lost_revisions: Vec::new(),
            timeline: None,
            has_diverged: false,
        }
    }

    /// Finds the writes that this copy has, and `other` lacks.
    pub(super) fn surplus_over(&self, other: &Contents) -> Surplus {
        let overlap = self.history.overlap(&other.history);
        let fork = self.epoch.fork(&other.epoch).map(|fork| fork.revision());
        let has_conflict = self.conflicts_with(other, overlap);

        // Without a record of their descent, or against one of a conflict, only a write that both
        // have proves anything. An empty store is at revision 1.
        let possible = fork.unwrap_or(i64::MAX).min(overlap.compatible_until);
        let proven = overlap.last_shared.unwrap_or(1).min(possible);
        let after = if fork.is_none() || has_conflict { proven } else { possible };

        let is_replaced = !has_conflict && self.is_tail_replaced_in(other, overlap);
        let end = if is_replaced { self.committed_revision } else { self.epoch.revision };

        // Where a restore without a record may have skipped revisions, only the remaining records
        // show writes.
        let is_recorded = fork.is_some() && !self.has_skipped_revisions_since(other);
        let dense_from = if is_recorded { after } else { self.dense_from().max(after) };
        let later = self.history.count_revisions(after, dense_from)
            + self.epoch.count_writes(dense_from, end);

        // A member that has followed a rolled-back leader has some of its writes after its own.
        let shared = self.history.count_shared_revisions(&other.history, after, end);

        let precision = if after < dense_from {
            Precision::LowerBound
        } else if after < possible {
            Precision::UpperBound
        } else {
            Precision::Exact
        };

        Surplus {
            after,
            writes: (later - shared).max(0),
            precision,
            replaced: self.epoch.count_writes(end.max(after), self.epoch.revision),
            in_gaps: other.count_lost_until(possible),
        }
    }

    /// The number of writes up to `until` that damage may have removed. Another copy that reaches
    /// so far has their effects, even if it has compacted their records.
    pub(super) fn count_lost_until(&self, until: i64) -> i64 {
        let count = |lost: &RangeInclusive<i64>| {
            self.epoch.count_writes(lost.start().saturating_sub(1).max(0), until.min(*lost.end()))
        };

        self.lost_revisions.iter().map(count).fold(0, i64::saturating_add)
    }

    /// The revision after which this copy alone shows each revision to be a write.
    fn dense_from(&self) -> i64 {
        let has_entry_for_each = |last: Position| self.epoch.revision <= last.index.cast_signed();

        match self.epoch.start.as_ref().and_then(|start| start.first_revision) {
            Some(first_revision) => first_revision,
            None if self.last_entry.is_some_and(has_entry_for_each) => 1,
            None => self.history.compacted(),
        }
    }

    /// Whether this copy's uncommitted entries can never be committed, because `other` has a later
    /// term, or has committed something else in their place.
    fn is_tail_replaced_in(&self, other: &Contents, overlap: Overlap) -> bool {
        let has_committed_another =
            overlap.compatible_until < self.epoch.revision.min(other.committed_revision);

        self.is_same_epoch(other) && (other.has_later_term_than(self) || has_committed_another)
    }

    /// Whether something shows that the copies have different histories where their descent says
    /// that they have one.
    pub(super) fn conflicts_with(&self, other: &Contents, overlap: Overlap) -> bool {
        let Some(fork) = self.epoch.fork(&other.epoch) else { return false };

        let committed = fork.revision().min(self.committed_revision).min(other.committed_revision);
        let records_differ = overlap.compatible_until < committed;

        // A backup begins a new timeline when its cluster contradicts the previous one.
        let timelines_differ = match (&self.timeline, &other.timeline) {
            (Some((target, own)), Some((other_target, theirs))) => {
                target == other_target && own != theirs
            }
            _ => false,
        };
        let logs_differ =
            timelines_differ || self.cannot_follow(other) || other.cannot_follow(self);

        // A recovery begins a new log, and records the last terms of its source.
        let (own, theirs) = (self.terms_in(&fork.own), other.terms_in(&fork.other));
        let conflicts =
            |own: &Terms| theirs.iter().any(|theirs| own.first_conflict(theirs).is_some());
        let terms_differ = own.iter().any(conflicts);

        terms_differ
            || self.has_diverged
            || other.has_diverged
            || records_differ
            || (self.is_same_epoch(other) && logs_differ)
    }

    /// The terms of the epoch that this copy has in common with another, as far as they are known.
    fn terms_in(&self, branch: &Branch) -> Vec<Terms> {
        match branch.departure() {
            Some(start) => Terms::deserialize(&start.source_terms).into_iter().collect(),
            None => self.terms.clone(),
        }
    }

    /// Whether the end of this copy's log cannot be in one log with what `other` has committed.
    fn cannot_follow(&self, other: &Contents) -> bool {
        // By Leader Completeness, a log has all entries that were committed before its last term.
        let lacks_committed =
            self.has_later_term_than(other) && self.epoch.revision < other.committed_revision;

        (lacks_committed && !self.is_damaged) || self.has_skipped_revisions_since(other)
    }

    /// Whether this copy is more revisions ahead than entries. An entry makes at most one revision.
    fn has_skipped_revisions_since(&self, other: &Contents) -> bool {
        let later_entries = self.committed_index.saturating_sub(other.committed_index);
        let later_revisions = self.committed_revision - other.committed_revision;

        self.is_same_epoch(other)
            && self.committed_index > 0
            && later_revisions > later_entries.cast_signed()
    }

    fn has_later_term_than(&self, other: &Contents) -> bool {
        let entries = self.last_entry.zip(other.last_entry);
        entries.is_some_and(|(own, theirs)| own.term > theirs.term)
    }

    pub(super) fn is_same_epoch(&self, other: &Contents) -> bool {
        self.epoch.is_same(&other.epoch)
    }

    /// Whether a record or a shared write shows that both have a past in common.
    pub(super) fn is_related_to(&self, other: &Contents) -> bool {
        self.epoch.fork(&other.epoch).is_some()
            || self.history.overlap(&other.history).last_shared.is_some()
    }

    /// Whether this copy's cluster is that of the related copy `other`, or has led to it.
    pub(super) fn is_in_history_of(&self, other: &Contents) -> bool {
        let overlap = self.history.overlap(&other.history);

        (self.is_same_epoch(other) && !self.conflicts_with(other, overlap))
            || self.surplus_over(other).is_empty()
    }

    pub(super) fn is_intact_member(&self) -> bool {
        !self.is_damaged && self.epoch.member.is_some()
    }
}
