//! A member that starts on damaged files.
//!
//! A case writes a history under faults, and lets the cluster become idle. It then starts a member
//! on copies of its disk, each with one kind of damage that is aimed at a record or a file. The
//! model is the running member: a start either refuses, or has all that this one has promised.

use norn_harness::rng::Rng;
use norn_node::{Config, Host, Method, Node, NodeInput};
use norn_storage::wal::{Record, RecordKind, Wal};
use norn_storage::{Disk as _, DiskOp, DiskRead as _, FileName, MemDisk};

use super::Steps;
use super::faults::{FaultyCluster, Step, TICK_MS};
use super::test_cluster::{NodeOutputs, put_request};
use super::writes::Writes;
use crate::machine::damage::remove_store;

const STEPS: usize = 40;
const STARTS: usize = 10;
const FRAME_HEADER_BYTES: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    None,
    /// These are aimed at a record of the WAL.
    FlipInFrame,
    FlipInRecord,
    ZeroFrameHeader,
    ZeroSector,
    ZeroRecord,
    Truncate,
    /// These are aimed at any file.
    FlipInFile,
    TruncateFile,
    RemoveFile,
    /// One file, or the whole WAL, comes from a peer or from an earlier time.
    ForeignFile,
    ForeignWal,
    /// The whole store comes from an earlier time.
    EarlierStore,
    RemoveStore,
}

const DAMAGES: [(Damage, &str); 14] = [
    (Damage::None, "no damage"),
    (Damage::FlipInFrame, "flip in a frame"),
    (Damage::FlipInRecord, "flip in a record"),
    (Damage::ZeroFrameHeader, "zero a frame header"),
    (Damage::ZeroSector, "zero a sector"),
    (Damage::ZeroRecord, "zero a record"),
    (Damage::Truncate, "truncate the WAL"),
    (Damage::FlipInFile, "flip in a file"),
    (Damage::TruncateFile, "truncate a file"),
    (Damage::RemoveFile, "remove a file"),
    (Damage::ForeignFile, "foreign file"),
    (Damage::ForeignWal, "foreign WAL"),
    (Damage::EarlierStore, "earlier store"),
    (Damage::RemoveStore, "remove the store"),
];

pub(super) fn run(rng: Rng, steps: &Steps) {
    let faulty = &mut FaultyCluster::start(rng, steps, 3, |_, _| {});
    // The member must stay in the cluster, and no alarm may refuse the last write.
    faulty.leave_out(Step::ChangeMembership);
    faulty.leave_out(Step::FillDisk);

    let member = faulty.members[0];
    let mut writes = Writes::default();

    let oldest = faulty.cluster.disks[&member].snapshot_image();
    for _ in 0..STEPS {
        if !faulty.keeps_next_step() {
            continue;
        }

        writes.step(faulty);
    }
    writes.check(faulty);
    let earlier = faulty.cluster.disks[&member].snapshot_image();

    // After a stall of its disk, a member refuses writes for a while.
    faulty.run_until("a member that serves", |faulty| faulty.cluster.node(member).serves_clients());

    // The store records how far the WAL was synced, so afterwards any loss from the WAL shows.
    let put = put_request("last", "value");
    faulty.call_and_wait::<()>(member, Method::Put, &put);
    for _ in 0..3 {
        faulty.tick();
        faulty.cluster.deliver_all();
    }

    let peer = faulty.cluster.disks[&faulty.members[1]].snapshot_image();
    let foreign = [oldest, earlier, peer];
    for _ in 0..STARTS {
        if !faulty.keeps_next_step() {
            continue;
        }

        let (damage, name) = *faulty.rng.pick(&DAMAGES);
        let draw = faulty.rng.next();
        faulty.steps.record(name, draw % 1_000);

        let mut start = Start {
            rng: Rng::new(draw),
            disk: faulty.cluster.disks[&member].snapshot_image(),
            config: &faulty.cluster.configs[&member],
            running: faulty.cluster.node(member),
        };
        let count = if damage == Damage::EarlierStore { 2 } else { foreign.len() };
        let other = start.rng.pick(&foreign[..count]);
        start.inflict(damage, other);
        start.check(damage);
    }
}

struct Start<'a> {
    rng: Rng,
    disk: MemDisk,
    config: &'a Config,
    /// The member from whose disk this one was copied.
    running: &'a Node,
}

