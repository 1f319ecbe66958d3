//! Startup on damaged directories, self-repair, and stalled disks.

use bytes::Bytes;
use norn_node::{Config, Error, Host, Inspection, Method, Node, RepairSource};
use norn_proto::etcdserverpb as pb;
use norn_storage::scrub::ScrubTarget;
use norn_storage::wal::{Save, UnencodedEntry, Wal, WalHardState};
use norn_storage::{Disk, DiskOp, DiskRead, FileName, MemDisk};

use crate::world::{RunningNode, TestCluster, put_request};

/// Configures small segments so that the start of the WAL is purged early.
fn small_segments(config: &mut Config) {
    config.snapshot_count = 10;
    config.checkpoint_interval_ms = 0;
    config.wal_segment_bytes = 4 << 10;
    config.revlog_segment_bytes = 4 << 10;
    config.wals_max = 2;
    config.image_debt_bytes = 1;
}

fn put_keys(world: &mut TestCluster, leader: u64, keys: std::ops::Range<u32>) {
    for key in keys {
        world.put(leader, &format!("key-{key}"), &format!("value-{key}-{}", "v".repeat(100)));
        world.run(10);
    }
    world.run(500);
}

fn files(disk: &MemDisk, dir: &str) -> Vec<FileName> {
    let dir = FileName::new(dir);
    disk.list(&dir).unwrap().iter().map(|name| dir.join(name)).collect()
}

fn inspect(world: &TestCluster, id: u64) -> Result<Inspection, String> {
    Inspection::new(world.disks[&id].reader(), &world.configs[&id]).map_err(|error| error.0)
}

pub(crate) fn damage_checkpoint(world: &TestCluster, id: u64) {
    assert!(world.disks[&id].flip_bit(&FileName::new("member/rev/checkpoint"), 30, 1));
}

fn rewrite(world: &mut TestCluster, id: u64, target: &ScrubTarget) {
    let RunningNode { host, outputs } = world.nodes.remove(&id).unwrap();
    let (mut node, disk) = host.into_parts();
    node.rewrite(target);
    world.nodes.insert(id, RunningNode { host: Host::new(node, disk), outputs });
}

/// Copies a snapshot of `donor` to where a server stores a fetched one.
fn fetch_snapshot_from(world: &mut TestCluster, id: u64, donor: u64) {
    let call_id = world.start_call_bytes(donor, Method::Export, Bytes::new());
    world.run_until("the export", |world| {
        world.nodes[&donor].outputs.replies.contains_key(&call_id)
    });

    let name = world.nodes[&donor].outputs.replies[&call_id].clone().unwrap();
    let export = FileName::new(String::from_utf8_lossy(&name));
    let data = world.disks[&donor].read_at(&export, 0, usize::MAX).unwrap();

    let file = world.configs[&id].fetched_database_file();
    let disk = world.disks.get_mut(&id).unwrap();
    for op in [
        DiskOp::Create { file: file.clone() },
        DiskOp::Write { file: file.clone(), offset: 0, data },
        DiskOp::Sync { file: file.clone() },
        DiskOp::SyncDir { dir: file.parent() },
    ] {
        disk.execute(&op).unwrap();
    }
}

#[test]
fn start_without_wal_fails_and_writes_nothing() {
    let mut world = TestCluster::new(1, small_segments);
    let id = world.run_until_serving();
    world.put(id, "key", "value");
    world.crash(id, 1);

    let mut disk = world.disks[&id].clone();
    let config = Config { wal_dir: FileName::new("elsewhere"), ..world.configs[&id].clone() };
    let reader = disk.reader();
    let before = disk.ops();
    let error = Node::open(&mut disk, reader, config, world.now).err().unwrap();

    assert!(error.0.contains("no write-ahead log in elsewhere"), "{error}");
    assert_eq!(disk.ops(), before);

    world.start(id);
    world.run_until_serving();
    assert_eq!(world.get(id, "key").as_deref(), Some("value"));
}

