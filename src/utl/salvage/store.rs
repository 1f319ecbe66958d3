//! A key-level view of the salvaged revision log: decides which records are live, and writes them
//! as a database.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{KeyIndex, KeyRange, KeyValue, Revision};
use norn_storage::FileName;
use norn_storage::bbolt::BoltError;
use norn_storage::revlog::Table;
use norn_storage::revlog::salvage::{IntactRecord, Liveness, SalvagedLog, Tables};

use super::error::SalvageError;
use super::replay::AppliedState;
use crate::bbolt;
use crate::data_dir::source;
use norn_files::LayeredDisk;

/// Records from outside the revision log, by revision: the tombstone flag and the value.
pub(super) type Records = BTreeMap<Revision, (bool, Bytes)>;

pub(super) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";

pub(super) struct SalvagedStore<'a> {
    disk: &'a LayeredDisk,
    pub(super) log: SalvagedLog,
    /// The index image, and its revision.
    pub(super) image: Option<(i64, KeyIndex)>,
    /// Records that were rebuilt from the WAL.
    pub(super) rebuilt: Records,
}

pub(super) fn revision((main, sub): (i64, i64)) -> Revision {
    Revision::new(main, sub)
}

impl<'a> SalvagedStore<'a> {
    pub(super) fn scan(
        disk: &'a LayeredDisk,
        dir: &FileName,
    ) -> Result<SalvagedStore<'a>, SalvageError> {
        let mut log = SalvagedLog::scan(disk, dir);
        if !log.mismatches.is_empty() {
            let describe = |(one, other): &_| format!("{one} does not belong with {other}");
            return Err(SalvageError::TwoStores {
                data_dir: disk.display_path().to_owned(),
                pairs: log.mismatches.iter().map(describe).collect(),
            });
        }

