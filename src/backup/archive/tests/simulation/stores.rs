//! Stores that are slow, full or without conditional writes, their health, and their cost.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_archive::{History, Selection, Target};

use crate::identity::BUMP;
use crate::scenarios::followed;
use crate::store::{Conditions, SimStore};
use crate::world::{Process, Restored, World, instantly};

#[test]
fn hung_store_is_unhealthy_although_the_cluster_is_idle() {
    let (world, process) = followed(|_| {});
    world.sim.run(5000);
    assert!(process.follower.status().is_restorable);
    world.store.hung_until.set(world.sim.now_ms() + 600_000);
    world.sim.run(125_000);
    let status = process.follower.status();
    assert!(!status.is_restorable && status.problem.unwrap().contains("has not responded"));
    world.sim.run(480_000);
    assert!(process.follower.status().is_restorable);
}

/// Merging deletes most of the listed segments before such a listing ends.
#[test]
fn listing_of_ten_minutes_delays_no_takeover_and_fails_no_reader() {
    let (world, first) = followed(|_| {});
    let processes = [first, world.follow()];
    world.write_for(5000);
    world.store.page_delay_ms.set(300_000);
    let load = world.load(2000..4000);
    world.sim.run(1_500_000);

    let revision = world.revision();
    let archive = world.slow_archive();
    let (history, health, verification) = world.block_on(async move {
        let history = History::load(&archive, Selection::new(Target::Latest, None)).await;
        (history.unwrap(), archive.check(None).await.unwrap(), archive.verify().await.unwrap())
    });
    let restored = Restored::from(&history);
    assert!(restored.revision >= revision && restored.matches(&world.cluster.database.borrow()));
    assert_eq!((health.problems, verification.catalog.problems()), (Vec::new(), Vec::new()));
    assert!(processes.iter().all(|process| process.follower.status().is_restorable));

    let writer = processes.iter().find(|process| !process.follower.status().is_standby).unwrap();
    assert!(writer.follower.status().packs > 0);
    world.sim.kill(load);
    world.sim.kill(writer.task);
    world.write_for(7000);
    world.assert_caught_up(None);
}

#[test]
fn store_without_conditions_is_reported_and_survives_an_overlap() {
    for conditions in [Conditions::Honoured, Conditions::Ignored, Conditions::Rejected] {
        let (mut world, old) = followed(|world| {
            world.store.conditions.set(conditions);
            world.options.interval = Duration::from_secs(2);
        });
        assert_eq!(world.has_logged("conditional writes"), conditions != Conditions::Honoured);
        world.options.interval = Duration::from_secs(1);
        world.follow();
        world.write_for(4000);
        old.follower.stop();
        world.write_for(10_000);
        world.assert_caught_up(None);
    }
}

#[test]
fn full_store_is_freed_by_retention() {
    let (mut world, process) = followed(|world| {
        world.add_stable_keys();
        world.options.snapshot_interval = Duration::from_secs(2);
    });
    world.store.capacity.set(Some(world.store.used_bytes()));
    world.write_for(3000);
    world.sim.kill(process.task);
    world.compact(world.revision());
    world.options.retention = Duration::from_secs(2);
    world.options.snapshot_interval = Duration::from_secs(1000);
    let process = world.follow();
    world.sim.run(25_000);
    assert!(process.follower.status().deleted_objects > 0);
    world.assert_caught_up(None);
}

#[test]
fn standby_reports_that_the_writer_has_no_snapshot() {
    let (world, first) = followed(World::add_stable_keys);
    let processes = [first, world.follow()];
    world.write_for(5000);
    let statuses = || processes.iter().map(|process| process.follower.status());
    assert!(statuses().all(|status| status.is_restorable) && statuses().any(|s| s.is_standby));
    world.cluster.refuses_snapshots.set(true);
    world.cluster.fail(5000);
    (0..10).for_each(|_| world.cluster.database.borrow_mut().write(&world.sim));
    world.compact(world.revision());
    world.write_for(20_000);
    assert!(instantly(world.archive().check(None)).is_err());
    assert!(statuses().all(|status| !status.is_restorable && status.snapshot.is_none()));
    world.cluster.refuses_snapshots.set(false);
    world.write_for(70_000);
    assert!(statuses().all(|status| status.is_restorable));
}

