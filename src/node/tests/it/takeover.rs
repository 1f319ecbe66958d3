//! Taking over data directories of etcd 3.5.1, whose files are truncated to their used part. Norn
//! must open them even if an earlier attempt was interrupted at any point.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_node::{Config, Inspection, Node, NodeEvent, Time};
use norn_raft::NodeId;
use norn_storage::{Completion, Disk, DiskBatch, DiskError, DiskOp, DiskRead, FileName, MemDisk};

use crate::world::TestCluster;

/// First member of the cluster with learners.
const FIRST: u64 = 0x4647_58db_f502_4b7f;
/// The only member of the restored cluster.
const RESTORED: u64 = 0x7fca_0fab_6f07_5885;
/// Member of a cluster with etcd's default URLs.
const DEFAULT: u64 = 0x8e9e_05c5_2164_694d;

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/etcd-3.5.1").join(name)
}

/// Loads a fixture directory into a `MemDisk`.
fn load_fixture(name: &str) -> MemDisk {
    let mut disk = MemDisk::new();
    for dir in ["member/wal", "member/snap"] {
        disk.execute(&DiskOp::MakeDir { dir: FileName::new(dir) }).unwrap();
        for entry in fs::read_dir(fixture_path(name).join(dir)).unwrap() {
            let entry = entry.unwrap();
            let file = FileName::new(format!("{dir}/{}", entry.file_name().to_str().unwrap()));
            let data = Bytes::from(fs::read(entry.path()).unwrap());
            write_file(&mut disk, file, data);
        }
    }
    for dir in ["member/wal", "member/snap", "member", ""] {
        disk.execute(&DiskOp::SyncDir { dir: FileName::new(dir) }).unwrap();
    }
    disk
}

fn write_file(disk: &mut MemDisk, file: FileName, data: Bytes) {
    disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
    disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data }).unwrap();
    disk.execute(&DiskOp::Sync { file }).unwrap();
}

fn config() -> Config {
    let mut config = Config::new("n1", "http://127.0.0.1:2180");
    config.wal_segment_bytes = 64 << 10;
    config.revlog_segment_bytes = 64 << 10;
    config
}

fn cluster_on_disk(id: u64, disk: MemDisk) -> TestCluster {
    let mut world = TestCluster::new(0, |_| {});
    world.disks.insert(id, disk);
    world.configs.insert(id, config());
    world.start(id);
    world
}

fn snap_dir_names(disk: &MemDisk) -> Vec<String> {
    disk.list(&FileName::new("member/snap")).unwrap()
}

#[test]
fn learners_that_were_promoted_are_voters() {
    let world = cluster_on_disk(FIRST, load_fixture("learners"));
    let node = world.node(FIRST);
    assert_eq!(node.members().voters().count(), 3, "{:?}", node.members());
    let state = node.raft().conf_state();
    assert_eq!((state.voters.len(), state.learners.len()), (3, 0));
    assert!(node.members().iter().all(|member| !member.client_urls.is_empty()));
}

#[test]
fn membership_corrections_are_logged() {
    let mut world = cluster_on_disk(FIRST, load_fixture("learners"));
    world.run(10);

    let events = &world.nodes[&FIRST].outputs.events;
    let corrected = events.iter().filter(|event| match event {
        NodeEvent::Log { text, fields, .. } => {
            text.contains("correcting it")
                && fields.iter().any(|(_, value)| value.contains("learner"))
        }
        _ => false,
    });
    assert_eq!(corrected.count(), 2);
}

#[test]
fn restored_cluster_has_no_members_of_the_original() {
    let mut world = cluster_on_disk(RESTORED, load_fixture("restored"));
    world.run_until_serving();
    assert_eq!(world.node(RESTORED).members().len(), 1);
    assert_eq!(world.get(RESTORED, "a").as_deref(), Some("b"));
    assert_eq!(world.get(RESTORED, "z12").as_deref(), Some("v"));
    assert_eq!(world.put(RESTORED, "new", "1"), 15);
}

#[test]
fn v2_store_entries_are_applied() {
    let mut world = cluster_on_disk(DEFAULT, load_fixture("killed"));
    world.run_until_serving();
    let member = world.node(DEFAULT).members().member(DEFAULT).unwrap();
    assert_eq!(member.client_urls, ["http://localhost:2379"]);
    assert_eq!(world.put(DEFAULT, "a", "1"), 2);
}

/// Without the snapshot file, the log's own record says who votes, and the database has the URLs.
#[test]
fn a_lost_snapshot_file_does_not_matter() {
    let mut disk = load_fixture("learners");
    for name in snap_dir_names(&disk).iter().filter(|name| name.ends_with(".snap")) {
        let file = FileName::new(format!("member/snap/{name}"));
        disk.execute(&DiskOp::Remove { file }).unwrap();
    }
    let world = cluster_on_disk(FIRST, disk);
    assert_eq!(world.node(FIRST).raft().conf_state().voters.len(), 3);
}

#[test]
fn snapshot_file_of_another_cluster_does_not_supply_the_members() {
    let snapshot_files = |disk: &MemDisk| {
        let names = snap_dir_names(disk).into_iter().filter(|name| name.ends_with(".snap"));
        names.map(|name| FileName::new("member/snap").join(&name)).collect::<Vec<_>>()
    };

    let other = load_fixture("restored");
    let foreign = other.read_at(&snapshot_files(&other)[0], 0, 1 << 20).unwrap();

    let mut disk = load_fixture("learners");
    for file in snapshot_files(&disk) {
        write_file(&mut disk, file, foreign.clone());
    }

    let world = cluster_on_disk(FIRST, disk);
    let voters = world.node(FIRST).raft().conf_state().voters;
    assert!(voters.len() == 3 && voters.contains(&NodeId(FIRST)), "{voters:?}");
}

