//! Clusters that have the same IDs: twins, and repeated restores.

use std::time::Duration;

use norn_archive::ports::Host as _;
use norn_archive::{Error, KeyFilter, Target};

use crate::cluster::SimCluster;
use crate::database::Database;
use crate::scenarios::{followed, with_short_retention};
use crate::world::World;

pub(crate) const BUMP: i64 = 1_000_000_000;

#[test]
fn twin_cluster_gets_no_undo_and_displaces_nothing() {
    for is_compacted in [false, true] {
        let (mut world, process) = followed(with_short_retention);
        world.sim.kill(process.task);
        let names = world.names();
        let revision = world.revision();
        world.replace_with_twin(0, false);
        world.add_stable_keys();
        (0..4 * revision).for_each(|_| world.cluster.database.borrow_mut().write(&world.sim));
        world.compact(if is_compacted { world.revision() } else { 0 });
        let history = world.history(Target::Latest, None).unwrap();
        assert!(!world.undo(history, KeyFilter::default().prefix(b"")));
        world.follow();
        world.write_for(100_000);
        world.assert_caught_up(Some(2));
        assert!(names.iter().all(|name| world.names().contains(name)));
        assert!(world.restore(Target::Latest, Some(1)).unwrap().matches(&world.former[0]));
        assert!(matches!(world.restore(Target::Latest, None), Err(Error::AmbiguousTimeline(_))));
    }
}

#[test]
fn gap_without_unchanged_keys_begins_a_timeline_and_keeps_the_old_one() {
    let mut world = World::new(1);
    with_short_retention(&mut world);
    let put = |world: &World| world.cluster.database.borrow_mut().put(&world.sim, "hot".into());
    put(&world);
    let process = world.follow();
    world.sim.run(3000);
    world.sim.kill(process.task);
    (0..3).for_each(|_| put(&world));
    world.compact(world.revision());
    let process = world.follow();
    world.sim.run(100_000);
    assert!(process.follower.status().is_restorable && process.follower.status().gaps == 1);
    let latest = world.history(Target::Latest, None).unwrap();
    assert_eq!((latest.timeline(), latest.unproven_predecessor()), (2, Some(1)));
    assert_eq!(world.restore(Target::Revision(2), None).unwrap().revision, 2);
}

#[test]
fn second_restore_with_the_same_revision_is_not_mixed_in() {
    let (mut world, _) = followed(World::add_stable_keys);
    let original = world.cluster.database.borrow().clone();
    let last = world.revision();
    for (timeline, back) in [(2, 2), (3, 12)] {
        world
            .former
            .push(world.cluster.database.replace(original.restored(last - back, BUMP + back)));
        world.cluster.fail(500);
        world.sim.run(10_000);
        assert_eq!(world.history(Target::Latest, None).unwrap().timeline(), timeline);
    }
    world.write_for(3000);
    world.assert_caught_up(None);
    assert!(world.verify().is_ok());
}

/// Writes twice and compacts, so that the hash after a restore can no longer be compared.
fn outdate_hash(world: &World) {
    for value in ["1", "2"] {
        let value = Some((value.into(), 0));
        world.cluster.database.borrow_mut().apply(&world.sim, "new".into(), value);
    }
    world.compact(world.revision() - 1);
}

#[test]
fn outage_soon_after_a_bumped_restore_leaves_no_gap() {
    for is_restarted in [false, true] {
        let (mut world, mut process) = followed(World::add_stable_keys);
        world.restore_cluster(world.revision() - 5, BUMP, true);
        world.sim.run(8000);
        let first = world.revision();
        outdate_hash(&world);
        world.sim.run(2000);
        world.cluster.fail(1000);
        if is_restarted {
            world.sim.kill(process.task);
            process = world.follow();
        }
        world.write_for(5000);
        let range = *world.ranges().last().unwrap();
        assert_eq!((range.first.revision, range.last.revision), (first, world.revision()));
        assert_eq!((range.timeline, process.follower.status().gaps), (2, 0));
        world.check_range(range);
    }
}

#[test]
fn second_restore_that_only_lacks_a_key_is_not_mixed_in() {
    let (world, _) = followed(World::add_stable_keys);
    world.cluster.database.borrow_mut().put(&world.sim, "last".into());
    world.sim.run(2000);
    let original = world.cluster.database.borrow().clone();
    let last = world.revision();
    world.cluster.database.replace(original.restored(last, BUMP));
    world.cluster.fail(500);
    world.sim.run(8000);
    outdate_hash(&world);
    world.sim.run(2000);
    world.cluster.database.replace(original.restored(last - 1, BUMP + 1));
    outdate_hash(&world);
    world.cluster.fail(500);
    world.write_for(8000);
    world.assert_caught_up(None);
}

