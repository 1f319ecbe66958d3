//! Exports that follow each other leave time to reclaim space.

use bytes::Bytes;
use norn_node::{CallId, Credentials, Method, NodeInput};
use norn_proto::etcdserverpb as pb;

use crate::failover::{ELECTION_MS, cluster};
use crate::world::TestCluster;

/// A cluster whose exports take about a second under load, its leader, and a follower.
fn slow_exports(count: u64) -> (TestCluster, u64, Option<u64>) {
    let (mut world, leader, followers) = cluster(count, |config| {
        config.wal_segment_bytes = 1 << 20;
        config.limits.unwritten_bytes = 16 << 10;
        config.snapshot_count = 10;
        config.catch_up_entries = 5;
        config.memory_entries = 10;
        config.work_pause_ms = 20_000;
        config.compact_pause_ms = 10;
        config.compact_records = 10;
    });
    for key in 0..200 {
        world.put(leader, &key.to_string(), &"v".repeat(5_000));
    }
    (world, leader, followers.first().copied())
}

fn write_for(world: &mut TestCluster, via: u64, ms: u64) {
    for _ in 0..ms / 50 {
        world.put(via, "k", &"v".repeat(5_000));
        world.run(50);
    }
}

#[test]
fn member_with_a_full_disk_is_sent_no_snapshot_until_it_has_space() {
    let (mut world, leader, Some(full)) = slow_exports(3) else { unreachable!() };

    world.disks[&full].limit_bytes(Some(1));
    world.refuses_snapshots.insert(full);
    write_for(&mut world, leader, 30 * ELECTION_MS);
    assert!(world.node(leader).raft().storage().first_index().0 > world.node(full).applied() + 1);
    assert_eq!(world.failed_snapshots, 0);

    world.disks[&full].limit_bytes(None);
    world.refuses_snapshots.clear();
    world.run(5 * ELECTION_MS);
    assert_eq!(world.node(full).applied(), world.node(leader).applied());
}

#[test]
fn failed_transfers_are_retried_with_backoff() {
    let (mut world, leader, Some(lagging)) = slow_exports(3) else { unreachable!() };
    let paused = world.nodes.remove(&lagging).unwrap();
    write_for(&mut world, leader, 2 * ELECTION_MS);
    world.nodes.insert(lagging, paused);

    world.refuses_snapshots.insert(lagging);
    write_for(&mut world, leader, 60 * ELECTION_MS);
    assert!((3..=12).contains(&world.failed_snapshots), "{}", world.failed_snapshots);

    world.refuses_snapshots.clear();
    world.run(70 * ELECTION_MS);
    assert_eq!(world.node(lagging).applied(), world.node(leader).applied());
}

/// Two leaders may send the same index, and the removal of the first database may hit the second.
#[test]
fn snapshot_whose_database_is_gone_is_sent_again() {
    let (mut world, leader, Some(lagging)) = slow_exports(3) else { unreachable!() };
    let paused = world.nodes.remove(&lagging).unwrap();
    write_for(&mut world, leader, 2 * ELECTION_MS);
    world.nodes.insert(lagging, paused);

    world.loses_next_database = true;
    world.run(70 * ELECTION_MS);
    assert!(!world.loses_next_database);
    assert_eq!(world.node(lagging).applied(), world.node(leader).applied());
}

#[test]
fn compaction_proceeds_between_queued_exports() {
    let (mut world, id, _) = slow_exports(1);

    for call in 0..10 {
        let method = Method::Export;
        let body = Bytes::new();
        let credentials = Credentials::None;
        world.input(id, NodeInput::Call { id: CallId(u64::MAX - call), method, body, credentials });
    }

    let request = pb::CompactionRequest { revision: 200, physical: false };
    world.call::<()>(id, Method::Compact, &request).unwrap();

    while world.node(id).store().is_compacting() {
        write_for(&mut world, id, 50);
    }
    assert!(world.node(id).export_count() >= 7, "{}", world.node(id).export_count());
}
