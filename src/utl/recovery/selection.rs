//! Compares copies by their writes, and recommends the one that loses the fewest.

use std::cmp::Reverse;

use norn_advice::Source;

use super::history::{History, Overlap};

/// What a copy holds.
#[derive(Debug)]
pub(super) struct Contents {
    /// Its cluster, the end of its log, and the sources of that cluster.
    pub(super) source: Source,
    pub(super) history: History,
    /// Later revisions come from entries that are not known to be committed.
    pub(super) committed_revision: i64,
    pub(super) is_damaged: bool,
    /// Whether damage has removed revisions before its last one.
    pub(super) has_gaps: bool,
    /// The term of its last entry. A continuous backup records none.
    pub(super) last_term: Option<u64>,
    /// The timeline, if it is a continuous backup.
    pub(super) timeline: Option<u32>,
    /// Whether its cluster is known to have two histories, as after a rollback.
    pub(super) has_diverged: bool,
}

/// What one copy has that another lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Surplus {
    /// The last revision that they have in common.
    pub(super) after: i64,
    /// The number of later revisions. It is too low if a compaction hides where their cluster
    /// began.
    pub(super) writes: i64,
    /// Whether a compaction hides if they have some of those revisions in common too.
    pub(super) is_upper_bound: bool,
    /// The number of further revisions from entries that a later term has replaced. Only a quorum
    /// that was rolled back can have acknowledged them.
    pub(super) replaced: i64,
}

impl Contents {
    pub(super) fn new(source: Source, history: History) -> Contents {
        let committed_revision = source.revision;
        let last_term = source.position.map(|position| position.term);

        Contents {
            source,
            history,
            committed_revision,
            is_damaged: false,
            has_gaps: false,
            last_term,
            timeline: None,
            has_diverged: false,
        }
    }

    /// Finds the writes that this copy has, and `other` lacks.
    pub(super) fn surplus_over(&self, other: &Contents) -> Surplus {
        let overlap = self.history.overlap(&other.history);
        let fork = self.source.fork(&other.source);

        // Without a record of their descent, or against one of a conflict, only a write that both
        // have proves anything. An empty store is at revision 1.
        let proven = overlap.last_shared.unwrap_or(1);
        let possible = fork.map_or(proven, |fork| fork.revision.min(overlap.compatible_until));
        let after =
            if self.conflicts_with(other, overlap) { proven.min(possible) } else { possible };
        let is_same_cluster = self.is_same_cluster(other);

        let terms = self.source.position.zip(other.source.position);
        let is_replaced =
            is_same_cluster && terms.is_some_and(|(own, other)| own.term < other.term);
        let end = if is_replaced { self.committed_revision } else { self.source.revision };

        // A recovery skips revisions. Every revision after `dense_from` is known to be a write.
        let first_revision =
            self.source.earlier.as_ref().and_then(|earlier| earlier.first_revision);
        let dense_from = match first_revision {
            _ if is_same_cluster => after,
            Some(first_revision) => first_revision.max(after),
            // The other cluster was made from this one, which has gone on without a recovery.
            None if fork.is_some() && self.source.earlier.is_none() => after,
            None => self.history.compacted().max(after),
        };

        let later = self.history.count_revisions(after, dense_from) + (end - dense_from).max(0);

        // A member that has followed a rolled-back leader has some of its writes after its own.
        let shared = self.history.count_shared_revisions(&other.history, after, end);

        Surplus {
            after,
            writes: (later - shared).max(0),
            is_upper_bound: after < possible,
            replaced: (self.source.revision - end.max(after)).max(0),
        }
    }

