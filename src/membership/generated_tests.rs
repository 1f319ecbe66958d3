//! [`decide`] over generated lineages: recoveries of recoveries, from directories and snapshots,
//! with rehearsals, diverged logs and wrong clocks.

use std::time::Duration;

use proptest::prelude::*;

use crate::tests::{member, urls};
use crate::*;

/// 2027-01-01, as a Unix time.
const START: u64 = 1_798_761_600;
/// Recoveries are an hour apart, and a wrong clock is off by up to a day.
const STEP_SECONDS: u64 = 3600;
const SKEW_SECONDS_MAX: i64 = 86_400;
/// As many as a cluster remembers.
const RECOVERIES_MAX: usize = 4;

/// One run of `nornutl recover`.
#[derive(Clone, Debug)]
struct Recovery {
    /// Selects one of the earlier clusters.
    parent: prop::sample::Index,
    is_from_snapshot: bool,
    is_rehearsal: bool,
    /// The writes of the parent that the copy lacks, and those that the new cluster then takes.
    lost: i64,
    writes: i64,
    skew_seconds: i64,
}

/// A cluster, with the truth about it.
#[derive(Clone, Debug)]
struct Cluster {
    data: Data,
    parent: Option<usize>,
    first_revision: i64,
    is_rehearsal: bool,
    was_warned: bool,
}

fn recoveries(skew_max: i64) -> impl Strategy<Value = Vec<Recovery>> {
    let choices = (any::<prop::sample::Index>(), any::<bool>(), prop::bool::weighted(0.2));
    let numbers = (0..5_i64, 5..100_i64, -skew_max..=skew_max);

    let recovery = (choices, numbers).prop_map(
        |((parent, is_from_snapshot, is_rehearsal), (lost, writes, skew_seconds))| Recovery {
            parent,
            is_from_snapshot,
            is_rehearsal,
            lost,
            writes,
            skew_seconds,
        },
    );
    prop::collection::vec(recovery, 1..=RECOVERIES_MAX)
}

/// A serving cluster of one member. All of them are registered at the same URL.
fn serving(id: u64, revision: i64, source: Option<Source>) -> Data {
    Data {
        cluster: 0x100 * id,
        member: id,
        has_leader: true,
        leader: id,
        is_used: true,
        position: Some(Position::new(2, 200)),
        revision,
        members: vec![member("a", id)],
        source,
        ..Data::default()
    }
}

fn copy_of(data: &Data, recovery: &Recovery) -> Source {
    let mut source = Source {
        members: data.members.clone(),
        revision: data.revision - recovery.lost,
        ..Source::default()
    };

    if !recovery.is_from_snapshot {
        source.cluster = Some(data.cluster);
        source.member = Some(data.member);
        source.position = Some(Position::new(2, 200 - recovery.lost.cast_unsigned()));
        source.set_earlier(data.source.clone());
    }
    source
}

/// Carries out recoveries, each of which knows only its own copy. Returns all clusters, oldest
/// first.
fn lineage(recoveries: &[Recovery]) -> Vec<Cluster> {
    let mut clusters = vec![Cluster {
        data: serving(1, 100, None),
        parent: None,
        first_revision: 1,
        is_rehearsal: false,
        was_warned: false,
    }];

    for (recovery, step) in recoveries.iter().zip(1..) {
        let parent = recovery.parent.index(clusters.len());
        let mut source = copy_of(&clusters[parent].data, recovery);

        let now = (START + step * STEP_SECONDS).saturating_add_signed(recovery.skew_seconds);
        let first = first_revision(Duration::from_secs(now), source.revision);
        source.first_revision = Some(first.revision);
        source.epoch = Some(first.revision);
        if !recovery.is_rehearsal {
            source.supersede_at(&urls("a"));
        }

        clusters.push(Cluster {
            data: serving(step + 1, first.revision + recovery.writes, Some(source)),
            parent: Some(parent),
            first_revision: first.revision,
            is_rehearsal: recovery.is_rehearsal,
            was_warned: first.is_clock_behind,
        });
    }
    clusters
}

fn meeting(own: &Data, other: Directory) -> Situation {
    let own = Server::new("a", &urls("a"), Directory::Data(own.clone()));
    Situation::new(Mode::Join, own, vec![Server::new("b", &urls("b"), other)])
}