/// The identity file protects the last writes, which no later record vouches for.
#[test]
fn zeroed_wal_sector_is_not_mistaken_for_the_end() {
    let mut world = TestCluster::new(1, |config| config.wal_segment_bytes = 64 << 10);
    let id = world.run_until_serving();
    put_keys(&mut world, id, 0..20);

    let last = world.node(id).raft().last_index();
    let wal = files(&world.disks[&id], "member/wal").remove(0);
    let mut refused = 0;
    for offset in (0..8 << 10).step_by(512) {
        let mut disk = world.disks[&id].snapshot_image();
        if disk.zero_sector(&wal, offset) {
            let reader = disk.reader();
            let config = world.configs[&id].clone();
            match Node::open(&mut disk, reader, config, world.now) {
                Ok(node) => assert_eq!(node.raft().last_index(), last, "sector at {offset}"),
                Err(_) => refused += 1,
            }
        }
    }

    assert!(refused >= 7, "{refused}");
}

#[test]
fn a_rebuild_from_a_complete_wal_survives_a_crash_at_each_step() {
    let mut world = TestCluster::new(1, |config| {
        small_segments(config);
        config.wals_max = 0;
    });
    let id = world.run_until_serving();
    put_keys(&mut world, id, 0..60);
    let hash = world.hash(id);

    world.crash(id, 1);
    damage_checkpoint(&world, id);
    assert_eq!(inspect(&world, id).unwrap().repair_source(), Some(RepairSource::Wal));

    let before = world.disks[&id].snapshot_image();
    for sync in 1.. {
        let mut disk = before.snapshot_image();
        disk.freeze_at_sync(sync);
        let reader = disk.reader();
        let config = world.configs[&id].clone();
        let is_done = Node::open(&mut disk, reader, config, world.now).is_ok();
        disk.crash(sync);

        world.disks.insert(id, disk);
        world.start(id);
        world.run_until_serving();
        assert_eq!(world.hash(id), hash, "sync {sync}");
        assert!(!files(&world.disks[&id], "member/quarantine/000001-rev").is_empty());
        if is_done {
            assert!(sync > 5, "{sync}");
            break;
        }
    }
}

/// The peer's state is older than the end of the WAL, or newer. The power fails at every sync.
#[test]
fn a_repair_from_a_peer_survives_a_crash_at_each_step() {
    for missed in [0, 30] {
        let mut world = TestCluster::new(3, small_segments);
        let leader = world.run_until_serving();
        let id = *world.nodes.keys().find(|id| **id != leader).unwrap();
        put_keys(&mut world, leader, 0..120);
        let persisted = world.node(id).raft().storage().hard_state();

        world.crash(id, 1);
        damage_checkpoint(&world, id);
        put_keys(&mut world, leader, 200..200 + missed);

        let inspection = inspect(&world, id).unwrap();
        assert!(inspection.missing_state().unwrap().contains("checkpoint: corrupt at byte"));
        assert_eq!(inspection.members().len(), 3);
        fetch_snapshot_from(&mut world, id, leader);

        let before = world.disks[&id].snapshot_image();
        // Each iteration rolls the disk back, so keep the member partitioned from the leader.
        world.blocked_links =
            world.nodes.keys().flat_map(|other| [(id, *other), (*other, id)]).collect();

        for sync in 1.. {
            let mut disk = before.snapshot_image();
            disk.freeze_at_sync(sync);
            let reader = disk.reader();
            let config = world.configs[&id].clone();
            let is_done = Node::open(&mut disk, reader, config, world.now).is_ok();
            disk.crash(sync);
            world.disks.insert(id, disk);
            world.start(id);

            let found = world.node(id).raft().storage().hard_state();
            assert_eq!((found.term, found.vote), (persisted.term, persisted.vote), "sync {sync}");
            world.run(300);
            assert_eq!(world.hash(id), world.hash(leader), "sync {sync}");
            if is_done {
                assert!(sync > 10, "{sync}");
                break;
            }
        }

        world.blocked_links.clear();
        world.run(500);
        world.put(id, "after", "the repair");
        assert_eq!(world.hash(id), world.hash(leader));
    }
}

