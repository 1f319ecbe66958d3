//! Limits: requests that an overloaded node rejects, and how long callers have to wait.

use norn_node::{
    AuthCall, Command, CommandHeader, Config, Error, Limits, Method, NodeInput, RangeStream,
    StreamId, StreamStep,
};
use norn_proto::{etcdserverpb as pb, membershippb};
use norn_raft::{Entry, Message, MessageKind, NodeId};
use norn_storage::MemDisk;
use prost::Message as _;

use crate::world::{TestCluster, bytes, put_request, watch_request};

fn three_node_cluster(tune: impl Fn(&mut Config)) -> (TestCluster, u64, [u64; 2]) {
    let mut world = TestCluster::new(3, tune);
    let leader = world.run_until_serving();
    let mut others = world.nodes.keys().copied().filter(|id| *id != leader);
    let others = [others.next().unwrap(), others.next().unwrap()];
    (world, leader, others)
}

/// Returns the error of a call that is rejected immediately, or `None` if it is pending or has
/// succeeded.
fn immediate_error(
    world: &mut TestCluster,
    id: u64,
    method: Method,
    request: &impl prost::Message,
) -> Option<Error> {
    let call_id = world.start_call(id, method, request);
    world.nodes[&id].outputs.replies.get(&call_id).and_then(|reply| reply.clone().err())
}

fn apply_gap(world: &TestCluster, id: u64) -> u64 {
    world.node(id).raft().committed().0 - world.node(id).applied()
}

fn serializable(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), serializable: true, ..Default::default() }
}

#[test]
fn large_apply_gap_rejects_proposals() {
    assert_eq!(Limits::default().apply_gap, 5_000, "etcd's");
    let (mut world, leader, [follower, _]) = three_node_cluster(|config| {
        config.limits.apply_gap = 5;
        config.strict_reconfig_check = false;
    });
    let granted: pb::LeaseGrantResponse =
        world.call(leader, Method::LeaseGrant, &pb::LeaseGrantRequest { id: 7, ttl: 600 }).unwrap();
    assert_eq!(granted.id, 7);

    world.run(100);
    world.disks[&leader].defer(true);
    while apply_gap(&world, leader) < 5 {
        world.put(follower, "k", "v");
        world.run(20);
    }
    assert_eq!(apply_gap(&world, leader), 5);

    assert_eq!(
        immediate_error(&mut world, leader, Method::Put, &put_request("k", "w")),
        None,
        "just not too many"
    );

    world.put(follower, "k", "v");
    world.run(20);
    assert!(apply_gap(&world, leader) > 5);

    let mut assert_rejected = |method, body: Vec<u8>| {
        let call_id = world.start_call_bytes(leader, method, body.into());
        let reply = world.nodes[&leader].outputs.replies.get(&call_id);
        assert_eq!(reply, Some(&Err(Error::TooManyRequests)), "{method:?}");
    };
    assert_rejected(Method::Put, put_request("k", "v").encode_to_vec());
    let delete = pb::DeleteRangeRequest { key: bytes("k"), ..Default::default() };
    assert_rejected(Method::DeleteRange, delete.encode_to_vec());
    let op =
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put_request("k", "v"))) };
    let txn = pb::TxnRequest { success: vec![op], ..Default::default() };
    assert_rejected(Method::Txn, txn.encode_to_vec());
    let compact = pb::CompactionRequest { revision: 2, physical: false };
    assert_rejected(Method::Compact, compact.encode_to_vec());
    assert_rejected(Method::LeaseGrant, pb::LeaseGrantRequest { id: 8, ttl: 600 }.encode_to_vec());
    assert_rejected(Method::LeaseRevoke, pb::LeaseRevokeRequest { id: 7 }.encode_to_vec());
    assert_rejected(Method::Alarm, pb::AlarmRequest::default().encode_to_vec());
    assert_rejected(Method::Auth(AuthCall::Status), pb::AuthStatusRequest {}.encode_to_vec());

    // Reads, calls that do not use the log, and membership changes are not rejected.
    let _: pb::RangeResponse = world.call(leader, Method::Range, &serializable("k")).unwrap();
    let linearizable = pb::RangeRequest { key: bytes("k"), ..Default::default() };
    assert_eq!(immediate_error(&mut world, leader, Method::Range, &linearizable), None);
    let _: pb::StatusResponse = world.call(leader, Method::Status, &pb::StatusRequest {}).unwrap();
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://n4:2380".into()], is_learner: true };
    assert_eq!(immediate_error(&mut world, leader, Method::MemberAdd, &add), None);

    // Each member decides for itself, and accepts proposals again once it has caught up.
    world.put(follower, "k", "last");
    world.disks[&leader].defer(false);
    world.run_until("the leader has applied", |world| apply_gap(world, leader) == 0);
    world.put(leader, "k", "v");
}

