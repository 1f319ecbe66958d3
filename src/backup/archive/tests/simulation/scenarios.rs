//! Single failures, most of which have hit the users of other backup tools.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use norn_archive::format::{self, Key, NONCE_BYTES, Name};
use norn_archive::ports::Host as _;
use norn_archive::{Error, Follower, History, Selection, Target, Timestamp};

use crate::cluster::SimCluster;
use crate::database::ttl_of;
use crate::store::Conditions;
use crate::world::{Process, Restored, World};

/// A follower that has caught up with a few seconds of writes.
pub(crate) fn followed(configure: impl FnOnce(&mut World)) -> (World, Process) {
    let mut world = World::new(1);
    configure(&mut world);
    let process = world.follow();
    world.sim.run(2000);
    world.write_for(5000);
    (world, process)
}

pub(crate) fn with_short_retention(world: &mut World) {
    world.options.retention = Duration::from_secs(10);
    world.options.snapshot_interval = Duration::from_secs(10);
}

#[test]
fn idle_cluster_causes_no_writes_and_one_listing_a_minute() {
    let (world, process) = followed(|_| {});
    world.sim.run(3_600_000);
    let counts = || (world.store.creates.get(), world.store.listings.get());
    let (creates, listings) = counts();
    world.sim.run(3_600_000);
    assert!(counts().0 == creates && counts().1 <= listings + 61, "{:?}", counts());
    assert!(world.sim.now().since(process.follower.status().confirmed) < Duration::from_secs(2));

    // The idle time becomes restorable when the cluster fails, or with the next change.
    let minute_ago = Target::Time(Timestamp(world.sim.now().0 - 60_000));
    let error = world.restore(minute_ago, None).err().unwrap().to_string();
    assert!(error.contains("the cluster was idle"), "{error}");
    world.cluster.fail(1_000_000);
    world.sim.run(1000);
    assert_eq!(world.restore(minute_ago, None).unwrap().revision, world.revision());
}

#[test]
fn heartbeats_confirm_an_idle_backup_and_are_merged() {
    let (world, _) = followed(|world| world.options.heartbeat_interval = Duration::from_secs(60));
    world.sim.run(600_000);

    let creates = world.store.creates.get();
    world.sim.run(3 * 3_600_000);
    assert!((170..300).contains(&(world.store.creates.get() - creates)));
    assert!(world.names().iter().any(|name| name.contains("/packs/")));

    let recently = Target::Time(Timestamp(world.sim.now().0 - 70_000));
    assert_eq!(world.restore(recently, None).unwrap().revision, world.revision());
}

#[test]
fn busy_cluster_causes_one_segment_a_second() {
    let (world, process) = followed(|world| world.options.segment_bytes = 1 << 20);
    let before = process.follower.status().segments;
    world.write_for(30_000);
    assert!((29..=32).contains(&(process.follower.status().segments - before)));
}

#[test]
fn restart_needs_no_new_snapshot_and_refuses_unknown_times() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    let revision = world.revision();
    let stopped = world.sim.now();
    world.write_for(20_000);
    let missed = world.revision();
    let restarted = world.follow();
    world.sim.run(5000);
    world.assert_caught_up(None);
    assert_eq!((restarted.follower.status().snapshots, world.ranges().len()), (0, 1));
    for after_ms in [1000, 15_000] {
        let refusal = world.history(Target::Time(Timestamp(stopped.0 + after_ms)), None).err();
        let Some(Error::TimeInOutage { first, last, .. }) = refusal else { panic!("{refusal:?}") };
        assert_eq!((first, last), (revision, missed));
    }
}

#[test]
fn time_in_an_outage_without_writes_is_restored() {
    let (world, process) = followed(|_| {});
    world.sim.kill(process.task);
    let revision = world.revision();
    world.sim.run(10_000);
    let time = Target::Time(world.sim.now());
    world.sim.run(10_000);

    world.follow();
    world.sim.run(3000);
    world.write_for(3000);

    assert_eq!(world.restore(time, None).unwrap().revision, revision);
}

