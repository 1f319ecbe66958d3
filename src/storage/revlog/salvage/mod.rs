//! Reads every intact record of a damaged revision log, and reports what is missing. Nothing is
//! written.
//!
//! Each revision record has its own checksum, so it is used even if its batch is damaged. Table
//! records have none: they count only in a batch whose chain value is right, or in the checkpoint.

mod segment_scan;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};

use crate::disk::{DiskRead, FileName};
use crate::salvage::{Damage, list, read_file};

use self::segment_scan::{ScanItem, SegmentScan};
use super::checkpoint::{self, CHECKPOINT_MAGIC, INDEX_MAGIC, Manifest};
use super::record::{self, Slot};
use super::segment::{
    LIVE_MAGIC, NO_VERSION, SEGMENT_HEADER_BYTES, Segment, SegmentName, chain_of_header,
};
use super::{RevLogError, Table, TableRecord, binding, sealed};

/// Main and sub revision.
type Revision = (i64, i64);

/// The rows of all tables.
pub type Tables = BTreeMap<(Table, Bytes), Bytes>;

/// Whether a compaction has removed a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Liveness {
    /// The record was not compacted.
    Live,
    /// A compaction marked the record dead.
    Dead,
    /// The `.live` file that would decide it is lost.
    Unknown,
}

/// A record with a good checksum. [`SalvagedLog::read`] reads its value.
#[derive(Clone, Copy, Debug)]
pub struct IntactRecord {
    /// Whether the record was compacted.
    pub liveness: Liveness,
    file: u32,
    slot: Slot,
}

impl IntactRecord {
    /// The main and sub revision.
    pub fn revision(&self) -> (i64, i64) {
        self.slot.revision()
    }

    /// Whether the record is a delete.
    pub fn is_tombstone(&self) -> bool {
        self.slot.is_tombstone()
    }
}

/// A range of revisions whose records, if there were any, cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The first revision of the gap. In both bounds, `i64::MAX` stands for an unknown end.
    pub first: (i64, i64),
    /// The last revision of the gap, inclusive.
    pub last: (i64, i64),
    /// Whether the lost record is a tombstone. This is known only if a `.live` file names the
    /// record.
    pub is_tombstone: Option<bool>,
    /// The first bytes of the first damaged value. They are unverified, and may be empty.
    pub remnant: Bytes,
    /// Index in [`SalvagedLog::points`] of the last point before the gap.
    pub point: usize,
}

/// A state that the log is known to have had: the empty one, the checkpoint, or the one after a
/// verified batch.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RecoveryPoint {
    /// The applied Raft index of this state.
    pub applied_index: u64,
    /// The term at that index.
    pub term: u64,
    /// The highest main revision that is known to have been written up to here.
    pub last_main: i64,
    /// Whether every change of the tables up to here is known.
    pub has_all_tables: bool,
    /// Whether this is the checkpoint or a later point. Records that count as dead were already
    /// dead at such a point.
    pub is_after_checkpoint: bool,
    /// Changes since the point before. The checkpoint has all rows instead.
    changes: Vec<TableRecord>,
}

/// The readable contents of a revision log.
#[derive(Debug)]
#[non_exhaustive]
pub struct SalvagedLog {
    /// The intact records, in the order of their revisions.
    pub records: Vec<IntactRecord>,
    /// The revisions that could not be read, in order.
    pub gaps: Vec<Gap>,
    /// The states that the log is known to have had, oldest first. The first is the empty state.
    pub points: Vec<RecoveryPoint>,
    /// The newest intact index image: its main revision, and the caller's bytes.
    pub index_image: Option<(i64, Bytes)>,
    /// Records above this main revision are all still in their segments, even if they are dead.
    pub collected_up_to: i64,
    /// Every failure that the scan met.
    pub damage: Vec<Damage>,
    /// Pairs of intact files that belong to different stores. Nothing shows which store is the
    /// member's own, so the other fields must not be used if there is such a pair.
    pub mismatches: Vec<(FileName, FileName)>,
    files: Vec<FileName>,
}

