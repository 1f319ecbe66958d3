//! Three nodes: replication, leader changes, snapshots and membership.

use norn_node::{Config, Error, Host, Method, Node, NodeEvent, NodeInput, Start};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Entry, Index, Message, MessageKind, NodeId, ProgressState};
use norn_storage::{DiskQueue, DiskRead, FileName, MemDisk};

use crate::world::{NodeOutputs, TestCluster, bytes, complete_writes, put_request};

fn three_node_cluster() -> (TestCluster, u64) {
    let mut world = TestCluster::new(3, |config| {
        config.snapshot_count = 50;
        config.checkpoint_interval_ms = 0;
        config.catch_up_entries = 20;
    });
    let leader = world.run_until_serving();
    (world, leader)
}

fn followers(world: &TestCluster, leader: u64) -> Vec<u64> {
    world.nodes.keys().copied().filter(|id| *id != leader).collect()
}

fn run_until_converged(world: &mut TestCluster) {
    world.run_until("all nodes applied the same", |world| {
        let mut applied = world.nodes.keys().map(|id| world.node(*id).applied());
        let first = applied.next();
        applied.all(|other| Some(other) == first)
    });

    let ids: Vec<u64> = world.nodes.keys().copied().collect();
    let mut hashes = Vec::new();
    for id in ids {
        hashes.push(world.hash(id));
    }
    hashes.dedup();
    assert_eq!(hashes.len(), 1, "{hashes:?}");
}

#[test]
fn peer_messages_from_self_or_local_threads_are_ignored() {
    let (mut world, leader) = three_node_cluster();
    let before = world.node(leader).raft().status();

    for (from, kind) in [
        (NodeId::LOCAL_APPLY_THREAD, MessageKind::StorageApplyResp),
        (NodeId::LOCAL_APPEND_THREAD, MessageKind::StorageAppendResp),
        (NodeId(leader), MessageKind::AppResp),
    ] {
        let entry = Entry { index: Index(9_999), ..Entry::default() };
        let term = before.hard_state.term;
        let entries = vec![entry];
        let message = Message::new(kind, NodeId(leader));
        world.input(leader, NodeInput::Message(Message { from, term, entries, ..message }));
    }

    assert_eq!(world.node(leader).raft().status(), before);

    // A proposal that this member forwarded to an earlier leader may come back once it is the
    // leader itself.
    let from = NodeId(leader);
    let entries = vec![Entry::default()];
    let message = Message::new(MessageKind::Prop, NodeId(leader));
    world.input(leader, NodeInput::Message(Message { from, entries, ..message }));
    assert_eq!(world.node(leader).raft().last_index(), before.last_index.next());
}

#[test]
fn writes_through_any_member_are_read_through_any_other() {
    let (mut world, leader) = three_node_cluster();
    let ids: Vec<u64> = world.nodes.keys().copied().collect();

    for (i, id) in ids.iter().enumerate() {
        world.put(*id, "k", &i.to_string());
        for other in &ids {
            assert_eq!(world.get(*other, "k"), Some(i.to_string()));
        }
    }

    assert_eq!(world.leader(), Some(leader));
    run_until_converged(&mut world);
}

#[test]
fn new_leader_has_all_committed_writes() {
    let (mut world, leader) = three_node_cluster();
    for i in 0..30 {
        world.put(leader, &format!("k{i}"), "v");
    }

    world.crash(leader, 5);
    let others = followers(&world, leader);
    world.run_until("a new leader", |world| {
        let led_by = |id: &u64| world.node(*id).raft().leader().0;
        world.nodes.keys().all(|id| led_by(id) != 0 && led_by(id) != leader)
    });

    for i in 0..30 {
        assert_eq!(world.get(others[0], &format!("k{i}")).as_deref(), Some("v"));
    }
    world.put(others[1], "k0", "new");

    world.start(leader);
    world.run_until("the old leader follows", |world| world.node(leader).has_leader());
    assert_eq!(world.get(leader, "k0").as_deref(), Some("new"));
    run_until_converged(&mut world);
}

