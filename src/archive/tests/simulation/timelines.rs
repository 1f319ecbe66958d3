//! Several timelines in one target: which is the default, and that none deletes another.

use std::time::Duration;

use crate::cluster::SimCluster;
use crate::database::Database;
use crate::identity::BUMP;
use crate::scenarios::{followed, with_short_retention};
use crate::world::World;

/// Runs for several retention periods, and checks that no object is deleted that exists now.
#[track_caller]
fn assert_nothing_expires(world: &World) {
    let names = world.names();
    world.sim.run(100_000);
    let kept = world.names();
    assert_eq!(names.iter().find(|name| !kept.contains(name)), None);
}

#[test]
fn trial_restore_deletes_nothing_of_a_cluster_that_is_not_followed() {
    for bump in [1000, BUMP] {
        let (mut world, process) = followed(|world| {
            world.add_stable_keys();
            world.options.snapshot_interval = Duration::from_secs(3);
        });
        world.sim.kill(process.task);
        with_short_retention(&mut world);
        let trial = world.cluster.database.borrow().restored(world.revision(), bump);
        world.follow_cluster(&SimCluster::new(&world.sim, trial));
        assert_nothing_expires(&world);
        world.assert_caught_up(Some(1));
    }
}

#[test]
fn timeline_that_reuses_the_number_of_the_followed_one_is_not_pruned() {
    let (mut world, _) = followed(with_short_retention);
    world.cluster.fail(1_000_000);
    world.sim.run(3000);
    world.store.objects.borrow_mut().clear();
    world.options.retention = Duration::from_secs(3600);
    let other = Database { cluster_id: 2, ..Database::default() };
    world.follow_cluster(&SimCluster::new(&world.sim, other));
    world.sim.run(3000);
    assert_nothing_expires(&world);
}