impl Start<'_> {
    fn inflict(&mut self, damage: Damage, foreign: &MemDisk) {
        let Record { file: segment, offset, data, .. } = self.draw_record();
        let file = self.draw_file();
        let len = self.disk.len(&file).unwrap().unwrap_or(0);

        let in_frame = offset + self.rng.below(2 * FRAME_HEADER_BYTES);
        let in_record = offset + FRAME_HEADER_BYTES + self.rng.between(0, data.len() as u64);
        let in_file = self.rng.below(len.max(1));
        let bit = self.rng.below(8) as u8;

        match damage {
            Damage::None => {}
            Damage::FlipInFrame => _ = self.disk.flip_bit(&segment, in_frame, bit),
            Damage::FlipInRecord => _ = self.disk.flip_bit(&segment, in_record, bit),
            Damage::ZeroFrameHeader => {
                let data = vec![0; FRAME_HEADER_BYTES as usize].into();
                self.execute(&DiskOp::Write { file: segment, offset, data });
            }
            Damage::ZeroSector => _ = self.disk.zero_sector(&segment, in_record),
            Damage::ZeroRecord => {
                let data = vec![0; FRAME_HEADER_BYTES as usize + data.len()].into();
                self.execute(&DiskOp::Write { file: segment, offset, data });
            }
            Damage::Truncate => {
                let len = *self.rng.pick(&[offset, in_frame, in_record]);
                self.execute(&DiskOp::SetLen { file: segment, len });
            }
            Damage::FlipInFile => _ = self.disk.flip_bit(&file, in_file, bit),
            Damage::TruncateFile => self.execute(&DiskOp::SetLen { file, len: in_file }),
            Damage::RemoveFile => self.execute(&DiskOp::Remove { file }),
            Damage::ForeignFile => self.copy_from(foreign, file),
            Damage::ForeignWal => self.replace_dir(foreign, &self.config.wal_dir),
            Damage::EarlierStore => self.replace_dir(foreign, &self.config.rev_dir),
            Damage::RemoveStore => _ = remove_store(&self.disk),
        }
    }

    /// A synced record of the WAL. The ends of the WAL are the most likely.
    fn draw_record(&mut self) -> Record {
        let mut records = Vec::new();
        Wal::records(&self.disk, &self.config.wal_dir, &mut |record| {
            records.push(record);
            Ok(())
        })
        .expect("the disk is intact");

        let last = records.iter().rposition(|record| record.kind == RecordKind::Entry).unwrap_or(0);
        let any = self.rng.between(0, last as u64) as usize;
        records.swap_remove(*self.rng.pick(&[any, any, last, last.saturating_sub(1), any % 3]))
    }

    fn draw_file(&mut self) -> FileName {
        let files = self.dirs().map(|dir| files_in(&self.disk, &dir)).concat();
        self.rng.pick(&files).clone()
    }

    fn dirs(&self) -> [FileName; 3] {
        let Config { wal_dir, snap_dir, rev_dir, .. } = self.config;
        [wal_dir, snap_dir, rev_dir].map(FileName::clone)
    }

    fn replace_dir(&mut self, foreign: &MemDisk, dir: &FileName) {
        for file in files_in(&self.disk, dir) {
            self.execute(&DiskOp::Remove { file });
        }
        for file in files_in(foreign, dir) {
            self.copy_from(foreign, file);
        }
    }

    fn copy_from(&mut self, foreign: &MemDisk, file: FileName) {
        let Ok(data) = foreign.read_at(&file, 0, usize::MAX) else { return };

        self.execute(&DiskOp::Create { file: file.clone() });
        self.execute(&DiskOp::Write { file, offset: 0, data });
    }

    fn execute(&mut self, op: &DiskOp) {
        self.disk.execute(op).expect("the disk works");
    }

    /// Makes the damage durable, so that a power loss after the start does not undo a part of it.
    fn sync_all(&mut self) {
        for dir in self.dirs() {
            for file in files_in(&self.disk, &dir) {
                self.execute(&DiskOp::Sync { file });
            }
            self.execute(&DiskOp::SyncDir { dir });
        }
    }

    fn check(mut self, damage: Damage) {
        self.sync_all();

        let is_full = self.rng.chance_permille(150);
        self.disk.limit_bytes(is_full.then(|| self.disk.used_bytes()));

        let ops_before = self.disk.ops();
        let node = match self.open() {
            Ok(node) => node,
            Err(_) if is_full => return,
            Err(refusal) => {
                assert_ne!(damage, Damage::None, "{refusal}");
                assert_eq!(self.disk.ops(), ops_before, "a refusal changes files: {refusal}");
                return self.check_scrub(damage, &refusal);
            }
        };

        if self.run_and_compare(node) {
            self.disk.limit_bytes(None);
            self.disk.crash(self.rng.next());

            let node = self.open().expect("a member that has started, starts again");
            self.run_and_compare(node);
        }
    }

    fn open(&mut self) -> Result<Node, String> {
        let reader = self.disk.reader();
        let opened = Node::open(&mut self.disk, reader, self.config.clone(), self.running.now());

        opened.map_err(|error| error.to_string())
    }

    /// A scrub of the running member finds the damage to the WAL that would stop its next start.
    fn check_scrub(&self, damage: Damage, refusal: &str) {
        use Damage::{
            FlipInFrame, FlipInRecord, Truncate, ZeroFrameHeader, ZeroRecord, ZeroSector,
        };

        let of_wal = [FlipInFrame, FlipInRecord, ZeroFrameHeader, ZeroRecord, ZeroSector, Truncate];
        if of_wal.contains(&damage) {
            let targets = self.running.scrub_targets();
            let is_found = targets.iter().any(|target| target.verify(&self.disk).is_err());
            assert!(is_found, "a scrub misses what a start refuses: {refusal}");
        }
    }

    /// Lets a started member run without peers. Returns false if it has found damage and failed.
    fn run_and_compare(&mut self, node: Node) -> bool {
        let promises = |node: &Node| {
            let raft = node.raft();
            let durable = raft.storage().hard_state();

            (
                node.id(),
                durable.term,
                durable.vote,
                raft.last_index(),
                raft.term_at(raft.last_index()),
            )
        };
        assert_eq!(promises(&node), promises(self.running), "ID, term, vote, and last entry");

        let mut host = Host::new(node, self.disk.clone());
        let mut outputs = NodeOutputs::default();
        outputs.may_fail = true;
        for tick in 0..self.rng.below(3) {
            host.run_turn(self.running.now() + tick * TICK_MS, [NodeInput::Wake], &mut outputs);
        }

        // A start does not read the whole store, so a later read may find the damage.
        let node = host.node();
        let revision = node.store().current();
        let Ok(hash) = node.hash(revision) else { return false };

        assert_eq!(Ok(hash), self.running.hash(revision), "the keys at revision {revision}");
        outputs.failed.is_none()
    }
}

fn files_in(disk: &MemDisk, dir: &FileName) -> Vec<FileName> {
    disk.list(dir).expect("the disk works").iter().map(|name| dir.join(name)).collect()
}
