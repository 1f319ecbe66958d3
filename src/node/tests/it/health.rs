//! Full and slow disks, and pauses in a cluster that is otherwise idle.

use norn_node::{Config, Error, Method, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_storage::DiskQueue;

use crate::failover::{ELECTION_MS, changes, cluster, term};
use crate::world::{TestCluster, put_request};

/// WAL segments are preallocated, so a member with a full disk can acknowledge entries for a while.
fn small_files(config: &mut Config) {
    config.wal_segment_bytes = 1 << 20;
    config.limits.unwritten_bytes = 16 << 10;
}

/// Takes all free space, including that which the member releases.
fn fill_disk(world: &TestCluster, id: u64) {
    world.disks[&id].limit_bytes(Some(1));
}

fn write_for(world: &mut TestCluster, via: u64, ms: u64) {
    for _ in 0..ms / 200 {
        world.put(via, "k", "v");
        world.run(200);
    }
}

/// Writes nearly as much as a full member may keep in memory.
fn exhaust_memory(world: &mut TestCluster, via: u64) {
    world.put(via, "k", &"v".repeat(13 << 10));
}

fn alarms(world: &TestCluster, id: u64) -> Vec<u64> {
    world.node(id).alarms().map(|(member, _)| member).collect()
}

#[test]
fn minority_of_full_disks_neither_leads_nor_raises_the_alarm() {
    for count in [3, 5] {
        let (mut world, first, followers) = cluster(count, small_files);
        let (also_full, healthy) = followers.split_at(followers.len() / 2 - 1);
        for id in [first].iter().chain(also_full) {
            fill_disk(&world, *id);
        }
        write_for(&mut world, healthy[0], 2 * ELECTION_MS);
        assert_eq!(changes(&world, first, "disk-full"), 1);

        // Each leader is restarted in turn.
        for _ in 0..count {
            let leader = world.leader().unwrap();
            assert!(healthy.contains(&leader));
            world.input(leader, NodeInput::TransferLeadership);
            write_for(&mut world, healthy[0], 4 * ELECTION_MS);
        }
        assert!(alarms(&world, healthy[0]).is_empty());
    }
}

#[test]
fn alarm_is_raised_if_every_quorum_has_a_full_disk_and_stays_disarmed() {
    let (mut world, leader, followers) = cluster(3, small_files);
    for id in &followers {
        fill_disk(&world, *id);
    }
    exhaust_memory(&mut world, leader);
    world.run(ELECTION_MS);
    assert_eq!(alarms(&world, leader), [followers[0]]);

    for id in &followers {
        world.disks[id].limit_bytes(None);
    }

    let disarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate.into(),
        member_id: followers[0],
        alarm: pb::AlarmType::Nospace.into(),
    };
    let _: pb::AlarmResponse = world.call(leader, Method::Alarm, &disarm).unwrap();

    write_for(&mut world, leader, 15 * ELECTION_MS);
    assert_eq!((world.leader(), alarms(&world, leader)), (Some(leader), vec![]));
}

#[test]
fn alarm_of_full_disks_ends_when_a_quorum_has_space() {
    for count in [1, 3] {
        let (mut world, leader, followers) = cluster(count, small_files);
        let full = if count == 1 { vec![leader] } else { followers };
        for id in &full {
            fill_disk(&world, *id);
        }
        exhaust_memory(&mut world, leader);
        world.run(30 * ELECTION_MS);

        // Of three members, the one that the alarm names stays full.
        world.disks[full.last().unwrap()].limit_bytes(None);
        assert_eq!(alarms(&world, leader), [full[0]]);

        world.run(2 * ELECTION_MS);
        assert!(alarms(&world, leader).is_empty());
        write_for(&mut world, leader, ELECTION_MS);
    }
}

/// A cluster whose disks have all been full for two election timeouts.
fn full_cluster(count: u64) -> (TestCluster, u64) {
    let (mut world, leader, _) = cluster(count, small_files);
    for id in world.nodes.keys() {
        fill_disk(&world, *id);
    }
    exhaust_memory(&mut world, leader);
    world.run(2 * ELECTION_MS);
    assert_eq!(alarms(&world, leader).len(), 1);
    (world, leader)
}

