//! Fast failover with true and false evidence, and leaders that are degraded.

use norn_node::{Config, Error, Method, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_storage::DiskQueue;

use crate::world::{TestCluster, put_request};

pub(crate) const ELECTION_MS: u64 = 1_000;

/// Returns a cluster, its leader, and the followers by ascending ID.
pub(crate) fn cluster(count: u64, tune: impl Fn(&mut Config)) -> (TestCluster, u64, Vec<u64>) {
    let mut world = TestCluster::new(count, tune);
    let leader = world.run_until_serving();
    world.run(ELECTION_MS);
    let followers = world.nodes.keys().copied().filter(|id| *id != leader).collect();
    (world, leader, followers)
}

pub(crate) fn term(world: &TestCluster, id: u64) -> u64 {
    world.node(id).raft().term().0
}

pub(crate) fn changes(world: &TestCluster, id: u64, reason: &str) -> u64 {
    world.node(id).leader_changes_by_reason().find(|(name, _)| *name == reason).unwrap().1
}

/// Writes through `writer` for `ms`, while each write to the `slow` disks takes 300 ms.
fn write_with_slow_disks(world: &mut TestCluster, slow: &[u64], writer: u64, ms: u64) {
    for id in slow {
        world.disks[id].defer(true);
    }

    for step in 0..ms / 100 {
        world.start_call(writer, Method::Put, &put_request("k", "v"));
        // The disks are out of phase.
        for (id, _) in slow.iter().zip(step..).filter(|(_, phase)| phase % 3 == 0) {
            for queue in [DiskQueue::Log, DiskQueue::Bulk] {
                if world.disks[id].waiting(queue) > 0 {
                    world.disks[id].complete_next(queue);
                }
            }
        }
        world.run(100);
    }
}

#[test]
fn write_in_flight_succeeds_soon_after_the_leader_is_killed() {
    // The evidence reaches the followers at once or one by one, in either order.
    for (count, gap_ms, is_reversed) in [(3, 0, false), (3, 10, false), (3, 30, true), (5, 0, true)]
    {
        let (mut world, leader, mut followers) = cluster(count, |_| {});
        let before = term(&world, leader);
        let began = world.now;
        let via = followers[0];

        let call_id = world.start_call(via, Method::Put, &put_request("k", "v"));
        world.crash(leader, 1);

        if is_reversed {
            followers.reverse();
        }
        for id in followers {
            world.input(id, NodeInput::PeerDown { peer: leader });
            world.run(gap_ms);
        }

        let reply: pb::PutResponse = world.wait_for_response(via, call_id).unwrap();
        assert!(world.now.since(began) <= 100, "{} ms", world.now.since(began));
        assert_eq!((reply.header.unwrap().revision, term(&world, via)), (2, before + 1));
        assert_eq!(changes(&world, via, "leader-down"), 1);
    }
}

#[test]
fn minority_with_false_evidence_does_not_depose_the_leader() {
    for (count, pre_vote) in [(3, true), (3, false), (5, true), (5, false)] {
        let (mut world, leader, followers) = cluster(count, |config| config.pre_vote = pre_vote);
        let before = term(&world, leader);

        for id in &followers[..followers.len() / 2] {
            world.blocked_links.insert((leader, *id));
            world.input(*id, NodeInput::PeerDown { peer: leader });
        }
        world.run(ELECTION_MS / 2);
        world.blocked_links.clear();
        world.run(3 * ELECTION_MS);

        assert_eq!((world.leader(), term(&world, leader)), (Some(leader), before));
    }
}

#[test]
fn deposed_leader_promises_no_more_than_its_successor_keeps() {
    let (mut world, old, followers) = cluster(3, |_| {});
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 5 };
    let _: pb::LeaseGrantResponse = world.call(old, Method::LeaseGrant, &grant).unwrap();
    let renew = pb::LeaseKeepAliveRequest { id: 7 };
    let _: pb::LeaseKeepAliveResponse = world.call(old, Method::LeaseKeepAlive, &renew).unwrap();

    for id in &followers {
        world.blocked_links.extend([(old, *id), (*id, old)]);
        world.input(*id, NodeInput::PeerDown { peer: old });
    }
    let grant = pb::LeaseGrantRequest { id: 8, ttl: 60 };
    let _: pb::LeaseGrantResponse = world.call(followers[0], Method::LeaseGrant, &grant).unwrap();
    assert!(world.node(old).is_leader());

    let query = pb::LeaseTimeToLiveRequest { id: 8, keys: false };
    let query = world.start_call(old, Method::LeaseTimeToLive, &query);

    let mut promised = world.now;
    while world.node(old).is_leader() {
        let call_id = world.start_call(old, Method::LeaseKeepAlive, &renew);
        if world.nodes[&old].outputs.replies.get(&call_id).is_some_and(Result::is_ok) {
            promised = world.now + 5_000;
        }
        world.run(10);
    }

    let new = world.leader().unwrap();
    assert!(world.node(new).lessor().next_due().unwrap() >= promised);

    world.blocked_links.clear();
    let stale = world.wait_for_response::<pb::LeaseTimeToLiveResponse>(old, query);
    assert_eq!(stale.unwrap_err(), Error::LeaderChanged);
}

