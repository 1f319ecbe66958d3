//! Several timelines in one target: which is the default, and that none deletes another.

use std::ops::Range;
use std::time::Duration;

use norn_archive::ports::Cluster;
use norn_archive::{Error, KeyFilter, Target};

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
    for bump in [0, 1000, BUMP] {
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

/// Two clusters with one ID that one script has filled. Of `keys` keys, those in `own` have other
/// values. The first is backed up, and the second has replaced it.
fn twins(keys: usize, own: Range<usize>) -> World {
    let mut world = World::new(1);
    with_short_retention(&mut world);
    let install = |world: &World, owner: &'static str| {
        for index in 0..keys {
            let value = if own.contains(&index) { owner } else { "default" };
            let key = format!("config/{index:04}").into();
            let value = Some((value.into(), 0));
            world.cluster.database.borrow_mut().apply(&world.sim, key, value);
        }
    };
    let process = world.follow();
    world.sim.run(3000);
    install(&world, "production");
    world.sim.run(10_000);
    world.sim.kill(process.task);
    let twin = Database { cluster_id: 1, family: 1, ..Database::default() };
    world.former.push(world.cluster.database.replace(twin));
    install(&world, "staging");
    world
}

#[test]
fn twin_that_differs_in_one_of_many_keys_is_kept_apart_after_a_compaction() {
    let world = twins(1500, 1200..1201);
    world.cluster.database.borrow_mut().put(&world.sim, "later".to_owned());
    world.compact(world.revision());
    let history = world.history(Target::Latest, None).unwrap();
    assert!(!world.undo(history, KeyFilter::default().prefix(b"")));
    world.follow();
    assert_nothing_expires(&world);
    world.assert_caught_up(Some(2));
}

#[test]
fn restored_twin_is_not_the_default_without_a_warning() {
    for (bump, own_keys) in [0, 1000, 1_000_000, BUMP].into_iter().flat_map(|b| [(b, 1), (b, 40)]) {
        let mut world = twins(40 + own_keys, 40..80);
        world.restore_cluster(world.revision(), bump, true);
        world.follow();
        assert_nothing_expires(&world);
        match world.history(Target::Latest, None) {
            // Without a bump, the twin's last write may as well have followed a real restore.
            Ok(latest) => {
                assert_eq!((bump, own_keys, latest.unproven_predecessor()), (0, 1, Some(1)));
            }
            Err(error) => assert!(matches!(error, Error::AmbiguousTimeline(_)), "{error}"),
        }
    }
}

/// A backup whose second timeline is of a restore of the first. Nothing follows the cluster.
fn two_timelines(key: Option<char>) -> World {
    let (mut world, process) = followed(|world| {
        world.key = key;
        world.add_stable_keys();
    });
    world.restore_cluster(world.revision() - 5, BUMP, true);
    world.write_for(8000);
    world.sim.kill(process.task);
    world.assert_caught_up(None);
    world
}

/// As when `follow` starts before the target's volume is mounted.
#[test]
fn timeline_that_reuses_the_number_of_a_replaced_one_is_not_replaced() {
    let world = two_timelines(None);
    let mut volume = world.store.objects.take();
    volume.retain(|name, _| name.starts_with("timeline-2/"));
    let process = world.follow();
    world.write_for(1000);
    world.sim.kill(process.task);
    world.store.objects.borrow_mut().extend(volume);
    let latest = world.history(Target::Latest, None).err();
    assert!(matches!(latest, Some(Error::AmbiguousTimeline(_))), "{latest:?}");
}

/// The directory under the mount point has the beginning of the same timeline.
#[test]
fn follower_of_an_old_copy_finds_the_end_of_the_log() {
    let (mut world, process) = followed(|world| {
        world.add_stable_keys();
        with_short_retention(world);
    });
    let underneath = world.store.objects.borrow().clone();
    world.write_for(400_000);
    world.sim.kill(process.task);
    let volume = world.store.objects.replace(underneath);
    world.options.retention = Duration::from_secs(3600);
    world.follow();
    world.write_for(5000);
    world.store.objects.replace(volume);
    world.write_for(80_000);
    world.assert_caught_up(None);
}

