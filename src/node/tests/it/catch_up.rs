//! A leader serves lagging members from its WAL, so its memory does not depend on them.

use norn_node::{Config, Credentials, Method, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Index, Message, MessageKind, NodeId};
use norn_storage::{Disk, DiskOp, DiskRead, FileName};

use crate::cluster::add_member;
use crate::failover::cluster;
use crate::world::{TestCluster, put_request, watch_request};

const VALUE_BYTES: usize = 1_000;
const SEGMENT_BYTES: u64 = 20_000;

pub(crate) fn small_log(config: &mut Config) {
    config.catch_up_entries = 5;
    config.memory_entries = 5;
    config.snapshot_count = 10;
    config.wal_segment_bytes = SEGMENT_BYTES;
    config.wals_max = 1;
}

pub(crate) fn write(world: &mut TestCluster, leader: u64, prefix: &str, count: usize) {
    for key in 0..count {
        world.put(leader, &format!("{prefix}{key}"), &"v".repeat(VALUE_BYTES));

        let node = world.node(leader);
        let in_memory = node.applied() + 1 - node.raft().first_index().0;
        assert!(in_memory <= 12, "{in_memory} applied entries are in memory");
    }
}

fn wal_segments(world: &TestCluster, id: u64) -> Vec<FileName> {
    let dir = FileName::new("member/wal");
    let names = world.disks[&id].list(&dir).unwrap();

    names.iter().filter(|name| name.ends_with(".wal")).map(|name| dir.join(name)).collect()
}

/// Transfers take some time, so that they do not overtake the responses that are in flight.
fn wait_until_equal(world: &mut TestCluster, leader: u64, follower: u64) {
    for _ in 0..20 {
        world.delays_snapshots = true;
        world.run(100);
        world.finish_transfers();
    }

    assert_eq!(world.node(follower).applied(), world.node(leader).applied());
    assert_eq!(world.hash(follower), world.hash(leader));
}

/// A cluster in which a snapshot is on its way to one follower. Returns the leader and that member.
fn cluster_in_transfer() -> (TestCluster, u64, u64) {
    let (mut world, leader, followers) = cluster(3, small_log);
    world.crash(followers[0], 0);
    write(&mut world, leader, "old", 30);

    world.delays_snapshots = true;
    world.start(followers[0]);
    world.run_until("the transfer begins", |world| world.snapshot_count == 1);

    (world, leader, followers[0])
}

#[test]
fn one_snapshot_suffices_however_long_it_takes() {
    for misses_one_in in [0, 1, 3] {
        let (mut world, leader, follower) = cluster_in_transfer();
        world.disks[&leader].miss_page_cache(misses_one_in);

        world.input(leader, NodeInput::PeerActive { peer: follower, is_active: false });
        write(&mut world, leader, "new", 200);
        world.run(120_000);
        assert!(wal_segments(&world, leader).len() > 10);
        world.finish_transfers();

        wait_until_equal(&mut world, leader, follower);
        assert_eq!(world.snapshot_count, 1);
        assert!(world.node(leader).entries_sent_from_wal() > 180);

        write(&mut world, leader, "later", 30);
        world.run(1_000);
        assert!(wal_segments(&world, leader).len() <= 3, "the segments are released");
    }
}

#[test]
fn acknowledgement_from_before_a_snapshot_causes_no_second_one() {
    let (mut world, leader, follower) = cluster_in_transfer();
    write(&mut world, leader, "new", 30);

    let raft = world.node(leader).raft();
    let (_, progress) = raft.progress().find(|(id, _)| id.0 == follower).unwrap();
    let late_ack = Message {
        from: NodeId(follower),
        term: raft.term(),
        index: progress.matched,
        ..Message::new(MessageKind::AppResp, NodeId(leader))
    };

    // The follower's acknowledgement of the snapshot is still in the network.
    world.finish_transfers();
    world.input(leader, NodeInput::Message(late_ack));

    wait_until_equal(&mut world, leader, follower);
    assert_eq!(world.snapshot_count, 1);
}

