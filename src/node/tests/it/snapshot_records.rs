//! The WAL records around a received snapshot, from which a member must be able to start.

use norn_node::{Method, Node, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Message, MessageKind};
use norn_storage::DiskQueue;

use crate::failover::{ELECTION_MS, cluster};
use crate::world::TestCluster;

const SEGMENT_BYTES: usize = 4 << 10;

/// Returns a cluster that retains few entries, its leader, and a follower.
fn cluster_with_short_logs() -> (TestCluster, u64, u64) {
    let (world, leader, followers) = cluster(3, |config| {
        config.wal_segment_bytes = SEGMENT_BYTES as u64;
        config.snapshot_count = 10;
        config.catch_up_entries = 5;
        config.memory_entries = 5;
        config.wals_max = 1;
    });

    (world, leader, followers[0])
}

fn write_keys(world: &mut TestCluster, leader: u64, count: usize, value_bytes: usize) {
    for key in 0..count {
        world.put(leader, &key.to_string(), &"v".repeat(value_bytes));
        world.run(50);
    }
}

/// Lets a follower lag, and returns its next two inputs: a snapshot, and an append of one entry
/// that fills a segment.
fn snapshot_and_entry(world: &mut TestCluster, leader: u64, lagging: u64) -> [NodeInput; 2] {
    let paused = world.nodes.remove(&lagging).unwrap();
    write_keys(world, leader, 50, 10);
    world.run(2 * ELECTION_MS);
    world.nodes.insert(lagging, paused);

    world.delays_snapshots = true;
    world.run_until("a snapshot is sent", |world| world.snapshot_count > 0);
    write_keys(world, leader, 1, SEGMENT_BYTES);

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

    let mut inputs = world.delayed_turns.remove(&lagging).unwrap();
    inputs.retain(|input| match input {
        NodeInput::Message(message) => !message.entries.is_empty(),
        _ => matches!(input, NodeInput::SnapshotReceived { .. }),
    });
    inputs.try_into().unwrap()
}

/// Completes up to `count` batches of a queue.
fn complete_batches(world: &mut TestCluster, member: u64, queue: DiskQueue, count: usize) {
    for _ in 0..count {
        world.disks[&member].complete_next(queue);
        world.input(member, NodeInput::Wake);
    }
}

#[test]
fn member_starts_after_a_torn_write_of_a_snapshot_and_entries() {
    let (mut world, leader, lagging) = cluster_with_short_logs();
    let inputs = snapshot_and_entry(&mut world, leader, lagging);

    let disk = world.disks[&lagging].clone();
    disk.defer(true);
    world.run_turn(lagging, inputs.into());
    assert_eq!(disk.waiting(DiskQueue::Log), 1);

    while disk.step(DiskQueue::Log) {
        for mut image in disk.crash_images() {
            let reader = image.reader();
            let config = world.configs[&lagging].clone();

            if let Err(refusal) = Node::open(&mut image, reader, config, world.now) {
                panic!("{refusal}");
            }
        }
    }
}

#[test]
fn checkpoint_of_the_old_state_is_not_recorded_after_a_snapshot() {
    // The checkpoint is one of the first batches of a defragmentation.
    for earlier_batches in 0..4 {
        let (mut world, leader, lagging) = cluster_with_short_logs();
        let [snapshot, append] = snapshot_and_entry(&mut world, leader, lagging);

        world.disks[&lagging].defer(true);
        world.start_call(lagging, Method::Defragment, &pb::DefragmentRequest {});
        complete_batches(&mut world, lagging, DiskQueue::Bulk, earlier_batches);

        world.input(lagging, snapshot);
        complete_batches(&mut world, lagging, DiskQueue::Log, 3);

        // The WAL is busy until the checkpoint is durable, and the new state is ready.
        world.input(lagging, append);
        complete_batches(&mut world, lagging, DiskQueue::Bulk, 20);
        complete_batches(&mut world, lagging, DiskQueue::Log, 3);
        assert_eq!(world.logged(lagging, "applied snapshot").len(), 1);

        world.crash(lagging, 0);
        world.disks[&lagging].defer(false);
        world.start(lagging);
    }
}
