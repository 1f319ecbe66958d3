//! Damages each object of a backup in each way.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use norn_archive::format::{self, Name};
use norn_archive::{Error, History, Selection, Target};

use crate::scenarios::{followed, with_short_retention};
use crate::world::{Restored, World};

/// A backup with two snapshots. All seeds give similar names.
fn backup(seed: u64) -> World {
    let mut world = World::new(seed);
    world.key = None;
    world.options.chunk_bytes = 6000;
    world.options.snapshot_interval = Duration::from_secs(6);
    world.follow();
    world.sim.run(1000);
    world.write_for(7000);
    world.sim.shut_down();
    assert_eq!(world.ranges()[0].snapshots, 2);
    world
}

/// An intact object of the same kind from another backup, sealed under `name`.
fn foreign(other: &World, name: &str) -> Bytes {
    let kind = |name: &str| std::mem::discriminant(&Name::parse(name).unwrap());
    let source = other.names().into_iter().rfind(|other| kind(other) == kind(name)).unwrap();
    let object = &other.store.objects.borrow()[&source];
    let payload = format::open(Name::parse(&source).unwrap(), object, None).unwrap();
    format::seal(Name::parse(name).unwrap(), &payload, None, [0; format::NONCE_BYTES])
}

#[test]
fn each_damaged_object_is_named_with_what_remains() {
    let world = backup(1);
    let other = backup(2);
    let whole = world.ranges()[0];
    let intact = world.store.objects.borrow().clone();
    let last_segment = intact.keys().rfind(|name| name.contains("/log/")).unwrap();
    let mut refusals = 0;
    for (name, object) in &intact {
        let mut flipped = object.to_vec();
        flipped[object.len() / 2] ^= 4;
        let neighbour = intact.iter().find(|(other, _)| *other != name).unwrap().1;
        for (replacement, problem) in [
            (Some(flipped.into()), "is corrupt"),
            (Some(object.slice(..object.len() / 2)), "is corrupt"),
            (Some(neighbour.clone()), "is foreign"),
            (Some(foreign(&other, name)), "is foreign"),
            (None, "is missing"),
        ] {
            // Nothing refers to the last segment, so the log merely ends earlier without it.
            if replacement.is_none() && name == last_segment {
                continue;
            }
            let mut objects = intact.clone();
            objects.remove(name);
            objects.extend(replacement.map(|object| (name.clone(), object)));
            world.store.objects.replace(objects);

            let catalog = world.verify().catalog;
            let expected = format!("{name} {problem}");
            let problems = catalog.problems().into_iter().map(|problem| problem.to_string());
            let missing =
                catalog.missing_manifests().into_iter().map(|n| format!("{n} is missing"));
            let named: Vec<String> = problems.chain(missing).collect();
            assert!(named.len() == 1 && named[0].starts_with(&expected), "{expected}: {named:?}");
            assert!(!catalog.ranges().is_empty(), "{expected}");
            catalog.ranges().into_iter().for_each(|range| world.check_range(range));

            for revision in (whole.first.revision..=whole.last.revision).step_by(9) {
                match world.restore(Target::Revision(revision), None) {
                    Ok(restored) => assert!(restored.matches(&world.cluster.database.borrow())),
                    Err(error) => {
                        let error = error.to_string();
                        assert!(error.contains(&expected), "{expected}: {error}");
                        assert!(error.contains("Restorable:\n  timeline 1: from"), "{error}");
                        refusals += 1;
                    }
                }
            }
            let latest = world.restore(Target::Latest, None).map(|restored| restored.revision);
            assert!(
                latest.ok().is_none_or(|revision| revision == whole.last.revision),
                "{expected}"
            );
        }
    }
    assert!(refusals > 50, "{refusals}");
}

#[test]
fn verify_detects_a_history_that_differs_from_the_clusters() {
    let mut world = World::new(1);
    world.options.hash_interval = Duration::from_secs(2);
    world.follow();
    world.write_for(5000);
    let found = world.verify();
    assert!(found.is_ok() && found.matching_hashes > 1, "{found:?}");
    // The member's record changes after the watch has delivered it.
    let mut database = world.cluster.database.borrow_mut();
    let record =
        &mut database.kept.0.values_mut().rfind(|(is_tombstone, _)| !is_tombstone).unwrap().1;
    *record = [record, &b"\x2a\x01x"[..]].concat().into();
    drop(database);
    world.write_for(5000);
    let found = world.verify();
    assert!(
        !found.is_ok() && !found.wrong_hashes.is_empty() && found.catalog.problems().is_empty()
    );
}

