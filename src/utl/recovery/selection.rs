//! The choice of a copy: the one that has the writes of all others.

use std::cmp::Ordering;

use super::contents::Contents;

/// Why no copy is recommended. The numbers are the indexes of two copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unordered(pub(super) usize, pub(super) usize);

/// Returns the index of the copy that contains all others. There must be a copy.
pub(super) fn recommend(copies: &[&Contents]) -> Result<usize, Unordered> {
    // A consistent state from an earlier time is safer than one with holes.
    let has_intact_member = |copy: &Contents| {
        let is_same_epoch = |other: &Contents| other.epoch.last_served().is_same(&copy.epoch);
        copies.iter().any(|other| other.is_intact_member() && is_same_epoch(other))
    };
    let is_eligible = |at: &usize| !(copies[*at].has_gaps && has_intact_member(copies[*at]));
    let eligible: Vec<usize> = (0..copies.len()).filter(is_eligible).collect();

    // Among equal copies, the first argument wins.
    let later = |best: usize, next: usize| match compare(copies[next], copies[best]) {
        Some(Ordering::Greater) => next,
        _ => best,
    };
    let best = eligible.iter().copied().reduce(later).expect("an intact member is eligible");

    let is_not_earlier = |other: &usize| {
        *other != best && compare(copies[best], copies[*other]).is_none_or(Ordering::is_lt)
    };
    match eligible.into_iter().find(is_not_earlier) {
        Some(other) => Err(Unordered(best, other)),
        None => Ok(best),
    }
}

/// `None` if each has writes that the other lacks.
fn compare(one: &Contents, other: &Contents) -> Option<Ordering> {
    // Users and leases change without a revision. A member has the exact leases.
    let rank = |copy: &Contents| {
        let began = copy.epoch.start.as_ref().and_then(|start| start.time);
        (!copy.is_damaged, copy.users_version, copy.is_intact_member(), began, copy.epoch.position)
    };

    match (one.surplus_over(other).is_empty(), other.surplus_over(one).is_empty()) {
        (true, true) => Some(rank(one).cmp(&rank(other))),
        (false, true) => Some(Ordering::Greater),
        (true, false) => Some(Ordering::Less),
        (false, false) => None,
    }
}

/// Gives each copy without a record that of another copy whose history has its epoch. Snapshots of
/// etcd and of releases up to 0.5.0 have none.
pub(super) fn share_records(copies: &mut [&mut Contents]) {
    for index in 0..copies.len() {
        let own = &copies[index].epoch;
        if own.start.is_some() {
            continue;
        }

        let known = copies.iter().flat_map(|copy| copy.epoch.history());
        let known = known.filter(|epoch| epoch.is_same(own));
        let best = known.max_by_key(|epoch| (epoch.start.is_some(), epoch.cluster.is_some()));
        let Some(known) = best.cloned() else { continue };

        let own = &mut copies[index].epoch;
        own.cluster = own.cluster.or(known.cluster);
        own.start = known.start;
    }
}

