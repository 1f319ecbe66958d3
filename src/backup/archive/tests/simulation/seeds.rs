//! Runs with random faults. `NORN_BACKUP_SEEDS=A..B` chooses other seeds.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use norn_archive::ports::Host as _;
use norn_archive::{KeyFilter, RestorableRange, Target, Timestamp};

use crate::database::Database;
use crate::store::Conditions;
use crate::world::{Process, World, instantly};

/// A few seeds that together reach every kind of event, which not every range of this length does.
const DEFAULT_SEEDS: Range<u64> = 40..80;

pub(crate) fn seeds() -> Range<u64> {
    let Some(text) = std::env::var_os("NORN_BACKUP_SEEDS") else { return DEFAULT_SEEDS };
    let (first, end) = text.to_str().and_then(|text| text.split_once("..")).expect("A..B");
    first.parse().expect("a number")..end.parse().expect("a number")
}

#[test]
fn disaster_loses_at_most_two_seconds_and_no_part_of_a_transaction() {
    let mut worst_ms = 0;
    for seed in seeds() {
        let mut world = World::new(seed);
        world.options.replay_bytes_min = world.sim.draw(5000..100_000);
        let sim = world.sim.clone();
        world.load(1..sim.draw(40..400));
        sim.run(sim.draw(0..2000));
        let process = world.follow();
        while process.follower.status().snapshot.is_none() {
            assert!(sim.now_ms() < 10_000, "the first snapshot is late");
            sim.run(100);
        }
        sim.run(sim.draw(0..4000));
        world.compact(world.revision() - 100);
        sim.run(sim.draw(0..4000));
        sim.shut_down();

        let restored = world.restore(Target::Latest, None).unwrap();
        let cluster = world.cluster.database.borrow();
        assert!(restored.matches(&cluster));
        let lost = cluster.times.get(&(restored.revision + 1));
        worst_ms = worst_ms.max(lost.map_or(0, |time| sim.now().0 - time.0));
        assert!(worst_ms <= 2000, "the last {worst_ms} ms are lost");

        // While the follower keeps up, a time selects a revision that was current just before.
        let range = world.ranges()[0];
        let time = Timestamp(sim.draw(range.first.time.0..range.last.time.0 + 1));
        let history = world.history(Target::Time(time), None).unwrap();
        let revision = history.point().revision;
        assert!(cluster.times.get(&revision).is_none_or(|committed| *committed <= time));
        let next = cluster.times.get(&(revision + 1));
        assert!(next.is_none_or(|next| time.since(*next) < Duration::from_secs(2)));
    }
    println!("the worst loss was {worst_ms} ms");
}

/// Injects one random fault.
fn inject(world: &mut World, processes: &mut [Process]) {
    let sim = world.sim.clone();
    let process = &mut processes[sim.draw(0..processes.len() as u64) as usize];
    match sim.draw(0..30) {
        0..3 => {
            sim.kill(process.task);
            *process = world.follow();
        }
        3 => {
            process.follower.stop();
            *process = world.follow();
        }
        4 => sim.pause(process.task, sim.draw(100..15_000)),
        5..8 => world.cluster.fail(sim.draw(0..3000)),
        8 => world.cluster.stalled_before.set(sim.now_ms()),
        9 | 10 => world.store.down_until.set(sim.now_ms() + sim.draw(0..8000)),
        11 | 12 => world.store.failure_percent.set(sim.draw(0..20)),
        13 | 14 => world.compact(world.revision()),
        15..19 => world.compact(world.revision() - sim.draw(0..60) as i64),
        19 => {
            let snapshot = world.cluster.database.borrow().snapshot();
            world.cluster.stale_snapshot.replace(Some(snapshot));
        }
        20 => world.cluster.database.borrow_mut().auth_revision += 1,
        29 => world.cluster.database.borrow_mut().is_auth_enabled = true,
        21 => {
            let times = world.cluster.database.borrow().times.clone();
            let revision = times.keys().nth_back(sim.draw(0..40) as usize).copied().unwrap_or(1);
            // A bump lifts the cluster above all earlier ones.
            let bump = 1_000_000_000 * (world.former.len() as i64 + 1) * i64::from(sim.chance(50));
            world.cluster.stale_snapshot.take();
            world.restore_cluster(revision, bump, sim.chance(30));
        }
        22 if sim.chance(50) => {
            world.cluster.stale_snapshot.take();
            world.replace_with_twin(sim.draw(0..300), sim.chance(50));
        }
        23 => world.store.capacity.set(sim.chance(60).then(|| world.store.used_bytes() + 3000)),
        // The sizes of this world are a thousandth of the real ones.
        24 => world.store.bytes_per_ms.set(sim.chance(60).then(|| sim.draw(2..125))),
        25..29 if world.has_wrong_clock => {
            let size = [0, 0, 600_000, 86_400_000, 600_000_000_000][sim.draw(0..5) as usize];
            world.machine.skew_ms.set(if sim.chance(50) { size } else { -size });
            if sim.chance(40) {
                sim.kill(process.task);
                *process = world.follow();
            }
        }
        _ => {}
    }
}

/// The families of clusters of which some change can be restored.
fn restorable_families(world: &World) -> BTreeSet<u64> {
    let current = world.cluster.database.borrow();
    let ends = world.ranges().into_iter().filter(|range| range.last.revision > 1);
    let family = |range: RestorableRange| {
        let target = Target::Revision(range.last.revision);
        let restored = world.restore(target, Some(range.timeline)).ok()?;
        let has_data =
            |cluster: &&Database| !restored.records.0.is_empty() && restored.matches(cluster);
        world.former.iter().chain([&*current]).find(has_data).map(|cluster| cluster.family)
    };
    ends.filter_map(family).collect()
}