#[test]
fn verify_fails_without_a_hash() {
    let (world, _) = followed(|world| world.cluster.refuses_hashes.set(true));
    world.assert_caught_up(None);
    assert!(!world.verify().is_ok());
}

#[test]
fn restore_outlasts_an_outage_and_the_merging_of_its_segments() {
    let (world, _) = followed(|world| world.options.check_interval = Duration::from_secs(20));
    world.write_for(25_000);
    let archive = world.slow_archive();
    let revision = world.revision();
    let sim = world.sim.clone();
    world.load(200..400);
    let store = world.store.clone();
    let first = "timeline-1/log/00000000/000000000005";
    // The listing has single segments, which are gone when the download of the snapshot ends.
    store.withheld.replace(world.names().into_iter().find(|name| name.ends_with("/000000")));
    sim.clone().spawn(async move {
        while store.objects.borrow().contains_key(first) {
            sim.delay(100..101).await;
        }
        store.withheld.take();
        store.down_until.set(sim.now_ms() + 30_000);
    });
    let listings = world.store.listings.get();
    let selection = Selection::new(Target::Revision(revision), None);
    let history = world.block_on(async move { History::load(&archive, selection).await });
    assert!(Restored::from(&history.unwrap()).matches(&world.cluster.database.borrow()));
    assert!(listings < world.store.listings.get() && !world.names().contains(&first.to_owned()));
}

#[test]
fn writer_that_slept_does_not_reuse_merged_numbers() {
    let (world, sleeper) = followed(|world| world.options.check_interval = Duration::from_secs(4));
    world.sim.pause(sleeper.task, 100_000);
    let active = world.follow();
    world.write_for(95_000);
    world.sim.kill(active.task);
    world.write_for(10_000);
    assert!(world.has_logged("the last segment of the log was deleted"));
    world.assert_caught_up(None);
    assert!(world.verify().is_ok());
}

#[test]
fn damaged_pack_is_named_and_the_end_becomes_restorable_again() {
    let (world, process) = followed(|world| world.options.check_interval = Duration::from_secs(4));
    world.write_for(80_000);
    let pack = world.names().into_iter().find(|name| name.contains("/packs/")).unwrap();
    world.store.objects.borrow_mut().insert(pack.clone(), "rot".into());
    let error = instantly(world.archive().check(None)).unwrap_err().to_string();
    assert!(error.contains(&format!("{pack} is corrupt")), "{error}");
    world.sim.run(300_000);
    assert!(process.follower.status().is_restorable);
    world.assert_caught_up(None);
    assert_eq!(world.verify().catalog.problems().len(), 1);
}

