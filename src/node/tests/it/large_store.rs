//! The cost of compactions, starts and lists follows their work, and not the size of the store.

use norn_node::{Config, Method, RangeStep};
use norn_proto::etcdserverpb as pb;

use crate::failover::cluster;
use crate::world::{TestCluster, bytes, put_request};

const COMPACTED: &str = "finished scheduled compaction";

fn early_images(config: &mut Config) {
    config.image_debt_bytes = 50_000;
    config.snapshot_count = 50;
    config.revlog_segment_bytes = 50_000;
}

fn fill(world: &mut TestCluster, id: u64, prefix: &str, keys: usize, value_bytes: usize) {
    let value = "v".repeat(value_bytes);
    let keys: Vec<String> = (0..keys).map(|key| format!("{prefix}{key:06}")).collect();

    for batch in keys.chunks(100) {
        let put = |key: &String| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put_request(key, &value))),
        };
        let txn = pb::TxnRequest { success: batch.iter().map(put).collect(), ..Default::default() };
        world.call::<()>(id, Method::Txn, &txn).unwrap();
    }
}

fn compact(world: &mut TestCluster, id: u64) {
    let revision = world.node(id).store().current();
    let request = pb::CompactionRequest { revision, physical: true };

    world.call::<()>(id, Method::Compact, &request).unwrap();
}

/// Restarts a member whose writes have reached the disk. Returns the bytes that it has scanned.
fn restart(world: &mut TestCluster, id: u64) -> u64 {
    world.run(2_000);
    world.nodes.remove(&id);
    world.start(id);
    world.run(1);
    world.run_until_serving();

    assert_eq!(world.logged(id, "index image not used"), []);
    world.logged(id, "key index is ready")[0]["scanned-bytes"].parse().unwrap()
}

fn write_until_imaged(world: &mut TestCluster, id: u64) {
    for _ in 0..60 {
        world.put(id, "tick", "");
    }
    world.run(3_000);
}

#[test]
fn start_after_compaction_and_defragmentation_scans_no_old_value() {
    let (mut world, id, _) = cluster(1, early_images);
    world.call::<()>(id, Method::LeaseGrant, &pb::LeaseGrantRequest { ttl: 900, id: 7 }).unwrap();
    for key in ["deleted", "leased"] {
        let request = pb::PutRequest { lease: 7, ..put_request(key, "v") };
        world.call::<()>(id, Method::Put, &request).unwrap();
    }
    fill(&mut world, id, "k", 1_000, 1_000);
    write_until_imaged(&mut world, id);

    let delete = pb::DeleteRangeRequest { key: bytes("deleted"), ..Default::default() };
    world.call::<()>(id, Method::DeleteRange, &delete).unwrap();
    fill(&mut world, id, "k", 10, 10);
    compact(&mut world, id);
    world.call::<()>(id, Method::Defragment, &pb::DefragmentRequest {}).unwrap();
    let hash = world.hash(id);
    let rows = |world: &TestCluster| {
        let mut rows = Vec::new();
        world.node(id).store().rows(&mut |name, row| rows.push((name, row)));
        rows
    };
    let before = rows(&world);

    assert!(restart(&mut world, id) < 1_000);

    assert_eq!(rows(&world), before);
    assert_eq!(world.get(id, "deleted"), None);
    assert!(world.node(id).lessor().keys_of(7).unwrap().iter().eq([&bytes("leased")]));
    assert_eq!(world.hash(id).1, hash.1);
}

#[test]
fn start_that_has_scanned_writes_an_image_without_further_writes() {
    let (mut world, id, _) = cluster(1, |config| config.image_debt_bytes = 50_000);
    fill(&mut world, id, "k", 1_000, 1_000);

    assert!(restart(&mut world, id) > 1_000_000);
    assert_eq!(restart(&mut world, id), 0);
}

#[test]
fn finished_compaction_does_not_run_again() {
    let (mut world, id, _) = cluster(1, |_| {});
    for _ in 0..2 {
        fill(&mut world, id, "k", 100, 1_000);
    }
    compact(&mut world, id);
    let (_, in_use) = world.node(id).db_bytes();
    assert_eq!(world.logged(id, COMPACTED).len(), 1);

    restart(&mut world, id);
    world.run(2_000);

    assert_eq!(world.logged(id, COMPACTED), []);
    assert!(world.node(id).db_bytes().1.abs_diff(in_use) < 1_000);
}

#[test]
fn members_agree_on_the_hash_of_a_compaction_whatever_they_have_cached() {
    let (mut world, leader, followers) = cluster(3, early_images);
    fill(&mut world, leader, "k", 1_000, 300);
    compact(&mut world, leader);
    write_until_imaged(&mut world, leader);
    restart(&mut world, followers[0]);
    world.disks[&followers[1]].miss_page_cache(1);

    fill(&mut world, leader, "k", 150, 10);
    compact(&mut world, leader);
    world.run(5_000);

    let revision = world.node(leader).store().compacted();
    let hash = |id| world.node(id).store().compaction_hash(revision).unwrap();
    assert_eq!([hash(followers[0]), hash(followers[1])], [hash(leader); 2]);
}

/// Reads a page of the keys under `k`. Returns its count, its steps, and how many of those have
/// missed the page cache.
fn read_page(world: &mut TestCluster, id: u64, first: usize, revision: i64) -> (i64, usize, usize) {
    let key = format!("k{first:06}").into();
    let range_end = bytes("l");
    let request = pb::RangeRequest { key, range_end, limit: 500, revision, ..Default::default() };
    let call = world.start_call(id, Method::Range, &request);
    world.run_until("the page", |world| world.is_large(id, call));

    let running = world.nodes.get_mut(&id).unwrap();
    let mut range = running.outputs.ranges.remove(&call).unwrap();
    let mut encoded = Vec::new();
    let mut misses = 0;

    for steps in 1.. {
        match range.next(running.host.node()).unwrap() {
            RangeStep::Bytes(bytes) => encoded.extend(bytes),
            RangeStep::Done => {
                let page: pb::RangeResponse = prost::Message::decode(&encoded[..]).unwrap();
                assert_eq!(page.kvs.len(), 500);
                return (page.count, steps, misses);
            }
            RangeStep::Pending | RangeStep::Length(_) => {}
        }
        if range.would_block() {
            misses += 1;
        }
    }
    unreachable!("the range has no end")
}

#[test]
fn uncached_page_waits_for_the_disk_only_a_few_times() {
    let (mut world, id, _) = cluster(1, |_| {});
    fill(&mut world, id, "k", 600, 10_000);
    // The newest values are also in the member's own cache.
    fill(&mut world, id, "other", 1_000, 10_000);
    restart(&mut world, id);
    world.disks[&id].miss_page_cache(1);

    let (_, _, misses) = read_page(&mut world, id, 0, 0);

    assert!((1..=3).contains(&misses), "{misses} waits");
}

#[test]
fn only_the_first_page_at_an_old_revision_counts_the_range() {
    const KEYS: usize = 20_000;
    let (mut world, id, _) = cluster(1, |_| {});
    fill(&mut world, id, "k", KEYS, 1);
    let revision = world.node(id).store().current();
    fill(&mut world, id, "k01", 33_000, 1);

    let (count, first_steps, _) = read_page(&mut world, id, 0, revision);
    assert_eq!(count, KEYS as i64);

    for first in [500, 1_000, 1_500] {
        let (count, steps, _) = read_page(&mut world, id, first, revision);
        assert_eq!(count, (KEYS - first) as i64);
        assert!(steps * 10 < first_steps, "{steps} steps after {first_steps}");
    }
}