/// Writes 10 kB, as a server would: it measures the free space now and then.
fn try_write(world: &mut TestCluster, id: u64, key: usize) -> Result<pb::PutResponse, Error> {
    if key.is_multiple_of(20) {
        let bytes = world.disks[&id].free_bytes().unwrap();
        world.input(id, NodeInput::FreeSpace { bytes });
    }
    world.run(100);
    world.call(id, Method::Put, &put_request(&format!("k{key}"), &"v".repeat(10_000)))
}

/// Writes until that fails, which must be with NOSPACE. Returns the number of writes.
fn write_until_refused(world: &mut TestCluster, id: u64) -> usize {
    let refusal = |key| Some((key, try_write(world, id, key).err()?));
    let (count, error) = (0..2_000).find_map(refusal).unwrap();
    assert_eq!((error, alarms(world, id)), (Error::NoSpace, vec![id]));
    count
}

/// The disks have this many times 100 kB free, the leader's first. No heartbeat passes during the
/// writes, as under heavy load.
#[test]
fn alarm_comes_while_every_member_can_still_receive_deletions() {
    for free in [[20, 20, 20], [40, 20, 20], [24, 20, 24], [20, 24, 40]] {
        let (mut world, leader, followers) =
            cluster(3, |config| config.wal_segment_bytes = 1 << 20);
        let ids = [leader, followers[0], followers[1]];
        world.run(5_000);
        for (id, free) in ids.into_iter().zip(free) {
            world.disks[&id].limit_bytes(Some(world.disks[&id].used_bytes() + free * 100_000));
        }

        let refusal = (0..1_000).find_map(|key| {
            for id in ids {
                let bytes = world.disks[&id].free_bytes().unwrap();
                world.input(id, NodeInput::FreeSpace { bytes });
            }
            if key % 40 == 0 {
                world.run(100);
            }
            let put = put_request(&format!("k{key}"), &"v".repeat(10_000));
            let via = leader;
            let call = world.start_call(via, Method::Put, &put);
            world.deliver_all();
            world.wait_for_response::<pb::PutResponse>(via, call).err()
        });
        assert_eq!(refusal, Some(Error::NoSpace), "{free:?}");

        let key = "k".into();
        let range_end = "l".into();
        let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
        let via = world.leader().unwrap();
        world.call::<pb::DeleteRangeResponse>(via, Method::DeleteRange, &delete).unwrap();

        world.run(ELECTION_MS);
        let revisions = ids.map(|id| world.node(id).store().current());
        assert_eq!(revisions, [revisions[0]; 3], "{free:?}");
    }
}

#[test]
fn full_disk_stops_no_write_while_the_wal_has_room() {
    let (mut world, id, _) = cluster(1, |config| config.wal_segment_bytes = 1 << 20);
    fill_disk(&world, id);

    let count = write_until_refused(&mut world, id);
    // The store needs the other half of the WAL's segment to recover.
    assert!(count > 40, "{count} writes");

    // Refused writes take no space, so deletions keep working.
    for key in 0..50 {
        assert_eq!(try_write(&mut world, id, key), Err(Error::NoSpace));
    }
    let delete = pb::DeleteRangeRequest { key: "k0".into(), ..Default::default() };
    world.call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete).unwrap();

    world.crash(id, 0);
    world.disks[&id].limit_bytes(None);
    world.start(id);
    world.run_until_serving();
    assert!(world.get(id, "k0").is_none() && world.get(id, &format!("k{}", count - 1)).is_some());
}

#[test]
fn spare_segment_that_does_not_fit_raises_no_alarm() {
    let (mut world, id, _) = cluster(1, |config| {
        config.wal_segment_bytes = 4 << 20;
        config.wal_spare_pieces = 1;
    });
    for key in 0..30 {
        world.put(id, &key.to_string(), &"v".repeat(10_000));
    }
    world.run(ELECTION_MS);

    // Releasing the spare leaves half of its space.
    world.disks[&id].limit_bytes(Some(world.disks[&id].used_bytes() - (2 << 20)));
    for key in 0..150 {
        try_write(&mut world, id, key).unwrap();
        assert!(alarms(&world, id).is_empty());
    }
}

