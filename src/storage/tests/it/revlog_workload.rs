//! A workload that uses the revision log as a node does, with an in-memory model. The
//! `revision_log` fuzz body and the simulator use it too.

// Each crate that includes this file uses a part of it.
#![allow(dead_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_storage::revlog::{
    AppendId, Batch, GcProgress, Recovered, RevLogError, RevLogOptions, RevisionLog,
    RevisionRecord, Table, TableRecord,
};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use super::support::{Rng, execute_ops, file_name};

pub(crate) const OPTS: RevLogOptions = RevLogOptions { segment_bytes: 2000, cache_bytes: 5 * 8192 };

pub(crate) fn dir() -> FileName {
    file_name("member/norn")
}

pub(crate) fn open(disk: &mut MemDisk) -> Result<(RevisionLog, Recovered), RevLogError> {
    let reader = disk.reader();
    RevisionLog::open(disk, reader, dir(), OPTS)
}

pub(crate) fn fresh_disk() -> MemDisk {
    let mut disk = MemDisk::new();
    let ops =
        [DiskOp::MakeDir { dir: file_name("member") }, DiskOp::SyncDir { dir: file_name("") }];
    execute_ops(&mut disk, &ops).unwrap();
    disk
}

pub(crate) type Revisions = BTreeMap<(i64, i64), (bool, Bytes)>;
pub(crate) type Tables = BTreeMap<(Table, Bytes), Bytes>;

/// Expected contents of the log.
#[derive(Clone, Default)]
pub(crate) struct LogModel {
    /// All revisions, dead ones included, with the applied index of their batch.
    pub(crate) revisions: BTreeMap<(i64, i64), (u64, bool, Bytes)>,
    pub(crate) dead: BTreeSet<(i64, i64)>,
    /// Tables after each applied index.
    pub(crate) tables: BTreeMap<u64, Tables>,
    pub(crate) applied: u64,
    pub(crate) main: i64,
}

impl LogModel {
    pub(crate) fn live(&self, applied: u64, dead: &BTreeSet<(i64, i64)>) -> Revisions {
        let present = self
            .revisions
            .iter()
            .filter(|(revision, (at, ..))| *at <= applied && !dead.contains(revision));
        present
            .map(|(revision, (_, tombstone, value))| (*revision, (*tombstone, value.clone())))
            .collect()
    }
}