#[test]
fn partitioned_leader_fails_writes_and_reads() {
    let (mut world, leader) = three_node_cluster();
    world.put(leader, "k", "before");

    for other in followers(&world, leader) {
        world.blocked_links.insert((leader, other));
        world.blocked_links.insert((other, leader));
    }

    let write = world.start_call(leader, Method::Put, &put_request("k", "lost"));
    let read = world.start_call(
        leader,
        Method::Range,
        &pb::RangeRequest { key: "k".into(), ..Default::default() },
    );

    let other = followers(&world, leader)[0];
    world.run_until("another leader", |world| world.leader().is_some_and(|id| id != leader));
    world.put(other, "k", "after");

    let lost = world.wait_for_response::<pb::PutResponse>(leader, write);
    assert!(lost.is_err(), "{lost:?}");
    let stale = world.wait_for_response::<pb::RangeResponse>(leader, read);
    assert!(stale.is_err(), "{stale:?}");

    world.blocked_links.clear();
    world.run(2_000);
    assert_eq!(world.get(leader, "k").as_deref(), Some("after"));
    run_until_converged(&mut world);
}

/// The other members may have closed their connections to this one meanwhile, so its first message
/// may be lost.
#[test]
fn stalled_follower_holds_writes_until_it_hears_from_the_leader() {
    let (mut world, leader) = three_node_cluster();
    let follower = followers(&world, leader)[0];

    world.now = world.now + 7_000;
    world.blocked_links.insert((follower, leader));
    let write = world.start_call(follower, Method::Put, &put_request("k", "waits"));
    world.deliver_all();

    world.blocked_links.clear();
    let written = world.wait_for_response::<pb::PutResponse>(follower, write);
    assert!(written.is_ok(), "{written:?}");
}

#[test]
fn lagging_member_receives_a_snapshot() {
    let (mut world, leader) = three_node_cluster();
    let behind = followers(&world, leader)[0];
    world.crash(behind, 1);

    for i in 0..300 {
        world.put(leader, &format!("k{}", i % 40), &"v".repeat(i % 90));
    }

    world.start(behind);
    run_until_converged(&mut world);
    assert_eq!(world.get(behind, "k1"), world.get(leader, "k1"));

    // The state is as durable as if the member had applied every entry.
    world.crash(behind, 2);
    world.start(behind);
    run_until_converged(&mut world);
}

#[test]
fn database_received_before_a_crash_is_removed_when_it_cannot_be_sent_again() {
    use norn_storage::{Disk, DiskOp, DiskRead, FileName};
    let (mut world, leader) = three_node_cluster();
    let behind = followers(&world, leader)[0];
    world.crash(behind, 1);

    let file = FileName::new("member/snap/0000000000000064.snap.db");
    let mut disk = world.disks[&behind].clone();
    let older = FileName::new("member/snap/0000000000000063.snap.db");
    for file in [file.clone(), older.clone()] {
        disk.execute(&DiskOp::Create { file }).unwrap();
    }

    for i in 0..300 {
        world.put(leader, &format!("k{}", i % 40), "v");
    }

    world.start(behind);
    assert_eq!(disk.len(&older).unwrap(), None);

    // The member hears the leader, which cannot learn that it needs a snapshot.
    world.blocked_links.insert((behind, leader));
    world.run(500);
    assert!(disk.len(&file).unwrap().is_some());

    world.blocked_links.clear();
    run_until_converged(&mut world);
    assert_eq!(disk.len(&file).unwrap(), None);
}

/// Adds a learner and starts it.
pub(crate) fn add_learner(world: &mut TestCluster, leader: u64) -> u64 {
    let (member_id, config) = add_member(world, leader, true);

    world.add(member_id, config);
    member_id
}