#[test]
fn inflight_bytes_to_a_lagging_member_are_limited() {
    let (mut world, leader, [behind, _]) = three_node_cluster(|config| {
        config.message_bytes_max = 2_000;
        config.limits.inflight_bytes = 10_000;
    });

    world.blocked_links.extend([(leader, behind), (behind, leader)]);
    for _ in 0..100 {
        world.put(leader, "k", &"v".repeat(1_000));
    }
    world.blocked_links.clear();

    let in_flight = |world: &TestCluster| {
        let all = world.node(leader).resource_usage();
        all.iter().find(|held| held.what == "entries on their way to a member").unwrap().count
    };

    let mut most = 0;
    while apply_gap(&world, behind) > 0
        || world.node(behind).applied() < world.node(leader).applied()
    {
        if !world.deliver() {
            world.run(10);
        }
        most = most.max(in_flight(&world));
    }

    assert!((8_000..=12_000).contains(&most), "{most}");
}

#[test]
fn bytes_sent_per_turn_are_limited() {
    let (mut world, leader, [behind, _]) = three_node_cluster(|config| {
        config.message_bytes_max = 2_000;
        config.limits.turn_bytes = 10_000;
    });

    world.blocked_links.extend([(leader, behind), (behind, leader)]);
    for _ in 0..100 {
        world.put(leader, "k", &"v".repeat(1_000));
    }
    world.blocked_links.clear();
    world.max_bytes_per_turn.clear();

    let waits = |world: &TestCluster| {
        let all = world.node(leader).resource_usage();
        let what = "entries that have not left for a member";
        all.iter().find(|held| held.what == what).unwrap().count
    };

    while waits(&world) == 0 {
        if !world.deliver() {
            world.now = world.now + 10;
            world.input(leader, NodeInput::Wake);
        }
    }

    let mut turns = 0;
    while waits(&world) > 0 {
        assert_eq!(
            world.node(leader).deadline(),
            world.now,
            "the remainder is due in the next turn"
        );
        world.input(leader, NodeInput::Wake);
        turns += 1;
    }

    assert!((8..=12).contains(&turns), "{turns}");
    assert!((8_000..=12_000).contains(&world.max_bytes_per_turn[&(leader, behind)]));

    world.deliver_all();
    assert_eq!(world.node(behind).applied(), world.node(leader).applied());
}

#[test]
fn a_lease_costs_64_bytes_of_the_quota() {
    const QUOTA: u64 = 30_000;
    let mut world = TestCluster::new(1, |config| config.quota_bytes = QUOTA as i64);
    let id = world.run_until_serving();

    let left = |world: &TestCluster| QUOTA.saturating_sub(world.node(id).db_bytes().0);
    while left(&world) > 2_000 {
        world.put(id, "k", &"v".repeat(1_000));
    }

    let mut granted = 0;
    loop {
        let fits = left(&world) > 64;
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 600 };
        match world.call::<pb::LeaseGrantResponse>(id, Method::LeaseGrant, &grant) {
            Ok(_) => assert!(fits, "{} bytes are left", left(&world)),
            Err(error) => {
                assert_eq!((error, fits), (Error::NoSpace, false), "{} bytes", left(&world));
                break;
            }
        }
        granted += 1;
    }

    assert!(granted > 10, "{granted}");
}

/// Overwrites keys of 50 kB under a quota of 8 MiB, and compacts after each megabyte. Meanwhile
/// `read` is left unread.
fn churn(keys: usize, pause_ms: u64, read: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
    let mut world = TestCluster::new(1, |config| config.quota_bytes = 8 << 20);
    let id = world.run_until_serving();
    let write = |world: &mut TestCluster, i: usize| {
        world.put(id, &format!("k{}", i * 7 % keys), &"v".repeat(50_000))
    };

    for i in 0..keys {
        write(&mut world, i);
    }

    let unread = world.start_call(id, Method::Range, read);
    for i in 1..=400 {
        let revision = write(&mut world, i);
        if i % 20 == 0 {
            let compaction = pb::CompactionRequest { revision, physical: false };
            let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        }
        world.run(pause_ms);
    }

    assert_eq!(world.node(id).alarms().count(), 0);
    world.wait_for_response(id, unread)
}