#[test]
fn compaction_that_overtakes_the_watch_leaves_a_gap() {
    let (world, process) = followed(World::add_stable_keys);
    world.store.down_until.set(world.sim.now_ms() + 70_000);
    world.write_for(60_000);
    world.compact(world.revision());
    world.write_for(20_000);
    assert_eq!(process.follower.status().gaps, 1);
    world.assert_caught_up(None);
    let [before, after] = world.ranges()[..] else { panic!("{:?}", world.ranges()) };
    let time = Timestamp(before.last.time.0 + 1);
    for target in [Target::Time(time), Target::Revision(before.last.revision + 1)] {
        let Err(Error::Unrestorable(refusal)) = world.restore(target, None) else {
            panic!("{target}")
        };
        assert_eq!((refusal.before, refusal.after), (Some(before.last), Some(after.first)));
        assert!(refusal.to_string().contains("in a gap"), "{refusal}");
    }
    assert!(world.verify().is_ok());
}

#[test]
fn restored_cluster_gets_a_new_timeline_even_with_the_old_id_and_a_higher_revision() {
    for bump in [0, 1_000_000_000] {
        let (mut world, process) = followed(|_| {});
        let old_revision = world.revision();
        world.sim.kill(process.task);
        world.restore_cluster(old_revision - 10, bump, false);
        world.write_for(10_000);
        assert!(world.revision() > old_revision);
        world.follow();
        world.write_for(3000);
        world.assert_caught_up(Some(2));
        let old = world.restore(Target::Latest, Some(1)).unwrap();
        assert!(old.revision == old_revision && old.matches(&world.former[0]));
        // A restore of the old timeline must end up above the new one's revisions, too.
        assert!(old.revision + old.summary.revision_bump > world.revision() + 1_000_000);
    }
}

#[test]
fn trial_restore_disturbs_neither_the_log_nor_the_default() {
    let (world, real) = followed(with_short_retention);
    let trial = world.cluster.database.borrow().restored(world.revision() - 5, 0);
    let trial = SimCluster::new(&world.sim, trial);
    world.follow_cluster(&trial);
    world.write_for(5000);
    world.assert_caught_up(Some(1));
    world.sim.kill(real.task);
    let range = world.ranges()[0];
    world.sim.run(100_000);
    assert_eq!(world.ranges()[0], range, "the trial's retention must spare the real timeline");
    let newest = Target::Time(world.ranges().last().unwrap().last.time);
    for target in [Target::Latest, newest] {
        assert!(matches!(world.restore(target, None), Err(Error::AmbiguousTimeline(_))));
    }
    world.assert_caught_up(Some(1));
    world.follow();
    world.write_for(3000);
    world.assert_caught_up(Some(1));
}

#[test]
fn second_instance_stands_by_and_takes_over() {
    let (world, first) = followed(|_| {});
    let processes = [first, world.follow()];
    world.write_for(5000);
    let (standby, active): (Vec<_>, Vec<_>) =
        processes.iter().partition(|process| process.follower.status().is_standby);
    let ([standby], [active]) = (&standby[..], &active[..]) else { panic!("no single writer") };
    let written = standby.follower.status().uploaded_bytes;
    world.write_for(20_000);
    assert_eq!(standby.follower.status().uploaded_bytes, written);
    world.sim.kill(active.task);
    world.write_for(6000);
    world.assert_caught_up(None);
    assert_eq!(world.ranges().len(), 1);
}

#[test]
fn writer_that_slept_does_not_reuse_deleted_numbers() {
    let (world, sleeper) = followed(with_short_retention);
    world.sim.pause(sleeper.task, 100_000);
    let active = world.follow();
    world.write_for(95_000);
    world.sim.kill(active.task);
    let oldest = world.names()[0].clone();
    world.store.refuses_deletes.set(true);
    world.write_for(10_000);
    assert!(world.has_logged("the last segment of the log was deleted"));
    assert_eq!(world.names()[0], oldest);
    world.assert_caught_up(None);
}

#[test]
fn leases_keep_their_ttl_or_get_a_short_one() {
    for is_hidden in [false, true] {
        let (world, _) = followed(|world| world.cluster.hides_leases.set(is_hidden));
        world.write_for(10_000);
        let mut database = world.cluster.database.borrow_mut();
        database.leases.insert(1, ttl_of(1));
        database.apply(&world.sim, "session".into(), Some(("v".into(), 1)));
        drop(database);
        world.sim.run(3000);
        let restored = world.restore(Target::Latest, None).unwrap();
        let ttl = |id: i64| if is_hidden { 60 } else { ttl_of(id) };
        assert!(
            !restored.leases.is_empty() && restored.leases.iter().all(|(id, t)| *t == ttl(*id))
        );
        assert_eq!(
            restored.summary.unknown_ttls,
            if is_hidden { restored.leases.len() } else { 0 }
        );
    }
}