fn stops(own: &Cluster, other: &Cluster) -> bool {
    let situation = meeting(&own.data, Directory::Data(other.data.clone()));
    matches!(decide(&situation), Verdict::Stop(_))
}

/// Every pair of an earlier cluster and a later one.
fn pairs(clusters: &[Cluster]) -> impl Iterator<Item = (usize, &Cluster, &Cluster)> {
    let with_later =
        |(index, earlier)| clusters[index + 1..].iter().map(move |later| (index, earlier, later));
    clusters.iter().enumerate().flat_map(with_later)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn with_right_clocks_revisions_rise_and_the_later_cluster_wins(recoveries in recoveries(0)) {
        let clusters = lineage(&recoveries);

        for (_, earlier, later) in pairs(&clusters) {
            prop_assert!(later.first_revision > earlier.data.revision && !later.was_warned);
            prop_assert!(!stops(later, earlier));

            let has_rehearsal = later.is_rehearsal || earlier.is_rehearsal;
 let are_rivals = later.parent == earlier.parent && !has_rehearsal;
            prop_assert!(stops(earlier, later) || !are_rivals);
        }
    }

    #[test]
    fn with_any_clocks_at_most_one_side_stops(recoveries in recoveries(SKEW_SECONDS_MAX)) {
        let clusters = lineage(&recoveries);

        for (index, earlier, later) in pairs(&clusters) {
            prop_assert!(!(stops(earlier, later) && stops(later, earlier)));

            if later.parent == Some(index) {
                prop_assert_eq!(stops(earlier, later), !later.is_rehearsal);
                prop_assert!(later.first_revision > earlier.data.revision);
            }

            for (own, other) in [(earlier, later), (later, earlier)] {
                // A rehearsal stops no cluster, and no client moves to lower revisions.
                if stops(own, other) {
                    prop_assert!(!other.is_rehearsal);
                    prop_assert!(other.first_revision > own.first_revision);
                }

                let situation = meeting(&own.data, Directory::Data(other.data.clone()));
                prop_assert_eq!(find_other_clusters(&situation).len(), 1);
            }
        }
    }

    #[test]
    fn stranger_or_silence_never_stops_a_member(recoveries in recoveries(SKEW_SECONDS_MAX)) {
        let stranger = serving(77, 100, None);

        for cluster in lineage(&recoveries) {
            let silent = Directory::Unknown { cause: String::new() };
            for situation in [
                meeting(&stranger, Directory::Data(cluster.data.clone())),
                meeting(&cluster.data, Directory::Data(stranger.clone())),
                meeting(&cluster.data, silent),
            ] {
                prop_assert_eq!(decide(&situation), Verdict::Serve);
            }
        }
    }

    /// The survivor's log may end in a later or an earlier term than the copy's, with more or fewer
    /// writes. A later term with fewer writes is the result of a rollback.
    #[test]
    fn new_cluster_never_serves_beside_writes_that_it_lacks(
        recoveries in recoveries(SKEW_SECONDS_MAX),
        term in 1..=3_u64,
        lead in -5..5_i64,
        has_leader: bool,
    ) {
        let clusters = lineage(&recoveries);
        let last = clusters.last().unwrap();
        let source = last.data.source.as_ref().unwrap();

        let new = Data {
            activity: Activity::Unchecked,
            has_leader: false,
            leader: 0,
            position: Some(Position::new(1, 1)),
            ..last.data.clone()
        };

        let mut survivor = clusters[last.parent.unwrap()].data.clone();
        let copied = source.position.map_or(200, |position| position.index);
        survivor.members.extend([member("b", 98), member("c", 99)]);
        survivor.has_leader = has_leader;
        survivor.revision = source.revision + lead;
        survivor.position = Some(Position::new(term, copied.saturating_add_signed(lead)));

        let verdict = decide(&meeting(&new, Directory::Data(survivor)));
        if has_leader || lead > 0 {
            prop_assert_eq!(verdict, Verdict::GiveUp);
        } else if term <= 2 {
            prop_assert_eq!(verdict, Verdict::Serve);
        }
    }
}