#[test]
fn space_that_is_being_reclaimed_does_not_count_against_the_quota() {
    let one_key = pb::RangeRequest { key: bytes("k0"), ..Default::default() };
    assert_eq!(churn(120, 30, &one_key).unwrap().count, 1);
}

#[test]
fn unread_response_is_aborted_before_it_raises_the_alarm() {
    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    // In the second case, the data would reach twice the quota while the reader is awaited.
    for (keys, pause_ms) in [(60, 30), (100, 10)] {
        assert_eq!(churn(keys, pause_ms, &all).unwrap_err(), Error::Compacted);
    }
}

/// Each response is read only when the next compaction is already queued.
#[test]
fn space_is_reclaimed_although_a_compaction_is_always_waiting() {
    let mut world = TestCluster::new(1, |config| config.quota_bytes = 8 << 20);
    let id = world.run_until_serving();

    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let mut unread = std::collections::VecDeque::new();
    for _ in 0..25 {
        let writes = (0..20).map(|i| world.put(id, &format!("k{i}"), &"v".repeat(50_000)));
        let compaction = pb::CompactionRequest { revision: writes.max().unwrap(), physical: false };
        unread.push_back(world.start_call(id, Method::Range, &all));
        let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        if unread.len() > 2 {
            let oldest = unread.pop_front().unwrap();
            assert_eq!(world.wait_for_response::<pb::RangeResponse>(id, oldest).unwrap().count, 20);
        }
        world.run(500);
    }

    assert!(world.node(id).db_bytes().0 < 8 << 20);
}

/// The first compaction leaves over a quarter of the quota dead, between live records.
#[test]
fn compaction_on_a_full_disk_does_not_wait_for_a_copy_of_what_it_removes() {
    let mut world = TestCluster::new(1, |config| config.quota_bytes = 8 << 20);
    let id = world.run_until_serving();
    let compact = |world: &mut TestCluster, revision| {
        let compaction = pb::CompactionRequest { revision, physical: true };
        let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    };

    let writes = (0..116).map(|i| world.put(id, &format!("k{}", i % 66), &"v".repeat(50_000)));
    let revision = writes.max().unwrap();
    compact(&mut world, revision);
    world.run(1_000);
    let (all, used) = world.node(id).db_bytes();
    assert!(all - used > 2 << 20, "{used} of {all} bytes are in use");

    let disk = world.disks[&id].clone();
    disk.limit_bytes(Some(disk.used_bytes() + 100_000));
    let delete =
        pb::DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let _: pb::DeleteRangeResponse = world.call(id, Method::DeleteRange, &delete).unwrap();
    let revision = world.put(id, "a", "");
    compact(&mut world, revision);

    world.run(3_000);
    assert!(world.node(id).db_bytes().0 < 1 << 20);
}

/// Overwrites keys of 50 kB, and compacts. Returns the member.
fn leave_dead_records(world: &mut TestCluster, keys: impl Iterator<Item = usize>) -> u64 {
    let id = world.run_until_serving();
    let writes = keys.map(|i| world.put(id, &format!("k{i:03}"), &"v".repeat(50_000)));
    let compaction = pb::CompactionRequest { revision: writes.max().unwrap(), physical: true };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    id
}

fn defragment(world: &mut TestCluster, id: u64) -> Result<pb::DefragmentResponse, Error> {
    world.call(id, Method::Defragment, &pb::DefragmentRequest {})
}

#[test]
fn copy_that_does_not_fit_fails_the_defragmentation_and_nothing_else() {
    // The WAL has little space to give up.
    let mut world = TestCluster::new(1, |config| {
        config.wal_segment_bytes = 200_000;
        config.wals_max = 0;
    });
    let id = leave_dead_records(&mut world, (0..120).map(|i| i % 100));

    let disk = world.disks[&id].clone();
    disk.limit_bytes(Some(disk.used_bytes() + 2_500_000));
    let error = defragment(&mut world, id).unwrap_err().to_string();
    assert!(error.contains("no space left on device"), "{error}");

    world.put(id, "a", "");
    assert_eq!(world.node(id).alarms().count(), 0);

    let delete =
        pb::DeleteRangeRequest { key: bytes("k010"), range_end: bytes("l"), ..Default::default() };
    let _: pb::DeleteRangeResponse = world.call(id, Method::DeleteRange, &delete).unwrap();
    leave_dead_records(&mut world, 0..1);
    defragment(&mut world, id).unwrap();
    assert!(world.node(id).db_bytes().0 < 1 << 20);
}