    /// Whether something shows that the copies have different histories where their descent says
    /// that they have one.
    fn conflicts_with(&self, other: &Contents, overlap: Overlap) -> bool {
        let Some(fork) = self.source.fork(&other.source) else { return false };

        let committed = fork.revision.min(self.committed_revision).min(other.committed_revision);
        let records_differ = overlap.compatible_until < committed;

        // A backup begins a new timeline when its cluster contradicts the previous one.
        let timelines = self.timeline.zip(other.timeline);
        let timelines_differ = timelines.is_some_and(|(own, other)| own != other);

        let is_rolled_back = timelines_differ
            || self.lacks_committed_revisions_of(other)
            || other.lacks_committed_revisions_of(self);

        self.has_diverged
            || other.has_diverged
            || records_differ
            || (fork.is_same_cluster && is_rolled_back)
    }

    /// Whether this copy breaks Raft's Leader Completeness: a log with an entry of some term has
    /// all entries that were committed in earlier terms.
    fn lacks_committed_revisions_of(&self, other: &Contents) -> bool {
        let terms = self.last_term.zip(other.last_term);
        let has_later_term = terms.is_some_and(|(own, other)| own > other);

        has_later_term && !self.is_damaged && self.source.revision < other.committed_revision
    }

    pub(super) fn is_same_cluster(&self, other: &Contents) -> bool {
        self.source.fork(&other.source).is_some_and(|fork| fork.is_same_cluster)
    }

    /// Whether both have writes, and nothing shows that they belong to one lineage.
    pub(super) fn is_unrelated_to(&self, other: &Contents) -> bool {
        let have_writes = !self.history.is_empty() && !other.history.is_empty();

        have_writes
            && self.source.fork(&other.source).is_none()
            && self.history.overlap(&other.history).last_shared.is_none()
    }

    fn is_intact_member(&self) -> bool {
        !self.is_damaged && self.source.member.is_some()
    }
}

/// Marks all copies of a cluster as diverged if any two of them conflict. A third copy, such as a
/// backup, may have the writes of one side without the evidence.
pub(super) fn mark_diverged(copies: &mut [&mut Contents]) {
    for later in 1..copies.len() {
        for earlier in 0..later {
            let (one, other) = (&*copies[earlier], &*copies[later]);
            let overlap = one.history.overlap(&other.history);
            if !(one.is_same_cluster(other) && one.conflicts_with(other, overlap)) {
                continue;
            }

            for index in 0..copies.len() {
                let is_affected = copies[index].is_same_cluster(copies[earlier]);
                copies[index].has_diverged |= is_affected;
            }
        }
    }
}

/// Returns the index of the copy that loses the fewest writes of the others. `None` without copies.
pub(super) fn recommend(copies: &[&Contents]) -> Option<usize> {
    // A consistent state from an earlier time is safer than one with holes.
    let has_intact_member = copies.iter().any(|copy| copy.is_intact_member());
    let is_eligible = |copy: &Contents| !(copy.has_gaps && has_intact_member);

    let rank = |copy: &Contents| {
        let others = copies.iter().filter(|other| is_eligible(other));
        let lost = others.map(|other| other.surplus_over(copy).writes).max();

        // Among equal writes, a member has the exact users and leases, and a later one has the
        // changes to them that need no revision.
        let epoch = copy.source.earlier.as_ref().and_then(|earlier| earlier.epoch);
        (Reverse(lost), !copy.is_damaged, copy.is_intact_member(), epoch, copy.source.position)
    };

    // Among equal copies, the first argument wins.
    let eligible = (0..copies.len()).rev().filter(|index| is_eligible(copies[*index]));
    eligible.max_by_key(|index| rank(copies[*index]))
}

#[cfg(test)]
mod tests {
    use norn_advice::{Member, Position};

    use super::*;

    const RECOVERED_AT: i64 = 5_000_000_000;

    /// Revisions that one history has written. Histories with other `tag`s have other records.
    fn writes(revisions: std::ops::RangeInclusive<i64>, tag: u32) -> Vec<(i64, u32)> {
        revisions.map(|revision| (revision, tag)).collect()
    }