/// Adds a member to the membership. Returns its ID, and the configuration with which it joins.
pub(crate) fn add_member(world: &mut TestCluster, leader: u64, is_learner: bool) -> (u64, Config) {
    world.run(6_000);
    for from in followers(world, leader) {
        world.input(leader, NodeInput::PeerActive { peer: from, is_active: true });
    }
    world.run(6_000);

    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://n4:2380".into()], is_learner };
    let added: pb::MemberAddResponse = world.call(leader, Method::MemberAdd, &add).unwrap();
    assert_eq!(added.members.len(), 4);
    let member_id = added.member.unwrap().id;

    let mut config = Config::new("n4", "http://n4:2380");
    config.start =
        Start::Join { cluster_id: world.node(leader).cluster_id(), member_id, members: Vec::new() };
    (member_id, config)
}

#[test]
fn members_are_added_promoted_and_removed() {
    let (mut world, leader) = three_node_cluster();
    let others = followers(&world, leader);
    let learner = add_learner(&mut world, leader);

    let second =
        pb::MemberAddRequest { peer_ur_ls: vec!["http://n5:2380".into()], is_learner: true };
    let error = world.call::<pb::MemberAddResponse>(leader, Method::MemberAdd, &second);
    assert_eq!(error.unwrap_err(), Error::TooManyLearners);

    run_until_converged(&mut world);
    let refused = world.call::<pb::RangeResponse>(
        learner,
        Method::Range,
        &pb::RangeRequest { key: "k".into(), ..Default::default() },
    );
    assert_eq!(refused.unwrap_err(), Error::NotSupportedForLearner);

    let promote = pb::MemberPromoteRequest { id: learner };
    let _: pb::MemberPromoteResponse = world.call(leader, Method::MemberPromote, &promote).unwrap();
    world.run(500);
    world.put(learner, "from", "four");

    let remove = pb::MemberRemoveRequest { id: others[0] };
    let removed: pb::MemberRemoveResponse =
        world.call(leader, Method::MemberRemove, &remove).unwrap();
    assert_eq!(removed.members.len(), 3);
    world.run(500);
    world.nodes.remove(&others[0]);
    assert_eq!(world.get(others[1], "from").as_deref(), Some("four"));
    run_until_converged(&mut world);
}

#[test]
fn appends_to_a_learner_are_batched() {
    let (mut world, leader) = three_node_cluster();
    let learner = add_learner(&mut world, leader);
    run_until_converged(&mut world);
    world.run(1_000);

    let matched = |world: &TestCluster, id: u64| {
        let mut all = world.node(leader).raft().progress();
        all.find(|(member, _)| member.0 == id).unwrap().1.matched.0
    };
    let put_all = |world: &mut TestCluster, values: &[String]| {
        let calls: Vec<_> = values
            .iter()
            .map(|value| world.start_call(leader, Method::Put, &put_request("k", value)))
            .collect();
        world.deliver_all();
        for call in calls {
            assert!(
                world.nodes[&leader].outputs.replies.contains_key(&call),
                "writes do not wait for the learner"
            );
        }
    };

    let before = matched(&world, learner);
    for i in 0..20 {
        put_all(&mut world, &[i.to_string()]);
    }
    assert_eq!(matched(&world, leader), before + 20);
    assert_eq!(matched(&world, learner), before, "no time has passed");

    world.run(20);
    assert_eq!(matched(&world, learner), before + 20);

    put_all(&mut world, &["v".repeat(70_000)]);
    assert_eq!(matched(&world, learner), before + 21, "a full batch is sent immediately");
    world.run(20);
    run_until_converged(&mut world);
}

#[test]
fn a_learner_catches_up_twice_as_fast_as_the_log_grows() {
    const KB: usize = 1_000;
    let (mut world, leader) = three_node_cluster();
    let learner = add_learner(&mut world, leader);
    run_until_converged(&mut world);
    world.run(1_000);

    let value = "v".repeat(10 * KB);
    let put_some = |world: &mut TestCluster, values: usize| {
        for _ in 0..values {
            world.start_call(leader, Method::Put, &put_request("k", &value));
            world.deliver_all();
        }
    };
    let behind = |world: &TestCluster| world.node(leader).applied() - world.node(learner).applied();

    put_some(&mut world, 400);
    assert!((390..400).contains(&behind(&world)), "no time has passed");

    // Returns how many values the learner receives while the log grows by `values` every 10 ms, six
    // times.
    let gets = |world: &mut TestCluster, values: usize| {
        world.run(10);
        let before = world.node(learner).applied();
        for _ in 0..6 {
            put_some(world, values);
            world.run(10);
        }
        world.node(learner).applied() - before
    };

    // The learner first received a megabyte, because the log had grown by four.
    assert_eq!(gets(&mut world, 1), 16, "10 kB, and 16 KiB more");
    assert_eq!(gets(&mut world, 10), 120, "as much again");
    assert!(behind(&world) > 150);

    world.max_bytes_per_turn.clear();
    world.run(200);
    let most = world.max_bytes_per_turn[&(leader, learner)] / KB;
    assert!((262..=320).contains(&most), "clients are idle: {most}");
    run_until_converged(&mut world);
}

