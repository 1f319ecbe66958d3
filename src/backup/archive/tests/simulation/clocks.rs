//! Wall clocks that jump, in a running follower and across its restarts.

use std::time::Duration;

use norn_archive::ports::Host as _;
use norn_archive::{Error, Target, Timestamp};

use crate::identity::BUMP;
use crate::scenarios::followed;
use crate::seeds::seeds;
use crate::world::{Process, World};

const MINUTE_MS: u64 = 60_000;
const YEAR_MS: i64 = 365 * 24 * 3_600_000;

fn set_clock(world: &World, process: &mut Process, skew_ms: i64, restarts: bool) {
    if restarts {
        world.sim.kill(process.task);
        *process = world.follow();
    }
    world.machine.skew_ms.set(skew_ms);
}

#[test]
fn time_after_a_clock_that_was_ahead_is_refused_with_candidates() {
    let (world, mut process) = followed(|_| {});
    for skew_ms in [3_600_000, 0] {
        set_clock(&world, &mut process, skew_ms, true);
        world.write_for(1000);
    }
    world.write_for(3000);
    let time = world.sim.now();
    let revision = world.revision();
    world.write_for(3000);
    let Err(Error::AmbiguousTime(refusal)) = world.restore(Target::Time(time), None) else {
        panic!("the time was not refused")
    };
    assert!(refusal.candidates.contains(&(1, revision)), "{refusal}");
    assert_eq!(process.follower.status().clock_jumps, 1);
    assert_eq!(world.verify().catalog.clock_jumps().len(), 1);
}

#[test]
fn times_schedules_and_metrics_recover_with_the_clock() {
    for seed in seeds().step_by(5) {
        let mut world = World::new(seed);
        let sim = world.sim.clone();
        world.options.snapshot_interval = Duration::from_secs(sim.draw(100..400));
        world.options.retention = Duration::from_secs(3600);
        world.cluster.poll_ms_max.set(400);
        world.load(1000..8000);
        let mut process = world.follow();
        let start = sim.now();
        sim.run(6 * MINUTE_MS);
        let oldest = world.ranges()[0].first;
        let restarts = sim.chance(50);
        let sizes = [5000, 90_000, 3_600_000, 20 * YEAR_MS];
        // Across a restart, a small jump cannot be told from downtime.
        let size = sizes[sim.draw(2 * u64::from(restarts)..4) as usize];
        if sim.chance(50) {
            // The clock jumps while a snapshot is taken.
            let count = || sim.log.borrow().iter().filter(|l| l.contains("taking a")).count();
            let before = count();
            while count() == before {
                sim.run(20);
            }
        }
        let wrong_from = sim.now();
        let skew_ms = if sim.chance(50) { size } else { -size };
        set_clock(&world, &mut process, skew_ms, restarts);
        sim.run(sim.draw(3000..20_000));
        set_clock(&world, &mut process, 0, restarts && sim.chance(50));
        let right_from = sim.now();
        let snapshots = world.ranges()[0].snapshots;
        sim.run(8 * MINUTE_MS);

        let status = process.follower.status();
        let now = sim.now();
        let is_recent = |time: Timestamp, limit| time <= now && now.since(time) < limit;
        assert!(is_recent(status.confirmed, Duration::from_secs(10)), "{status:?}");
        let age_max = world.options.snapshot_interval + Duration::from_secs(30);
        assert!(status.is_restorable && is_recent(status.snapshot.unwrap(), age_max), "{status:?}");
        let [range] = world.ranges()[..] else { panic!("{:?}", world.ranges()) };
        assert!(range.first == oldest && range.snapshots > snapshots, "{range}");

        let end = now.0 - 20_000;
        let near = (wrong_from.0 - 10_000..right_from.0 + 10_000).step_by(2500);
        for time in near.chain((start.0 + 10_000..end).step_by(60_000)).map(Timestamp) {
            let is_far = time.0 + 100_000 < wrong_from.0 || time.0 > right_from.0 + 100_000;
            match world.history(Target::Time(time), None) {
                Err(Error::TimeInOutage { .. }) => assert!(!is_far, "{time}"),
                Ok(history) => world.assert_state_at(&history, time),
                Err(error) => {
                    assert!(!is_far && matches!(error, Error::AmbiguousTime(_)), "{error}");
                }
            }
        }
    }
}

#[test]
fn jump_around_a_restore_is_reported_for_the_old_timeline() {
    // The error of the clock, the time from the restore to its correction, and whether the follower
    // restarts then.
    for (skew_ms, delay_ms, restarts) in
        [(-8000, 0, false), (-8000, 10_000, false), (60_000, 0, false), (60_000, 0, true)]
    {
        let (mut world, mut process) = followed(|world| {
            world.add_stable_keys();
            world.machine.skew_ms.set(skew_ms);
        });
        let time = Target::Time(world.machine.now());
        world.write_for(3000);
        assert!(!world.history(time, Some(1)).unwrap().precedes_clock_jump());
        world.cluster.fail(5000);
        world.sim.run(3000);
        world.restore_cluster(world.revision() - 5, BUMP, true);
        world.sim.run(delay_ms);
        set_clock(&world, &mut process, 0, restarts);
        world.write_for(8000);
        let history = world.history(time, Some(1)).unwrap();
        assert!(history.precedes_clock_jump(), "{skew_ms} {delay_ms} {restarts}");
    }
}

#[test]
fn time_of_a_clock_that_fell_behind_gets_a_warning_without_a_visible_correction() {
    // The error of the clock, and whether a restart corrects it.
    for (skew_ms, is_corrected) in [(-120_000, true), (-20_000, true), (-120_000, false)] {
        let (world, mut process) = followed(|_| {});
        world.cluster.poll_ms_max.set(400);
        world.load(1000..4000);
        set_clock(&world, &mut process, skew_ms, true);
        world.sim.run(4 * MINUTE_MS);
        let time = world.sim.now();
        let revision = world.revision();
        world.sim.run(4 * MINUTE_MS);
        if is_corrected {
            set_clock(&world, &mut process, 0, true);
            world.sim.run(MINUTE_MS);
        }
        let history = world.history(Target::Time(time), None).unwrap();
        assert!(history.point().revision > revision && history.follows_clock_jump());
    }
}

#[test]
fn warning_about_a_jump_ends_when_the_jump_expires() {
    let (world, mut process) = followed(|world| {
        world.options.snapshot_interval = Duration::from_secs(60);
        world.options.retention = Duration::from_secs(240);
    });
    world.cluster.poll_ms_max.set(400);
    world.load(500..1000);
    set_clock(&world, &mut process, -5000, false);
    for is_reported in [true, false] {
        world.sim.run(7 * MINUTE_MS);
        let time = Target::Time(Timestamp(world.sim.now().0 - 30_000));
        assert_eq!(world.history(time, None).unwrap().follows_clock_jump(), is_reported);
    }
}