#[test]
fn restored_cluster_is_the_default_and_its_origin_is_kept() {
    let (mut world, _) = followed(|world| {
        world.add_stable_keys();
        world.options.retention = Duration::from_secs(30);
        world.options.snapshot_interval = Duration::from_secs(10);
    });
    let before = world.sim.now();
    let revision = world.revision();
    world.write_for(2000);
    world.restore_cluster(revision, BUMP, true);
    world.write_for(15_000);
    let after = world.sim.now();
    world.write_for(25_000);
    world.assert_caught_up(None);
    for (time, timeline) in [(before, 1), (after, 2)] {
        let history = world.history(Target::Time(time), None).unwrap();
        assert_eq!((history.timeline(), history.unproven_predecessor()), (timeline, None));
        world.assert_state_at(&history, time);
    }
    world.write_for(60_000);
    world.assert_state_at(&world.history(Target::Time(before), None).unwrap(), before);
    world.assert_caught_up(None);
}

#[test]
fn trial_restore_does_not_replace_an_idle_cluster() {
    let (world, real) = followed(|world| {
        world.add_stable_keys();
        with_short_retention(world);
        world.options.check_interval = Duration::from_secs(3);
    });
    let trial = world.cluster.database.borrow().restored(world.revision() - 5, BUMP);
    world.follow_cluster(&SimCluster::new(&world.sim, trial));
    world.sim.run(100_000);
    world.assert_caught_up(Some(1));
    assert!(!world.has_logged("objects were lost"));
    assert!(matches!(world.restore(Target::Latest, None), Err(Error::AmbiguousTimeline(_))));
    assert!(!real.follower.status().is_restorable);
}

#[test]
fn undo_recognises_its_cluster_with_and_without_the_end_of_the_log() {
    for is_compacted in [false, true] {
        let (world, process) = followed(World::add_stable_keys);
        let history = world.history(Target::Revision(world.revision() - 10), None).unwrap();
        world.sim.kill(process.task);
        world.write_for(3000);
        world.compact(if is_compacted { world.revision() } else { 0 });
        let filter = KeyFilter::default().prefix(b"key/0").prefix(b"key/2").key(b"key/11");
        assert!(world.undo(history, filter));
    }
}

#[test]
fn twin_that_differs_only_in_an_old_write_is_kept_apart() {
    [true, false].into_iter().for_each(replace_with_similar_twin);
}

fn replace_with_similar_twin(is_restarted: bool) {
    let mut world = World::new(1);
    let fill = |world: &World, owner: &'static str| {
        let mut database = world.cluster.database.borrow_mut();
        database.apply(&world.sim, "owner".into(), Some((owner.into(), 0)));
        (0..20).for_each(|_| database.apply(&world.sim, "beat".into(), Some(("1".into(), 0))));
    };
    let process = world.follow();
    world.sim.run(3000);
    fill(&world, "production");
    world.sim.run(3000);
    if is_restarted {
        world.sim.kill(process.task);
    }
    let twin = Database { cluster_id: 1, family: 1, ..Database::default() };
    world.former.push(world.cluster.database.replace(twin));
    fill(&world, "staging");
    let history = world.history(Target::Latest, None).unwrap();
    assert!(!world.undo(history, KeyFilter::default().prefix(b"")));
    if is_restarted {
        world.follow();
    } else {
        world.cluster.fail(500);
    }
    world.sim.run(10_000);
    world.assert_caught_up(Some(2));
}

#[test]
fn instances_that_reach_a_restored_cluster_one_by_one_share_a_timeline() {
    for delay_ms in (0..3000).step_by(150) {
        let (mut world, process) = followed(World::add_stable_keys);
        world.sim.kill(process.task);
        world.restore_cluster(world.revision() - 5, BUMP, true);
        world.sim.run(3000);
        for _ in 0..3 {
            world.follow();
            world.sim.run(delay_ms);
        }
        world.write_for(10_000);
        world.assert_caught_up(None);
    }
}

#[test]
fn twin_does_not_pass_for_the_restore_that_it_replaced() {
    let (mut world, _) = followed(|world| {
        world.add_stable_keys();
        with_short_retention(world);
    });
    world.cluster.refuses_snapshots.set(true);
    world.restore_cluster(world.revision() - 5, 0, false);
    world.sim.run(8000);
    assert!(world.has_logged("beginning a new one"));
    world.replace_with_twin(500, true);
    world.cluster.refuses_snapshots.set(false);
    world.write_for(60_000);
    assert!(world.restore(Target::Latest, Some(1)).unwrap().matches(&world.former[0]));
    assert_eq!(world.history(Target::Latest, None).unwrap().unproven_predecessor(), Some(1));
}

#[test]
fn cluster_whose_pages_are_too_large_is_recognised_after_a_gap() {
    let (world, process) = followed(World::add_stable_keys);
    world.sim.kill(process.task);
    world.write_for(1000);
    world.compact(world.revision());
    world.cluster.response_keys_max.set(3);
    world.follow();
    world.sim.run(10_000);
    world.assert_caught_up(Some(1));
}