#[test]
fn write_that_a_deposed_leader_holds_is_applied_once() {
    let (mut world, leader, followers) = cluster(3, |_| {});

    let request = pb::MoveLeaderRequest { target_id: followers[0] };
    world.start_call(leader, Method::MoveLeader, &request);
    assert_eq!(world.put(followers[1], "k", "v"), 2);

    world.run(3 * ELECTION_MS);
    assert_eq!(world.put(followers[1], "k", "v"), 3);
    assert_eq!(changes(&world, followers[1], "transfer"), 1);
}

#[test]
fn leader_whose_appends_are_lost_resigns_and_does_not_win_again() {
    let (mut world, leader, followers) = cluster(5, |_| {});

    world.black_holes.insert(leader);
    let began = world.now;
    assert_eq!(world.put(followers[0], "k", "v"), 2);
    assert!(world.now.since(began) < 2 * ELECTION_MS, "{} ms", world.now.since(began));
    assert_eq!(changes(&world, leader, "appends-lost"), 1);

    let second = world.leader().unwrap();
    world.crash(second, 1);
    for id in world.nodes.keys().copied().collect::<Vec<_>>() {
        world.input(id, NodeInput::PeerDown { peer: second });
    }
    world.run_until("a third leader", |world| world.leader().is_some());
    assert_ne!(world.leader(), Some(leader));
}

#[test]
fn silent_follower_causes_no_election_where_large_packets_are_lost() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);

    for id in &followers {
        world.narrow_links.extend([(*id, leader), (leader, *id)]);
    }
    world.nodes.remove(&followers[0]);

    world.run(10 * ELECTION_MS);
    world.put(leader, "k", "v");
    assert_eq!(term(&world, leader), before);
}

#[test]
fn followers_that_lose_all_connections_start_no_early_election() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);

    // A proxy that all members share restarts. The followers are the first to reach each other.
    for (id, other) in [(followers[0], followers[1]), (followers[1], followers[0])] {
        world.blocked_links.insert((leader, id));
        world.input(id, NodeInput::PeerActive { peer: other, is_active: false });
        world.input(id, NodeInput::PeerDown { peer: leader });
    }

    world.run(ELECTION_MS / 2);
    world.blocked_links.clear();
    world.run(3 * ELECTION_MS);
    assert_eq!((world.leader(), term(&world, leader)), (Some(leader), before));
}

#[test]
fn follower_that_loses_large_packets_does_not_depose_the_leader() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);
    let faulty = followers[0];
    for id in [leader, followers[1]] {
        world.narrow_links.extend([(faulty, id), (id, faulty)]);
    }

    for _ in 0..4 {
        world.start_call(faulty, Method::Put, &put_request("k", &"v".repeat(5_000)));
        world.run(5 * ELECTION_MS);
        // The blocked streams time out, and are opened again.
        world.blocked_links.clear();
        world.run(ELECTION_MS);
    }

    assert_eq!((world.leader(), term(&world, leader)), (Some(leader), before));
}

#[test]
fn learner_tells_a_transfer_from_a_timeout() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let learner = crate::cluster::add_learner(&mut world, leader);
    world.run(ELECTION_MS);

    world.start_call(
        leader,
        Method::MoveLeader,
        &pb::MoveLeaderRequest { target_id: followers[0] },
    );
    world.run(ELECTION_MS);

    world.crash(followers[0], 1);
    world.run(5 * ELECTION_MS);

    assert_eq!(["transfer", "election-timeout"].map(|name| changes(&world, learner, name)), [1, 1]);
}