/// A member with 8 MB of data, and free space for one segment and 4 MB more.
fn member_on_a_small_disk(tune: impl Fn(&mut Config)) -> (TestCluster, u64, MemDisk) {
    let mut world = TestCluster::new(1, |config| {
        config.wal_segment_bytes = 200_000;
        config.snapshot_count = 10;
        config.wals_max = 1;
        tune(config);
    });
    let id = leave_dead_records(&mut world, 0..160);
    world.run(3_000);
    let disk = world.disks[&id].clone();
    let segment = world.node(id).config().revlog_segment_bytes;
    disk.limit_bytes(Some(disk.used_bytes() + segment + 4_000_000));
    (world, id, disk)
}

/// Each segment stays more than half live, so only a round rewrites it.
#[test]
fn constant_data_does_not_fill_a_small_disk() {
    let (mut world, id, disk) =
        member_on_a_small_disk(|config| config.revlog_segment_bytes = 2_000_000);

    for round in 0..40 {
        world.input(id, NodeInput::FreeSpace { bytes: disk.free_bytes().unwrap() });
        leave_dead_records(&mut world, (0..10).map(|i| (round * 10 + i) * 37 % 160));
        world.run(200);
        assert!(disk.free_bytes() > Some(1_000_000), "round {round}");
    }
}

/// The live data takes 56 % of the quota, and common alert rules fire at 80 %.
#[test]
fn constant_rewriting_keeps_the_files_well_below_the_quota() {
    const KEYS: usize = 560;
    const QUOTA_BYTES: u64 = 10_000_000;
    let mut world = TestCluster::new(1, |config| {
        config.quota_bytes = QUOTA_BYTES.cast_signed();
        config.revlog_segment_bytes = 300_000;
        config.snapshot_count = 20;
    });
    let id = world.run_until_serving();
    let value = "v".repeat(10_000);

    for write in 0..4 * KEYS {
        // After the first pass, a multiplicative hash chooses the keys.
        let key = if write < KEYS { write } else { (write.pow(2) * 2_654_435_761) >> 16 };
        let revision = world.put(id, &format!("k{}", key % KEYS), &value);
        world.run(50);

        if write % 20 == 0 {
            let compaction = pb::CompactionRequest { revision, physical: false };
            let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        }

        let (on_disk, _) = world.node(id).db_bytes();
        assert!(on_disk < QUOTA_BYTES / 4 * 3, "{on_disk} bytes after {write} writes");
    }
}

/// The time between two compactions is shorter than a copy, which the second one would abort.
#[test]
fn frequent_compactions_do_not_starve_the_collector_on_a_small_disk() {
    let (mut world, id, disk) = member_on_a_small_disk(|config| {
        config.revlog_segment_bytes = 4_000_000;
        config.compact_pause_ms = 10;
        config.compact_records = 1000;
        config.work_pause_ms = 40;
    });

    for round in 0..80 {
        world.input(id, NodeInput::FreeSpace { bytes: disk.free_bytes().unwrap() });
        let key = |i| format!("k{:03}", (round * 4 + i) * 37 % 160);
        let writes = (0..4).map(|i| world.put(id, &key(i), &"v".repeat(50_000)));
        let compaction = pb::CompactionRequest { revision: writes.max().unwrap(), physical: false };
        let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        // Background work pauses only while clients are active.
        for _ in 0..25 {
            world.get(id, "a");
            world.run(10);
        }
        assert!(disk.free_bytes() > Some(500_000), "round {round}");
    }
}

/// The first segment has 3.5 MB of live records, and the second 0.1 MB.
#[test]
fn small_copies_make_room_for_one_that_did_not_fit() {
    let mut world = TestCluster::new(1, |config| {
        config.wal_segment_bytes = 200_000;
        config.revlog_segment_bytes = 4_000_000;
    });
    let id = leave_dead_records(&mut world, (0..160).map(|i| if i < 70 { i } else { 70 + i % 2 }));

    let disk = world.disks[&id].clone();
    disk.limit_bytes(Some(disk.used_bytes() + 1_500_000));
    defragment(&mut world, id).unwrap();

    let (all, used) = world.node(id).db_bytes();
    assert!(all - used < 200_000, "{used} of {all} bytes are in use");
}