/// `NORN_BACKUP_HOURS=168` measures a week.
#[test]
fn one_write_a_second_needs_few_objects_and_requests() {
    let hours = std::env::var_os("NORN_BACKUP_HOURS");
    let hours: u64 = hours.map_or(1, |text| text.to_str().unwrap().parse().unwrap());
    let mut world = World::new(1);
    world.options = Default::default();
    world.cluster.poll_ms_max.set(400);
    let sim = world.sim.clone();
    let cluster = world.cluster.clone();
    world.sim.spawn(async move {
        loop {
            sim.delay(1000..1001).await;
            cluster.database.borrow_mut().put(&sim, format!("key/{}", sim.draw(0..100)));
        }
    });
    let writer = world.follow();
    // This ends shortly before a daily snapshot, when the replay is longest.
    for _ in 1..hours * 12 {
        world.sim.run(300_000);
        world.compact(world.revision() - 300);
    }
    let processes = [writer, world.follow()];
    world.sim.run(100_000);
    let (standby, active): (Vec<_>, Vec<_>) =
        processes.iter().partition(|process| process.follower.status().is_standby);
    world.sim.kill(active[0].task);
    world.sim.run(1500);
    let before = world.store.requests.get();
    let segments = standby[0].follower.status().segments;
    while standby[0].follower.status().segments == segments {
        world.sim.run(10);
    }
    let takeover = world.store.requests.get() - before;
    world.sim.kill(standby[0].task);

    let archive = world.slow_archive();
    let before = world.store.requests.get();
    let selection = Selection::new(Target::Latest, None);
    let history = world.block_on(async move { History::load(&archive, selection).await }).unwrap();
    let objects = world.names().len() as u64;
    let restore = world.store.requests.get() - before;
    world.sim.log.take();
    let before = world.store.requests.get();
    world.follow();
    while !world.has_logged("following") {
        world.sim.run(10);
    }
    let start = world.store.requests.get() - before;
    println!(
        "{hours} h: {objects} objects; a restore took {restore} requests, a takeover {takeover}, \
         a start {start}"
    );
    assert!(objects < 250 + 10 * hours && restore < 250 && takeover < 10 && start < 250);
    assert!(Restored::from(&history).matches(&world.cluster.database.borrow()));
}

#[test]
fn damage_that_no_snapshot_repairs_does_not_cause_many() {
    let (world, process) = followed(|_| {});
    let stray = "timeline-1/log/00000000/000000009999".to_owned();
    world.store.objects.borrow_mut().insert(stray, "rot".into());
    world.sim.run(600_000);
    let status = process.follower.status();
    assert!(!status.is_restorable && (2..=5).contains(&status.snapshots), "{status:?}");
}

#[test]
fn chunk_that_is_damaged_after_its_first_check_is_found() {
    let (world, process) = followed(|world| {
        world.add_stable_keys();
        world.options.chunk_bytes = 3000;
    });
    let mut chunks = world.names();
    chunks.retain(|name| name.contains("/snapshots/") && !name.ends_with("manifest"));
    assert!(chunks.len() > 1 && process.follower.status().is_restorable);
    world.cluster.refuses_snapshots.set(true);
    let last = chunks.last().unwrap();
    let intact = world.store.objects.borrow_mut().insert(last.clone(), "rot".into()).unwrap();
    world.sim.run(61_000 * chunks.len() as u64);
    let status = process.follower.status();
    assert!(!status.is_restorable && status.problem.unwrap().contains(last));

    // The operator puts the object back from a copy of the target.
    world.store.objects.borrow_mut().insert(last.clone(), intact);
    world.sim.run(3_700_000);
    assert!(process.follower.status().is_restorable);
}

#[test]
fn log_that_ends_with_a_pack_is_continued() {
    for conditions in [Conditions::Ignored, Conditions::Honoured] {
        let (world, _) = followed(|world| {
            world.store.conditions.set(conditions);
            world.options.check_interval = Duration::from_secs(4);
        });
        world.write_for(45_000);
        world.store.objects.borrow_mut().retain(|name, _| !name.contains("/log/"));
        assert!(world.names().iter().any(|name| name.contains("/packs/")));
        world.write_for(20_000);
        world.assert_caught_up(None);
        let restarts = world.sim.log.borrow().iter().filter(|l| l.contains("or replaced")).count();
        assert!(restarts <= 1, "{restarts}");
    }
}

/// A follower has begun its own first timeline in an empty target. Returns the objects that were
/// there before, and a revision in them.
fn begun_again(old_ms: u64, new_ms: u64) -> (World, Process, BTreeMap<String, Bytes>, i64) {
    let (mut world, process) = followed(|world| {
        world.add_stable_keys();
        world.options.check_interval = Duration::from_secs(4);
    });
    world.write_for(old_ms);
    world.sim.kill(process.task);
    let old = world.store.objects.take();
    let revision = world.revision();
    world.options.snapshot_interval = Duration::from_secs(3);
    let process = world.follow();
    world.write_for(new_ms);
    (world, process, old, revision)
}