/// Marks all copies of an epoch as diverged if any two of them conflict. A third copy, such as a
/// backup, may have the writes of one side without the evidence.
pub(super) fn mark_diverged(copies: &mut [&mut Contents]) {
    for later in 1..copies.len() {
        for earlier in 0..later {
            let (one, other) = (&*copies[earlier], &*copies[later]);
            let overlap = || one.history.overlap(&other.history);
            if !(one.is_same_epoch(other) && one.conflicts_with(other, overlap())) {
                continue;
            }

            for index in 0..copies.len() {
                let is_affected = copies[index].is_same_epoch(copies[earlier]);
                copies[index].has_diverged |= is_affected;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;
    use std::time::Duration;

    use norn_membership::{Epoch, EpochKind, EpochStart, Member, Position};

    use super::super::contents::Precision;
    use super::super::history::History;
    use super::*;

    const FIRST: Option<usize> = Some(0);
    const SECOND: Option<usize> = Some(1);

    const RECOVERED_AT: i64 = 5_000_000_000;

    /// Revisions that one history has written. Histories with other `tag`s have other records.
    fn writes(revisions: RangeInclusive<i64>, tag: u32) -> Vec<(i64, u32)> {
        revisions.map(|revision| (revision, tag)).collect()
    }

    fn snapshot(cluster: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let records = records.concat();
        let member = Member { id: cluster, ..Member::default() };

        let epoch = Epoch {
            members: vec![member],
            revision: records.last().map_or(1, |(revision, _)| *revision).max(compacted),
            ..Epoch::default()
        };

        Contents::new(epoch, History::of(&records, compacted))
    }

    fn member(cluster: u64, term: u64, records: &[Vec<(i64, u32)>], compacted: i64) -> Contents {
        let mut copy = snapshot(cluster, records, compacted);
        copy.epoch.cluster = Some(cluster);
        copy.epoch.member = Some(cluster);
        copy.epoch.position = Some(Position::new(term, copy.epoch.revision.cast_unsigned()));
        copy.last_entry = copy.epoch.position;
        copy
    }

    /// A member of `cluster`, which was recovered from revision `from` of cluster 1 at `first`, and
    /// has then taken `count` writes. A compaction has left only the last of the old ones.
    fn recovered(cluster: u64, from: i64, first: i64, count: i64) -> Contents {
        let source = member(1, 2, &[writes(2..=from, 0)], 0).epoch;
        let start = EpochStart::restored(EpochKind::Recovery, source, first, Duration::ZERO, first);

        let records = [writes(from..=from, 0), writes(first + 1..=first + count, 0)];
        let mut copy = member(cluster, 2, &records, first);
        copy.epoch.start = Some(Box::new(start));
        copy
    }

    /// Checks the writes that only the first has, those that only the second has, and the choice.
    #[track_caller]
    fn assert_comparison(one: &Contents, other: &Contents, expected: (i64, i64, Option<usize>)) {
        let chosen = recommend(&[one, other]).ok();
        let found = (one.surplus_over(other).writes, other.surplus_over(one).writes, chosen);

        assert_eq!(found, expected);
    }

    #[test]
    fn backup_is_chosen_only_if_it_has_more() {
        let survivor = member(1, 2, &[writes(2..=10, 0)], 0);

        assert_comparison(&survivor, &snapshot(1, &[writes(2..=84, 0)], 0), (0, 74, SECOND));
        assert_comparison(&survivor, &snapshot(1, &[writes(80..=84, 0)], 80), (0, 74, SECOND));
        assert_comparison(&snapshot(1, &[writes(2..=10, 0)], 0), &survivor, (0, 0, SECOND));
    }

    #[test]
    fn later_users_decide_between_equal_writes() {
        let survivor = member(1, 2, &[writes(2..=10, 0)], 0);
        let mut backup = snapshot(1, &[writes(2..=10, 0)], 0);
        backup.users_version = (7, true);

        assert_comparison(&survivor, &backup, (0, 0, SECOND));
    }

    #[test]
    fn later_term_wins_only_against_uncommitted_entries() {
        let later = member(1, 3, &[writes(2..=10, 0), writes(11..=12, 1)], 0);
        let mut earlier = member(1, 2, &[writes(2..=80, 0)], 0);
        assert_comparison(&later, &earlier, (2, 70, None));

        earlier.committed_revision = 10;
        assert_comparison(&later, &earlier, (2, 0, FIRST));
        assert_eq!(earlier.surplus_over(&later).replaced, 70);
    }

    #[test]
    fn compaction_does_not_hide_a_known_conflict() {
        let rolled_back = member(1, 3, &[writes(2..=21, 0), writes(61..=61, 1)], 61);
        let mut survivor = member(1, 2, &[writes(2..=31, 0)], 0);
        survivor.has_diverged = true;

        assert_comparison(&rolled_back, &survivor, (40, 10, None));
    }

    #[test]
    fn later_term_with_fewer_revisions_is_a_conflict_for_every_copy() {
        let old_side = [writes(2..=2, 0), writes(130..=135, 0)];
        let mut survivor = member(1, 2, &old_side, 130);
        let mut backup = snapshot(1, &old_side, 130);
        let mut rolled_back = member(1, 3, &[writes(2..=34, 0), writes(35..=45, 1)], 0);
        assert_comparison(&rolled_back, &backup, (0, 90, SECOND));

        mark_diverged(&mut [&mut backup, &mut rolled_back, &mut survivor]);
        assert_comparison(&rolled_back, &survivor, (43, 133, None));
        assert_comparison(&rolled_back, &backup, (43, 133, None));
        assert_comparison(&survivor, &backup, (0, 0, FIRST));
        assert_eq!(rolled_back.surplus_over(&backup).precision, Precision::UpperBound);
    }

    #[test]
    fn two_timelines_of_one_cluster_are_a_conflict() {
        let mut first = snapshot(1, &[writes(2..=2, 0), writes(130..=135, 0)], 130);
        first.timeline = Some(("backup".into(), 1));
        let mut second = snapshot(1, &[writes(2..=45, 0)], 0);
        second.timeline = Some(("backup".into(), 2));
        assert_comparison(&first, &second, (133, 43, None));

        second.timeline = Some(("another backup".into(), 2));
        assert_comparison(&first, &second, (90, 0, FIRST));
    }

    #[test]
    fn more_revisions_than_entries_are_a_conflict() {
        let mut old = member(1, 2, &[writes(2..=42, 0)], 0);
        old.committed_index = 49;

        let records = [writes(12..=12, 0), writes(1_013..=1_017, 0)];
        let mut restored = member(1, 2, &records, 1_012);
        restored.last_entry = Some(Position::new(2, 12));
        restored.committed_index = 12;

        assert_comparison(&old, &restored, (30, 5, None));
    }

    #[test]
    fn old_snapshot_of_other_members_is_not_preferred_for_its_longer_history() {
        let old = snapshot(1, &[writes(2..=302, 0)], 0);
        let current = member(2, 5, &[writes(2..=2, 0), writes(902..=927, 0)], 902);

        assert_comparison(&old, &current, (300, 925, None));
        assert_eq!(old.surplus_over(&current).precision, Precision::UpperBound);
    }

    #[test]
    fn backup_replaces_the_uncommitted_entries_of_an_old_leader() {
        let mut old_leader = member(1, 2, &[writes(2..=51, 0)], 0);
        old_leader.committed_revision = 21;
        let backup = snapshot(1, &[writes(2..=21, 0), writes(22..=31, 1)], 0);

        assert_comparison(&old_leader, &backup, (0, 10, SECOND));
    }

    #[test]
    fn backup_has_the_sources_of_its_cluster() {
        let mut old = snapshot(1, &[writes(2..=8, 0)], 0);
        let mut survivor = recovered(2, 10, RECOVERED_AT, 3);
        let mut backup =
            snapshot(2, &[writes(RECOVERED_AT + 1..=RECOVERED_AT + 5, 0)], RECOVERED_AT);

        share_records(&mut [&mut old, &mut survivor, &mut backup]);
        assert_eq!(old.surplus_over(&backup).writes, 0);
    }

    #[test]
    fn lagging_member_and_uncommitted_entries_are_no_conflict() {
        let current = member(1, 3, &[writes(2..=2, 0), writes(130..=135, 1)], 130);
        let lagging = member(1, 3, &[writes(2..=45, 0)], 0);
        assert_comparison(&current, &lagging, (90, 0, FIRST));

        let mut old_leader = member(1, 2, &[writes(2..=132, 0)], 0);
        old_leader.committed_revision = 100;
        assert_eq!(old_leader.surplus_over(&current).writes, 0);
    }

    #[test]
    fn conflict_is_counted_from_the_last_shared_write() {
        let old_side = member(1, 2, &[writes(2..=60, 0)], 0);
        let rolled_back = member(1, 3, &[writes(10..=10, 0), writes(44..=70, 1)], 44);

        assert_comparison(&old_side, &rolled_back, (50, 60, None));
    }

    #[test]
    fn writes_that_both_have_after_a_conflict_are_not_given_up() {
        let rolled_back = member(1, 3, &[writes(2..=10, 0), writes(11..=40, 1)], 0);
        let mixed = member(1, 3, &[writes(2..=20, 0), writes(21..=40, 1)], 0);

        assert_comparison(&rolled_back, &mixed, (10, 10, None));
    }

    #[test]
    fn higher_revision_of_a_recovery_does_not_hide_what_it_lacks() {
        let old = member(1, 2, &[writes(2..=84, 0)], 0);

        assert_comparison(&old, &recovered(2, 84, RECOVERED_AT, 3), (0, 3, SECOND));
        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 3), (74, 3, None));
        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 0), (74, 0, FIRST));
    }

    #[test]
    fn compacted_writes_of_the_old_cluster_count_against_a_recovery() {
        let old = member(1, 2, &[writes(2..=2, 0), writes(110..=115, 0)], 110);

        assert_comparison(&old, &recovered(2, 10, RECOVERED_AT, 24), (105, 24, None));
    }

    #[test]
    fn snapshot_without_a_record_is_trusted_only_for_the_writes_that_it_shares() {
        let old = member(1, 2, &[writes(2..=84, 0)], 0);
        let records = [writes(2..=10, 0), writes(RECOVERED_AT + 1..=RECOVERED_AT + 3, 0)];
        let later = snapshot(2, &records, RECOVERED_AT);

        assert_comparison(&old, &later, (74, 3, None));
        assert_eq!(old.surplus_over(&later).precision, Precision::UpperBound);
        assert!(old.is_related_to(&later));
        assert!(!old.is_related_to(&snapshot(3, &[writes(2..=9, 7)], 0)));
    }

    #[test]
    fn two_recoveries_part_where_the_older_copy_has_ended() {
        let first = recovered(2, 10, RECOVERED_AT, 5);
        let second = recovered(3, 20, 2 * RECOVERED_AT, 1);

        assert_eq!(first.surplus_over(&second).after, 10);
        assert_comparison(&first, &second, (5, 11, None));
    }

    #[test]
    fn restore_with_the_old_ids_is_another_cluster() {
        let old = snapshot(1, &[writes(2..=23, 0)], 0);
        assert_comparison(&recovered(1, 4, 1004, 1), &old, (1, 19, None));
    }

    #[test]
    fn writes_in_the_gaps_of_a_damaged_copy_count_as_lost() {
        let mut damaged = member(1, 2, &[writes(2..=77, 0)], 77);
        damaged.is_damaged = true;
        damaged.has_gaps = true;
        damaged.lost_revisions.push(41..=53);

        // The backup has compacted those writes, but still has their effects.
        for (last, in_gaps, chosen) in [(77, 13, SECOND), (45, 5, None), (30, 0, FIRST)] {
            let backup = snapshot(1, &[writes(last..=last, 0)], last);

            assert_eq!(backup.surplus_over(&damaged).in_gaps, in_gaps);
            assert_eq!(recommend(&[&damaged, &backup]).ok(), chosen, "a backup until {last}");
        }
    }

    #[test]
    fn gap_across_a_recovery_has_only_its_writes() {
        let mut damaged = recovered(2, 10, RECOVERED_AT, 50);
        damaged.lost_revisions.push(9..=RECOVERED_AT + 3);

        assert_eq!(damaged.count_lost_until(RECOVERED_AT + 50), 5);
        assert_eq!(damaged.count_lost_until(10), 2);
    }

    #[test]
    fn intact_member_is_preferred_to_later_one_with_gaps() {
        let intact = member(1, 2, &[writes(2..=10, 0)], 0);
        let mut damaged = member(1, 2, &[writes(2..=4, 0), writes(9..=20, 0)], 20);
        damaged.is_damaged = true;
        assert_comparison(&intact, &damaged, (0, 10, SECOND));

        damaged.has_gaps = true;
        assert_comparison(&intact, &damaged, (0, 10, FIRST));
    }
}