pub(crate) fn scan(log: &RevisionLog, from: (i64, i64), to: i64) -> Result<Revisions, RevLogError> {
    let mut found = Revisions::new();
    let mut last = (-1, -1);
    log.scan(from, to, &mut |main, sub, tombstone, value| {
        assert!((main, sub) > last, "scan out of order");
        last = (main, sub);
        found.insert((main, sub), (tombstone, Bytes::copy_from_slice(value)));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

pub(crate) fn tables(log: &RevisionLog) -> Tables {
    let mut tables = Tables::new();
    for table in Table::ALL {
        for (key, value) in log.table(table).iter() {
            tables.insert((table, key), value);
        }
    }
    tables
}

pub(crate) fn save_index(log: &mut RevisionLog, image: Vec<Bytes>, ops: &mut Vec<DiskOp>) {
    let mut writer = log.begin_index(ops);
    for chunk in image {
        writer.write(chunk, ops);
    }
    log.finish_index(writer, ops);
}

pub(crate) struct Workload {
    pub(crate) disk: MemDisk,
    pub(crate) log: RevisionLog,
    pub(crate) rng: Rng,
    pub(crate) model: LogModel,
    pub(crate) durable_applied: u64,
    pub(crate) durable_dead: BTreeSet<(i64, i64)>,
    /// The dead revisions of a checkpoint that was emitted but not acknowledged.
    pub(crate) pending_dead: Option<BTreeSet<(i64, i64)>>,
    pub(crate) appended: Option<AppendId>,
    pub(crate) collected: u64,
    /// Whether other steps may come between the writes of a step and their acknowledgement.
    pub(crate) acknowledges_late: bool,
}

impl Workload {
    pub(crate) fn new(mut disk: MemDisk, rng: Rng) -> Result<Workload, RevLogError> {
        let (log, recovered) = open(&mut disk)?;
        assert_eq!(recovered, Recovered::default());

        let mut model = LogModel::default();
        model.tables.insert(0, Tables::new());
        Ok(Workload {
            disk,
            log,
            rng,
            model,
            durable_applied: 0,
            durable_dead: BTreeSet::new(),
            pending_dead: None,
            appended: None,
            collected: 0,
            acknowledges_late: false,
        })
    }

    pub(crate) fn step(&mut self) -> Result<(), RevLogError> {
        match self.rng.below(20) {
            0..=10 => self.append(),
            11 => {
                if let Some(id) = self.appended.take() {
                    self.log.mark_written(id);
                }
                Ok(())
            }
            12 => {
                self.compact();
                Ok(())
            }
            13..=14 => self.checkpoint(),
            _ => (0..3).try_for_each(|_| self.collect()),
        }?;

        // This step draws no random number, so inputs that once found a bug still find it.
        if self.model.applied.is_multiple_of(3) { self.save_some() } else { Ok(()) }
    }

    /// Writes a little of what the next checkpoint has to write, between any two other steps.
    fn save_some(&mut self) -> Result<(), RevLogError> {
        let mut ops = Vec::new();
        let bytes = 20 * (self.model.main as usize % 4);
        self.log.write_live_files_step(bytes, &mut ops);
        execute_ops(&mut self.disk, &ops)?;
        Ok(())
    }

    pub(crate) fn append(&mut self) -> Result<(), RevLogError> {
        let model = &mut self.model;
        model.applied += 1 + self.rng.below(3);

        let mut revisions = Vec::new();
        for _ in 0..self.rng.below(3) {
            model.main += 1 + self.rng.below(2) as i64;
            for sub in 0..=self.rng.below(3) as i64 {
                let tombstone = self.rng.one_in(4);
                let value = self.rng.bytes(150);
                model
                    .revisions
                    .insert((model.main, sub), (model.applied, tombstone, value.clone()));
                revisions.push(RevisionRecord { main: model.main, sub, tombstone, value });
            }
        }

        let mut state = model.tables.values().next_back().expect("there is one").clone();
        let mut changes = Vec::new();
        for _ in 0..self.rng.below(3) {
            let table = Table::ALL[self.rng.below(9) as usize];
            let key = Bytes::from(vec![self.rng.below(4) as u8]);
            let value = if self.rng.one_in(3) { None } else { Some(self.rng.bytes(20)) };
            match &value {
                Some(value) => state.insert((table, key.clone()), value.clone()),
                None => state.remove(&(table, key.clone())),
            };
            changes.push(TableRecord { table, key, value });
        }
        model.tables.insert(model.applied, state);

        let batch = Batch {
            applied_index: model.applied,
            term: 1,
            revisions: &revisions,
            tables: &changes,
        };
        let mut ops = Vec::new();
        self.appended = Some(self.log.append(&batch, &mut ops));
        execute_ops(&mut self.disk, &ops)?;
        Ok(())
    }

    /// Marks a random share of the revisions up to a random one as dead.
    pub(crate) fn compact(&mut self) {
        let to = self.rng.below(self.model.main as u64 + 1) as i64;
        let share = 1 + self.rng.below(4);
        let present: Vec<_> =
            self.model.revisions.range(..(to, 0)).map(|(revision, _)| *revision).collect();
        for revision in present {
            if self.rng.below(4) < share {
                let died = self.log.mark_dead(revision.0, revision.1);
                assert_eq!(died, self.model.dead.insert(revision), "{revision:?}");
            }
        }
    }

    pub(crate) fn checkpoint(&mut self) -> Result<(), RevLogError> {
        let mut ops = Vec::new();
        if self.rng.one_in(2) {
            let image = self.image();
            save_index(&mut self.log, image, &mut ops);
        }

        let ticket = self.log.checkpoint(&mut ops).expect("no checkpoint is in flight");
        self.pending_dead = Some(self.model.dead.clone());
        execute_ops(&mut self.disk, &ops)?;

        let applied = self.model.applied;
        self.work_meanwhile()?;
        let durable = self.log.complete_checkpoint(ticket, true);
        assert_eq!(durable, applied);

        let names = self.disk.list(&dir())?;
        let mut segments = BTreeSet::new();
        for name in names.iter().filter(|name| name.ends_with(".live")) {
            assert!(segments.insert(name.split('.').next()), "an outdated file in {names:?}");
        }

        self.durable_applied = durable;
        self.durable_dead = self.pending_dead.take().expect("just set");
        Ok(())
    }

    /// What a node may do while it waits for an acknowledgement.
    fn work_meanwhile(&mut self) -> Result<(), RevLogError> {
        if !self.acknowledges_late {
            return Ok(());
        }

        match self.rng.below(8) {
            0 => self.append()?,
            1 | 2 => self.compact(),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn image(&self) -> Vec<Bytes> {
        let deaths = self.model.dead.len() as u64;
        vec![Bytes::from_static(b"deaths "), Bytes::from(deaths.to_string())]
    }

    pub(crate) fn collect(&mut self) -> Result<(), RevLogError> {
        const BUDGET: usize = 100;
        let mut ops = Vec::new();
        if let GcProgress::Step(ticket) = self.log.collect_garbage(BUDGET as u64, &mut ops)? {
            // A step may exceed its budget by one record, and by the headers of files.
            let longest = self.model.revisions.values().map(|(_, _, value)| value.len()).max();
            let bytes: usize = ops.iter().map(DiskOp::data_len).sum();
            assert!(bytes < BUDGET + longest.unwrap_or(0) + 150, "a step of {bytes} bytes");
            execute_ops(&mut self.disk, &ops)?;
            self.work_meanwhile()?;
            self.log.complete_gc_step(ticket, true);
            self.collected += 1;
        }
        Ok(())
    }

    /// Asserts that the running log matches the model.
    pub(crate) fn assert_matches_model(&mut self) {
        let live = self.model.live(self.model.applied, &self.model.dead);
        assert_eq!(scan(&self.log, (0, 0), i64::MAX).unwrap(), live);
        assert_eq!(tables(&self.log), self.model.tables[&self.model.applied]);
        assert_eq!(self.log.live_revisions(), live.len() as u64);

        for _ in 0..20 {
            let revision =
                (self.rng.below(self.model.main as u64 + 2) as i64, self.rng.below(4) as i64);
            let found = self.log.read(revision.0, revision.1).unwrap();
            let expected =
                live.get(&revision).map(|(tombstone, value)| (value.clone(), *tombstone));
            assert_eq!(found, expected, "{revision:?}");
        }

        let some = live.iter().filter(|_| self.rng.below(3) > 0);
        let (revisions, values): (Vec<_>, Vec<_>) =
            some.map(|(revision, (_, value))| (*revision, value.clone())).unzip();
        let mut found = Vec::new();
        assert_eq!(self.log.read_all(revisions, &mut found).unwrap(), None);
        assert_eq!(found, values);

        let from = self.rng.below(self.model.main as u64 + 2) as i64;
        let to = from + self.rng.below(5) as i64;
        let range: Revisions = live
            .range((from, 1)..(to + 1, 0))
            .map(|(revision, record)| (*revision, record.clone()))
            .collect();
        assert_eq!(scan(&self.log, (from, 1), to).unwrap(), range);
    }

    /// Opens the log after a crash and checks that it has everything that was durable. Returns the
    /// log and its model.
    pub(crate) fn check_recovery(&self, disk: &mut MemDisk, at: &str) -> (RevisionLog, LogModel) {
        let (log, recovered) = open(disk).unwrap_or_else(|error| panic!("{at}: {error}"));
        let applied = recovered.applied_index;
        assert!(
            applied >= self.durable_applied,
            "{at}: {recovered:?}, durable {}",
            self.durable_applied
        );

        let tables_then =
            self.model.tables.get(&applied).unwrap_or_else(|| panic!("{at}: no batch {applied}"));
        assert_eq!(&tables(&log), tables_then, "{at}");

        let found = scan(&log, (0, 0), i64::MAX).unwrap_or_else(|error| panic!("{at}: {error}"));
        let dead_sets = std::iter::once(&self.durable_dead).chain(&self.pending_dead);
        // A revision cannot be dead before its batch is durable, because dead marks come with a
        // later checkpoint.
        let dead = dead_sets.clone().find(|dead| self.model.live(applied, dead) == found);
        let dead = dead.unwrap_or_else(|| panic!("{at}: wrong live revisions at {applied}"));

        let present = self.model.revisions.iter().filter(|(_, (at, ..))| *at <= applied);
        let last = present.map(|(revision, _)| revision.0).max().unwrap_or(0);
        assert_eq!(recovered.last_main, last, "{at}");

        if let Some((main, image)) = &recovered.index_image {
            assert!(*main <= last, "{at}");
            let expected: Vec<String> =
                dead_sets.map(|dead| format!("deaths {}", dead.len())).collect();
            assert!(expected.iter().any(|text| text.as_bytes() == &image[..]), "{at}: {image:?}");
        }

        let mut model = self.model.clone();
        model.revisions.retain(|_, (at, ..)| *at <= applied);
        model.tables.retain(|at, _| *at <= applied);
        model.dead = dead.clone();
        model.applied = applied;
        model.main = last;
        (log, model)
    }

    /// Continues on the disk that a crash left behind.
    pub(crate) fn restart(&mut self, mut disk: MemDisk, at: &str) {
        let (log, model) = self.check_recovery(&mut disk, at);
        self.durable_dead = model.dead.clone();
        self.pending_dead = None;
        self.appended = None;
        self.disk = disk;
        self.log = log;
        self.model = model;
    }
}
