//! A workload that uses the WAL as a node does, with an in-memory model.

use bytes::Bytes;
use norn_storage::wal::{
    Replay, Save, Wal, WalEntry, WalError, WalHardState, WalOptions, WalPosition, WalSnapshot,
};
use norn_storage::{DiskOp, FileName, MemDisk};

use super::support::{Rng, execute_ops, file_name};

pub(crate) const OPTS: WalOptions = WalOptions { segment_bytes: 2048, spare_pieces: 1 };
pub(crate) const START: WalPosition = WalPosition { index: 0, term: 0 };

pub(crate) fn dir() -> FileName {
    file_name("member/wal")
}

pub(crate) fn first_file() -> FileName {
    file_name("member/wal/0000000000000000-0000000000000000.wal")
}

pub(crate) fn fresh_disk() -> MemDisk {
    let mut disk = MemDisk::new();
    let ops =
        [DiskOp::MakeDir { dir: file_name("member") }, DiskOp::SyncDir { dir: file_name("") }];
    execute_ops(&mut disk, &ops).unwrap();
    disk
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// An entry without data, as raft writes it for a new leader.
pub(crate) fn empty_entry(term: u64, index: u64) -> WalEntry {
    let with_data = entry(term, index, b"");
    let data = with_data.data.slice(..with_data.data.len() - 2);
    WalEntry { data, ..with_data }
}

pub(crate) fn entry(term: u64, index: u64, payload: &[u8]) -> WalEntry {
    let mut data = vec![0x08, 0x00, 0x10];
    varint(&mut data, term);
    data.push(0x18);
    varint(&mut data, index);
    data.push(0x22);
    varint(&mut data, payload.len() as u64);
    data.extend_from_slice(payload);
    WalEntry { term, index, data: Bytes::from(data) }
}

/// One record in the model.
#[derive(Clone, Debug)]
pub(crate) enum ModelRecord {
    Snapshot(WalSnapshot),
    Entry(WalEntry),
    State(WalHardState),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WalModel {
    pub(crate) entries: Vec<WalEntry>,
    pub(crate) state: Option<WalHardState>,
    pub(crate) snapshots: Vec<WalSnapshot>,
}

impl WalModel {
    pub(crate) fn apply(&mut self, change: &ModelRecord) {
        match change {
            ModelRecord::Snapshot(snapshot) => self.snapshots.push(snapshot.clone()),
            ModelRecord::State(state) => self.state = Some(*state),
            ModelRecord::Entry(entry) => {
                self.entries.truncate(entry.index as usize - 1);
                self.entries.push(entry.clone());
            }
        }
    }

    pub(crate) fn matches(&self, start: WalPosition, replay: &Replay) -> bool {
        let from = (start.index as usize).min(self.entries.len());
        replay.state == self.state && replay.entries == self.entries[from..]
    }
}

/// Uses a WAL as a node does, and tracks what must be durable.
pub(crate) struct Workload {
    pub(crate) disk: MemDisk,
    pub(crate) wal: Wal,
    pub(crate) rng: Rng,
    /// State that completed syncs cover, and the records written after it.
    pub(crate) durable: WalModel,
    pub(crate) unsynced: Vec<ModelRecord>,
    /// Newest snapshot, at which the next opening starts. A purge may have removed the files before
    /// it.
    pub(crate) start: WalPosition,
    pub(crate) term: u64,
    pub(crate) last: u64,
    pub(crate) commit: u64,
    /// Segments that a purge has kept to become spares, and spares made from them.
    pub(crate) recycled: usize,
    pub(crate) reused: usize,
}

impl Workload {
    pub(crate) fn new(disk: MemDisk, seed: u64) -> Result<Workload, WalError> {
        Workload::with_options(disk, seed, OPTS)
    }

    pub(crate) fn with_options(
        mut disk: MemDisk,
        seed: u64,
        opts: WalOptions,
    ) -> Result<Workload, WalError> {
        let wal = Wal::create(&mut disk, dir(), Bytes::from_static(b"meta"), opts)?;
        let durable = WalModel::default();
        Ok(Workload {
            disk,
            wal,
            rng: Rng(seed),
            durable,
            unsynced: Vec::new(),
            start: START,
            term: 1,
            last: 0,
            commit: 0,
            recycled: 0,
            reused: 0,
        })
    }

    /// Runs one random step. Returns an error when the disk has stopped.
    pub(crate) fn step(&mut self) -> Result<(), WalError> {
        let mut ops = Vec::new();
        match self.rng.below(10) {
            0 => {
                let is_preparing = self.wal.prepare(&mut ops);
                if matches!(ops.first(), Some(DiskOp::SetLen { .. })) {
                    self.reused += 1;
                }
                execute_ops(&mut self.disk, &ops)?;
                if is_preparing {
                    self.wal.complete_prepare(true);
                }
                return Ok(());
            }
            1 => return self.snapshot(),
            2 => {
                self.commit += self.rng.below(self.last - self.commit + 1);
                let state = WalHardState { term: self.term, vote: 1, commit: self.commit };
                self.unsynced.push(ModelRecord::State(state));
                let save = Save { state: Some(state), ..Save::default() };
                self.wal.append(&save, &mut ops);
                let synced = ops.iter().any(|op| matches!(op, DiskOp::Sync { .. }));
                execute_ops(&mut self.disk, &ops)?;
                if synced {
                    self.mark_synced();
                }
                return Ok(());
            }
            _ => {}
        }

        // A new leader may replace the end of the log, but nothing that is committed.
        let has_new_leader = self.rng.one_in(6);
        if has_new_leader {
            self.term += 1;
            self.last -= self.rng.below(3).min(self.last - self.commit);
        }

        let mut entries = Vec::new();
        for _ in 0..=self.rng.below(4) {
            self.last += 1;
            entries.push(entry(self.term, self.last, &self.rng.bytes(300)));
        }

        let state = WalHardState { term: self.term, vote: 2, commit: self.commit };
        let state = (self.rng.one_in(2) || has_new_leader).then_some(state);
        self.unsynced.extend(entries.iter().cloned().map(ModelRecord::Entry));
        if let Some(state) = state {
            self.unsynced.push(ModelRecord::State(state));
        }

        self.wal.append(&Save { entries: &entries, state, snapshot: None, sync: true }, &mut ops);
        execute_ops(&mut self.disk, &ops)?;
        self.mark_synced();
        Ok(())
    }

    fn snapshot(&mut self) -> Result<(), WalError> {
        if self.last == self.start.index {
            return Ok(());
        }

        let mut ops = Vec::new();
        let conf_state = Bytes::from_static(&[8, 1, 8, 2]);
        let snapshot = WalSnapshot { index: self.last, term: self.term, conf_state };
        self.commit = self.last;
        let state = WalHardState { term: self.term, vote: 1, commit: self.commit };
        self.unsynced.push(ModelRecord::Snapshot(snapshot.clone()));
        self.unsynced.push(ModelRecord::State(state));
        let start = WalPosition { index: snapshot.index, term: snapshot.term };

        let save = Save { entries: &[], state: Some(state), snapshot: Some(snapshot), sync: true };
        self.wal.append(&save, &mut ops);
        execute_ops(&mut self.disk, &ops)?;
        self.mark_synced();

        self.start = start;
        self.wal.release_to(start.index);
        ops.clear();
        self.wal.purge(2, &mut ops);
        self.recycled += ops.iter().filter(|op| matches!(op, DiskOp::Rename { .. })).count();
        execute_ops(&mut self.disk, &ops)?;
        Ok(())
    }

    pub(crate) fn mark_synced(&mut self) {
        for change in self.unsynced.drain(..) {
            self.durable.apply(&change);
        }
    }

    /// Opens the WAL after a crash. Checks that it has all synced records, followed by a prefix of
    /// the unsynced ones. Returns what was found.
    pub(crate) fn check_recovery(&self, disk: &mut MemDisk, at: &str) -> (Wal, WalModel) {
        let opened = Wal::open(disk, dir(), self.start, OPTS);
        let (wal, replay) = opened.unwrap_or_else(|error| panic!("{at}: {error}"));
        assert_eq!(replay.metadata, &b"meta"[..], "{at}");
        assert!(replay.snapshot_found, "{at}");

        let mut model = self.durable.clone();
        let mut unsynced = self.unsynced.iter();
        while !model.matches(self.start, &replay) {
            let Some(change) = unsynced.next() else {
                panic!(
                    "{at}: found {replay:?}\npromised {:?}\nunsynced {:?}",
                    self.durable, self.unsynced
                );
            };
            model.apply(change);
        }
        (wal, model)
    }
}