/// Runs with faults, heals everything, and checks the backup.
fn run_with_faults(seed: u64) -> World {
    let mut world = World::new(seed);
    let sim = world.sim.clone();
    let seconds = |range| Duration::from_secs(sim.draw(range));
    world.options.snapshot_interval = seconds(5..40);
    world.options.hash_interval = seconds(1..10);
    world.options.metadata_interval = seconds(1..10);
    world.options.retention = seconds(4..30);
    world.options.replay_bytes_min = sim.draw(5000..100_000);
    world.options.check_interval = seconds(2..6);
    // More segments let a short run merge them.
    world.options.interval = Duration::from_millis(if sim.chance(30) { 200 } else { 1000 });
    world.has_wrong_clock = sim.chance(40);
    let has_conditions = sim.chance(70);
    if !has_conditions {
        let conditions = if sim.chance(50) { Conditions::Ignored } else { Conditions::Rejected };
        world.store.conditions.set(conditions);
    }
    if sim.chance(60) {
        world.add_stable_keys();
    }
    let mut families = BTreeSet::new();
    let load = world.load(1..sim.draw(100..1000));
    let mut processes: Vec<Process> = (0..sim.draw(1..3)).map(|_| world.follow()).collect();
    let mut newest = Timestamp(0);
    for _ in 0..sim.draw(5..25) {
        sim.run(sim.draw(0..3000));
        let family = world.cluster.database.borrow().family;
        inject(&mut world, &mut processes);
        if family != world.cluster.database.borrow().family {
            families.extend(restorable_families(&world));
        }
        if let Ok(health) = instantly(world.archive().check(None)) {
            let restored = world.restore(Target::Latest, None).unwrap();
            assert_eq!(restored.revision, health.latest.revision);
            assert!(world.any_cluster(|cluster| restored.matches(cluster)), "{health:?}");
        }
        // The limit is checked between revisions, which are below 2 kB here.
        let limit = world.options.buffer_bytes as u64 + 2000;
        assert!(processes.iter().all(|process| process.follower.status().buffered_bytes < limit));
        let now = world.ranges().iter().map(|range| range.last.time).max().unwrap_or_default();
        let may_fall = world.has_wrong_clock || !has_conditions;
        assert!(
            may_fall || now >= newest,
            "the newest restorable time fell from {newest} to {now}"
        );
        newest = now;
    }
    world.store.failure_percent.set(0);
    world.store.capacity.set(None);
    world.store.bytes_per_ms.set(None);
    world.machine.skew_ms.set(0);
    sim.run(15_000);
    sim.kill(load);
    sim.run(40_000);

    let statuses = processes.iter().map(|process| process.follower.status());
    let status = statuses.max_by_key(|status| status.confirmed).unwrap();
    assert!(sim.now().since(status.confirmed) < Duration::from_secs(2), "{status:?}");
    world.assert_caught_up(Some(status.timeline));
    let found = world.verify();
    // Without conditions, instances that overlap can damage older parts of the log.
    let is_intact = found.is_ok() || !has_conditions;
    assert!(is_intact && found.wrong_hashes.is_empty(), "{:?}", found.catalog.problems());
    assert_eq!(status.is_restorable, instantly(world.archive().check(None)).is_ok(), "{status:?}");
    assert!(
        !has_conditions || families.is_subset(&restorable_families(&world)),
        "a twin deleted data"
    );
    let mut ranges = found.catalog.ranges();
    let listed = world.ranges();
    // A segment that has overwritten the beginning of a later run is reached only by `verify`,
    // which leaves that run out. A restore refuses its revisions.
    ranges.retain(|range| {
        let has_end = |other: &RestorableRange| {
            other.timeline == range.timeline
                && (other.first.revision..=other.last.revision).contains(&range.last.revision)
        };
        found.catalog.problems().is_empty() || listed.iter().any(has_end)
    });
    ranges.iter().for_each(|range| world.check_range(*range));

    processes.iter().for_each(|process| sim.kill(process.task));
    let range = ranges[sim.draw(0..ranges.len() as u64) as usize];
    let revision = sim.draw(range.first.revision as u64..range.last.revision as u64 + 1) as i64;
    let history = world.history(Target::Revision(revision), Some(range.timeline)).unwrap();
    let is_applied = world.undo(history, KeyFilter::default().prefix(b"key/1").key(b"key/07"));
    assert!(is_applied || range.timeline != status.timeline, "undo refused its own cluster");
    if processes.iter().any(|process| process.follower.status().packs > 0) {
        sim.log.borrow_mut().push("segments were merged".to_owned());
    }
    world
}

#[test]
fn followers_survive_faults_and_every_restore_is_a_state_of_the_cluster() {
    let mut unseen = vec![
        "the backup has a gap",
        "beginning a new one",
        "standing by",
        "deleted expired objects",
        "the watch has stalled",
        "is behind the log",
        "users or roles have changed",
        "saving changed users and roles",
        "the changes outweigh",
        "the clock has jumped",
        "rejects or ignores conditional writes",
        "no storage space",
        "segments were merged",
    ];
    for seed in seeds() {
        let world = run_with_faults(seed);
        unseen.retain(|event| !world.has_logged(event));
    }
    assert!(unseen.is_empty() || seeds() != DEFAULT_SEEDS, "no seed reached {unseen:?}");
}

#[test]
fn the_same_seed_gives_the_same_objects() {
    for seed in 0..5 {
        assert!(run_with_faults(seed).store.objects == run_with_faults(seed).store.objects);
    }
}