impl SalvagedLog {
    /// Reads the log in `dir`. Failures do not end the scan: they are listed in `damage`.
    pub fn scan(disk: &dyn DiskRead, dir: &FileName) -> SalvagedLog {
        let mut damage = Vec::new();
        let names = list(disk, dir, &mut damage);
        let manifest = read_manifest(disk, dir).map_err(|found| damage.push(found)).ok();
        let index_image = read_image(disk, dir, &names, &mut damage);

        let log = SalvagedLog {
            records: Vec::new(),
            gaps: Vec::new(),
            points: vec![RecoveryPoint { has_all_tables: true, ..RecoveryPoint::default() }],
            index_image,
            collected_up_to: 0,
            damage,
            mismatches: Vec::new(),
            files: Vec::new(),
        };
        let segments = expected_segments(&names, manifest.as_ref());
        let mut scanner = Scanner {
            disk,
            dir,
            names,
            manifest,
            log,
            last: (0, 0),
            open_gap: None,
            has_all_tables: true,
            chain: None,
            is_after_collected: false,
        };

        let mut expected_number = 0;
        for name in segments {
            if name.first != expected_number {
                scanner.skip_segments(expected_number, name);
            }
            scanner.scan_segment(name);
            expected_number = name.last.saturating_add(1);
        }

        // No record follows, so an open gap or collected range has an unknown end: `i64::MAX`.
        scanner.close_gap((i64::MAX, i64::MAX));
        if scanner.is_after_collected {
            scanner.log.collected_up_to = i64::MAX;
        }
        scanner.log
    }

    /// Reads the value of a record, and verifies it again.
    pub fn read(&self, disk: &dyn DiskRead, record: &IntactRecord) -> Result<Bytes, Damage> {
        let file = &self.files[record.file as usize];
        let slot = &record.slot;
        let at = slot.offset as usize;
        let bytes = disk.read_at(file, at as u64, slot.record_len());
        let bytes = bytes.map_err(|error| Damage::at(file, at, error))?;
        record::check_record(slot, bytes)
            .ok_or_else(|| Damage::at(file, at, "a second read returned different bytes"))
    }

    /// The tables at the point with this position, as far as they are known.
    pub fn tables_at(&self, point: usize) -> Tables {
        let points = &self.points[..=point];
        let checkpoint = points.iter().position(|point| point.is_after_checkpoint);

        let mut tables = Tables::new();
        for change in points[checkpoint.unwrap_or(0)..].iter().flat_map(|point| &point.changes) {
            let key = (change.table, change.key.clone());
            match &change.value {
                Some(value) => tables.insert(key, value.clone()),
                None => tables.remove(&key),
            };
        }
        tables
    }
}

/// What is known about the dead records of a segment.
enum DeadRecords {
    None,
    All,
    /// These records are live. All others in the first `covers` bytes are dead.
    Listed {
        live: Vec<Slot>,
        covers: usize,
        chain: u32,
        version: u32,
    },
    Unknown,
}

struct Scanner<'a> {
    disk: &'a dyn DiskRead,
    dir: &'a FileName,
    names: Vec<String>,
    manifest: Option<Manifest>,
    log: SalvagedLog,
    /// The last revision that was found, or that is known to be lost.
    last: Revision,
    /// A gap whose end is not known yet.
    open_gap: Option<Gap>,
    has_all_tables: bool,
    /// The chain value at the end of the segment before, if it is known.
    chain: Option<u32>,
    /// Whether the collector may have removed records since the last one that was found.
    is_after_collected: bool,
}