#[test]
fn joining_member_needs_no_bootstrap_check_while_it_saves_its_first_snapshot() {
    // The joiner's log is empty, or has the entries that add the three initial members.
    for entry_count in [0, 3] {
        let (mut world, leader, _) = cluster(3, small_log);
        let (untrimmed, other_leader, _) = cluster(3, |_| {});
        let raft = untrimmed.node(other_leader).raft();
        let append = Message {
            from: NodeId(leader),
            term: world.node(leader).raft().term(),
            commit: Index(entry_count),
            entries: (1..=entry_count).map(|at| raft.entry(Index(at)).unwrap().clone()).collect(),
            ..Message::new(MessageKind::App, NodeId(0))
        };

        write(&mut world, leader, "old", 30);
        let (joiner, mut config) = add_member(&mut world, leader, false);
        config.bootstrap_check = true;

        world.delays_snapshots = true;
        world.add(joiner, config);
        world.run_until("the transfer begins", |world| world.snapshot_count == 1);
        world.input(joiner, NodeInput::Message(Message { to: NodeId(joiner), ..append }));
        world.run(100);

        // The joiner's disk completes no more writes, so the snapshot is only in raft's memory.
        world.disks[&joiner].defer(true);
        world.finish_transfers();
        let raft = world.node(joiner).raft();
        assert!(raft.membership().voters.contains(raft.id()));
        assert_eq!(raft.storage().last_index().0, entry_count);

        assert!(!world.node(joiner).needs_bootstrap_check());
        world.input(joiner, NodeInput::BootstrapRejected { reason: "another state".into() });
        assert!(!world.node(joiner).has_failed());
    }
}

#[test]
fn failed_transfer_releases_its_segments() {
    let (mut world, leader, follower) = cluster_in_transfer();
    write(&mut world, leader, "new", 200);

    world.crash(follower, 0);
    world.finish_transfers();
    world.run(1_000);

    assert!(wal_segments(&world, leader).len() <= 3);
}

#[test]
fn nearly_full_disk_costs_a_second_snapshot_instead_of_space() {
    let (mut world, leader, follower) = cluster_in_transfer();
    write(&mut world, leader, "new", 200);

    world.input(leader, NodeInput::FreeSpace { bytes: 2 * SEGMENT_BYTES });
    world.run(1_000);
    assert!(wal_segments(&world, leader).len() <= 3);
    world.input(leader, NodeInput::FreeSpace { bytes: 1 << 40 });

    world.finish_transfers();
    wait_until_equal(&mut world, leader, follower);
    assert_eq!(world.snapshot_count, 2);
}

#[test]
fn separate_wal_is_retained_by_the_space_of_its_own_disk() {
    for (store_bytes, wal_bytes, is_retained) in
        [(1 << 40, 2 * SEGMENT_BYTES, false), (4 * SEGMENT_BYTES, 1 << 40, true)]
    {
        let (mut world, leader, _) = cluster_in_transfer();
        write(&mut world, leader, "new", 200);

        world.input(leader, NodeInput::FreeWalSpace { bytes: wal_bytes });
        world.input(leader, NodeInput::FreeSpace { bytes: store_bytes });
        world.run(1_000);

        assert_eq!(wal_segments(&world, leader).len() > 3, is_retained);
    }
}

#[test]
fn damaged_segment_costs_a_second_snapshot() {
    let (mut world, leader, follower) = cluster_in_transfer();
    write(&mut world, leader, "new", 200);

    let file = wal_segments(&world, leader).swap_remove(5);
    let damage = DiskOp::Write { file, offset: 5_000, data: "damage".into() };
    world.disks[&leader].clone().execute(&damage).unwrap();
    world.finish_transfers();

    wait_until_equal(&mut world, leader, follower);
    assert_eq!(world.snapshot_count, 2);
    assert_eq!(world.logged(leader, "cannot read old entries").len(), 1);
    assert_eq!(world.node(leader).wal_read_errors(), 1);
}

#[test]
fn absent_member_is_served_up_to_a_quarter_of_the_database() {
    for (missed, snapshots) in [(60, 0), (250, 1)] {
        // No time passes, so the leader's checkpoints must not wait for those of the others.
        let (mut world, leader, followers) = cluster(3, |config| {
            small_log(config);
            config.checkpoint_interval_ms = 0;
        });
        write(&mut world, leader, "old", 500);

        world.crash(followers[0], 0);
        write(&mut world, leader, "new", missed);
        let retained = wal_segments(&world, leader).len() as u64 * SEGMENT_BYTES;
        assert!(retained <= world.node(leader).db_bytes().1 / 4);
        world.start(followers[0]);

        wait_until_equal(&mut world, leader, followers[0]);
        assert_eq!(world.snapshot_count, snapshots);
    }
}

