//! Compares copies by their writes, and recommends the one that loses the fewest.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use norn_membership::{Position, Source};

use super::history::{History, Overlap};

/// What a copy holds.
#[derive(Debug)]
pub(super) struct Contents {
    /// Its cluster, the end of its log, and the sources of that cluster.
    pub(super) source: Source,
    pub(super) history: History,
    /// The term and the index of its last entry. A continuous backup records none.
    pub(super) last_entry: Option<Position>,
    /// Later revisions come from entries that are not known to be committed.
    pub(super) committed_revision: i64,
    /// The index of the last entry that is known to be committed, or 0.
    pub(super) committed_index: u64,
    pub(super) is_damaged: bool,
    /// Whether damage has removed revisions before its last one.
    pub(super) has_gaps: bool,
    /// The revisions that those gaps may have affected.
    pub(super) lost_revisions: Vec<RangeInclusive<i64>>,
    /// The target and the timeline, if it is a continuous backup.
    pub(super) timeline: Option<(String, u32)>,
    /// Whether its cluster is known to have two histories, as after a rollback.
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
    /// The number of those that the other copy cannot have, whatever its compactions hide.
    pub(super) certain_writes: i64,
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
    pub(super) fn new(source: Source, history: History) -> Contents {
        Contents {
            last_entry: source.position,
            committed_revision: source.revision,
            committed_index: 0,
            source,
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
        let fork = self.source.fork(&other.source);
        let has_conflict = self.conflicts_with(other, overlap);

        // Without a record of their descent, or against one of a conflict, only a write that both
        // have proves anything. An empty store is at revision 1.
        let possible = fork.map_or(i64::MAX, |fork| fork.revision).min(overlap.compatible_until);
        let proven = overlap.last_shared.unwrap_or(1).min(possible);
        let after = if fork.is_none() || has_conflict { proven } else { possible };

        let is_replaced = !has_conflict && self.is_tail_replaced_in(other, overlap);
        let end = if is_replaced { self.committed_revision } else { self.source.revision };

        // A member that has followed a rolled-back leader has some of its writes after its own.
        let dense_from = self.dense_from(other);
        let count_after = |after: i64| {
            let dense_from = dense_from.max(after);
            let later = self.history.count_revisions(after, dense_from) + (end - dense_from).max(0);

            (later - self.history.count_shared_revisions(&other.history, after, end)).max(0)
        };

        let precision = if after < dense_from && self.first_revision().is_none() {
            Precision::LowerBound
        } else if after < possible {
            Precision::UpperBound
        } else {
            Precision::Exact
        };

        Surplus {
            after,
            writes: count_after(after),
            precision,
            certain_writes: count_after(possible),
            replaced: (self.source.revision - end.max(after)).max(0),
            in_gaps: other.count_lost_until(possible),
        }
    }

    /// The number of revisions up to `until` that damage may have removed. Another copy that
    /// reaches so far has their effects, even if it has compacted their records.
    fn count_lost_until(&self, until: i64) -> i64 {
        let count = |lost: &RangeInclusive<i64>| {
            let count_between = |after: i64, last: i64| {
                let last = last.min(until).min(*lost.end());
                (last - after.max(lost.start() - 1)).max(0)
            };

            // The revisions that a recovery has skipped were no writes.
            let skipped = self.source.ancestors().filter_map(|source| {
                source.first_revision.map(|first| count_between(source.revision, first))
            });
            (count_between(0, until) - skipped.sum::<i64>()).max(0)
        };

        self.lost_revisions.iter().map(count).fold(0, i64::saturating_add)
    }

    /// The revision at which a recovery has begun this copy's cluster.
    fn first_revision(&self) -> Option<i64> {
        self.source.earlier.as_ref().and_then(|earlier| earlier.first_revision)
    }

    /// The revision after which each is known to be a write, as far as `other` lacks them. A
    /// recovery or a restore skips revisions.
    fn dense_from(&self, other: &Contents) -> i64 {
        if let Some(first_revision) = self.first_revision() {
            return first_revision;
        }

        // This cluster is the other's, or has gone on since the other was made from it.
        let fork = self.source.fork(&other.source);
        let has_continued = fork.is_some_and(|fork| fork.is_same_cluster)
            || (fork.is_some() && self.source.earlier.is_none());
        let has_entry_for_each = |last: Position| self.source.revision <= last.index.cast_signed();

        let is_dense = self.last_entry.is_some_and(has_entry_for_each)
            || (has_continued && !self.has_skipped_revisions_since(other));
        if is_dense { 1 } else { self.history.compacted() }
    }

    /// Whether this copy's uncommitted entries can never be committed, because `other` has a later
    /// term, or has committed something else in their place.
    fn is_tail_replaced_in(&self, other: &Contents, overlap: Overlap) -> bool {
        let has_committed_another =
            overlap.compatible_until < self.source.revision.min(other.committed_revision);

        self.is_same_cluster(other) && (other.has_later_term_than(self) || has_committed_another)
    }

    /// Whether something shows that the copies have different histories where their descent says
    /// that they have one.
    fn conflicts_with(&self, other: &Contents, overlap: Overlap) -> bool {
        let Some(fork) = self.source.fork(&other.source) else { return false };

        let committed = fork.revision.min(self.committed_revision).min(other.committed_revision);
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

        self.has_diverged
            || other.has_diverged
            || records_differ
            || (fork.is_same_cluster && logs_differ)
    }

    /// Whether the end of this copy's log cannot be in one log with what `other` has committed.
    fn cannot_follow(&self, other: &Contents) -> bool {
        // By Leader Completeness, a log has all entries that were committed before its last term.
        let lacks_committed =
            self.has_later_term_than(other) && self.source.revision < other.committed_revision;

        (lacks_committed && !self.is_damaged) || self.has_skipped_revisions_since(other)
    }

    /// Whether this copy is more revisions ahead than entries. An entry makes at most one revision.
    fn has_skipped_revisions_since(&self, other: &Contents) -> bool {
        let later_entries = self.committed_index.saturating_sub(other.committed_index);
        let later_revisions = self.committed_revision - other.committed_revision;

        self.committed_index > 0 && later_revisions > later_entries.cast_signed()
    }

    fn has_later_term_than(&self, other: &Contents) -> bool {
        let entries = self.last_entry.zip(other.last_entry);
        entries.is_some_and(|(own, theirs)| own.term > theirs.term)
    }

    pub(super) fn is_same_cluster(&self, other: &Contents) -> bool {
        self.source.fork(&other.source).is_some_and(|fork| fork.is_same_cluster)
    }

    /// Whether both have writes, and nothing shows that they belong to one lineage.
    pub(super) fn is_unrelated_to(&self, other: &Contents) -> bool {
        let have_writes = !self.history.is_empty() && !other.history.is_empty();

        have_writes && !self.is_related_to(other)
    }

    /// Whether a record or a shared write shows that both belong to one lineage.
    pub(super) fn is_related_to(&self, other: &Contents) -> bool {
        self.source.fork(&other.source).is_some()
            || self.history.overlap(&other.history).last_shared.is_some()
    }

    /// Whether this copy's cluster is that of the related copy `other`, or has led to it.
    pub(super) fn is_in_history_of(&self, other: &Contents) -> bool {
        let overlap = self.history.overlap(&other.history);

        (self.is_same_cluster(other) && !self.conflicts_with(other, overlap))
            || self.surplus_over(other).is_empty()
    }

    fn is_intact_member(&self) -> bool {
        !self.is_damaged && self.source.member.is_some()
    }
}

/// Passes on to all copies of a cluster what only some of them show.
pub(super) fn share_evidence(copies: &mut [&mut Contents]) {
    share_sources(copies);
    mark_diverged(copies);
}

/// A snapshot does not tell where its cluster comes from, but a member of that cluster does.
pub(super) fn share_sources(copies: &mut [&mut Contents]) {
    for index in 0..copies.len() {
        let mut members = copies.iter().filter(|other| other.source.member.is_some());
        let member = members.find(|member| member.is_same_cluster(copies[index]));
        let Some(known) = member.map(|member| member.source.clone()) else { continue };

        let source = &mut copies[index].source;
        if source.member.is_none() {
            source.cluster = known.cluster;
            source.earlier = known.earlier;
        }
    }
}

/// Marks all copies of a cluster as diverged if any two of them conflict. A third copy, such as a
/// backup, may have the writes of one side without the evidence.
fn mark_diverged(copies: &mut [&mut Contents]) {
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

        // An upper bound would favour an old copy, whose writes the others have compacted.
        let surpluses = others.map(|other| other.surplus_over(copy));
        let lost =
            surpluses.map(|surplus| surplus.certain_writes.saturating_add(surplus.in_gaps)).max();

        // Among equal writes, a member has the exact leases, and a later one has the changes to
        // them that need no revision.
        let epoch = copy.source.earlier.as_ref().and_then(|earlier| earlier.epoch);
        (Reverse(lost), !copy.is_damaged, copy.is_intact_member(), epoch, copy.source.position)
    };