#[test]
fn every_file_is_rewritten_from_memory() {
    let mut world = TestCluster::new(1, small_segments);
    let id = world.run_until_serving();
    put_keys(&mut world, id, 0..65);
    let hash = world.hash(id);

    for ending in [".wal", ".seg", ".live", ".idx", ".snap", "checkpoint", "identity"] {
        let disk = world.disks[&id].clone();
        let targets = world.node(id).scrub_targets();
        let target =
            targets.iter().rfind(|target| target.file().as_str().ends_with(ending)).unwrap();

        // In a segment of the store, this byte is in the header.
        assert!(disk.flip_bit(target.file(), 30, 1));
        assert!(target.verify(&disk).unwrap_err().is_damage(), "{ending}");
        assert_eq!(target.verify_live_revisions(&disk), Ok(()));

        rewrite(&mut world, id, target);
        world.run_until("the rewrite", |world| !world.node(id).is_rewriting());
        world.run(200);
        for target in world.node(id).scrub_targets() {
            assert_eq!(target.verify(&disk), Ok(()), "after {ending}");
        }

        world.crash(id, 1);
        assert_eq!(inspect(&world, id).unwrap().repair_source(), None, "{ending}");
        world.start(id);
        world.run_until_serving();
        assert_eq!(world.hash(id), hash, "{ending}");
    }
}

#[test]
fn a_leader_with_a_stalled_disk_steps_down_and_revokes_no_renewed_lease() {
    let mut world = TestCluster::new(3, |_| {});
    let stalled = world.run_until_serving();
    let other = *world.nodes.keys().find(|id| **id != stalled).unwrap();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 2 };
    world.call::<pb::LeaseGrantResponse>(stalled, Method::LeaseGrant, &grant).unwrap();
    world.run(1_500);

    world.disks[&stalled].defer(true);
    world.put(other, "first", "1");
    for _ in 0..12 {
        let leader = world.node(other).raft().leader().0;
        world.start_call(leader, Method::LeaseKeepAlive, &pb::LeaseKeepAliveRequest { id: 7 });
        world.run(500);
    }

    assert!(world.leader().is_some_and(|leader| leader != stalled));
    assert!(world.node(other).lessor().contains(7));
    assert!(world.node(stalled).disk_stall_ms() >= 5_000);

    let refused = world.call::<pb::PutResponse>(stalled, Method::Put, &put_request("second", "2"));
    assert_eq!(refused, Err(Error::TimeoutWaitAppliedIndex));

    world.disks[&stalled].defer(false);
    world.run(500);
    assert_eq!(world.get(stalled, "first").as_deref(), Some("1"));
    assert_eq!(world.node(stalled).disk_stall_ms(), 0);
}

/// No other member would be a better leader.
#[test]
fn the_leader_stays_while_all_disks_stall() {
    let mut world = TestCluster::new(3, |_| {});
    let leader = world.run_until_serving();
    let term = world.node(leader).raft().term();

    for disk in world.disks.values() {
        disk.defer(true);
    }
    let call_id = world.start_call(leader, Method::Put, &put_request("key", "value"));
    world.run(4_000);

    for disk in world.disks.values() {
        disk.defer(false);
    }
    world.wait_for_response::<pb::PutResponse>(leader, call_id).unwrap();
    assert_eq!((world.leader(), world.node(leader).raft().term()), (Some(leader), term));
}

#[test]
fn wal_is_kept_until_a_rebuilt_store_has_a_checkpoint() {
    let mut world = TestCluster::new(1, |config| {
        small_segments(config);
        config.wals_max = 0;
        config.revlog_segment_bytes = 1 << 20;
    });
    let id = world.run_until_serving();
    put_keys(&mut world, id, 0..60);
    let hash = world.hash(id);

    world.crash(id, 1);
    damage_checkpoint(&world, id);
    let config = world.configs.get_mut(&id).unwrap();
    config.snapshot_count = 10_000;
    config.wals_max = 1;
    config.image_debt_bytes = 1 << 30;

    let oldest = files(&world.disks[&id], "member/wal").into_iter().min().unwrap();
    // The second start finds the rebuilt store in the page cache.
    for _ in 0..2 {
        world.nodes.remove(&id);
        world.start(id);
        world.run_until_serving();
        world.run(500);
        assert!(files(&world.disks[&id], "member/wal").contains(&oldest));
    }

    world.crash(id, 2);
    world.start(id);
    world.run_until_serving();
    assert_eq!(world.hash(id), hash);
}