#[test]
fn defragmentation_does_not_wait_for_later_compactions() {
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();

    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let mut unread = std::collections::VecDeque::new();
    let mut call = None;
    for round in 0..10 {
        let writes = (0..20).map(|i| world.put(id, &format!("k{i}"), &"v".repeat(50_000)));
        let compaction = pb::CompactionRequest { revision: writes.max().unwrap(), physical: false };
        unread.push_back(world.start_call(id, Method::Range, &all));
        let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        if round == 3 {
            call = Some(world.start_call(id, Method::Defragment, &pb::DefragmentRequest {}));
        }
        if unread.len() > 2 {
            let _: pb::RangeResponse =
                world.wait_for_response(id, unread.pop_front().unwrap()).unwrap();
        }
        world.run(500);
    }

    assert!(world.node(id).store().is_compacting());
    assert!(world.has_response(id, call.unwrap()));
}

/// Both requests were admitted while there was space for one.
#[test]
fn write_over_quota_at_apply_succeeds_and_raises_the_alarm() {
    const QUOTA: u64 = 60_000;
    let mut world = TestCluster::new(1, |config| config.quota_bytes = QUOTA as i64);
    let id = world.run_until_serving();
    let value = "v".repeat((QUOTA - world.node(id).db_bytes().0) as usize * 2 / 3);

    world.disks[&id].defer(true);
    let first = world.start_call(id, Method::Put, &put_request("first", &value));
    let second = world.start_call(id, Method::Put, &put_request("second", &value));
    world.disks[&id].defer(false);

    let _: pb::PutResponse = world.wait_for_response(id, first).unwrap();
    let _: pb::PutResponse = world.wait_for_response(id, second).unwrap();

    assert_eq!(world.get(id, "second"), Some(value), "members of other sizes have it, too");
    world.run(100);
    assert_eq!(world.node(id).alarms().count(), 1);
}

/// Starts a put on `id` while the disks of `slow` are stalled, and returns its error.
fn timed_out_put(world: &mut TestCluster, id: u64, slow: [u64; 2]) -> Error {
    for disk in slow {
        world.disks[&disk].defer(true);
    }

    let began = world.now;
    let call_id = world.start_call(id, Method::Put, &put_request("k", "v"));
    world.deliver_all();

    let limit = world.configs[&id].request_timeout_ms();
    world.run(limit - 200);
    assert!(!world.nodes[&id].outputs.replies.contains_key(&call_id), "too early");
    let error = world.wait_for_response::<pb::PutResponse>(id, call_id).unwrap_err();
    assert!(world.now.since(began) < limit + 200, "too late");

    for disk in slow {
        world.disks[&disk].defer(false);
    }
    world.run(1_000);
    error
}

fn set_peer_active(world: &mut TestCluster, from: u64, to: u64, active: bool) {
    world.input(from, NodeInput::PeerActive { peer: to, is_active: active });
}

#[test]
fn write_timeout_error_names_the_likely_cause() {
    let (mut world, leader, [first, second]) = three_node_cluster(|_| {});
    assert_eq!(Config::new("n", "http://n:1").request_timeout_ms(), 7_000);
    // The election must be so long ago that it cannot be the cause.
    world.run(3_000);

    // The leader needs one of the others for a quorum.
    let lost = timed_out_put(&mut world, leader, [first, second]);
    assert_eq!(lost, Error::TimeoutDueToConnectionLost);
    set_peer_active(&mut world, leader, first, true);
    assert_eq!(timed_out_put(&mut world, leader, [first, second]), Error::Timeout);

    // A connection that was lost meanwhile counts as a new one.
    for disk in [first, second] {
        world.disks[&disk].defer(true);
    }
    let call_id = world.start_call(leader, Method::Put, &put_request("k", "v"));
    world.run(1_000);
    set_peer_active(&mut world, leader, first, false);
    set_peer_active(&mut world, leader, first, true);
    let lost = world.wait_for_response::<pb::PutResponse>(leader, call_id);
    assert_eq!(lost.unwrap_err(), Error::TimeoutDueToConnectionLost);
    for disk in [first, second] {
        world.disks[&disk].defer(false);
    }
    world.run(1_000);

    // A follower needs the leader, whatever other connections it has.
    set_peer_active(&mut world, first, second, true);
    let lost = timed_out_put(&mut world, first, [leader, second]);
    assert_eq!(lost, Error::TimeoutDueToConnectionLost);
    set_peer_active(&mut world, first, leader, true);
    assert_eq!(timed_out_put(&mut world, first, [leader, second]), Error::Timeout);
    assert_eq!(world.leader(), Some(leader), "all the time");
}