    fn snapshot(cluster: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let records = records.concat();
        let mut member = Member::default();
        member.id = cluster;

        let mut source = Source::default();
        source.members = vec![member];
        source.revision = records.last().map_or(1, |(revision, _)| *revision).max(compacted);

        Contents::new(source, History::of(&records, compacted))
    }

    fn member(cluster: u64, term: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let mut copy = snapshot(cluster, records, compacted);
        copy.source.cluster = Some(cluster);
        copy.source.member = Some(cluster);
        copy.source.position = Some(Position::new(term, copy.source.revision.cast_unsigned()));
        copy
    }

    /// A member of `cluster`, which was recovered from revision `from` of cluster 1 at `first`, and
    /// has then taken `count` writes. A compaction has left only the last of the old ones.
    fn recovered(cluster: u64, from: i64, first: i64, count: i64) -> Contents {
        let mut source = member(1, 2, &[writes(2..=from, 0)], 0).source;
        source.first_revision = Some(first);
        source.epoch = Some(first);

        let records = [writes(from..=from, 0), writes(first + 1..=first + count, 0)];
        let mut copy = member(cluster, 2, &records, first);
        copy.source.set_earlier(Some(source));
        copy
    }

    /// Checks the writes that only the first has, those that only the second has, and the choice.
    #[track_caller]
    fn assert_comparison(one: &Contents, other: &Contents, expected: (i64, i64, usize)) {
        let chosen = recommend(&[one, other]).unwrap();
        let found = (one.surplus_over(other).writes, other.surplus_over(one).writes, chosen);

        assert_eq!(found, expected);
    }

    #[test]
    fn backup_is_chosen_only_if_it_has_more() {
        let survivor = member(1, 2, &[writes(2..=10, 0)], 0);

        assert_comparison(&survivor, &snapshot(1, &[writes(2..=84, 0)], 0), (0, 74, 1));
        assert_comparison(&survivor, &snapshot(1, &[writes(80..=84, 0)], 80), (0, 74, 1));
        assert_comparison(&snapshot(1, &[writes(2..=10, 0)], 0), &survivor, (0, 0, 1));
    }

    #[test]
    fn later_term_wins_only_against_uncommitted_entries() {
        let later = member(1, 3, &[writes(2..=10, 0), writes(11..=12, 1)], 0);
        let mut earlier = member(1, 2, &[writes(2..=80, 0)], 0);
        assert_comparison(&later, &earlier, (2, 70, 1));

        earlier.committed_revision = 10;
        assert_comparison(&later, &earlier, (2, 0, 0));
        assert_eq!(earlier.surplus_over(&later).replaced, 70);
    }

    #[test]
    fn compaction_does_not_hide_a_known_conflict() {
        let rolled_back = member(1, 3, &[writes(2..=21, 0), writes(61..=61, 1)], 61);
        let mut survivor = member(1, 2, &[writes(2..=31, 0)], 0);
        survivor.has_diverged = true;

        assert_comparison(&rolled_back, &survivor, (40, 10, 0));
    }

    #[test]
    fn later_term_with_fewer_revisions_is_a_conflict_for_every_copy() {
        let old_side = [writes(2..=2, 0), writes(130..=135, 0)];
        let mut survivor = member(1, 2, &old_side, 130);
        let mut backup = snapshot(1, &old_side, 130);
        let mut rolled_back = member(1, 3, &[writes(2..=34, 0), writes(35..=45, 1)], 0);
        assert_comparison(&rolled_back, &backup, (0, 90, 1));

        mark_diverged(&mut [&mut backup, &mut rolled_back, &mut survivor]);
        assert_comparison(&rolled_back, &survivor, (43, 133, 1));
        assert_comparison(&rolled_back, &backup, (43, 133, 1));
        assert_comparison(&survivor, &backup, (0, 0, 0));
        assert!(rolled_back.surplus_over(&backup).is_upper_bound);
    }