    // Among equal copies, the first argument wins.
    let eligible = (0..copies.len()).rev().filter(|index| is_eligible(copies[*index]));
    eligible.max_by_key(|index| rank(copies[*index]))
}

#[cfg(test)]
mod tests {
    use norn_membership::Member;

    use super::*;

    const RECOVERED_AT: i64 = 5_000_000_000;

    /// Revisions that one history has written. Histories with other `tag`s have other records.
    fn writes(revisions: RangeInclusive<i64>, tag: u32) -> Vec<(i64, u32)> {
        revisions.map(|revision| (revision, tag)).collect()
    }

    fn snapshot(cluster: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let records = records.concat();
        let member = Member { id: cluster, ..Member::default() };

        let source = Source {
            members: vec![member],
            revision: records.last().map_or(1, |(revision, _)| *revision).max(compacted),
            ..Source::default()
        };

        Contents::new(source, History::of(&records, compacted))
    }

    fn member(cluster: u64, term: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let mut copy = snapshot(cluster, records, compacted);
        copy.source.cluster = Some(cluster);
        copy.source.member = Some(cluster);
        copy.source.position = Some(Position::new(term, copy.source.revision.cast_unsigned()));
        copy.last_entry = copy.source.position;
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
        assert_eq!(rolled_back.surplus_over(&backup).precision, Precision::UpperBound);
    }