impl Scanner<'_> {
    /// Handles the absence of the segments from number `first` up to `next`.
    fn skip_segments(&mut self, first: u64, next: SegmentName) {
        self.has_all_tables = false;
        self.chain = None;
        self.is_after_collected = true;
        // Before the checkpoint, these segments are no loss: it lists all that have live records.
        if self.manifest.as_ref().is_some_and(|manifest| first <= manifest.segment) {
            return;
        }
        let what = "segments before it are missing, or held only compacted revisions";
        self.log.damage.push(Damage::whole_file(&next.file(self.dir), what));
        self.begin_gap(Bytes::new());
    }

    /// Adds the records, gaps, recovery points and damage of one segment to the salvaged log.
    fn scan_segment(&mut self, name: SegmentName) {
        let file = name.file(self.dir);
        let mut dead_records = self.read_dead_records(name);
        let mut bytes = read_file(self.disk, &file, &mut self.log.damage);

        if bytes.is_some()
            && let Some(other) = self.find_mismatch(name, &dead_records)
        {
            self.log.mismatches.push((file.clone(), other));
            bytes = None;
            dead_records = DeadRecords::Unknown;
        }

        let is_readable = bytes.is_some();
        let bytes = bytes.unwrap_or_default();
        let scan = SegmentScan::scan(name, &bytes, self.chain.unwrap_or(0));
        let SegmentScan { mut items, damaged, first_chain, chains } = scan;
        if is_readable {
            let found = damaged.iter().map(|at| Damage::at(&file, *at, "damaged records"));
            self.log.damage.extend(found);
        }

        self.check_continuity(name, &file, first_chain);
        self.chain = (name.generation == 0 && damaged.is_empty()).then_some(chains[0]);

        let manifest = self.manifest.as_ref();
        let checkpoint_at = manifest
            .filter(|manifest| name == SegmentName::appended(manifest.segment))
            .map(|manifest| manifest.offset as usize);
        // The live records before this offset are known. `usize::MAX` stands for the whole file.
        let covers = match &dead_records {
            DeadRecords::Listed { covers, .. } => *covers,
            DeadRecords::All => usize::MAX,
            DeadRecords::None | DeadRecords::Unknown => 0,
        };

        // The `.live` file and the checkpoint both prove that the file once had a certain length.
        let listed_len = if covers == usize::MAX { 0 } else { covers };
        let expected_len = listed_len.max(checkpoint_at.unwrap_or(0));
        if bytes.len() < expected_len {
            if is_readable {
                self.log.damage.push(Damage::at(&file, bytes.len(), "truncated"));
            }
            // Mark two losses: one before `expected_len` for the bytes known to be missing, and one
            // at it for any that followed them.
            for at in [expected_len - 1, expected_len] {
                items.push((at, ScanItem::LostRecords(Bytes::new())));
                items.push((at, ScanItem::LostTables));
            }
            self.chain = None;
        }

        // Within its range, a `.live` file says exactly which records are lost. So the scan's marks
        // for unknown losses there are replaced with one mark per lost record.
        let count = items.len();
        items.retain(|(at, item)| *at >= covers || !matches!(item, ScanItem::LostRecords(_)));
        let lacks_dead_records = name.generation > 0 || items.len() < count;
        if let DeadRecords::Listed { live, .. } = &dead_records {
            for slot in live.iter().filter(|slot| !segment_scan::is_intact_record(&bytes, slot)) {
                let at = slot.offset as usize;
                items.push((at, ScanItem::LostRecord(*slot, segment_scan::remnant(&bytes, at))));
            }
        }

        if let Some(at) = checkpoint_at {
            items.push((at, ScanItem::Checkpoint));
        }
        // The checkpoint comes before a record that begins at its position.
        items.sort_by_key(|(at, item)| (*at, !matches!(item, ScanItem::Checkpoint)));

        self.log.files.push(file);
        for (at, item) in items {
            self.is_after_collected |= lacks_dead_records;
            self.process_item(item, |slot| match &dead_records {
                DeadRecords::Unknown => Liveness::Unknown,
                _ if at >= covers => Liveness::Live,
                DeadRecords::Listed { live, .. }
                    if live.binary_search_by_key(&slot.revision(), Slot::revision).is_ok() =>
                {
                    Liveness::Live
                }
                _ => Liveness::Dead,
            });
        }
        self.is_after_collected |= lacks_dead_records;
    }

    /// The checkpoint or the `.live` file, if it describes another segment than this one.
    fn find_mismatch(&self, name: SegmentName, dead_records: &DeadRecords) -> Option<FileName> {
        let file = name.file(self.dir);
        let is_other =
            |end, chain| binding::is_other_segment(self.disk, &file, name, end, chain) == Ok(true);

        if let Some(manifest) = &self.manifest {
            let header = self.disk.read_at(&file, 0, SEGMENT_HEADER_BYTES as usize);
            let first_chain = chain_of_header(&header.unwrap_or_default(), name);
            let has_other_salt = |chain| binding::has_other_salt(name, chain, manifest.salt);

            let is_last = name == SegmentName::appended(manifest.segment);
            if first_chain.is_some_and(has_other_salt)
                || (is_last && is_other(manifest.offset, manifest.chain))
            {
                return Some(checkpoint::checkpoint_file(self.dir));
            }
        }

        let DeadRecords::Listed { covers, chain, version, .. } = *dead_records else { return None };
        is_other(covers as u64, chain).then(|| name.live_file(self.dir, version))
    }

    /// Begins a gap if a segment's header does not continue the checksum chain. A collected segment
    /// has no chain and no table records, so it only marks the tables as incomplete.
    fn check_continuity(&mut self, name: SegmentName, file: &FileName, first_chain: Option<u32>) {
        if name.generation > 0 {
            self.has_all_tables = false;
        } else if self.chain.zip(first_chain).is_some_and(|(before, first)| before != first) {
            let what = "does not continue the segment before it";
            self.log.damage.push(Damage::whole_file(file, what));
            self.has_all_tables = false;
            self.begin_gap(Bytes::new());
        }
    }

    /// Adds one finding of a segment's scan to the salvaged log. Items must come in file order.
    fn process_item(&mut self, item: ScanItem, liveness: impl Fn(&Slot) -> Liveness) {
        match item {
            ScanItem::Record(slot) if self.advance_to(slot.revision()) => {
                let file = self.log.files.len() as u32 - 1;
                self.log.records.push(IntactRecord { liveness: liveness(&slot), file, slot });
            }
            ScanItem::LostRecord(slot, remnant) if self.advance_to(slot.revision()) => {
                self.log.gaps.push(Gap {
                    first: slot.revision(),
                    last: slot.revision(),
                    is_tombstone: Some(slot.is_tombstone()),
                    remnant,
                    point: self.log.points.len() - 1,
                });
            }
            ScanItem::Record(slot) | ScanItem::LostRecord(slot, _) => {
                let file = self.log.files.last().expect("a segment is being scanned");
                let what = "a revision out of order, which is not used";
                self.log.damage.push(Damage::at(file, slot.offset as usize, what));
            }
            ScanItem::LostRecords(remnant) => self.begin_gap(remnant),
            ScanItem::LostTables => self.has_all_tables = false,
            ScanItem::Batch { applied_index, term, changes } => {
                let is_after_checkpoint =
                    self.log.points.last().is_some_and(|point| point.is_after_checkpoint);
                self.add_point(applied_index, term, is_after_checkpoint, changes);
            }
            ScanItem::Checkpoint => {
                let manifest = self.manifest.as_mut().expect("the checkpoint gave the position");
                let index = manifest.applied_index;
                let term = manifest.term;
                let last = manifest.last;
                let rows = std::mem::take(&mut manifest.tables);
                self.close_gap(last);
                self.last = self.last.max(last);
                self.has_all_tables = true;
                let is_after_checkpoint = true;
                self.add_point(index, term, is_after_checkpoint, rows);
            }
        }
    }

    /// Records the state at the scan's position as a recovery point.
    fn add_point(
        &mut self,
        applied_index: u64,
        term: u64,
        is_after_checkpoint: bool,
        changes: Vec<TableRecord>,
    ) {
        let last_main = self.last.0;
        let has_all_tables = self.has_all_tables;
        let point = RecoveryPoint {
            applied_index,
            term,
            last_main,
            has_all_tables,
            is_after_checkpoint,
            changes,
        };
        self.log.points.push(point);
    }

    /// Moves on to the next revision that is known. Returns `false` if it is out of order.
    fn advance_to(&mut self, revision: Revision) -> bool {
        if revision <= self.last {
            return false;
        }

        let (main, sub) = revision;
        // An open gap ends just before `revision`. `i64::MAX` stands for an unknown last sub
        // revision.
        self.close_gap(if sub > 0 { (main, sub - 1) } else { (main - 1, i64::MAX) });
        if std::mem::take(&mut self.is_after_collected) {
            self.log.collected_up_to = main;
        }
        self.last = revision;
        true
    }

    /// Opens a gap after the last known revision, unless a gap is open already.
    fn begin_gap(&mut self, remnant: Bytes) {
        // The first revision of a store is 2.
        let first = (self.last.0, self.last.1 + 1).max((2, 0));
        let point = self.log.points.len() - 1;
        self.open_gap.get_or_insert(Gap { first, last: first, is_tombstone: None, remnant, point });
    }

    /// Ends the open gap, if any, at `last`, and records the gap unless it is empty.
    fn close_gap(&mut self, last: Revision) {
        if let Some(gap) = self.open_gap.take()
            && gap.first <= last
        {
            self.log.gaps.push(Gap { last, ..gap });
        }
    }

    /// Reads the `.live` file of a segment.
    fn read_dead_records(&mut self, name: SegmentName) -> DeadRecords {
        let version = match &self.manifest {
            Some(manifest) => match manifest.segments.iter().find(|listed| listed.name == name) {
                Some(listed) if listed.live_records == 0 && name.last != manifest.segment => {
                    return DeadRecords::All;
                }
                Some(listed) => listed.live_version,
                // The collector wrote this segment after the checkpoint.
                None if name.generation > 0 => 0,
                None => NO_VERSION,
            },
            None => {
                // Without a checkpoint, the directory shows which versions exist.
                let stem = name.file(self.dir).base().trim_end_matches("seg").to_owned();
                let versions = self.names.iter().filter_map(|file| {
                    u32::from_str_radix(file.strip_prefix(&stem)?.strip_suffix(".live")?, 16).ok()
                });
                // The newest version may be unfinished, so older versions are tried too.
                let newest = versions.rev().find_map(|version| self.read_live(name, version).ok());
                return newest.unwrap_or(DeadRecords::Unknown);
            }
        };

        if version == NO_VERSION {
            return DeadRecords::None;
        }
        self.read_live(name, version).unwrap_or_else(|damage| {
            self.log.damage.push(damage);
            DeadRecords::Unknown
        })
    }

    /// Reads one version of a segment's `.live` file.
    fn read_live(&self, name: SegmentName, version: u32) -> Result<DeadRecords, Damage> {
        let file = name.live_file(self.dir, version);
        let body = read_sealed(self.disk, &file, LIVE_MAGIC)?;

        // This segment only serves to parse the file, so its uid, lower bound and chain are zero.
        let mut segment = Segment::new(self.dir, name, 0, (0, 0), 0);
        if segment.load_live(version, body).is_none() {
            return Err(Damage::whole_file(&file, "belongs to another segment"));
        }

        let covers = segment.bytes as usize;
        Ok(DeadRecords::Listed {
            live: segment.slots.to_vec(),
            covers,
            chain: segment.chain,
            version,
        })
    }
}