#[test]
fn writes_lost_with_the_leader_are_retried_soon_after_the_election() {
    // Elections come after one to two times the timeout, depending on the seed.
    for seed in 0..8 {
        lose_the_leader(seed);
    }
}

fn lose_the_leader(seed: u64) {
    let (mut world, leader, others) = three_node_cluster(|config| config.seed += seed << 40);
    world.run(3_000);

    for from in others {
        world.blocked_links.extend([(leader, from), (from, leader)]);
    }

    let mut calls: Vec<(u64, _)> = Vec::new();
    while !others.into_iter().any(|id| world.node(id).is_leader()) {
        for id in others {
            if world.node(id).has_leader() {
                calls.push((id, world.start_call(id, Method::Put, &put_request("k", "lost"))));
            }
        }
        world.run(100);
    }

    let elected = world.now;
    assert!(calls.len() >= 10, "{}", calls.len());
    let count = i64::try_from(calls.len()).unwrap();
    for (id, call_id) in calls {
        world.wait_for_response::<pb::PutResponse>(id, call_id).expect("the retry succeeds");
    }

    let limit = 2 * world.configs[&leader].election_ms();
    assert!(world.now.since(elected) < limit, "{} ms", world.now.since(elected));
    assert_eq!(world.put(others[0], "k", "new"), count + 2, "each is applied once");
}

#[test]
fn a_write_for_a_dead_leader_waits_for_the_next_one() {
    let (mut world, leader, others) = three_node_cluster(|_| {});
    for id in others {
        set_peer_active(&mut world, id, leader, true);
    }

    world.crash(leader, 1);
    for id in others {
        set_peer_active(&mut world, id, leader, false);
        assert!(world.node(id).has_leader(), "the others do not know yet that it is dead");
    }

    let calls = others.map(|id| (id, world.start_call(id, Method::Put, &put_request("k", "v"))));
    for (id, call_id) in calls {
        world.wait_for_response::<pb::PutResponse>(id, call_id).expect("the write is done");
    }
}

#[test]
fn writes_are_forwarded_while_heartbeats_arrive_without_a_stream() {
    let (mut world, leader, others) = three_node_cluster(|_| {});
    for id in others {
        set_peer_active(&mut world, id, leader, true);
        set_peer_active(&mut world, id, leader, false);
    }

    let began = world.now;
    for id in others {
        world.put(id, "k", "v");
    }

    let took = world.now.since(began);
    assert!(took < world.configs[&leader].election_ms(), "{took} ms");
    assert_eq!(world.leader(), Some(leader), "all the time");
}

#[test]
fn write_without_a_leader_fails_with_deadline_exceeded() {
    let (mut world, leader, [first, second]) = three_node_cluster(|_| {});
    world.nodes.remove(&first);
    world.nodes.remove(&second);
    world.run_until("no leader", |world| !world.node(leader).has_leader());

    let read = pb::RangeRequest { key: bytes("k"), ..Default::default() };
    let began = world.now;
    let write = world.start_call(leader, Method::Put, &put_request("k", "v"));
    let read = world.start_call(leader, Method::Range, &read);
    let cancelled = world.start_call(leader, Method::Put, &put_request("k", "v"));
    world.input(leader, NodeInput::Cancel { id: cancelled });

    let lost = world.wait_for_response::<pb::PutResponse>(leader, write);
    assert_eq!(lost.unwrap_err(), Error::DeadlineExceeded);
    let lost = world.wait_for_response::<pb::RangeResponse>(leader, read);
    assert_eq!(lost.unwrap_err(), Error::Timeout);

    let took = world.now.since(began);
    assert!((7_000..7_200).contains(&took), "{took} ms");
    let _: pb::RangeResponse = world.call(leader, Method::Range, &serializable("k")).unwrap();
}