#[test]
fn follower_leaves_a_log_that_appears_in_place_of_its_own() {
    // The numbers of the new log are merged away in the old one, are in use, or are beyond its end.
    for (old_ms, new_ms) in [(80_000, 3000), (15_000, 3000), (0, 20_000)] {
        for is_mounted in [true, false] {
            let (world, process, old, revision) = begun_again(old_ms, new_ms);
            let load = world.load(20..200);
            world.sim.run(2000);
            world.store.objects.borrow_mut().retain(|_, _| !is_mounted);
            world.store.objects.borrow_mut().extend(old);
            world.sim.run(15_000);
            world.sim.kill(load);
            world.sim.run(8000);
            world.assert_caught_up(None);
            assert!(process.follower.status().is_restorable);
            let restored = world.restore(Target::Revision(revision), Some(1)).unwrap();
            assert!(restored.matches(&world.cluster.database.borrow()));
        }
    }
}

#[test]
fn follower_is_unhealthy_while_the_stored_log_is_not_its_own() {
    let (world, process, old, _) = begun_again(15_000, 3000);
    world.cluster.fail(1_000_000);
    world.sim.run(3000);
    world.store.objects.replace(old);
    world.sim.run(6000);
    let status = process.follower.status();
    assert!(!status.is_restorable && status.problem.unwrap().contains("is foreign"));
}

#[test]
fn stray_segments_do_not_bring_back_a_replaced_timeline() {
    let (mut world, process) = followed(World::add_stable_keys);
    world.restore_cluster(world.revision() - 5, BUMP, true);
    world.write_for(8000);
    world.sim.kill(process.task);
    let old = world.store.objects.take();
    world.follow();
    world.write_for(20_000);
    world.store.objects.replace(old);
    world.write_for(70_000);
    world.assert_caught_up(None);
}

#[test]
fn snapshot_on_a_slow_link_survives_a_second_instance() {
    let (mut world, process) = followed(|world| {
        let value =
            |n: u8| Some(((0..3000).map(|_| world.sim.draw(0..256) as u8 ^ n).collect(), 0));
        for n in 0..40 {
            world.cluster.database.borrow_mut().apply(&world.sim, vec![b'k', n].into(), value(n));
        }
    });
    world.sim.kill(process.task);
    // A chunk takes 15 s.
    world.options.chunk_bytes = 15_000;
    world.options.starts_with_snapshot = true;
    world.options.check_interval = Duration::from_secs(100_000);
    let on_own_link = |world: &mut World| {
        let mut store = SimStore::new(&world.sim);
        store.objects = world.store.objects.clone();
        world.store = store.into();
        // The first check comes before the link is slow, so that only the uploads use that.
        world.cluster.refuses_snapshots.set(true);
        let process = world.follow();
        while !process.follower.status().is_restorable {
            world.sim.run(10);
        }
        world.cluster.refuses_snapshots.set(false);
        world.store.bytes_per_ms.set(Some(1));
        let chunks = || world.names().iter().filter(|name| name.contains("/snapshots/")).count();
        let before = chunks();
        while chunks() == before {
            world.sim.run(100);
        }
        process
    };
    let processes = [on_own_link(&mut world), on_own_link(&mut world)];
    world.sim.run(400_000);
    assert_eq!(processes[0].follower.status().snapshots, 1);
    assert!(!world.has_logged("is missing"), "a chunk was deleted");
}

#[test]
fn interrupted_snapshot_makes_room_in_a_full_store() {
    let (world, process) = followed(World::add_stable_keys);
    world.sim.kill(process.task);
    world.store.objects.borrow_mut().retain(|name, _| !name.ends_with("/manifest"));
    let chunk = world.names().into_iter().find(|name| name.ends_with("/000000")).unwrap();
    world.store.objects.borrow_mut().insert(chunk, vec![0; 1 << 20].into());
    world.store.capacity.set(Some(world.store.used_bytes()));
    world.follow();
    world.sim.run(20_000);
    world.assert_caught_up(None);
}