#[test]
fn leases_keep_their_ttl_if_lookups_lag_or_are_interrupted() {
    let (world, process) = followed(|_| {});
    world.cluster.lookup_ms.set(8000);
    let lease_new_key = |id: i64| {
        let mut database = world.cluster.database.borrow_mut();
        database.leases.insert(id, ttl_of(id));
        database.apply(&world.sim, format!("session/{id}").into(), Some(("v".into(), id)));
        database.store.current()
    };
    let write_for = |seconds| {
        for _ in 0..seconds * 5 {
            world.cluster.database.borrow_mut().put(&world.sim, "other".to_owned());
            world.sim.run(200);
        }
    };
    let late = lease_new_key(1);
    write_for(10);
    let interrupted = lease_new_key(2);
    write_for(6);
    world.sim.kill(process.task);
    world.follow();
    write_for(12);
    for revision in [late, interrupted] {
        let restored = world.restore(Target::Revision(revision), None).unwrap();
        assert_eq!((restored.summary.unknown_ttls, restored.leases[&1]), (0, ttl_of(1)));
    }
}

#[test]
fn lease_id_that_is_granted_again_has_its_new_ttl() {
    let mut world = World::new(1);
    world.cluster.database.borrow_mut().leases.insert(1, 5);
    world.add_stable_keys();
    world.follow();
    world.sim.run(3000);
    let mut database = world.cluster.database.borrow_mut();
    database.leases.insert(1, ttl_of(1));
    database.apply(&world.sim, "session".into(), Some(("v".into(), 1)));
    drop(database);
    world.sim.run(3000);
    assert_eq!(world.restore(Target::Latest, None).unwrap().leases[&1], ttl_of(1));
}

#[test]
fn lease_id_that_is_used_repeatedly_has_the_ttl_of_each_revision() {
    for (lookup_ms, pause_ms) in [(0, 3000), (0, 300), (1500, 3000)] {
        let (world, _) = followed(|_| {});
        world.cluster.lookup_ms.set(lookup_ms);
        let grants = [(5, true), (3600, false), (700, true)].map(|(ttl, is_deleted)| {
            let change = |value: Option<i64>| {
                let value = value.map(|lease| ("v".into(), lease));
                world.cluster.database.borrow_mut().apply(&world.sim, "session".into(), value);
            };
            world.cluster.database.borrow_mut().leases.insert(1, ttl);
            change(Some(1));
            let revision = world.revision();
            world.sim.run(pause_ms);
            change((!is_deleted).then_some(0));
            (revision, ttl)
        });
        world.sim.run(3000);
        for (revision, ttl) in grants {
            assert_eq!(world.restore(Target::Revision(revision), None).unwrap().leases[&1], ttl);
        }
    }
}

#[test]
fn emptied_target_is_filled_again_and_verified() {
    for (is_busy, conditions) in [false, true]
        .into_iter()
        .flat_map(|is_busy| [(is_busy, Conditions::Honoured), (is_busy, Conditions::Ignored)])
    {
        let (world, process) = followed(|world| world.store.conditions.set(conditions));
        world.store.objects.borrow_mut().clear();
        world.write_for(if is_busy { 3000 } else { 0 });
        world.sim.run(180_000);
        world.assert_caught_up(None);
        let found = world.verify();
        assert!(
            found.is_ok() && process.follower.status().is_restorable,
            "{:?}",
            found.catalog.problems()
        );
    }
}

#[test]
fn leases_are_not_taken_from_a_snapshot_after_the_time() {
    let (world, process) =
        followed(|world| world.options.metadata_interval = Duration::from_secs(5));
    world.sim.run(2000);
    let time = world.sim.now();
    world.sim.run(2000);
    world.cluster.database.borrow_mut().auth_revision += 1;
    let snapshots = process.follower.status().snapshots;
    world.sim.run(20_000);
    assert!(process.follower.status().snapshots > snapshots);
    world.write_for(2000);
    assert!(world.restore(Target::Time(time), None).unwrap().summary.snapshot.time <= time);
}

#[test]
fn change_of_the_members_causes_one_snapshot() {
    let (world, process) =
        followed(|world| world.options.metadata_interval = Duration::from_secs(5));
    world.sim.run(2000);
    let snapshots = process.follower.status().snapshots;

    world.cluster.database.borrow_mut().added_members += 1;
    world.sim.run(20_000);

    assert_eq!(process.follower.status().snapshots, snapshots + 1);
}