/// Returns how long the leader takes to finish a completed downgrade, or `None` if it never does.
/// The target is the current version, because no older members are available here.
fn time_to_finish_downgrade(every_ms: Option<u64>) -> Option<u64> {
    let (mut world, leader, others) =
        three_node_cluster(|config| config.downgrade_check_ms = every_ms);
    world.run(3_000);

    let set = membershippb::DowngradeInfoSetRequest { enabled: true, ver: "3.7.0".into() };
    let header = CommandHeader { id: 1, ..CommandHeader::default() };
    let data = Command::DowngradeInfoSet(set).encode(&header);
    world.input(
        leader,
        NodeInput::Message(Message {
            from: NodeId(others[0]),
            entries: vec![Entry::proposal(data)],
            ..Message::new(MessageKind::Prop, NodeId(leader))
        }),
    );
    world.deliver_all();

    let is_enabled = |world: &mut TestCluster| {
        let status: pb::StatusResponse =
            world.call(leader, Method::Status, &pb::StatusRequest {}).unwrap();
        status.downgrade_info.unwrap().enabled
    };

    world.run(20_000);
    assert!(is_enabled(&mut world), "the other members' versions are unknown");

    for other in others {
        world.input(leader, NodeInput::PeerVersion { peer: other, version: Some((3, 7)) });
    }

    let began = world.now;
    while is_enabled(&mut world) {
        world.run(100);
        if world.now.since(began) > 20_000 {
            return None;
        }
    }
    Some(world.now.since(began))
}

#[test]
fn own_advertised_version_cannot_raise_the_cluster_version() {
    let (mut world, leader, others) = three_node_cluster(|_| {});

    for id in others.into_iter().chain([leader]) {
        world.input(leader, NodeInput::PeerVersion { peer: id, version: Some((3, 8)) });
    }
    world.run(10_000);

    let status: pb::StatusResponse =
        world.call(leader, Method::Status, &pb::StatusRequest {}).unwrap();
    assert_eq!(status.storage_version, "3.7.0");
}

#[test]
fn downgrade_finishes_at_the_next_check() {
    assert_eq!(Config::new("n", "http://n:1").downgrade_check_ms, Some(5_000));

    let often = time_to_finish_downgrade(Some(500)).unwrap();
    assert!(often <= 700, "{often} ms");
    // The downgrade begins at the same moment of the interval each time.
    let seldom = time_to_finish_downgrade(Some(17_000)).unwrap();
    assert!((700..=17_200).contains(&seldom), "{seldom} ms");
    assert_eq!(time_to_finish_downgrade(None), None);
}

#[test]
fn lease_call_waits_one_second_for_the_applied_index() {
    let (mut world, leader, [follower, _]) = three_node_cluster(|_| {});
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    let _: pb::LeaseGrantResponse = world.call(leader, Method::LeaseGrant, &grant).unwrap();

    world.disks[&leader].defer(true);
    world.put(follower, "k", "v");
    world.run(20);
    assert!(apply_gap(&world, leader) > 0);

    let began = world.now;
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let late = world.call::<pb::LeaseTimeToLiveResponse>(leader, Method::LeaseTimeToLive, &ask);
    assert_eq!(late.unwrap_err(), Error::TimeoutWaitAppliedIndex);
    let took = world.now.since(began);
    assert!((1_000..=1_110).contains(&took), "{took} ms");
}

#[test]
fn a_long_stream_comes_in_chunks_of_bounded_size() {
    let mut world = TestCluster::new(1, |_| {});
    let member = world.run_until_serving();
    let keys = 800;
    let value = "v".repeat(10_000);
    for i in 0..keys {
        world.put(member, &format!("k{i:04}"), &value);
    }

    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let mut stream = RangeStream::new(&all).unwrap();
    let mut chunks = 0;
    let mut bytes = 0;
    loop {
        match stream.next(world.node(member)).unwrap() {
            StreamStep::Later => {}
            StreamStep::Message(chunk) => {
                assert!(chunk.len() < 1 << 20, "chunk {chunks} has {} bytes", chunk.len());
                chunks += 1;
                bytes += chunk.len();
            }
            StreamStep::Over => break,
        }
    }

    assert!(bytes > keys * value.len(), "{bytes}");
}