#[test]
fn member_that_has_filled_its_disk_recovers_by_deleting() {
    // The disk fills at every position in a segment, with and without segments to purge.
    let limits = [2_900_000, 9_000_000].map(|least| (0..8).map(move |step| least + step * 170_000));
    for (limit, defragments) in limits.into_iter().flatten().zip([true, false].into_iter().cycle())
    {
        let (mut world, id, _) = cluster(1, |config| {
            config.wal_segment_bytes = 1 << 20;
            config.revlog_segment_bytes = 1 << 20;
            config.snapshot_count = if limit < 9_000_000 { 10_000 } else { 10 };
        });
        world.disks[&id].limit_bytes(Some(limit));
        write_until_refused(&mut world, id);

        let key = "k".into();
        let range_end = "l".into();
        let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
        let deleted: pb::DeleteRangeResponse =
            world.call(id, Method::DeleteRange, &delete).unwrap();

        let revision = deleted.header.unwrap().revision;
        let compaction = pb::CompactionRequest { revision, physical: false };
        world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();
        if defragments {
            world.call::<pb::DefragmentResponse>(id, Method::Defragment, &()).unwrap();
        }

        world.run(6 * ELECTION_MS);
        for key in 0..20 {
            try_write(&mut world, id, key).unwrap();
        }
    }
}

#[test]
fn alarm_of_a_briefly_full_disk_ends_soon() {
    let (mut world, only) = full_cluster(1);
    world.disks[&only].limit_bytes(None);
    world.run(3 * ELECTION_MS);
    assert!(alarms(&world, only).is_empty());
}

#[test]
fn alarm_of_full_disks_ends_if_space_is_freed_while_the_members_are_down() {
    for count in [1, 3] {
        let (mut world, _) = full_cluster(count);
        let ids: Vec<u64> = world.nodes.keys().copied().collect();

        for &id in &ids {
            world.crash(id, id);
            world.disks[&id].limit_bytes(None);
        }
        for id in ids {
            world.start(id);
        }

        let leader = world.run_until_serving();
        world.run(ELECTION_MS);
        assert!(alarms(&world, leader).is_empty());
        write_for(&mut world, leader, ELECTION_MS);
    }
}

#[test]
fn alarm_that_an_operator_has_also_raised_outlasts_the_full_disk() {
    let (mut world, only) = full_cluster(1);

    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: only,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let _: pb::AlarmResponse = world.call(only, Method::Alarm, &raise).unwrap();

    world.disks[&only].limit_bytes(None);
    world.run(15 * ELECTION_MS);
    assert_eq!(alarms(&world, only), [only]);
}

#[test]
fn disks_that_are_full_one_after_the_other_raise_no_alarm() {
    let (mut world, leader, followers) = cluster(3, small_files);

    for id in followers {
        fill_disk(&world, id);
        write_for(&mut world, leader, 2 * ELECTION_MS);
        world.disks[&id].limit_bytes(None);
        write_for(&mut world, leader, ELECTION_MS);
    }

    assert!(alarms(&world, leader).is_empty());
}

#[test]
fn full_follower_rejects_clients_as_soon_as_it_cannot_apply() {
    let (mut world, leader, followers) = cluster(3, small_files);
    let full = followers[0];
    fill_disk(&world, full);
    world.put(leader, "k", "v");
    world.run(ELECTION_MS);
    assert_eq!(world.get(full, "k").as_deref(), Some("v"));

    for _ in 0..2 {
        world.put(leader, "k", &"v".repeat(20 << 10));
    }

    let began = world.now;
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let waited = world.call::<pb::RangeResponse>(full, Method::Range, &read);
    assert_eq!(waited.unwrap_err(), Error::TimeoutWaitAppliedIndex);
    assert!(world.now.since(began) < ELECTION_MS / 2 && !world.node(full).serves_clients());

    world.disks[&full].limit_bytes(None);
    world.run(ELECTION_MS);
    assert_eq!(world.get(full, "k").unwrap().len(), 20 << 10);
}

#[test]
fn full_follower_rejects_clients_during_a_slow_retry() {
    let (mut world, leader, followers) = cluster(3, |config| config.wal_segment_bytes = 4 << 10);
    let full = followers[0];
    fill_disk(&world, full);
    for _ in 0..4 {
        world.put(leader, "k", &"v".repeat(20 << 10));
    }
    world.run(ELECTION_MS);
    assert!(!world.node(full).can_write());

    // The next attempt of the write does not return.
    world.disks[&full].defer(true);
    world.run(ELECTION_MS);
    assert!(world.node(full).lacks_disk_space() && !world.node(full).serves_clients());

    world.disks[&full].limit_bytes(None);
    world.disks[&full].defer(false);
    world.run(ELECTION_MS);
    assert!(!world.node(full).lacks_disk_space() && world.node(full).serves_clients());
}