    #[test]
    fn two_timelines_of_one_cluster_are_a_conflict() {
        let mut first = snapshot(1, &[writes(2..=2, 0), writes(130..=135, 0)], 130);
        first.timeline = Some(1);
        let mut second = snapshot(1, &[writes(2..=45, 0)], 0);
        second.timeline = Some(2);

        assert_comparison(&first, &second, (133, 43, 0));
    }

    #[test]
    fn lagging_member_and_uncommitted_entries_are_no_conflict() {
        let current = member(1, 3, &[writes(2..=2, 0), writes(130..=135, 1)], 130);
        let lagging = member(1, 3, &[writes(2..=45, 0)], 0);
        assert_comparison(&current, &lagging, (90, 0, 0));

        let mut old_leader = member(1, 2, &[writes(2..=132, 0)], 0);
        old_leader.committed_revision = 100;
        assert_eq!(old_leader.surplus_over(&current).writes, 0);
    }

    #[test]
    fn conflict_is_counted_from_the_last_shared_write() {
        let old_side = member(1, 2, &[writes(2..=60, 0)], 0);
        let rolled_back = member(1, 3, &[writes(10..=10, 0), writes(44..=70, 1)], 44);

        assert_comparison(&old_side, &rolled_back, (50, 60, 1));
    }

    #[test]
    fn writes_that_both_have_after_a_conflict_are_not_given_up() {
        let rolled_back = member(1, 3, &[writes(2..=10, 0), writes(11..=40, 1)], 0);
        let mixed = member(1, 3, &[writes(2..=20, 0), writes(21..=40, 1)], 0);

        assert_comparison(&rolled_back, &mixed, (10, 10, 0));
    }

    #[test]
    fn higher_revision_of_a_recovery_does_not_hide_what_it_lacks() {
        let old = member(1, 2, &[writes(2..=84, 0)], 0);

        assert_comparison(&old, &recovered(2, 84, RECOVERED_AT, 3), (0, 3, 1));
        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 3), (74, 3, 0));
        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 0), (74, 0, 0));
    }

    #[test]
    fn compacted_writes_of_the_old_cluster_count_against_a_recovery() {
        let old = member(1, 2, &[writes(2..=2, 0), writes(110..=115, 0)], 110);

        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 24), (105, 24, 0));
    }

    #[test]
    fn snapshot_of_a_recovery_is_trusted_only_for_the_writes_that_it_shares() {
        let old = member(1, 2, &[writes(2..=84, 0)], 0);
        let records = [writes(2..=10, 0), writes(RECOVERED_AT + 1..=RECOVERED_AT + 3, 0)];
        let later = snapshot(2, &records, RECOVERED_AT);

        assert_comparison(&old, &later, (74, 3, 0));
        assert!(!old.is_unrelated_to(&later));
        assert!(old.is_unrelated_to(&snapshot(3, &[writes(2..=9, 7)], 0)));
    }

    #[test]
    fn two_recoveries_part_where_the_older_copy_has_ended() {
        let first = recovered(2, 10, RECOVERED_AT, 5);
        let second = recovered(3, 20, 2 * RECOVERED_AT, 1);

        assert_eq!(first.surplus_over(&second).after, 10);
        assert_comparison(&first, &second, (5, 2, 0));
    }

    #[test]
    fn restore_with_the_old_ids_is_another_cluster() {
        let old = snapshot(1, &[writes(2..=23, 0)], 0);
        assert_comparison(&recovered(1, 4, 1004, 1), &old, (1, 19, 1));
    }

    #[test]
    fn intact_member_is_preferred_to_later_one_with_gaps() {
        let intact = member(1, 2, &[writes(2..=10, 0)], 0);
        let mut damaged = member(1, 2, &[writes(2..=4, 0), writes(9..=20, 0)], 20);
        damaged.is_damaged = true;
        assert_comparison(&intact, &damaged, (0, 10, 1));

        damaged.has_gaps = true;
        assert_comparison(&intact, &damaged, (0, 10, 0));
    }
}