/// Loads the latest revision through the store's faults.
fn load_latest(world: &World) -> Result<History, Error> {
    let archive = world.slow_archive();
    let selection = Selection::new(Target::Latest, None);
    world.block_on(async move { History::load(&archive, selection).await })
}

/// MinIO reports corruption as a transient error, and ZFS as a permanent one.
#[test]
fn no_unreadable_object_stops_a_restore_or_the_follower() {
    for kind in [ErrorKind::Interrupted, ErrorKind::Other] {
        for name in backup(1).names() {
            let world = backup(1);
            world.store.unreadable.borrow_mut().insert(name.clone(), kind);
            match load_latest(&world) {
                Ok(history) => assert_eq!(history.point().revision, world.revision(), "{name}"),
                Err(error) => {
                    let is_named = error.to_string().contains(&format!("{name} is unreadable"));
                    assert!(is_named && name.contains("/log/"), "{name}: {error}");
                }
            }
            let process = world.follow();
            world.write_for(1000);
            world.sim.run(30_000);
            assert!(process.follower.status().is_restorable, "{name}");
            let restored = Restored::from(&load_latest(&world).unwrap());
            assert_eq!(restored.revision, world.revision(), "{name}");
            assert!(restored.matches(&world.cluster.database.borrow()), "{name}");
        }
    }
}

#[test]
fn last_segment_that_is_neither_readable_nor_listed_does_not_block_its_name() {
    let world = backup(1);
    let last = world.names().into_iter().rfind(|name| name.contains("/log/")).unwrap();
    world.store.unlisted.borrow_mut().insert(last.clone());
    world.store.unreadable.borrow_mut().insert(last, ErrorKind::Interrupted);
    let process = world.follow();
    world.write_for(30_000);
    assert!(process.follower.status().is_restorable);
    assert_eq!(load_latest(&world).unwrap().point().revision, world.revision());
}

/// As when the service with the bucket's key is down, or the permission to read is revoked.
#[test]
fn store_that_lists_but_fails_all_reads_has_no_unreadable_objects() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    let all = world.names().into_iter().map(|name| (name, ErrorKind::Other));
    world.store.unreadable.replace(all.collect());
    assert!(matches!(load_latest(&world), Err(Error::Store { .. })));
    let process = world.follow();
    world.write_for(20_000);
    world.store.unreadable.take();
    world.write_for(5000);
    let status = process.follower.status();
    assert_eq!((status.timeline, status.snapshots), (1, 0));
    world.assert_caught_up(None);
}

#[test]
fn restore_outlasts_the_throttling_of_one_object() {
    let (world, _) = followed(|_| {});
    let chunk = world.names().into_iter().find(|name| name.ends_with("/000000")).unwrap();
    world.sim.shut_down();
    world.store.unreadable.borrow_mut().insert(chunk, ErrorKind::Interrupted);
    let sim = world.sim.clone();
    let store = world.store.clone();
    world.sim.spawn(async move {
        sim.delay(50_000..50_001).await;
        store.unreadable.take();
    });
    assert_eq!(load_latest(&world).unwrap().point().revision, world.revision());
}

#[test]
fn retention_passes_objects_that_can_be_neither_read_nor_deleted() {
    let (world, process) = followed(with_short_retention);
    let old = world.names();
    let first = |part| old.iter().find(|name| name.contains(part)).unwrap().clone();
    let stuck = [first("/log/"), first("/manifest")];
    world.store.unreadable.replace(stuck.clone().map(|name| (name, ErrorKind::Other)).into());
    world.write_for(60_000);
    assert_eq!(
        world.names().into_iter().filter(|name| old.contains(name)).collect::<Vec<_>>(),
        stuck
    );
    assert!(process.follower.status().is_restorable);
}