#[test]
fn idle_time_after_slow_writes_does_not_move_the_leader() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);
    let disk = world.disks[&leader].clone();

    for _ in 0..3 {
        for _ in 0..4 {
            disk.defer(true);
            world.put(followers[0], "k", "v");
            world.run(300);
            for queue in [DiskQueue::Log, DiskQueue::Bulk] {
                while disk.waiting(queue) > 0 {
                    disk.complete_next(queue);
                }
            }
            disk.defer(false);
            world.run(10);
        }
        world.run(5 * ELECTION_MS);
    }

    assert_eq!(term(&world, leader), before);
}

#[test]
fn leases_expire_in_an_idle_cluster_after_a_pause_of_any_length() {
    for (count, pause_ms) in
        [1, 3].into_iter().flat_map(|count| [400, 800, 2_500].map(|ms| (count, ms)))
    {
        for paused in 0..count as usize {
            let (mut world, leader, followers) = cluster(count, |_| {});

            let grant = pb::LeaseGrantRequest { id: 7, ttl: 3 };
            let _: pb::LeaseGrantResponse = world.call(leader, Method::LeaseGrant, &grant).unwrap();

            let id = [&[leader], &followers[..]].concat()[paused];
            let node = world.nodes.remove(&id).unwrap();
            world.run(pause_ms);
            world.nodes.insert(id, node);
            world.run(6 * ELECTION_MS);

            let left = world.nodes.keys().filter(|id| world.node(**id).lessor().contains(7));
            assert_eq!(left.count(), 0, "member {paused} of {count}, for {pause_ms} ms");
        }
    }
}

#[test]
fn export_that_does_not_fit_fails_and_frees_its_space() {
    let (mut world, id, _) = cluster(1, |_| {});
    for key in 0..20 {
        world.put(id, &key.to_string(), &"v".repeat(100_000));
    }
    world.run(ELECTION_MS);

    let used = world.disks[&id].used_bytes();
    world.disks[&id].limit_bytes(Some(used + 500_000));

    for _ in 0..2 {
        let exported = world.call::<()>(id, Method::Export, &());
        assert!(matches!(&exported, Err(Error::Storage(text)) if text.contains("no space")));
        write_for(&mut world, id, 2 * ELECTION_MS);
        assert!(alarms(&world, id).is_empty());
        assert!(world.disks[&id].used_bytes() < used + 100_000);
    }
}

#[test]
fn snapshot_that_fits_on_no_member_stops_no_writes() {
    let (mut world, leader, followers) = cluster(3, |config| {
        small_files(config);
        config.snapshot_count = 10;
        config.catch_up_entries = 5;
        config.memory_entries = 10;
    });

    let other = followers[0];
    let lagging = followers[1];
    let paused = world.nodes.remove(&lagging).unwrap();
    for key in 0..60 {
        world.put(leader, &key.to_string(), &"v".repeat(100_000));
    }
    write_for(&mut world, leader, 20 * ELECTION_MS);

    for id in [leader, other] {
        world.disks[&id].limit_bytes(Some(world.disks[&id].used_bytes() + 2_000_000));
    }

    let before = term(&world, leader);
    world.nodes.insert(lagging, paused);
    world.run(60 * ELECTION_MS);
    world.put(leader, "k", "last");

    assert!(alarms(&world, leader).is_empty());
    assert!(world.node(lagging).applied() < 10, "the snapshot was sent");
    assert!(term(&world, leader) <= before + 2, "each member resigns once");

    for id in [leader, other] {
        world.disks[&id].limit_bytes(None);
    }
    world.run(15 * ELECTION_MS);
    assert_eq!(world.get(lagging, "k").as_deref(), Some("last"));
}

/// A cluster whose last follower is down, and has missed more entries than the leader keeps.
fn cluster_with_lagging_follower() -> (TestCluster, u64, [u64; 2]) {
    let (mut world, leader, followers) = cluster(3, |config| {
        config.snapshot_count = 10;
        config.catch_up_entries = 5;
        config.memory_entries = 10;
    });

    world.crash(followers[1], 0);
    for _ in 0..60 {
        world.put(leader, "k", "v");
    }
    world.run(ELECTION_MS);
    (world, leader, [followers[0], followers[1]])
}

fn cut_link(world: &mut TestCluster, one: u64, other: u64) {
    world.blocked_links.extend([(one, other), (other, one)]);
}