#[test]
fn lost_end_of_the_log_is_saved_again_although_the_cluster_is_idle() {
    let (world, _) = followed(|_| {});
    world.sim.run(2000);
    let earlier = world.store.objects.borrow().clone();
    world.write_for(5000);
    world.sim.run(2000);
    world.store.objects.replace(earlier);
    world.sim.run(180_000);
    world.assert_caught_up(None);
}

#[test]
fn snapshot_deletes_the_chunks_of_an_interrupted_one() {
    let (mut world, process) = followed(World::add_stable_keys);
    world.sim.kill(process.task);
    let mut abandoned = world.names();
    abandoned.retain(|name| name.contains("/snapshots/"));
    world.store.objects.borrow_mut().retain(|name, _| !name.ends_with("/manifest"));
    world.options.starts_with_snapshot = true;
    world.follow();
    world.sim.run(20_000);
    world.assert_caught_up(None);
    assert!(!abandoned.is_empty() && !world.names().iter().any(|name| abandoned.contains(name)));
}

#[test]
fn snapshot_whose_chunks_another_instance_deletes_leaves_no_damage() {
    for pause_ms in (500..8000).step_by(250) {
        let mut world = World::new(1);
        world.options.chunk_bytes = 3000;
        world.add_stable_keys();
        let first = world.follow();
        while !world.names().iter().any(|name| name.contains("/snapshots/")) {
            world.sim.run(5);
        }
        world.sim.pause(first.task, pause_ms);
        world.follow();
        world.sim.run(20_000);
        world.assert_caught_up(None);
        assert_eq!(world.verify().catalog.problems(), [], "{pause_ms} ms");
    }
}

#[test]
fn restore_drops_alarms_and_dates_the_users() {
    let (world, _) = followed(|world| world.cluster.database.borrow_mut().has_alarm = true);
    let summary = world.restore(Target::Latest, None).unwrap().summary;
    assert_eq!((summary.dropped_alarms, summary.snapshot), (1, world.ranges()[0].first));
}

#[test]
fn member_that_needs_long_for_a_response_is_waited_for() {
    let (world, process) = followed(|_| {});
    world.cluster.silence_ms.set(15_000);
    world.cluster.fail(0);
    world.write_for(45_000);
    assert!(process.follower.status().cluster_failures > 1);
    world.assert_caught_up(None);
}

#[test]
fn snapshot_of_a_lagging_member_is_not_used() {
    let mut world = World::new(1);
    world.cluster.stale_snapshot.replace(Some(world.cluster.database.borrow().snapshot()));
    world.write_for(3000);
    world.options.chunk_bytes = 1 << 20;
    world.follow();
    world.sim.run(5000);
    assert!(world.has_logged("its revision 1 is behind the log"));
    assert_eq!(world.ranges()[0].first.revision, world.revision());
}

#[test]
fn retention_keeps_its_period_and_files_that_are_not_ours() {
    let (world, process) = followed(with_short_retention);
    world.store.objects.borrow_mut().insert("timeline-1/notes".to_owned(), "mine".into());
    world.write_for(100_000);
    let [range] = world.ranges()[..] else { panic!("{:?}", world.ranges()) };
    assert!((10..40).contains(&world.sim.now().since(range.first.time).as_secs()), "{range}");
    assert_eq!(world.verify().catalog.unknown_names(), ["timeline-1/notes"]);
    assert!(world.names().len() < 150, "{}", world.names().len());

    world.store.refuses_deletes.set(true);
    world.write_for(20_000);
    assert!(process.follower.status().retention_failures > 0);
    world.assert_caught_up(None);
}

#[test]
fn retention_keeps_the_newest_chain_whatever_its_age() {
    let (world, _) = followed(|world| world.options.retention = Duration::from_secs(1));
    let names = world.names();
    world.sim.run(600_000);
    assert_eq!(world.names(), names);
    world.assert_caught_up(None);
}

#[test]
fn retention_deletes_nothing_for_the_sake_of_a_corrupt_snapshot() {
    let (world, process) = followed(with_short_retention);
    world.sim.run(5000);
    world.sim.kill(process.task);
    assert_eq!(world.ranges()[0].snapshots, 2);
    let newest_chunk = world.names().into_iter().rfind(|name| name.ends_with("/000000")).unwrap();
    world.store.objects.borrow_mut().insert(newest_chunk.clone(), "rot".into());
    let names = world.names();
    let mut world = world;
    world.options.snapshot_interval = Duration::from_secs(1000);
    world.sim.run(100_000);
    world.follow();
    world.sim.run(30_000);
    assert!(world.has_logged(&format!("{newest_chunk} is corrupt")));
    assert!(names.iter().all(|name| world.names().contains(name)));
    world.assert_caught_up(None);
}