#[test]
fn leader_with_a_slow_disk_knows_the_learner_that_a_follower_has_added() {
    let (mut world, leader) = three_node_cluster();
    let others = followers(&world, leader);
    for peer in [leader, others[1]] {
        world.input(others[0], NodeInput::PeerActive { peer, is_active: true });
    }
    world.run(6_000);

    world.disks[&leader].defer(true);
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://n4:2380".into()], is_learner: true };
    let added: pb::MemberAddResponse = world.call(others[0], Method::MemberAdd, &add).unwrap();
    let id = added.member.unwrap().id;
    assert!(world.node(leader).members().member(id).is_none(), "the leader is behind");

    let promotion =
        world.start_call(leader, Method::MemberPromote, &pb::MemberPromoteRequest { id });
    complete_writes(&world.disks[&leader]);
    world.disks[&leader].defer(false);

    let refused = world.wait_for_response::<pb::MemberPromoteResponse>(leader, promotion);
    assert_eq!(refused, Err(Error::LearnerNotReady));
}

#[test]
fn promotion_flushes_batched_appends() {
    let (mut world, leader) = three_node_cluster();
    let learner = add_learner(&mut world, leader);
    run_until_converged(&mut world);
    world.run(1_000);

    world.start_call(leader, Method::Put, &put_request("k", "waits"));
    world.deliver_all();
    let promote = pb::MemberPromoteRequest { id: learner };
    let promoted = world.start_call(leader, Method::MemberPromote, &promote);
    world.deliver_all();

    world.start_call(leader, Method::Put, &put_request("k", "is sent at once"));
    let state = |world: &TestCluster| {
        let mut all = world.node(leader).raft().progress();
        all.find(|(member, _)| member.0 == learner).unwrap().1.state
    };
    while world.deliver() {
        assert_eq!(state(&world), ProgressState::Replicate, "nothing seems lost");
    }

    let _: pb::MemberPromoteResponse = world.wait_for_response(leader, promoted).unwrap();
    world.run(20);
    run_until_converged(&mut world);
}

#[test]
fn leadership_moves_on_request() {
    let (mut world, leader) = three_node_cluster();
    let target = followers(&world, leader)[1];

    let request = pb::MoveLeaderRequest { target_id: target };
    let _: pb::MoveLeaderResponse = world.call(leader, Method::MoveLeader, &request).unwrap();
    assert_eq!(world.leader(), Some(target));

    let error = world.call::<pb::MoveLeaderResponse>(leader, Method::MoveLeader, &request);
    assert_eq!(error.unwrap_err(), Error::NotLeader);
}