/// Hangs the leader's disk in a write, and returns the milliseconds until `sound` has a new leader.
fn time_failover(world: &mut TestCluster, leader: u64, sound: u64) -> u64 {
    world.disks[&leader].defer(true);
    world.start_call(leader, Method::Put, &put_request("k", "hung"));

    let began = world.now;
    world.run_until("a new leader", |world| {
        ![0, leader].contains(&world.node(sound).raft().leader().0)
    });

    let took_ms = world.now.since(began);
    world.put(sound, "k", "after");
    took_ms
}

#[test]
fn hung_leader_resigns_although_a_follower_waits_for_its_snapshot() {
    let (mut world, leader, [sound, lagging]) = cluster_with_lagging_follower();
    world.disks[&leader].defer(true);
    world.start(lagging);
    assert!(time_failover(&mut world, leader, sound) < 2 * ELECTION_MS);
    assert_eq!(world.get(lagging, "k").as_deref(), Some("after"));
}

#[test]
fn hung_leader_resigns_although_it_is_cut_off_from_a_follower() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    cut_link(&mut world, leader, followers[1]);
    world.run(ELECTION_MS);
    assert!(time_failover(&mut world, leader, followers[0]) < 2 * ELECTION_MS);
}

#[test]
fn hung_leader_resigns_although_it_reaches_only_a_lagging_follower() {
    let (mut world, leader, [sound, lagging]) = cluster_with_lagging_follower();
    world.disks[&leader].defer(true);
    world.start(lagging);
    world.run(ELECTION_MS / 2);
    cut_link(&mut world, leader, sound);
    assert!(time_failover(&mut world, leader, sound) < 4 * ELECTION_MS);
}

#[test]
fn idle_leader_resigns_if_the_snapshot_for_a_follower_hangs() {
    let (mut world, leader, [sound, lagging]) = cluster_with_lagging_follower();
    world.disks[&leader].defer(true);
    world.start(lagging);
    world.run(8 * ELECTION_MS);
    assert!(world.node(sound).is_leader());
    assert_eq!(world.get(lagging, "k").as_deref(), Some("v"));
}

/// Writes for 20 s while each of the disks completes its writes only at the given interval.
fn assert_slow_disks_cause_no_election(world: &mut TestCluster, leader: u64, slow: &[(u64, u64)]) {
    let before = term(world, leader);
    for (id, _) in slow {
        world.disks[id].defer(true);
    }

    for ms in (100..20_000).step_by(100) {
        world.start_call(leader, Method::Put, &put_request("k", "v"));
        world.run(100);
        for (id, _) in slow.iter().filter(|(_, interval_ms)| ms % interval_ms == 0) {
            world.disks[id].defer(false);
            world.disks[id].defer(true);
        }
    }

    assert_eq!((world.leader(), term(world, leader)), (Some(leader), before));
}

#[test]
fn slow_leader_stays_if_an_election_would_need_its_vote() {
    for interval_ms in [1_500, 2_500, 6_000] {
        let (mut world, leader, followers) = cluster(3, |_| {});
        world.crash(followers[1], 0);
        assert_slow_disks_cause_no_election(&mut world, leader, &[(leader, interval_ms)]);
    }
}

#[test]
fn slow_leader_stays_if_the_other_disks_are_slow_out_of_phase() {
    for intervals_ms in [[1_500, 1_600, 1_700], [3_000, 1_500, 1_500]] {
        let (mut world, leader, followers) = cluster(3, |_| {});
        let ids = [leader, followers[0], followers[1]];
        let slow: Vec<_> = ids.into_iter().zip(intervals_ms).collect();
        assert_slow_disks_cause_no_election(&mut world, leader, &slow);
    }
}

#[test]
fn stall_of_all_disks_causes_no_election_and_fails_no_write() {
    for count in [1, 3, 5] {
        let (mut world, leader, _) = cluster(count, |_| {});
        let before = term(&world, leader);

        for disk in world.disks.values() {
            disk.defer(true);
        }
        let call = world.start_call(leader, Method::Put, &put_request("k", "v"));
        world.run(4 * ELECTION_MS);
        assert!(!world.node(leader).can_write() && world.node(leader).serves_clients());

        for disk in world.disks.values() {
            disk.defer(false);
        }
        world.wait_for_response::<pb::PutResponse>(leader, call).unwrap();
        world.run(ELECTION_MS);
        assert!(world.node(leader).can_write() && world.node(leader).is_healthy());
        assert_eq!((world.leader(), term(&world, leader)), (Some(leader), before));
    }
}