#[test]
fn only_the_writer_of_the_log_applies_its_retention() {
    let (mut world, first) = followed(|world| {
        world.options.snapshot_interval = Duration::from_secs(3);
    });
    world.write_for(10_000);
    world.cluster.refuses_snapshots.set(true);
    world.write_for(1000);
    let oldest = world.ranges()[0].first;
    world.options.retention = Duration::from_secs(2);
    world.options.snapshot_interval = Duration::from_secs(40);
    let second = world.follow();
    world.sim.run(20_000);
    assert_eq!(second.follower.status().segments, 1, "it has recorded a hash");
    assert_eq!(world.ranges()[0].first, oldest);

    // The cluster stays idle, so only a snapshot makes the second instance the writer.
    world.sim.kill(first.task);
    world.cluster.refuses_snapshots.set(false);
    world.sim.run(50_000);
    assert_ne!(world.ranges()[0].first, oldest);
    let log = world.sim.log.borrow().clone();
    assert!(log.iter().any(|line| line.contains("deleted expired") && line.contains("retention")));
}

#[test]
fn idle_check_reads_no_old_segment_again() {
    for has_gap in [false, true] {
        let (world, process) = followed(World::add_stable_keys);
        if has_gap {
            world.cluster.fail(5000);
            (0..10).for_each(|_| world.cluster.database.borrow_mut().write(&world.sim));
            world.compact(world.revision());
        }
        world.write_for(80_000);
        world.sim.run(300_000);
        assert_eq!(world.ranges().len(), 1 + usize::from(has_gap));
        assert!(world.names().iter().any(|name| name.contains("/packs/")));
        world.store.reads.take();
        world.sim.run(600_000);
        let mut reads = world.store.reads.take();
        reads.retain(|name| !name.contains("/snapshots/"));
        let last = world.names().into_iter().rfind(|name| name.contains("/log/"));
        assert_eq!(reads.into_iter().collect::<Vec<_>>(), last.into_iter().collect::<Vec<_>>());
        assert!(process.follower.status().is_restorable);
    }
}

/// Runs under load, and checks that no watch is left open without being read.
fn assert_watches_are_read(world: &World, seconds: u64) {
    let load = world.load(10..40);
    for _ in 0..seconds {
        world.sim.run(1000);
        assert!(world.cluster.unread_ms() < 1500, "a watch is not read");
    }
    world.sim.kill(load);
}

#[test]
fn watch_is_closed_while_the_store_is_down_or_hung() {
    for is_hung in [false, true] {
        let (world, process) = followed(|_| {});
        let until = if is_hung { &world.store.hung_until } else { &world.store.down_until };
        until.set(world.sim.now_ms() + 20_000);
        assert_watches_are_read(&world, 25);
        assert!(world.has_logged("the buffer is full"));
        world.sim.run(10_000);
        world.assert_caught_up(None);
        let status = process.follower.status();
        assert_eq!((status.gaps, status.snapshots, status.cluster_failures), (0, 1, 0));
    }
}

#[test]
fn watch_is_read_while_a_start_waits_for_the_store() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    world.store.withheld.replace(world.names().into_iter().find(|name| name.ends_with("/000000")));
    world.follow();
    assert_watches_are_read(&world, 10);
    world.store.withheld.take();
    world.sim.run(10_000);
    world.assert_caught_up(None);
}

#[test]
fn restore_of_the_cluster_behind_a_closed_watch_begins_a_timeline() {
    let (mut world, _) = followed(World::add_stable_keys);
    world.store.down_until.set(world.sim.now_ms() + 30_000);
    assert_watches_are_read(&world, 20);
    assert!(world.has_logged("the buffer is full"));
    world.restore_cluster(world.revision(), 0, false);
    world.write_for(30_000);
    assert_eq!(world.ranges().last().unwrap().timeline, 2);
    world.assert_caught_up(Some(2));
}