/// The WAL of a deposed leader has its own entries, and then their replacements.
#[test]
fn overwritten_entries_are_not_sent() {
    let (mut world, first, followers) = cluster(5, |config| {
        small_log(config);
        config.wals_max = 5;
    });
    write(&mut world, first, "old", 600);
    let absent = followers[0];
    world.run(200);
    world.crash(absent, 0);

    world.blocked_links.extend(followers.iter().flat_map(|id| [(first, *id), (*id, first)]));
    for _ in 0..3 {
        world.start_call(first, Method::Put, &put_request("lost", "v"));
    }
    let new_leader = |world: &TestCluster| {
        followers[1..].iter().copied().find(|id| world.node(*id).lessor().is_primary())
    };
    world.run_until("another leader", |world| new_leader(world).is_some());
    let second = new_leader(&world).unwrap();

    world.blocked_links.clear();
    wait_until_equal(&mut world, second, first);
    let request = norn_proto::etcdserverpb::MoveLeaderRequest { target_id: first };
    world.call::<()>(second, Method::MoveLeader, &request).unwrap();
    write(&mut world, first, "new", 30);

    world.start(absent);
    wait_until_equal(&mut world, first, absent);
    assert_eq!(world.snapshot_count, 0);
    assert_eq!(world.get(absent, "lost").is_some(), world.get(first, "lost").is_some());
}

/// The probes for a deposed leader must skip its uncommitted entries, also among those in the WAL.
#[test]
fn long_conflict_is_skipped_at_once() {
    let (mut world, first, followers) = cluster(3, |config| {
        small_log(config);
        config.wals_max = 20;
    });
    write(&mut world, first, "old", 1_000);
    world.run(200);

    world.black_holes.insert(first);
    for _ in 0..600 {
        world.start_call(first, Method::Put, &put_request("lost", "v"));
    }
    world.run(10);
    world.crash(first, 0);
    world.black_holes.clear();

    let second = world.run_until_serving();
    for _ in 0..700 {
        world.put(second, "new", "v");
    }
    let third = followers.into_iter().find(|id| *id != second).unwrap();
    let request = norn_proto::etcdserverpb::MoveLeaderRequest { target_id: third };
    world.call::<()>(second, Method::MoveLeader, &request).unwrap();

    world.start(first);
    wait_until_equal(&mut world, third, first);
    assert_eq!(world.snapshot_count, 0);
    assert!(world.node(third).entries_sent_from_wal() < 1_000);
}

#[test]
fn proposals_wait_while_too_much_is_uncommitted() {
    const LIMIT: u64 = 5_000;
    let (mut world, leader, followers) =
        cluster(3, |config| config.limits.uncommitted_bytes = LIMIT);

    world.black_holes.insert(leader);
    let mut calls = Vec::new();
    for member in [leader, followers[0]].repeat(10) {
        let request = put_request("k", &"v".repeat(VALUE_BYTES));
        calls.push((member, world.start_call(member, Method::Put, &request)));
    }
    world.run(300);
    assert!(world.node(leader).raft().uncommitted_bytes() <= LIMIT);

    world.black_holes.clear();
    for (member, call) in calls {
        world.wait_for_response::<()>(member, call).unwrap();
    }
}

/// The watcher has missed nothing, although the last event that it got is compacted.
#[test]
fn quiet_watcher_survives_a_snapshot_with_a_later_compaction() {
    let (mut world, leader, followers) = cluster(3, small_log);
    let lagging = followers[0];

    let stream = StreamId(1);
    world.input(lagging, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(lagging, NodeInput::WatchRequest { stream, body: watch_request("quiet", "", 0) });

    write(&mut world, leader, "before", 5);
    wait_until_equal(&mut world, leader, lagging);
    let revision = world.node(lagging).store().current();

    world.blocked_links.extend([(leader, lagging), (lagging, leader)]);
    let compaction = pb::CompactionRequest { revision, physical: true };
    world.call::<pb::CompactionResponse>(leader, Method::Compact, &compaction).unwrap();
    write(&mut world, leader, "after", 100);

    world.blocked_links.clear();
    wait_until_equal(&mut world, leader, lagging);
    assert!(world.snapshot_count > 0);

    world.put(leader, "quiet", "value");
    world.run(500);

    let responses = world.take_watch_responses(lagging);
    assert_eq!(responses.last().unwrap().events.len(), 1, "{responses:?}");
}
