//! Changes of users and roles, which have no event and no revision.

use std::time::Duration;

use norn_archive::ports::Host as _;
use norn_archive::{Error, History, Selection, Target};

use crate::identity::BUMP;
use crate::scenarios::followed;
use crate::world::{Restored, World, instantly};

fn change_users(world: &World) -> (u64, bool) {
    let mut database = world.cluster.database.borrow_mut();
    database.auth_revision += 1;
    database.auth_version()
}

fn old_users(world: &World, target: Target) -> (u64, bool) {
    let mut selection = Selection::new(target, None);
    selection.has_old_users = true;

    Restored::from(&instantly(History::load(&world.archive(), selection)).unwrap()).auth_version
}

#[test]
fn no_write_is_restorable_before_the_auth_change_that_precedes_it() {
    let (world, process) = followed(|_| {});
    world.load(20..200);

    for step in 0..100 {
        match step {
            10 => world.cluster.database.borrow_mut().is_auth_enabled = true,
            50 => drop(change_users(&world)),
            _ => {}
        }
        world.sim.run(100);

        let restored = world.restore(Target::Latest, None).unwrap();
        assert!(restored.matches(&world.cluster.database.borrow()), "step {step}");
    }

    assert_eq!(world.restore(Target::Latest, None).unwrap().auth_version, (1, true));
    assert_eq!(process.follower.status().snapshots, 1, "a change is saved without a snapshot");
}

#[test]
fn auth_change_of_an_idle_cluster_is_saved_within_seconds() {
    let (world, _) = followed(|_| {});

    let version = change_users(&world);
    world.sim.run(3000);

    assert_eq!(world.restore(Target::Latest, None).unwrap().auth_version, version);
}

#[test]
fn writes_wait_for_users_that_cannot_be_read() {
    let (world, process) = followed(|_| {});
    let revision = world.revision();
    world.cluster.refuses_snapshots.set(true);
    let version = change_users(&world);

    // The buffer fills up, which closes the watch.
    world.write_for(60_000);
    assert!(world.has_logged("the buffer is full"));
    assert_eq!(world.restore(Target::Latest, None).unwrap().revision, revision);
    assert!(world.sim.now().since(process.follower.status().confirmed) > Duration::from_secs(60));

    world.cluster.refuses_snapshots.set(false);
    world.sim.run(20_000);
    world.assert_caught_up(None);
    assert_eq!(world.restore(Target::Latest, None).unwrap().auth_version, version);
}

#[test]
fn write_just_before_the_loss_of_the_cluster_is_not_saved_without_its_users() {
    let (world, _) = followed(|_| {});
    let revision = world.revision();

    world.cluster.database.borrow_mut().is_auth_enabled = true;
    world.cluster.database.borrow_mut().put(&world.sim, "secret".to_owned());
    world.sim.run(100);
    world.cluster.fail(1_000_000);
    world.sim.run(5000);

    assert_eq!(world.restore(Target::Latest, None).unwrap().revision, revision);
}

#[test]
fn auth_change_during_an_outage_precedes_the_missed_writes() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    let version = change_users(&world);
    world.write_for(2000);

    world.follow();
    world.sim.run(5000);

    assert_eq!(old_users(&world, Target::Revision(world.revision())), version);
}

#[test]
fn going_back_keeps_the_newest_users_unless_old_ones_are_requested() {
    let (world, _) = followed(|_| {});
    let revision = Target::Revision(world.revision());
    let first = change_users(&world);
    world.sim.run(4000);
    let time = Target::Time(world.sim.now());
    world.sim.run(2000);
    let second = change_users(&world);
    world.write_for(3000);

    for target in [revision, time] {
        assert_eq!(world.restore(target, None).unwrap().auth_version, second);
    }
    assert_eq!([old_users(&world, revision), old_users(&world, time)], [(0, false), first]);
}

#[test]
fn going_back_over_a_recovery_keeps_the_users_of_the_new_timeline() {
    let (mut world, _) = followed(World::add_stable_keys);
    let revision = world.revision();
    world.restore_cluster(revision, BUMP, true);
    world.write_for(10_000);

    let version = change_users(&world);
    world.sim.run(3000);

    assert_eq!(world.restore(Target::Revision(revision), Some(1)).unwrap().auth_version, version);
}

#[test]
fn auth_change_in_a_gap_is_restored_from_the_next_snapshot_or_refused() {
    let (world, process) = followed(World::add_stable_keys);
    let before_gap = Target::Revision(world.revision());
    world.sim.kill(process.task);
    let version = change_users(&world);
    world.write_for(2000);
    world.compact(world.revision());

    world.cluster.refuses_snapshots.set(true);
    world.follow();
    world.sim.run(5000);
    assert!(matches!(world.restore(before_gap, None), Err(Error::NewestUsersLost(1))));
    assert_eq!(old_users(&world, before_gap), (0, false));

    world.cluster.refuses_snapshots.set(false);
    world.sim.run(20_000);
    assert_eq!(world.restore(before_gap, None).unwrap().auth_version, version);
}

#[test]
fn going_back_does_not_turn_authentication_off() {
    let (world, _) = followed(|_| {});
    world.cluster.database.borrow_mut().is_auth_enabled = true;
    world.write_for(3000);
    let protected = Target::Revision(world.revision());
    world.write_for(3000);

    world.cluster.database.borrow_mut().is_auth_enabled = false;
    let open = change_users(&world);
    world.write_for(3000);

    assert_eq!(world.restore(protected, None).unwrap().auth_version, (open.0, true));
    assert_eq!(world.restore(Target::Latest, None).unwrap().auth_version, open);
}