#[test]
fn large_prev_kv_watch_event_does_not_block_writes() {
    use pb::watch_request::RequestUnion;
    const KEYS: usize = 20_000;
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();
    for i in 0..KEYS {
        world.put(id, &format!("k{i:05}"), &i.to_string());
    }

    let stream = StreamId(1);
    let ask = |world: &mut TestCluster, request| {
        let body =
            prost::Message::encode_to_vec(&pb::WatchRequest { request_union: Some(request) });
        world.input(id, NodeInput::WatchRequest { stream, body: body.into() });
    };

    world.input(id, NodeInput::WatchOpen { stream, credentials: world.credentials.clone() });
    for _ in 0..2 {
        world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", 0) });
    }
    assert_eq!(world.take_watch_responses(id).len(), 2);

    let all = pb::DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), prev_kv: false };
    world.call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &all).unwrap();
    let revision = world.put(id, "k", "later");
    ask(&mut world, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    assert_eq!(world.take_watch_responses(id).len(), 0, "the put did not wait for the watchers");
    assert_eq!(world.node(id).deadline(), world.now, "they are served without a pause");

    ask(&mut world, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 }));
    world.run(2_000);
    let [canceled, deleted, later, progress] = &world.take_watch_responses(id)[..] else {
        panic!("not four")
    };

    assert!(canceled.canceled && canceled.watch_id == 1);
    let values = deleted.events.iter().map(|event| event.prev_kv.clone().unwrap().value);
    assert!(values.eq((0..KEYS).map(|i| i.to_string())));
    assert_eq!(later.events[0].kv.as_ref().unwrap().mod_revision, revision);
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));
}

/// Returns the duration of a compaction in milliseconds, with a concurrent put every 10 ms. Each
/// key has two revisions.
fn compaction_ms(keys: usize, tune: impl Fn(&mut Config)) -> u64 {
    let mut world = TestCluster::new(1, tune);
    let id = world.run_until_serving();

    for first in (0..2 * keys).step_by(100) {
        let op = |i| {
            let request =
                pb::request_op::Request::RequestPut(put_request(&format!("k{}", i % keys), "v"));
            pb::RequestOp { request: Some(request) }
        };
        let txn = pb::TxnRequest {
            success: (first..first + 100).map(op).collect(),
            ..Default::default()
        };
        world.call::<pb::TxnResponse>(id, Method::Txn, &txn).unwrap();
    }
    world.run(5_000);

    let compact = pb::CompactionRequest { revision: world.put(id, "k", "v"), physical: false };
    world.call::<pb::CompactionResponse>(id, Method::Compact, &compact).unwrap();

    let began = world.now;
    while world.node(id).store().is_compacting() {
        world.put(id, "k", "v");
        world.run(10);
    }
    world.now.since(began)
}

#[test]
fn checkpoints_do_not_hold_up_a_large_compaction() {
    let alone = compaction_ms(60_000, |_| {});
    let beside = compaction_ms(60_000, |config| {
        config.snapshot_count = 10;
        config.checkpoint_interval_ms = 0;
    });
    assert!(beside < alone * 5 / 4, "{beside} ms, and {alone} without checkpoints");
}

#[test]
fn a_long_compaction_ends_before_the_next_one_of_kubernetes() {
    // With full pauses, reading these revisions would take 400 seconds.
    let took = compaction_ms(2_000, |config| {
        config.compact_records = 10;
        config.compact_pause_ms = 1_000;
    });
    assert!((120_000..300_000).contains(&took), "{took} ms");
}

/// With steps that outlasted their pause, every turn had one, and a busy member fell behind.
#[test]
fn clients_get_as_much_time_as_a_long_compaction_step_took() {
    let mut world = TestCluster::new(1, |config| {
        config.compact_records = 1;
        config.compact_pause_ms = 2;
    });
    let id = world.run_until_serving();
    let revision = (0..100).map(|_| world.put(id, "k", "v")).max().unwrap();
    world.run(1);

    let compact = pb::CompactionRequest { revision, physical: false };
    world.call::<pb::CompactionResponse>(id, Method::Compact, &compact).unwrap();
    let began = world.now;
    assert_eq!(world.node(id).deadline(), began + 2, "the compaction has taken a step");

    world.input(id, NodeInput::TurnDuration { began: began - 1, took_ms: 9 });
    assert_eq!(world.node(id).deadline(), began + 2, "that turn had no step");

    world.input(id, NodeInput::TurnDuration { began, took_ms: 3 });
    assert_eq!(world.node(id).deadline(), began + 6);

    // The process was suspended in that turn.
    world.input(id, NodeInput::TurnDuration { began, took_ms: 4_000 });
    while world.now < began + 7_900 {
        world.put(id, "k", "v");
        world.run(10);
    }
    assert!(!world.node(id).store().is_compacting());
}