#[test]
fn lease_calls_wait_for_a_slow_leader_to_catch_up() {
    // After an election timeout, it would transfer the leadership.
    let mut world = TestCluster::new(3, |config| config.election_ticks = 50);
    let leader = world.run_until_serving();
    let follower = followers(&world, leader)[0];

    world.disks[&leader].defer(true);
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
    let _: pb::LeaseGrantResponse = world.call(follower, Method::LeaseGrant, &grant).unwrap();
    let leased = pb::PutRequest { lease: 7, ..put_request("k", "v") };
    let _: pb::PutResponse = world.call(follower, Method::Put, &leased).unwrap();
    assert!(world.node(leader).applied() < world.node(follower).applied());

    // The leader lags too far behind and returns a timeout.
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
    let renew = pb::LeaseKeepAliveRequest { id: 7 };
    let late: Result<pb::LeaseTimeToLiveResponse, Error> =
        world.call(leader, Method::LeaseTimeToLive, &ask);
    assert_eq!(late.unwrap_err(), Error::TimeoutWaitAppliedIndex);
    let late: Result<pb::LeaseKeepAliveResponse, Error> =
        world.call(leader, Method::LeaseKeepAlive, &renew);
    assert_eq!(late.unwrap_err(), Error::TimeoutWaitAppliedIndex);

    let asked = world.start_call(leader, Method::LeaseTimeToLive, &ask);
    let renewed = world.start_call(leader, Method::LeaseKeepAlive, &renew);
    world.disks[&leader].defer(false);
    let reply: pb::LeaseTimeToLiveResponse = world.wait_for_response(leader, asked).unwrap();
    assert_eq!((reply.granted_ttl, &reply.keys[..]), (600, &[bytes("k")][..]));
    let reply: pb::LeaseKeepAliveResponse = world.wait_for_response(leader, renewed).unwrap();
    assert_eq!(reply.ttl, 600);
}

/// A member that persisted only some of the initial members would never learn of the others.
#[test]
fn interrupted_bootstrap_is_repeated() {
    let whole = TestCluster::new(3, |config| config.wal_segment_bytes = 8 << 10);
    let id = whole.nodes.keys().copied().next().unwrap();
    let config = whole.configs[&id].clone();

    let mut disk = MemDisk::new();
    disk.defer(true);
    let reader = disk.reader();
    let node = Node::open(&mut disk, reader, config.clone(), whole.now).unwrap();
    let mut host = Host::new(node, disk.clone());
    host.run_turn(whole.now, [NodeInput::Wake], &mut NodeOutputs::default());
    assert!(disk.step(DiskQueue::Log), "the initial members are being written");

    for mut image in disk.crash_images() {
        let reader = image.reader();
        let node = Node::open(&mut image, reader, config.clone(), whole.now).unwrap();
        let mut host = Host::new(node, image);
        host.run_turn(whole.now, [NodeInput::Wake], &mut NodeOutputs::default());
        assert_eq!(host.node().members().iter().count(), 3);
    }
}

/// Puts a key every 10 ms. Returns when new files with this suffix have appeared in `dir`, as the
/// number of the put and the member.
fn puts_that_add_files(
    world: &mut TestCluster,
    puts: u64,
    dir: &str,
    suffix: &str,
) -> Vec<(u64, u64)> {
    let leader = world.run_until_serving();
    let mut seen = std::collections::BTreeSet::new();
    let mut added = Vec::new();

    for put in 0..puts {
        for (id, disk) in &world.disks {
            for file in disk.list(&FileName::new(dir)).unwrap() {
                if file.ends_with(suffix) && seen.insert((*id, file)) && put > 0 {
                    added.push((put, *id));
                }
            }
        }

        world.put(leader, "key", &"v".repeat(100));
        world.run(10);
    }
    added
}

#[test]
fn members_take_their_checkpoints_at_different_times() {
    let mut world = TestCluster::new(3, |config| config.snapshot_count = 150);

    let taken = puts_that_add_files(&mut world, 1_300, "member/snap", ".snap");

    assert!(taken.len() >= 3 * 8, "{taken:?}");
    for [(before, _), (after, _)] in taken.array_windows() {
        assert!(after - before >= 10, "{taken:?}");
    }
}

#[test]
fn commit_index_is_written_alone_only_after_a_tick_without_entries() {
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();
    let count_states = |world: &TestCluster| {
        let mut count = 0;
        let mut visit = |record: norn_storage::wal::Record| {
            count += usize::from(record.kind == norn_storage::wal::RecordKind::State);
            Ok(())
        };
        let dir = FileName::new("member/wal");
        norn_storage::wal::Wal::records(&world.disks[&id], &dir, &mut visit).unwrap();
        count
    };

    // A new member writes entries of its own.
    world.run(10_000);
    world.put(id, "key", "first");
    let before = count_states(&world);
    for _ in 0..20 {
        world.run(50);
        world.put(id, "key", "value");
    }
    assert_eq!(count_states(&world), before + 20, "each put carries the index of the one before");

    world.run(300);
    assert_eq!(count_states(&world), before + 21);
}