/// The segments that the log consists of, in order, whether their files exist or not.
fn expected_segments(names: &[String], manifest: Option<&Manifest>) -> Vec<SegmentName> {
    let mut all: BTreeSet<_> = names.iter().filter_map(|name| SegmentName::parse(name)).collect();
    if let Some(manifest) = manifest {
        // Other files are left over from the collector, and have only dead or copied records.
        all.retain(|name| {
            let is_listed = |listed: SegmentName| *name == listed || name.supersedes(listed);
            name.first > manifest.segment
                || manifest.segments.iter().any(|listed| is_listed(listed.name))
        });
        let needed = manifest.segments.iter().filter(|listed| listed.live_records > 0);
        all.extend(needed.map(|listed| listed.name));
        all.insert(SegmentName::appended(manifest.segment));
    }
    let is_superseded = |name: &SegmentName| all.iter().any(|other| other.supersedes(*name));
    all.iter().copied().filter(|name| !is_superseded(name)).collect()
}

fn read_manifest(disk: &dyn DiskRead, dir: &FileName) -> Result<Manifest, Damage> {
    let file = checkpoint::checkpoint_file(dir);
    let body = read_sealed(disk, &file, CHECKPOINT_MAGIC)?;
    Manifest::decode(body).ok_or_else(|| Damage::whole_file(&file, "not a checkpoint"))
}

/// The newest intact index image. Newer images that are damaged are added to `damage`.
fn read_image(
    disk: &dyn DiskRead,
    dir: &FileName,
    names: &[String],
    damage: &mut Vec<Damage>,
) -> Option<(i64, Bytes)> {
    for name in names.iter().rev().filter(|name| name.ends_with(".idx")) {
        match read_sealed(disk, &FileName::new(format!("{dir}/{name}")), INDEX_MAGIC) {
            Ok(mut body) => {
                if let Ok(main) = body.try_get_i64_le()
                    && let Ok(_dead_count) = body.try_get_u64_le()
                {
                    return Some((main, body));
                }
            }
            Err(found) => damage.push(found),
        }
    }

    None
}

fn read_sealed(disk: &dyn DiskRead, file: &FileName, magic: [u8; 8]) -> Result<Bytes, Damage> {
    sealed::read(disk, file, magic).map_err(|error| match error {
        RevLogError::Corrupt { what, .. } => Damage::whole_file(file, what),
        RevLogError::Missing { .. } => Damage::whole_file(file, "missing"),
        other => Damage::whole_file(file, other),
    })
}
