//! When a timeline that is no longer followed is deleted, and when it must stay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_archive::{RestorableRange, Target};

use crate::cluster::SimCluster;
use crate::identity::BUMP;
use crate::scenarios::{followed, with_short_retention};
use crate::seeds::seeds;
use crate::world::{Process, World};

/// A follower that has seen its cluster be restored, and has saved the new one for some seconds.
fn restored() -> (World, Process) {
    let (mut world, process) = followed(|world| {
        world.add_stable_keys();
        with_short_retention(world);
    });
    world.restore_cluster(world.revision() - 5, BUMP, true);
    world.write_for(4000);
    world.assert_caught_up(Some(2));
    (world, process)
}

fn objects_of_first(world: &World) -> usize {
    world.names().iter().filter(|name| name.starts_with("timeline-1/")).count()
}

#[test]
fn replaced_timelines_expire_although_the_follower_crashes_while_it_deletes() {
    let (mut world, process) = restored();
    world.restore_cluster(world.revision() - 5, 2 * BUMP, true);
    let (load, objects) = (world.load(200..400), objects_of_first(&world));
    while objects_of_first(&world) + 2 > objects {
        assert!(world.sim.now_ms() < 60_000, "nothing has expired");
        world.sim.run(50);
    }
    world.sim.kill(process.task);
    assert!(objects_of_first(&world) > 0 && world.verify().is_ok());
    world.follow();
    world.sim.run(15_000);
    world.sim.kill(load);
    world.sim.run(3000);
    assert!(world.names().iter().all(|name| name.starts_with("timeline-3/")));
    world.assert_caught_up(None);
}

#[test]
fn replaced_timeline_stays_while_its_successor_is_damaged() {
    let (mut world, process) = restored();
    world.write_for(2000);
    world.sim.kill(process.task);
    let (objects, mut log) = (objects_of_first(&world), world.names());
    log.retain(|name| name.starts_with("timeline-2/log/"));
    // No catalog reads this segment, and no check does after the next snapshot.
    world.options.starts_with_snapshot = true;
    world.options.check_interval = Duration::from_secs(3600);
    let process = world.follow();
    world.write_for(2000);
    world.store.objects.borrow_mut().insert(log[log.len() / 2].clone(), "rot".into());
    while process.follower.status().retention_failures == 0 {
        assert!(world.sim.now_ms() < 60_000, "the damage was not found");
        world.cluster.database.borrow_mut().put(&world.sim, "key".to_owned());
        world.sim.run(500);
    }
    assert_eq!(objects_of_first(&world), objects);
}

#[test]
fn timeline_stays_if_no_key_proves_that_its_successor_has_its_data() {
    let mut world = World::new(1);
    with_short_retention(&mut world);
    let put = || world.cluster.database.borrow_mut().put(&world.sim, "hot".into());
    put();
    world.follow();
    world.sim.run(3000);
    world.cluster.fail(1000);
    (0..3).for_each(|_| put());
    world.compact(world.revision());
    world.sim.run(100_000);
    world.assert_caught_up(Some(2));
    assert_eq!(world.restore(Target::Latest, Some(1)).unwrap().revision, 2);
}

/// The newest range of a timeline, and the true times between which it has grown.
struct Seen {
    range: RestorableRange,
    since_ms: u64,
    until_ms: u64,
}

/// Watches the target, and knows what has really happened to the clusters.
#[derive(Default)]
struct Observer {
    seen: BTreeMap<u32, Seen>,
    /// The timelines whose cluster was restored, or had a gap, under a running follower.
    replaced: BTreeSet<u32>,
    /// The family of each timeline's cluster. `None`: it was a trial.
    families: BTreeMap<u32, Option<u64>>,
    /// When the newest range of each timeline was last seen to span the retention period.
    covered_ms: BTreeMap<u32, u64>,
    expired: usize,
}