#[test]
fn members_begin_their_wal_segments_at_different_times() {
    let mut world = TestCluster::new(3, |config| config.wal_segment_bytes = 512 << 10);

    let begun = puts_that_add_files(&mut world, 3_500, "member/wal", ".wal");

    assert_eq!(begun.len(), 6, "{begun:?}");
    for [(before, _), (after, _)] in begun.array_windows() {
        assert!(after - before >= 2, "{begun:?}");
    }
}

#[test]
fn a_membership_change_waits_for_a_leader_as_long_as_its_caller_does() {
    let (mut world, leader) = three_node_cluster();
    let member = followers(&world, leader)[0];
    let other = followers(&world, leader)[1];

    world.crash(leader, 7);
    world.blocked_links.insert((member, other));
    world.blocked_links.insert((other, member));
    world.run_until("no leader", |world| !world.node(member).has_leader());

    let update = |url: &str| pb::MemberUpdateRequest { id: leader, peer_ur_ls: vec![url.into()] };
    let cancelled = world.start_call(member, Method::MemberUpdate, &update("http://early:1"));
    let waits = world.start_call(member, Method::MemberUpdate, &update("http://late:1"));
    world.run(20_000);

    world.input(member, NodeInput::DeadlineExceeded { id: cancelled });
    let response = world.wait_for_response::<pb::MemberUpdateResponse>(member, cancelled);
    // The change never reached a leader, so the client may safely retry.
    assert_eq!(response.unwrap_err(), Error::DeadlineExceeded);

    world.blocked_links.clear();
    let members =
        world.wait_for_response::<pb::MemberUpdateResponse>(member, waits).unwrap().members;
    let urls = |id: u64| members.iter().find(|member| member.id == id).unwrap().peer_ur_ls.clone();
    assert_eq!(urls(leader), ["http://late:1"]);
    assert_eq!(world.node(member).waiting_calls(), 0);
}

/// The log uses etcd's wording, which operators search for.
#[test]
fn late_heartbeats_and_slow_read_index_are_logged() {
    let (mut world, leader) = three_node_cluster();
    let is_logged = |world: &TestCluster, text: &str| {
        world.nodes[&leader].outputs.events.iter().any(
            |event| matches!(event, NodeEvent::Log { text: logged, .. } if logged.starts_with(text)),
        )
    };

    let late = "leader failed to send out heartbeat on time";
    let waits = "waiting for ReadIndex response took";
    assert!(!is_logged(&world, late) && !is_logged(&world, waits));

    world.now = world.now + 500;
    world.input(leader, NodeInput::Wake);
    assert!(is_logged(&world, late));

    for other in followers(&world, leader) {
        world.blocked_links.extend([(leader, other), (other, leader)]);
    }
    world.start_call(
        leader,
        Method::Range,
        &pb::RangeRequest { key: bytes("k"), ..Default::default() },
    );

    world.run(400);
    assert!(!is_logged(&world, waits));
    world.run(200);
    assert!(is_logged(&world, waits));
}

#[test]
fn renewal_waits_until_the_reset_of_its_checkpoint_is_committed() {
    let mut world = TestCluster::new(3, |config| config.lease_checkpoint = true);
    let leader = world.run_until_serving();
    let grant = pb::LeaseGrantRequest { id: 1, ttl: 1_000 };
    world.call::<pb::LeaseGrantResponse>(leader, Method::LeaseGrant, &grant).unwrap();

    let renew = pb::LeaseKeepAliveRequest { id: 1 };
    // This confirms the leadership, so that the next renewal needs no round trip for that.
    let other = pb::LeaseKeepAliveRequest { id: 2 };
    world.run(302_000);
    world.call::<pb::LeaseKeepAliveResponse>(leader, Method::LeaseKeepAlive, &other).unwrap();

    let before = world.node(leader).applied();
    let call_id = world.start_call(leader, Method::LeaseKeepAlive, &renew);
    while !world.nodes[&leader].outputs.replies.contains_key(&call_id) {
        assert!(world.deliver(), "the renewal gets no response");
    }

    assert_eq!(world.node(leader).applied(), before + 1);
    let renewed: pb::LeaseKeepAliveResponse = world.wait_for_response(leader, call_id).unwrap();
    assert_eq!(renewed.ttl, 1_000);
}