#[test]
fn election_that_waits_for_the_timeout_is_not_reported_as_early() {
    let (mut world, leader, followers) = cluster(3, |_| {});

    world.crash(leader, 1);
    // The other follower waits, as etcd does.
    world.input(followers[0], NodeInput::PeerDown { peer: leader });
    world.run(5 * ELECTION_MS);

    let counts =
        ["leader-down", "election-timeout"].map(|name| changes(&world, followers[0], name));
    assert_eq!(counts, [0, 1]);
}

#[test]
fn leaders_resign_less_and_less_often_if_all_appends_are_lost() {
    let (mut world, leader, _) = cluster(3, |_| {});
    let before = term(&world, leader);

    world.black_holes.extend(world.nodes.keys());
    world.start_call(leader, Method::Put, &put_request("k", "v"));

    world.run(60 * ELECTION_MS);
    let early = term(&world, leader);
    world.run(60 * ELECTION_MS);
    assert!(term(&world, leader) - early <= 4, "{before}, {early}, {}", term(&world, leader));

    world.black_holes.clear();
    world.put(leader, "k", "v");
}

#[test]
fn leader_stays_while_a_large_append_is_arriving() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    world.black_holes.insert(leader);
    world.start_call(leader, Method::Put, &put_request("k", "v"));

    for _ in 0..50 {
        for id in &followers {
            world.input(*id, NodeInput::PartialAppend { peer: leader });
        }
        world.run(100);
    }
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn leader_with_a_much_slower_disk_transfers_the_leadership() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);

    write_with_slow_disks(&mut world, &[leader], followers[0], 3 * ELECTION_MS);
    assert!(followers.contains(&world.leader().unwrap()));

    write_with_slow_disks(&mut world, &[leader], followers[0], 10 * ELECTION_MS);
    assert_eq!((term(&world, leader), changes(&world, leader, "disk-slow")), (before + 1, 1));
}

#[test]
fn leader_stays_if_all_disks_are_slow_or_those_of_its_followers_hang() {
    let (mut world, leader, followers) = cluster(3, |_| {});
    let before = term(&world, leader);
    let all = [leader, followers[0], followers[1]];
    write_with_slow_disks(&mut world, &all, leader, 20 * ELECTION_MS);

    world.disks[&leader].defer(false);
    write_with_slow_disks(&mut world, &[], leader, 5 * ELECTION_MS);
    assert_eq!((world.leader(), term(&world, leader)), (Some(leader), before));
}

#[test]
fn short_lease_expires_on_time_behind_a_mass_expiry() {
    let (mut world, leader, _) = cluster(1, |_| {});
    for id in 1..=10_000 {
        world.start_call(leader, Method::LeaseGrant, &pb::LeaseGrantRequest { id, ttl: 3 });
    }
    world.run(1_200);

    let grant = pb::LeaseGrantRequest { id: 20_000, ttl: 2 };
    let _: pb::LeaseGrantResponse = world.call(leader, Method::LeaseGrant, &grant).unwrap();

    world.run(2_600);
    assert!(!world.node(leader).lessor().contains(20_000));
    assert!(world.node(leader).lessor().len() > 5_000, "the others are revoked in batches");

    world.run(2_000);
    assert!(world.node(leader).lessor().is_empty());
}

/// A leader at its limit on uncommitted bytes keeps the revocation of an expired lease queued. Its
/// successor extends the lease, so it must not get that revocation.
#[test]
fn deposed_leader_forwards_no_revocation() {
    let mut world = TestCluster::new(3, |config| config.limits.uncommitted_bytes = 100);
    let deposed = world.run_until_serving();
    let others: Vec<u64> = world.nodes.keys().copied().filter(|id| *id != deposed).collect();

    let grant = pb::LeaseGrantRequest { id: 7, ttl: 2 };
    world.call::<pb::LeaseGrantResponse>(deposed, Method::LeaseGrant, &grant).unwrap();
    world.run(1_800);

    world.black_holes.insert(deposed);
    world.start_call(deposed, Method::Put, &put_request("key", &"v".repeat(200)));
    world.run_until("a queued revocation", |world| world.node(deposed).proposals_pending() == 2);

    // The first message of the next term that reaches it must be its successor's.
    for &other in &others {
        world.blocked_links.extend([(deposed, other), (other, deposed)]);
        world.input(other, NodeInput::PeerDown { peer: deposed });
    }
    world.run_until("a successor", |world| others.iter().any(|id| world.node(*id).is_leader()));
    assert!(world.node(deposed).is_leader());

    world.black_holes.clear();
    world.blocked_links.clear();
    world.run(500);

    assert!(!world.node(deposed).is_leader());
    assert!(world.node(others[0]).lessor().contains(7));
}