impl Observer {
    fn run(&mut self, world: &World, family: Option<u64>, ms: u64) {
        for _ in 0..ms / 1000 {
            world.sim.run(1000);
            let (now, ranges) = (world.sim.now_ms(), world.ranges());
            let newest: BTreeMap<_, _> = ranges.iter().map(|r| (r.timeline, *r)).collect();
            for (number, range) in newest.clone() {
                self.families.entry(number).or_insert(family);
                let new = || Seen { range, since_ms: now, until_ms: now };
                let seen = self.seen.entry(number).or_insert_with(new);
                if range.first.revision > seen.range.last.revision {
                    *seen = new();
                } else if range.last != seen.range.last {
                    (seen.range, seen.until_ms) = (range, now);
                }
                // Each of the two times is observed up to a second late.
                let span = Duration::from_millis(seen.until_ms - seen.since_ms + 2000);
                if span >= world.options.retention {
                    self.covered_ms.insert(number, now);
                }
            }
            let gone: Vec<u32> =
                self.seen.keys().copied().filter(|n| !newest.contains_key(n)).collect();
            gone.into_iter().for_each(|number| self.check_expiry(world, number));
        }
    }

    fn check_expiry(&mut self, world: &World, number: u32) {
        assert!(self.replaced.contains(&number), "timeline {number} was not seen to be replaced");
        // A gap may begin between the listing of a pass and its deletions.
        let is_heir = |(heir, covered_ms): (&u32, &u64)| {
            *heir > number
                && self.families[heir] == self.families[&number]
                && world.sim.now_ms() - covered_ms <= 3000
        };
        assert!(self.covered_ms.iter().any(is_heir), "no timeline stands in for timeline {number}");
        self.seen.remove(&number);
        self.expired += 1;
    }
}

/// Runs a series of incidents. Returns the number of timelines that expired.
fn run_incidents(seed: u64) -> usize {
    let mut world = World::new(seed);
    let sim = world.sim.clone();
    with_short_retention(&mut world);
    world.add_stable_keys();
    world.cluster.poll_ms_max.set(400);
    world.load(500..2000);
    let (mut process, mut observer) = (world.follow(), Observer::default());
    let family = |world: &World| Some(world.cluster.database.borrow().family);
    observer.run(&world, family(&world), 8000);
    for incident in 1..=3 {
        let times = world.cluster.database.borrow().times.clone();
        let revision = times.keys().nth_back(sim.draw(0..4) as usize).copied().unwrap_or(1);
        let (bump, timeline) = (incident * BUMP, process.follower.status().timeline);
        match sim.draw(0..7) {
            0..3 => {
                observer.replaced.insert(timeline);
                world.restore_cluster(revision, bump * i64::from(sim.chance(70)), sim.chance(50));
            }
            3 => world.replace_with_twin(sim.draw(0..2) * 100, sim.chance(50)),
            4 => {
                world.replace_with_twin(100, false);
                world.restore_cluster(world.revision(), bump, true);
            }
            _ => {
                sim.kill(process.task);
                let trial = world.cluster.database.borrow().restored(revision, bump);
                let trial = world.follow_cluster(&SimCluster::new(&sim, trial));
                observer.run(&world, None, 30_000);
                sim.kill(trial.task);
                process = world.follow();
            }
        }
        observer.run(&world, family(&world), 8000);
        match sim.draw(0..5) {
            0 => world.machine.skew_ms.set(sim.draw(0..3) as i64 * 86_400_000 - 86_400_000),
            1 => world.cluster.fail(25_000),
            2 => {
                observer.replaced.insert(process.follower.status().timeline);
                world.cluster.fail(1000);
                (0..3).for_each(|_| world.cluster.database.borrow_mut().put(&sim, "gap".into()));
                world.compact(world.revision());
            }
            _ => {}
        }
        let down_ms = world.cluster.down_until.get().saturating_sub(sim.now_ms());
        observer.run(&world, family(&world), down_ms + sim.draw(8000..25_000));
        assert_eq!(process.follower.status().retention_failures, 0);
    }
    observer.expired
}

#[test]
fn timeline_expires_only_after_its_successor_has_covered_the_retention_period() {
    // A run is long, so there are fewer of them.
    let runs = seeds().step_by(4);
    let expired: usize = runs.clone().map(run_incidents).sum();
    assert!(expired > 0 || runs.count() < 20, "no timeline has expired");
}