#[test]
fn restore_plans_again_when_retention_deletes_its_snapshot() {
    let (world, process) = followed(with_short_retention);
    world.write_for(5000);
    world.sim.kill(process.task);
    let mut outcomes = std::collections::BTreeSet::new();
    let oldest = world.ranges()[0].first;
    let objects = world.store.objects.borrow().clone();
    let doomed = world.names().into_iter().find(|name| name.ends_with("manifest")).unwrap();
    let doomed = doomed.trim_end_matches("manifest");
    for delay in (0..2000).step_by(25) {
        world.store.objects.replace(objects.clone());
        let archive = world.slow_archive();
        let result = Rc::new(RefCell::new(None));
        let slot = result.clone();
        let selection = Selection::new(Target::Revision(oldest.revision + 5), None);
        world.sim.spawn(async move {
            drop(slot.replace(Some(History::load(&archive, selection).await)));
        });
        world.sim.run(delay);
        world.store.objects.borrow_mut().retain(|name, _| !name.starts_with(doomed));
        world.sim.run(10_000);
        let result = result.take().unwrap();
        outcomes.insert(result.is_ok());
        match result {
            Ok(history) => {
                assert!(Restored::from(&history).matches(&world.cluster.database.borrow()));
            }
            Err(error) => assert!(error.to_string().contains("Nearest later point"), "{error}"),
        }
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn holes_from_the_buckets_own_expiry_are_named_and_healed() {
    let (world, _) = followed(|world| world.options.retention = Duration::from_secs(400));
    let lost = "timeline-1/log/00000000/000000000004";
    world.store.objects.borrow_mut().remove(lost).unwrap();
    world.write_for(70_000);
    world.assert_caught_up(None);
    let found = world.verify();
    assert_eq!(found.catalog.problems()[0].to_string(), format!("{lost} is missing"));
    assert_eq!(found.catalog.ranges().len(), 2);
    found.catalog.ranges().into_iter().for_each(|range| world.check_range(range));
}

#[test]
fn follower_refuses_another_key() {
    for key in [None, Some('8')] {
        let (mut world, process) = followed(|world| world.key = Some('7'));
        world.sim.kill(process.task);
        let names = world.names();
        world.key = key;
        let cluster = Rc::new(world.cluster.clone());
        let follower = Follower::new(world.slow_archive(), cluster, world.options.clone());
        let sim = world.sim.clone();
        world.sim.spawn(async move {
            let error = follower.run().await.unwrap_err();
            sim.log.borrow_mut().push(format!("exit: {error}"));
        });
        world.write_for(3000);
        assert!(world.has_logged("exit: timeline-1/") && world.has_logged("--encryption-key-file"));
        assert_eq!(world.names(), names);
    }
}

#[test]
fn unusable_last_segment_does_not_stop_the_backup() {
    let (world, process) = followed(|world| world.key = None);
    world.sim.kill(process.task);
    let last = world.names().into_iter().rfind(|name| name.contains("/log/")).unwrap();
    let key = Key::parse(&[b'7'; 64]).unwrap();
    let foreign = format::seal(Name::parse(&last).unwrap(), b"", Some(&key), [0; NONCE_BYTES]);
    world.store.objects.borrow_mut().insert(last.clone(), foreign);
    world.follow();
    world.write_for(3000);
    assert!(world.has_logged(&format!("{last} is encrypted")));
    world.assert_caught_up(Some(2));
    world.ranges().into_iter().for_each(|range| world.check_range(range));
}

#[test]
fn undo_reads_large_values_in_short_pages() {
    let (world, process) = followed(World::add_stable_keys);
    let history = world.history(Target::Latest, None).unwrap();
    world.sim.kill(process.task);
    let value = bytes::Bytes::from(vec![7; 1 << 20]);
    for n in 0..20 {
        let key = format!("large/{n}").into();
        world.cluster.database.borrow_mut().apply(&world.sim, key, Some((value.clone(), 0)));
    }
    assert!(world.undo(history, norn_archive::KeyFilter::default().prefix(b"large/")));
    assert!((1 << 20..=4 << 20).contains(&world.cluster.largest_response.get()));
}