/// A later membership change proves an entry committed, although the WAL's commit index is lower.
/// The checkpoint of that entry must not panic (storm seed 13000273).
#[test]
fn checkpoint_follows_a_commit_index_that_only_the_log_proves() {
    let mut original = TestCluster::new(3, |_| {});
    original.run_until("a leader", |world| world.leader().is_some());
    let id = original.leader().unwrap();
    let log = original.node(id).raft().storage();
    let adds = log.entries(log.first_index(), log.last_index(), u64::MAX).unwrap();

    // The same member with nothing applied. Entries 4 and 5 add a member again, and are rejected.
    let mut world = TestCluster::new(3, |config| {
        config.snapshot_count = 1;
        config.checkpoint_interval_ms = 0;
    });
    world.nodes.clear();
    let mut disk = world.disks[&id].clone();
    let dir = world.configs[&id].wal_dir.clone();
    let (mut wal, _) =
        Wal::open(&mut disk, dir.clone(), Default::default(), Default::default()).unwrap();
    let entries = (1..=5).map(|index| {
        let add = &adds[(index as usize - 1) % 3];
        UnencodedEntry::new(add.kind as u8, 1, index, &add.data)
    });
    let state = Some(WalHardState { term: 1, ..Default::default() });
    let mut ops = Vec::new();
    wal.append_unencoded(&Save { state, sync: true, ..Save::default() }, entries, &mut ops);
    for op in &ops {
        disk.execute(op).unwrap();
    }

    world.start(id);
    world.run(500);
    assert_eq!(Wal::newest_snapshot(&disk, &dir).unwrap().map(|snapshot| snapshot.index), Some(4));
}

/// A scrub must not report the empty file as damaged (ruin seed 15000969).
#[test]
fn identity_file_that_waits_for_space_is_not_scrubbed() {
    let mut world = TestCluster::new(1, small_segments);
    let id = world.run_until_serving();
    put_keys(&mut world, id, 0..3);
    let disk = world.disks[&id].clone();
    let identity = ScrubTarget::for_identity(&world.configs[&id].rev_dir);
    let is_scrubbed = |world: &TestCluster| {
        world.node(id).scrub_targets().iter().any(|target| target.file() == identity.file())
    };

    disk.limit_bytes(Some(0));
    rewrite(&mut world, id, &identity);
    world.run_until("the empty file", |_| disk.len(identity.file()) == Ok(Some(0)));
    world.run(500);
    assert!(!is_scrubbed(&world));

    disk.limit_bytes(None);
    world.run_until("the rewrite", is_scrubbed);
    assert_eq!(identity.verify(&disk), Ok(()));
}

/// A scrub reads the WAL while records are appended. It may read a sector before it is written,
/// and the following sectors afterwards.
#[test]
fn concurrent_writes_do_not_hide_a_complete_wal() {
    for segment_bytes in [8 << 10, 1 << 20] {
        let mut world = TestCluster::new(1, |config| config.wal_segment_bytes = segment_bytes);
        let id = world.run_until_serving();
        put_keys(&mut world, id, 0..5);

        let disk = world.disks[&id].clone();
        let synced = world.node(id).synced_wal();
        let is_segment = |file: &FileName| file.as_str().ends_with(".wal");
        let segment = files(&disk, "member/wal").into_iter().rfind(is_segment).unwrap();
        let end = synced.len(&segment).unwrap().unwrap();

        put_keys(&mut world, id, 5..60);
        let hole = DiskOp::Write { file: segment, offset: end, data: vec![0; 512].into() };
        disk.clone().execute(&hole).unwrap();

        let config = &world.configs[&id];
        assert!(!Inspection::can_rebuild_from_wal(&disk.reader(), config));
        assert!(Inspection::can_rebuild_from_wal(&synced, config));
    }
}