#[test]
fn damaged_last_segment_does_not_bring_back_a_replaced_timeline() {
    let world = two_timelines(None);
    let last = world.names().into_iter().rfind(|name| name.contains("/log/")).unwrap();
    world.store.objects.borrow_mut().insert(last.clone(), "rot".into());
    let error = world.restore(Target::Latest, None).err().unwrap().to_string();
    assert!(error.contains(&format!("{last} is corrupt")), "{error}");
    let process = world.follow();
    world.write_for(8000);
    world.assert_caught_up(None);
    assert!(process.follower.status().is_restorable);
}

#[test]
fn timeline_without_anything_restorable_does_not_make_latest_ambiguous() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    world.store.objects.borrow_mut().values_mut().for_each(|object| *object = "rot".into());
    world.follow();
    world.write_for(5000);
    world.assert_caught_up(None);
}

#[test]
fn wrong_key_is_named_although_there_are_several_timelines() {
    let mut world = two_timelines(Some('7'));
    for key in [None, Some('8')] {
        world.key = key;
        let error = world.restore(Target::Latest, None).err().unwrap().to_string();
        assert!(error.contains("--encryption-key-file"), "{error}");
    }
}

#[test]
fn abandoned_trial_does_not_keep_the_original_from_continuing_after_a_gap() {
    let (world, process) = followed(World::add_stable_keys);
    let trial = world.cluster.database.borrow().restored(world.revision(), BUMP);
    let trial = world.follow_cluster(&SimCluster::new(&world.sim, trial));
    world.write_for(5000);
    [trial, process].iter().for_each(|process| world.sim.kill(process.task));
    world.write_for(1000);
    world.compact(world.revision());
    world.follow();
    world.sim.run(5000);
    world.assert_caught_up(Some(1));
}

#[test]
fn failover_to_a_trial_restore_deletes_nothing_of_the_original() {
    let (mut world, _) = followed(|world| {
        world.add_stable_keys();
        with_short_retention(world);
    });
    // A follower cannot tell this from an endpoint at which a trial runs.
    world.restore_cluster(world.revision(), BUMP, true);
    world.write_for(60_000);
    world.assert_caught_up(Some(2));
    assert!(world.restore(Target::Latest, Some(1)).unwrap().matches(&world.former[0]));
}

#[test]
fn endpoints_of_two_clusters_are_unhealthy_and_change_nothing_until_they_agree() {
    for has_new_id in [false, true] {
        let (mut world, process) = followed(|world| {
            world.add_stable_keys();
            with_short_retention(world);
        });
        let original = world.cluster.database.borrow().clone();
        world.restore_cluster(world.revision(), BUMP * i64::from(!has_new_id), has_new_id);
        let trial = world.cluster.database.replace(original.clone());
        let [a, b] = [&original, &trial].map(|data| SimCluster::new(&world.sim, data.clone()));
        let named = |name: &str, at: &SimCluster| -> (String, Box<dyn Cluster>) {
            (name.to_owned(), Box::new(at.clone()))
        };
        world.cluster.endpoints.get_or_init(|| vec![named("a", &a), named("b", &b)]);
        world.sim.run(6000);
        assert_nothing_expires(&world);

        // The client fails over to the trial.
        a.fail(1_000_000);
        world.cluster.database.replace(trial.clone());
        world.cluster.fail(0);
        assert_nothing_expires(&world);
        let status = process.follower.status();
        assert!(!status.is_restorable && status.problem.unwrap().contains("different clusters"));
        assert!(world.restore(Target::Latest, None).unwrap().matches(&original));
        assert!(world.ranges().iter().all(|range| range.timeline == 1));

        a.database.replace(trial);
        a.fail(0);
        world.sim.run(15_000);
        world.assert_caught_up(Some(2));
        assert!(process.follower.status().is_restorable);
    }
}

#[test]
fn return_to_the_old_data_after_a_restore_is_explained_and_curable() {
    let (mut world, process) = followed(World::add_stable_keys);
    world.restore_cluster(world.revision() - 5, BUMP, true);
    world.write_for(8000);
    world.cluster.database.replace(world.former[0].clone());
    world.cluster.fail(500);
    world.write_for(8000);
    let error = world.restore(Target::Latest, None).err().unwrap().to_string();
    assert!(error.contains("timeline-N of the others out of the target"), "{error}");
    world.store.objects.borrow_mut().retain(|name, _| !name.starts_with("timeline-2/"));
    world.sim.run(61_000);
    world.assert_caught_up(None);
    assert!(process.follower.status().is_restorable);
}