        let image = log.index_image.take();
        let image =
            image.and_then(|(main, bytes)| Some((main, norn_node::decode_index_image(&bytes)?)));
        Ok(SalvagedStore { disk, log, image, rebuilt: Records::new() })
    }

    fn read(&self, record: &IntactRecord) -> Result<Bytes, SalvageError> {
        self.log.read(self.disk, record).map_err(|damage| SalvageError::UnstableRecord { damage })
    }

    /// The highest main revision that is known to have been written.
    pub(super) fn last_main(&self) -> i64 {
        let found = self.log.records.last().map(|record| record.revision().0);
        let lost = self.log.gaps.iter().map(|gap| gap.last.0).filter(|main| *main < i64::MAX);
        let points = self.log.points.last().map(|point| point.last_main);
        lost.chain(found).chain(points).max().unwrap_or(0)
    }

    /// The revision up to which a compaction may have removed records.
    pub(super) fn compacted(&self) -> i64 {
        let last = self.log.points.len() - 1;
        let row = self.log.tables_at(last).remove(&(Table::Meta, SCHEDULED_COMPACTION.into()));
        let has_deaths = self.log.collected_up_to > 0
            || self.log.records.iter().any(|record| record.liveness == Liveness::Dead);
        match row.and_then(|row| Revision::from_bytes(&row)) {
            Some((revision, _)) => revision.main,
            None if has_deaths && !self.log.points[last].has_all_tables => self.last_main(),
            None => 0,
        }
    }

    /// Determines the liveness of records that no `.live` file lists, either because the file is
    /// lost or because they were rebuilt, and drops the dead ones. Returns the keys that remain in
    /// doubt because a compaction may have removed their tombstone.
    pub(super) fn resolve_liveness(&mut self) -> Result<BTreeMap<Bytes, Revision>, SalvageError> {
        let mut doubtful = BTreeMap::new();
        let is_known = |record: &IntactRecord| record.liveness != Liveness::Unknown;
        if self.rebuilt.is_empty() && self.log.records.iter().all(is_known) {
            return Ok(doubtful);
        }

        let doubtful_below = self.compacted().min(self.log.collected_up_to);
        // The position in `log.records`, or `None` for a rebuilt record.
        let mut all: Vec<(Revision, Option<usize>)> = (self.log.records.iter().enumerate())
            .map(|(at, record)| (revision(record.revision()), Some(at)))
            .chain(self.rebuilt.keys().map(|own| (*own, None)))
            .collect();
        all.sort_unstable();

        // For each key: whether one of its later records is dead.
        let mut later: BTreeMap<Bytes, bool> = BTreeMap::new();
        for (own, at) in all.into_iter().rev() {
            let (liveness, (is_tombstone, value)) = match at.map(|at| &self.log.records[at]) {
                Some(record) => (record.liveness, (record.is_tombstone(), self.read(record)?)),
                None => (Liveness::Unknown, self.rebuilt[&own].clone()),
            };
            let key = Bytes::copy_from_slice(&KeyValue::decode_key(&value).unwrap_or_default());

            let mut is_dead = liveness == Liveness::Dead;
            if liveness == Liveness::Unknown && !is_tombstone && !key.is_empty() {
                // A compaction removes the puts of a key oldest first.
                is_dead =
                    later.get(&key) == Some(&true) || self.is_in_image(&key, own) == Some(false);
                match at {
                    Some(at) if is_dead => self.log.records[at].liveness = Liveness::Dead,
                    None if is_dead => {
                        self.rebuilt.remove(&own);
                    }
                    _ if !later.contains_key(&key) && own.main < doubtful_below => {
                        doubtful.insert(key.clone(), own);
                    }
                    _ => {}
                }
            }
            *later.entry(key).or_default() |= is_dead;
        }
        Ok(doubtful)
    }

    /// Whether the index image has this revision. `None` if no image is new enough.
    fn is_in_image(&self, key: &[u8], revision: Revision) -> Option<bool> {
        let (_, index) = self.image.as_ref().filter(|(main, _)| revision.main <= *main)?;
        let history = index.history(key);
        Some(history.is_some_and(|history| history.revisions().any(|(own, _)| own == revision)))
    }

    /// The keys of the lost revisions that the index image knows, and whether each is a tombstone.
    pub(super) fn lost_in_image(&self) -> Records {
        let mut lost = Records::new();
        let Some((_, index)) = &self.image else { return lost };
        let gaps = &self.log.gaps;
        index.visit_histories(&KeyRange::all(), |key, history| {
            for (own, is_tombstone) in history.revisions() {
                let gap = gaps.get(gaps.partition_point(|gap| revision(gap.last) < own));
                if gap.is_some_and(|gap| revision(gap.first) <= own) {
                    lost.insert(own, (is_tombstone, Bytes::copy_from_slice(key)));
                }
            }
            ControlFlow::Continue(())
        });
        lost
    }

    /// Writes the state at a point of the log, with the records up to `last_main`.
    pub(super) fn write_state(
        &self,
        point: usize,
        tables: &Tables,
        last_main: i64,
        with_dead: bool,
    ) -> Result<AppliedState, SalvageError> {
        let scratch = source::temporary_dir()?;
        let path = scratch.path().join("db");
        bbolt::create(&path, |writer| {
            for table in Table::ALL {
                writer.bucket(table.bucket().as_bytes())?;
                for ((_, key), value) in tables.iter().filter(|((own, _), _)| *own == table) {
                    writer.put(key, value)?;
                }
            }

            writer.bucket(b"key")?;
            let mut written = 1;
            let mut put = |revision: Revision, is_tombstone: bool, value: &[u8]| {
                let (key, len) = revision.to_bytes(is_tombstone);
                written = revision.main;
                writer.put(&key[..len], value)
            };

            let mut rebuilt = self.rebuilt.iter().filter(|(at, _)| at.main <= last_main).peekable();
            for record in
                self.log.records.iter().take_while(|record| record.revision().0 <= last_main)
            {
                let own = revision(record.revision());
                while let Some((at, (is_tombstone, value))) = rebuilt.next_if(|(at, _)| **at < own)
                {
                    put(*at, *is_tombstone, value)?;
                }
                if with_dead || record.liveness != Liveness::Dead {
                    let value =
                        self.read(record).map_err(|error| BoltError::Sink(error.to_string()))?;
                    put(own, record.is_tombstone(), &value)?;
                }
            }
            for (at, (is_tombstone, value)) in rebuilt {
                put(*at, *is_tombstone, value)?;
            }

            let compacted = tables.get(&(Table::Meta, SCHEDULED_COMPACTION.into()));
            let compacted = compacted.and_then(|row| Revision::from_bytes(row));
            if written.max(compacted.map_or(0, |(at, _)| at.main)) < last_main {
                // A lost revision's number must not be used again. A restore fills in the same
                // empty record for --bump-revision.
                let (key, len) = Revision::new(last_main, 0).to_bytes(false);
                writer.put(&key[..len], &[])?;
            }
            Ok(())
        })?;

        let point = &self.log.points[point];
        let index = point.applied_index;
        let term = point.term;
        Ok(AppliedState { index, term, _scratch: Some(scratch), ..AppliedState::from_file(&path)? })
    }

    /// Compares the result of a replay, after revision `from`, with the intact records.
    pub(super) fn compare(
        &self,
        replayed: &AppliedState,
        from: i64,
    ) -> Result<ReplayComparison, SalvageError> {
        let records = &self.log.records;
        let gaps = &self.log.gaps;
        let mut result = ReplayComparison::default();
        let mut seen = BTreeSet::new();
        let mut failed = None;
        let database = replayed.open()?;
        database.scan_revisions(from + 1, &mut |at, is_tombstone, value| {
            seen.insert(at);
            let Ok(found) = records.binary_search_by_key(&at, |record| revision(record.revision()))
            else {
                let gap = gaps.get(gaps.partition_point(|gap| revision(gap.last) < at));
                if gap.is_some_and(|gap| revision(gap.first) <= at) {
                    result.in_gaps.insert(at, (is_tombstone, Bytes::copy_from_slice(value)));
                }
                return ControlFlow::Continue(());
            };

            match self.read(&records[found]) {
                Ok(own) if own == *value => result.last_equal = at,
                Ok(_) => result.differs = true,
                Err(error) => failed = Some(error),
            }
            if result.differs || failed.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;

        // An intact record that the replay should have produced is a difference, too.
        let produced = from.max(database.compacted()?) + 1..=seen.last().map_or(0, |at| at.main);
        let mut own = records.iter().map(|record| revision(record.revision()));
        if let Some(absent) = own.find(|at| produced.contains(&at.main) && !seen.contains(at)) {
            result.differs = true;
            result.last_equal = result.last_equal.min(Revision::new(absent.main - 1, 0));
        }
        failed.map_or(Ok(result), Err)
    }
}

#[derive(Default)]
pub(super) struct ReplayComparison {
    pub(super) differs: bool,
    /// The last intact record that the replay has reproduced, before any difference.
    pub(super) last_equal: Revision,
    /// The replayed records that are in a gap of the store.
    pub(super) in_gaps: Records,
}