    #[test]
    fn two_timelines_of_one_cluster_are_a_conflict() {
        let mut first = snapshot(1, &[writes(2..=2, 0), writes(130..=135, 0)], 130);
        first.timeline = Some(("backup".into(), 1));
        let mut second = snapshot(1, &[writes(2..=45, 0)], 0);
        second.timeline = Some(("backup".into(), 2));
        assert_comparison(&first, &second, (133, 43, 0));

        second.timeline = Some(("another backup".into(), 2));
        assert_comparison(&first, &second, (90, 0, 0));
    }

    #[test]
    fn more_revisions_than_entries_are_a_conflict() {
        let mut old = member(1, 2, &[writes(2..=42, 0)], 0);
        old.committed_index = 49;

        let records = [writes(12..=12, 0), writes(1_013..=1_017, 0)];
        let mut restored = member(1, 2, &records, 1_012);
        restored.last_entry = Some(Position::new(2, 12));
        restored.committed_index = 12;

        assert_comparison(&old, &restored, (30, 5, 1));
    }

    #[test]
    fn old_snapshot_of_other_members_is_not_preferred_for_its_longer_history() {
        let old = snapshot(1, &[writes(2..=302, 0)], 0);
        let current = member(2, 5, &[writes(2..=2, 0), writes(902..=927, 0)], 902);

        assert_comparison(&old, &current, (300, 925, 1));
        assert_eq!(old.surplus_over(&current).precision, Precision::UpperBound);
    }

    #[test]
    fn backup_replaces_the_uncommitted_entries_of_an_old_leader() {
        let mut old_leader = member(1, 2, &[writes(2..=51, 0)], 0);
        old_leader.committed_revision = 21;
        let backup = snapshot(1, &[writes(2..=21, 0), writes(22..=31, 1)], 0);

        assert_comparison(&old_leader, &backup, (0, 10, 1));
    }

    #[test]
    fn backup_has_the_sources_of_its_cluster() {
        let mut old = snapshot(1, &[writes(2..=8, 0)], 0);
        let mut survivor = recovered(2, 10, RECOVERED_AT, 3);
        let mut backup =
            snapshot(2, &[writes(RECOVERED_AT + 1..=RECOVERED_AT + 5, 0)], RECOVERED_AT);

        share_evidence(&mut [&mut old, &mut survivor, &mut backup]);
        assert_eq!(old.surplus_over(&backup).writes, 0);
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

        // Only the later copy's writes are certain to be lost with the other choice.
        assert_comparison(&old, &later, (74, 3, 1));
        assert_eq!(old.surplus_over(&later).precision, Precision::UpperBound);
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
    fn writes_in_the_gaps_of_a_damaged_copy_count_as_lost() {
        let mut damaged = member(1, 2, &[writes(2..=77, 0)], 77);
        damaged.is_damaged = true;
        damaged.has_gaps = true;
        damaged.lost_revisions = vec![41..=53];

        // The backup has compacted those writes, but still has their effects.
        for (last, in_gaps, chosen) in [(76, 13, 1), (45, 5, 0), (30, 0, 0)] {
            let backup = snapshot(1, &[writes(last..=last, 0)], last);

            assert_eq!(backup.surplus_over(&damaged).in_gaps, in_gaps);
            assert_eq!(recommend(&[&damaged, &backup]), Some(chosen), "a backup until {last}");
        }
    }

    #[test]
    fn gap_across_a_recovery_has_only_its_writes() {
        let mut damaged = recovered(2, 10, RECOVERED_AT, 50);
        damaged.lost_revisions = vec![9..=RECOVERED_AT + 3];

        assert_eq!(damaged.count_lost_until(RECOVERED_AT + 50), 5);
        assert_eq!(damaged.count_lost_until(10), 2);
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