/// The follower applies the entry and serves the read in one turn (ruin seed 13002009).
#[test]
fn lagging_follower_sees_a_downgrade_that_it_has_just_applied() {
    use pb::downgrade_request::DowngradeAction::{Enable, Validate};
    let (mut world, leader) = three_node_cluster();
    let followers = followers(&world, leader);
    for peer in followers.clone() {
        world.input(leader, NodeInput::PeerVersion { peer, version: Some((3, 7)) });
    }
    world.run(5_000);

    let request = |action: pb::downgrade_request::DowngradeAction| pb::DowngradeRequest {
        action: action as i32,
        version: "3.6".into(),
    };

    world.blocked_links.insert((leader, followers[0]));
    world.call::<pb::DowngradeResponse>(leader, Method::Downgrade, &request(Enable)).unwrap();
    world.blocked_links.clear();

    let call = world.start_call(followers[0], Method::Downgrade, &request(Validate));
    // The read is confirmed before the entry arrives.
    while world.deliver() {
        world.network.retain(|message| message.kind != MessageKind::App);
    }

    let result = world.wait_for_response::<pb::DowngradeResponse>(followers[0], call);
    assert_eq!(result, Err(Error::DowngradeInProcess));
}

/// The leader used to drop the second change, whose caller then timed out (seed 41000049).
#[test]
fn change_waits_until_a_slow_leader_has_applied_the_one_that_a_follower_has_acknowledged() {
    for is_forwarded in [false, true] {
        let (mut world, leader) = three_node_cluster();
        let follower = followers(&world, leader)[0];
        let update =
            |url: &str| pb::MemberUpdateRequest { id: follower, peer_ur_ls: vec![url.into()] };

        world.disks[&leader].defer(true);
        let first = update("http://first:2380");
        world.call::<pb::MemberUpdateResponse>(follower, Method::MemberUpdate, &first).unwrap();
        assert!(world.node(leader).applied() < world.node(follower).applied());

        let member = if is_forwarded { follower } else { leader };
        let call = world.start_call(member, Method::MemberUpdate, &update("http://second:2380"));
        world.deliver_all();
        world.disks[&leader].defer(false);

        world.wait_for_response::<pb::MemberUpdateResponse>(member, call).unwrap();
        let updated = world.node(member).members().member(follower).unwrap();
        assert_eq!(updated.peer_urls, ["http://second:2380"]);
    }
}

#[test]
fn removal_that_waits_for_another_is_checked_against_the_new_members() {
    let mut world = TestCluster::new(4, |config| config.strict_reconfig_check = true);
    let leader = world.run_until_serving();
    let [first, second, down] = followers(&world, leader)[..] else { panic!("three followers") };

    for (id, peer) in [(leader, first), (leader, second), (second, leader), (second, first)] {
        world.input(id, NodeInput::PeerActive { peer, is_active: true });
    }
    world.run(6_000);

    // The last follower votes for the first removal, but the leader does not count it as connected.
    world.input(leader, NodeInput::PeerActive { peer: down, is_active: false });
    world.nodes.get_mut(&first).unwrap().outputs.may_fail = true;
    world.disks[&leader].defer(true);
    let removal = |id| pb::MemberRemoveRequest { id };
    world.call::<pb::MemberRemoveResponse>(second, Method::MemberRemove, &removal(first)).unwrap();

    let call = world.start_call(leader, Method::MemberRemove, &removal(second));
    assert!(!world.has_response(leader, call));
    world.disks[&leader].defer(false);

    let result = world.wait_for_response::<pb::MemberRemoveResponse>(leader, call);
    assert_eq!(result, Err(Error::Unhealthy));
}