/// A snapshot file without a record in the log may be from any time.
#[test]
fn snapshot_file_without_wal_record_is_ignored() {
    let mut disk = load_fixture("restored");
    let newest =
        snap_dir_names(&disk).into_iter().filter(|name| name.ends_with(".snap")).max().unwrap();
    let body = disk.read_at(&FileName::new(format!("member/snap/{newest}")), 0, 1 << 20).unwrap();
    let file = FileName::new("member/snap/0000000000000009-00000000000000ff.snap");
    write_file(&mut disk, file, body);
    let mut world = cluster_on_disk(RESTORED, disk);
    world.run_until_serving();
    assert_eq!(world.get(RESTORED, "z12").as_deref(), Some("v"));
}

/// etcd's database is renamed to mark it as old, and the next start does not need it.
#[test]
fn takeover_renames_the_database_and_keeps_later_writes() {
    let mut world = cluster_on_disk(RESTORED, load_fixture("restored"));
    world.run_until_serving();
    let is_old = |name: &String| name.starts_with("old-etcd-db-at-entry-");
    let there = snap_dir_names(&world.disks[&RESTORED]);
    assert!(there.iter().any(is_old) && !there.contains(&"db".to_owned()), "{there:?}");

    world.put(RESTORED, "later", "1");
    for seed in 0..5 {
        world.crash(RESTORED, seed);
        world.start(RESTORED);
        world.run_until_serving();
        assert_eq!(world.get(RESTORED, "later").as_deref(), Some("1"));
    }
}

/// This WAL has every entry since the first, but etcd may have been started on a copied database.
#[test]
fn imported_store_is_not_rebuilt_from_the_wal_after_the_database_is_removed() {
    let mut world = cluster_on_disk(DEFAULT, load_fixture("killed"));
    world.run_until_serving();
    world.crash(DEFAULT, 0);

    let mut disk = world.disks[&DEFAULT].clone();
    let snap_dir = FileName::new("member/snap");
    let old = snap_dir_names(&disk).into_iter().find(|name| name.starts_with("old-etcd-db-"));
    disk.execute(&DiskOp::Remove { file: snap_dir.join(&old.unwrap()) }).unwrap();
    write_file(&mut disk, FileName::new("member/rev/checkpoint"), "corrupt".into());
    disk.execute(&DiskOp::Remove { file: FileName::new("member/rev/identity") }).unwrap();

    assert!(!Inspection::can_rebuild_from_wal(&disk.reader(), &config()));
    assert!(Inspection::new(disk.reader(), &config()).unwrap().missing_state().is_some());
}

/// An earlier version left the database where it was after a takeover. It does not matter whether
/// that database is stale or damaged.
#[test]
fn leftover_etcd_database_is_ignored() {
    let db =
        load_fixture("restored").read_at(&FileName::new("member/snap/db"), 0, 1 << 20).unwrap();
    for stale in [db, Bytes::from_static(b"no database")] {
        let mut world = cluster_on_disk(RESTORED, load_fixture("restored"));
        world.run_until_serving();
        world.put(RESTORED, "later", "1");
        world.run(1_000);
        world.crash(RESTORED, 1);

        let disk = world.disks.get_mut(&RESTORED).unwrap();
        write_file(disk, FileName::new("member/snap/db"), stale);
        world.start(RESTORED);
        world.run_until_serving();
        assert_eq!(world.get(RESTORED, "later").as_deref(), Some("1"));
        assert!(!snap_dir_names(&world.disks[&RESTORED]).contains(&"db".to_owned()));
    }
}

/// A disk that fails permanently after `left` operations.
struct FailingDisk {
    disk: MemDisk,
    left: usize,
}

norn_storage::reads_through! { FailingDisk, disk }

impl Disk for FailingDisk {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.left = self.left.checked_sub(1).ok_or(DiskError::Latched)?;
        self.disk.execute(op)
    }

    fn submit(&mut self, _: DiskBatch) {
        unreachable!("nothing is submitted before the node is open");
    }

    fn poll(&mut self) -> Option<Completion> {
        None
    }
}

#[test]
fn interrupted_takeover_is_repeated() {
    let mut is_done = false;
    let mut left = 0;
    while !is_done {
        let disk = load_fixture("restored");
        let mut dying = FailingDisk { disk: disk.clone(), left };
        let opened = Node::open(&mut dying, disk.reader(), config(), Time::from_ms(1));
        is_done = opened.is_ok();
        drop(opened);

        let mut disk = dying.disk;
        disk.crash(left as u64);

        let mut world = cluster_on_disk(RESTORED, disk);
        world.run_until_serving();
        assert_eq!(world.get(RESTORED, "z12").as_deref(), Some("v"), "{left} operations");
        assert_eq!(world.node(RESTORED).store().current(), 14, "{left} operations");
        let state = world.node(RESTORED).raft().conf_state();
        assert_eq!(state.voters, [NodeId(RESTORED)], "{left} operations");
        left += 1;
    }

    assert!(left > 20, "{left} operations are less than a takeover takes");
}
