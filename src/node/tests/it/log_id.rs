//! Logs with different origins under one cluster ID, as after two of three members have lost their
//! disks and bootstrapped again.

use norn_node::{Config, NodeEvent, NodeInput};
use norn_raft::{Message, MessageKind, NodeId};
use norn_storage::MemDisk;

use crate::world::TestCluster;

fn with_short_log(config: &mut Config) {
    config.snapshot_count = 5;
    config.checkpoint_interval_ms = 0;
    config.memory_entries = 5;
    config.catch_up_entries = 5;
}

fn write_keys(world: &mut TestCluster, prefix: &str, count: usize) {
    let leader = world.run_until_serving();
    for number in 0..count {
        world.put(leader, &format!("{prefix}{number}"), "v");
        world.run(20);
    }
}

/// Stops all members, and bootstraps all but `survivor` again.
fn start_second_log(world: &mut TestCluster, survivor: u64) {
    let ids: Vec<_> = world.nodes.keys().copied().collect();
    for id in &ids {
        world.crash(*id, 1);
    }
    world.deliver_all();

    for id in ids.into_iter().filter(|id| *id != survivor) {
        world.disks.insert(id, MemDisk::new());
        world.start(id);
    }
}

fn assert_kept_apart(world: &mut TestCluster, survivor: u64) {
    let leader = world.leader().unwrap();

    world.start(survivor);
    world.run(10_000);
    assert!(!world.node(survivor).has_leader());
    assert_eq!(world.get(leader, "new0").as_deref(), Some("v"));
    assert_eq!(world.get(leader, "old0"), None);

    for (id, node) in &world.nodes {
        let names_cause = |event: &NodeEvent| format!("{event:?}").contains("another origin");
        assert!(node.outputs.events.iter().any(names_cause), "{id:x}");
    }
}

#[test]
fn survivor_and_second_log_stay_apart_whichever_is_longer_or_compacted() {
    for tune in [|_: &mut Config| {}, with_short_log] {
        for (old, new) in [(3, 3), (3, 40), (40, 3)] {
            let mut world = TestCluster::new(3, tune);
            write_keys(&mut world, "old", old);
            let survivor = world.leader().unwrap();

            start_second_log(&mut world, survivor);
            write_keys(&mut world, "new", new);

            assert_kept_apart(&mut world, survivor);
        }
    }
}

#[test]
fn log_id_arrives_with_a_snapshot_and_survives_a_restart() {
    let mut world = TestCluster::new(3, with_short_log);
    let late = *world.nodes.keys().next().unwrap();
    world.crash(late, 1);
    write_keys(&mut world, "old", 40);

    world.start(late);
    world.run(5_000);
    assert!(format!("{:?}", world.nodes[&late].outputs.events).contains("applied snapshot"));

    start_second_log(&mut world, late);
    write_keys(&mut world, "new", 3);
    assert_kept_apart(&mut world, late);
}

/// The survivor returns at each step of the second bootstrap. A member may stop, but two that have
/// applied different requests never follow the same leader.
#[test]
fn survivor_that_returns_during_the_second_bootstrap_shares_no_leader() {
    for messages in 0..60 {
        let mut world = TestCluster::new(3, |_| {});
        write_keys(&mut world, "old", 1);
        let survivor = world.leader().unwrap();
        start_second_log(&mut world, survivor);

        let ids: Vec<_> = world.nodes.keys().copied().collect();
        let mut left = messages;
        while left > 0 {
            world.now = world.now + 10;
            for id in &ids {
                world.input(*id, norn_node::NodeInput::Wake);
            }
            while left > 0 && world.deliver() {
                if world.leader().is_some() {
                    left -= 1;
                }
            }
        }

        world.start(survivor);
        for node in world.nodes.values_mut() {
            node.outputs.may_fail = true;
        }
        world.run(10_000);

        let running =
            world.nodes.keys().map(|id| world.node(*id)).filter(|node| !node.has_failed());
        let followers = running.filter(|node| node.has_leader());
        let first_requests = followers.filter_map(|node| {
            let mut entries = (4..).map_while(|index| node.raft().entry(norn_raft::Index(index)));
            entries.find(|entry| !entry.data.is_empty()).map(|entry| entry.data.clone())
        });
        let origins: std::collections::BTreeSet<_> = first_requests.collect();
        assert!(origins.len() <= 1, "after {messages} messages: {origins:?}");
    }
}

/// Cuts off the first leader before its first request is committed, until the others have committed
/// another. Returns that member.
fn outvote_first_leader(world: &mut TestCluster) -> u64 {
    let ids: Vec<_> = world.nodes.keys().copied().collect();
    world.black_holes.extend(&ids);

    world.run_until("a leader with a request", |world| {
        world.leader().is_some_and(|id| world.node(id).raft().last_index().0 > 4)
    });

    let first = world.leader().unwrap();
    world.blocked_links.extend(ids.iter().flat_map(|id| [(first, *id), (*id, first)]));
    world.black_holes.clear();
    world.run(5_000);
    first
}

#[test]
fn first_request_that_is_never_committed_is_overwritten() {
    let mut world = TestCluster::new(3, |_| {});
    let first = outvote_first_leader(&mut world);

    world.blocked_links.clear();
    world.run_until_serving();
    world.put(first, "k", "v");
}

/// The two used to ignore each other's vote requests (storm seed 41100226).
#[test]
fn member_with_an_uncommitted_first_request_and_a_higher_term_completes_a_quorum() {
    let mut world = TestCluster::new(3, |config| config.pre_vote = false);
    let first = outvote_first_leader(&mut world);
    world.run(600_000);

    let second = world.leader().unwrap();
    let third = *world.nodes.keys().find(|id| ![first, second].contains(id)).unwrap();
    world.crash(second, 1);
    world.blocked_links.clear();

    world.run(20_000);
    assert_eq!(world.leader(), Some(third));
    world.put(first, "k", "v");
}

/// This is how a member of etcd responds to a leader that lacks its committed entries.
#[test]
fn acknowledgement_beyond_the_leaders_log_is_reported() {
    let mut world = TestCluster::new(3, |_| {});
    let leader = world.run_until_serving();
    let follower = *world.nodes.keys().find(|id| **id != leader).unwrap();

    let raft = world.node(leader).raft();
    let response = Message::new(MessageKind::AppResp, NodeId(leader));
    let index = raft.last_index().next();
    let message = Message { from: NodeId(follower), term: raft.term(), index, ..response };

    world.input(leader, NodeInput::Message(message));
    let drops = world.logged(leader, "dropped a message from a peer");
    assert!(drops.iter().any(|drop| drop["reason"].contains("this leader lacks")), "{drops:?}");
}

/// A rolled-back etcd acknowledges its own commit index, and rejects every append after that.
#[test]
fn follower_that_keeps_rejecting_an_acknowledged_entry_is_reported() {
    let mut world = TestCluster::new(3, |_| {});
    let leader = world.run_until_serving();
    let follower = *world.nodes.keys().find(|id| **id != leader).unwrap();
    world.run(100);

    let raft = world.node(leader).raft();
    let response = Message::new(MessageKind::AppResp, NodeId(leader));
    let (from, term, index) = (NodeId(follower), raft.term(), raft.last_index());
    let rejection = Message { from, term, index, reject: true, ..response };

    for (count, is_reported) in [(5, false), (50, true)] {
        (0..count).for_each(|_| world.input(leader, NodeInput::Message(rejection.clone())));
        assert_eq!(world.node(leader).is_contradicted_by_follower(), is_reported);
    }
}
