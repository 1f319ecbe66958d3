//! A power loss during the WAL write of a received snapshot.

use norn_node::{Node, NodeInput};
use norn_raft::{Message, MessageKind};
use norn_storage::DiskQueue;

use crate::failover::{ELECTION_MS, cluster};
use crate::world::TestCluster;

fn write_keys(world: &mut TestCluster, leader: u64, count: usize) {
    for key in 0..count {
        world.put(leader, &key.to_string(), "value");
        world.run(50);
    }
}

/// Lets a follower lag, and returns the inputs of its next turn: a snapshot, and later entries.
fn snapshot_and_entries(world: &mut TestCluster, leader: u64, lagging: u64) -> Vec<NodeInput> {
    let paused = world.nodes.remove(&lagging).unwrap();
    write_keys(world, leader, 50);
    world.run(2 * ELECTION_MS);
    world.nodes.insert(lagging, paused);

    world.delays_snapshots = true;
    world.run_until("a snapshot is sent", |world| world.snapshot_count > 0);
    write_keys(world, leader, 2);

    // After a transfer, the leader sends entries in response to the next heartbeat response.
    let is_awaited =
        |message: &Message| message.kind == MessageKind::HeartbeatResp && message.from.0 == lagging;
    while !world.network.iter().any(is_awaited) {
        if !world.deliver() {
            world.now = world.now + 10;
            world.input(leader, NodeInput::Wake);
        }
    }

    world.delayed_turns.insert(lagging, Vec::new());
    world.finish_transfers();
    world.deliver_all();
    world.delayed_turns.remove(&lagging).unwrap()
}

#[test]
fn member_starts_after_a_torn_write_of_a_snapshot_and_entries() {
    let (mut world, leader, followers) = cluster(3, |config| {
        config.wal_segment_bytes = 4 << 10;
        config.snapshot_count = 10;
        config.catch_up_entries = 5;
        config.memory_entries = 5;
        config.wals_max = 1;
    });
    let lagging = followers[0];

    let inputs = snapshot_and_entries(&mut world, leader, lagging);
    let has_entries = |input: &NodeInput| matches!(input, NodeInput::Message(append) if !append.entries.is_empty());
    assert!(inputs.iter().any(has_entries), "{inputs:?}");

    let disk = world.disks[&lagging].clone();
    disk.defer(true);
    world.run_turn(lagging, inputs);
    assert_eq!(disk.waiting(DiskQueue::Log), 1);

    while disk.step(DiskQueue::Log) {
        for mut image in disk.crash_images() {
            let reader = image.clone();
            let config = world.configs[&lagging].clone();

            if let Err(refusal) = Node::open(&mut image, reader, config, world.now) {
                panic!("{refusal}");
            }
        }
    }
}
