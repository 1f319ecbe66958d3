//! Damages each object of a backup in each way.

use std::time::Duration;

use bytes::Bytes;
use norn_archive::Target;
use norn_archive::format::{self, Name};

use crate::world::World;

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
    let (world, other) = (backup(1), backup(2));
    let (whole, intact) = (world.ranges()[0], world.store.objects.borrow().clone());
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

            let (catalog, expected) = (world.verify().catalog, format!("{name} {problem}"));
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
