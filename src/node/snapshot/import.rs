//! Imports a bbolt database as the state: a snapshot from a leader, or the database of an etcd data
//! directory.
//!
//! The revision log is written from scratch. Only its last batch carries the applied index, so an
//! interrupted import claims to have applied nothing, and is detected and repeated.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::Revision;
use norn_storage::bbolt::{BoltReader, FileSource, PageSource};
use norn_storage::revlog::{
    AppendId, Batch, RevisionLog, RevisionRecord, SegmentList, Table, TableRecord,
};
use norn_storage::{Disk, DiskOp, DiskRead as _, DiskReader, FileName};

use crate::config::Config;
use crate::error::boot::BootError;
use crate::members::recorded::{Note, RecordedMembership, stored_members};
use crate::snapshot::segments::ReceivedSegments;
use crate::snapshot::validation::{
    DatabaseSummary, InvalidRecord, check_revision, check_row, is_valid_number,
};
use crate::state::buckets::{KEY_BUCKET, TABLES, bucket_name};

/// Revisions and value bytes per batch. A batch needs little memory beyond one value and takes half
/// a millisecond, after which the thread can yield.
const BATCH_RECORDS: Knob<usize> = Knob::new(256, 1..=16);
const BATCH_BYTES: Knob<usize> = Knob::new(128 << 10, 100..=4_000);

/// Reads a whole database as an import would, and writes nothing.
pub(crate) fn check(reader: &DiskReader, file: &FileName) -> Result<DatabaseSummary, BootError> {
    let db = BoltReader::open(FileSource { disk: reader, file: file.clone() })?;
    let (index, term, tables) = read_small_tables(&db, file)?;

    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        next = read_rows(&db, file, Table::Lease, &from, BATCH_RECORDS.get())?.1;
    }

    let mut revisions = 0;
    visit_revisions(reader, file, &mut |batch| revisions += batch.len())?;

    let is_version =
        |row: &&TableRecord| row.table == Table::Cluster && row.key == "clusterVersion";
    let version = tables.iter().find(is_version).and_then(|row| row.value.as_ref());
    let cluster_version = version.map(|text| String::from_utf8_lossy(text).into_owned());
    Ok(DatabaseSummary {
        index,
        term,
        revisions,
        members: stored_members(&tables)?,
        cluster_version,
    })
}

/// Visits all revisions of a database, in batches.
pub(super) fn visit_revisions(
    reader: &DiskReader,
    file: &FileName,
    visit: &mut dyn FnMut(&[RevisionRecord]),
) -> Result<(), BootError> {
    let db = BoltReader::open_lazily(FileSource { disk: reader, file: file.clone() })?;

    let mut next = Some(Bytes::new());
    // This main and sub revision precede every valid one.
    let mut last = (0, -1);
    while let Some(from) = next {
        let (batch, rest) = read_revisions(&db, file, &from, &mut last)?;
        next = rest;
        visit(&batch);
    }

    Ok(())
}

/// Checks that an import would accept the members of a database.
pub(crate) fn check_members(
    reader: &DiskReader,
    file: &FileName,
    recorded: &RecordedMembership,
) -> Result<(), BootError> {
    // Segments need no check: only Norn sends them, and it keeps its members and its log in
    // agreement.
    if SegmentList::read(reader, file)?.is_some() {
        return Ok(());
    }

    let db = BoltReader::open_lazily(FileSource { disk: reader, file: file.clone() })?;
    let (index, _, mut tables) = read_small_tables(&db, file)?;
    recorded.correct(index, &mut tables).map(drop)
}

/// Applied index and term of a database, and the rows of all tables but the leases.
fn read_small_tables<S: PageSource>(
    db: &BoltReader<S>,
    file: &FileName,
) -> Result<(u64, u64, Vec<TableRecord>), BootError> {
    db.check_etcd_buckets()?;

    let mut index = 0;
    let mut term = 0;
    let mut tables = Vec::new();
    for table in TABLES.into_iter().filter(|table| *table != Table::Lease) {
        // The table is read whole: from the empty key on, and without a limit.
        for row in read_rows(db, file, table, &[], usize::MAX)?.0 {
            match (table, &row.key[..]) {
                (Table::Meta, b"consistent_index") => index = decode_u64(row.value),
                (Table::Meta, b"term") => term = decode_u64(row.value),
                // This row is dropped, because the members' table has the same information.
                (Table::Meta, b"confState") => {}
                _ => tables.push(row),
            }
        }
    }
    Ok((index, term, tables))
}

/// An incremental import of a database into a revision log.
pub(crate) struct Import {
    reader: DiskReader,
    file: FileName,
    pub(crate) log: RevisionLog,
    /// Applied index of the database. The log gets it with its last batch.
    index: u64,
    term: u64,
    /// Rows of all tables but the leases. There may be a million leases.
    tables: Vec<TableRecord>,
    stage: ImportStage,
    /// Main and sub of the last revision that was read.
    last: (i64, i64),
}

enum ImportStage {
    /// Leases are being read, from this key on.
    Leases(Bytes),
    Revisions(Bytes),
    Complete,
}

/// A batch that was appended to the log.
pub(crate) struct ImportBatch {
    pub(crate) id: AppendId,
    /// Leases. They come before the first revision.
    pub(crate) leases: Vec<TableRecord>,
    pub(crate) revisions: Vec<RevisionRecord>,
}

impl Import {
    /// Starts importing the database `file` into the empty `log`. `recorded` is the membership in
    /// the raft log, and corrects the database. The notes describe the corrections.
    pub(crate) fn begin(
        log: RevisionLog,
        reader: DiskReader,
        file: &FileName,
        recorded: &RecordedMembership,
    ) -> Result<(Import, Vec<Note>), BootError> {
        let main = log.last_main();
        let applied = log.applied_index();
        assert!((main, applied) == (0, 0), "{file} is added to revision {main}, entry {applied}");

        let db = BoltReader::open_lazily(FileSource { disk: &reader, file: file.clone() })?;
        let (index, term, mut tables) = read_small_tables(&db, file)?;
        let notes = recorded.correct(index, &mut tables)?;

        let file = file.clone();
        let stage = ImportStage::Leases(Bytes::new());
        // This main and sub revision precede every valid one.
        let last = (0, -1);
        Ok((Import { reader, file, log, index, term, tables, stage, last }, notes))
    }

    /// Emits the next batch, or `None` when the import is complete.
    pub(crate) fn step(&mut self, ops: &mut Vec<DiskOp>) -> Result<Option<ImportBatch>, BootError> {
        // Each step opens the database again, which costs only two small reads.
        let db =
            BoltReader::open_lazily(FileSource { disk: &self.reader, file: self.file.clone() })?;

        let mut leases = Vec::new();
        let mut revisions = Vec::new();
        let next = match &self.stage {
            ImportStage::Complete => return Ok(None),
            ImportStage::Leases(from) => {
                let (rows, next) =
                    read_rows(&db, &self.file, Table::Lease, from, BATCH_RECORDS.get())?;
                leases = rows;
                next.map_or(ImportStage::Revisions(Bytes::new()), ImportStage::Leases)
            }
            ImportStage::Revisions(from) => {
                let (records, next) = read_revisions(&db, &self.file, from, &mut self.last)?;
                revisions = records;
                next.map_or(ImportStage::Complete, ImportStage::Revisions)
            }
        };

        // Only the last batch has the applied index, so an interrupted import shows index 0.
        let is_last = matches!(next, ImportStage::Complete);
        let id = self.log.append(
            &Batch {
                applied_index: if is_last { self.index } else { 0 },
                term: if is_last { self.term } else { 0 },
                revisions: &revisions,
                tables: if is_last { &self.tables } else { &leases },
            },
            ops,
        );
        self.stage = next;
        Ok(Some(ImportBatch { id, leases, revisions }))
    }
}

/// Creates the revision log from the database `file`, or from the segments that it lists. Blocks
/// until that is done. `recorded` is the membership in the raft log, and corrects a database. The
/// notes describe the corrections.
pub(crate) fn import(
    disk: &mut dyn Disk,
    reader: &DiskReader,
    config: &Config,
    file: &FileName,
    recorded: &RecordedMembership,
) -> Result<(RevisionLog, Vec<Note>), BootError> {
    create_log(disk, reader, config, file, recorded).map_err(|BootError(error)| {
        let quarantine = config.quarantine_dir();
        if reader.list(&quarantine).unwrap_or_default().is_empty() {
            return BootError(error);
        }

        BootError(format!(
            "{error}. If the disk is full, move {quarantine} to another one, and start the member \
             again. Delete it only if no other member was rolled back: it may have the last copy \
             of some writes"
        ))
    })
}

fn create_log(
    disk: &mut dyn Disk,
    reader: &DiskReader,
    config: &Config,
    file: &FileName,
    recorded: &RecordedMembership,
) -> Result<(RevisionLog, Vec<Note>), BootError> {
    if let Some(segments) = ReceivedSegments::open(reader, config, file)? {
        return Ok((segments.install(disk, config)?, Vec::new()));
    }

    let dir = config.rev_dir.clone();
    let options = config.revlog_options();
    let log = RevisionLog::create(disk, reader.clone(), dir, options, config.revlog_salt())?;
    let (mut import, notes) = Import::begin(log, reader.clone(), file, recorded)?;

    let mut ops = Vec::new();
    while let Some(batch) = import.step(&mut ops)? {
        execute_ops(disk, &std::mem::take(&mut ops))?;
        import.log.mark_written(batch.id);
    }

    let mut log = import.log;
    let ticket =
        log.checkpoint(&mut ops).ok_or(BootError("checkpoint already in progress".into()))?;
    execute_ops(disk, &ops)?;
    let has_succeeded = true;
    log.complete_checkpoint(ticket, has_succeeded);
    Ok((log, notes))
}

/// Reads up to `count` rows of a table from the key `from` on. Also returns the key of the next
/// row, if there are more.
fn read_rows<S: PageSource>(
    db: &BoltReader<S>,
    file: &FileName,
    table: Table,
    from: &[u8],
    count: usize,
) -> Result<(Vec<TableRecord>, Option<Bytes>), BootError> {
    let bucket = bucket_name(table);
    let mut rows = Vec::new();
    let mut next = None;
    let mut refused = None;
    let Some(found) = db.bucket(bucket.as_bytes())? else { return Ok((rows, next)) };

    db.scan(&found, from, &mut |key, value| {
        if rows.len() == count {
            next = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        let row = TableRecord { table, key: key.clone(), value: Some(value.clone()) };
        if let Err(what) = check_row(&row) {
            refused = Some(what);
        }
        rows.push(row);
        ControlFlow::Continue(())
    })?;

    match refused {
        Some(what) => Err(BootError(format!("{file}: {what}"))),
        None => Ok((rows, next)),
    }
}

/// Reads a batch of revisions from the key `from` on. They must come after the revision `last`,
/// which is advanced to the last one read. Also returns the next key, if there are more.
fn read_revisions<S: PageSource>(
    db: &BoltReader<S>,
    file: &FileName,
    from: &[u8],
    last: &mut (i64, i64),
) -> Result<(Vec<RevisionRecord>, Option<Bytes>), BootError> {
    let mut records = Vec::new();
    let mut next = None;
    let mut failed = None;
    let Some(bucket) = db.bucket(KEY_BUCKET.as_bytes())? else { return Ok((records, next)) };
    let mut bytes = 0;

    db.scan(&bucket, from, &mut |key, value| {
        if records.len() >= BATCH_RECORDS.get() || bytes >= BATCH_BYTES.get() {
            next = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        match parse_revision(key, value, *last) {
            Ok(record) => {
                *last = (record.main, record.sub);
                bytes += record.value.len();
                records.push(record);
                ControlFlow::Continue(())
            }
            Err(what) => {
                failed = Some(BootError(format!("{file}: {what}")));
                ControlFlow::Break(())
            }
        }
    })?;

    match failed {
        Some(error) => Err(error),
        None => Ok((records, next)),
    }
}

/// Parses an element of the key bucket, which must come after the revision `last`.
fn parse_revision(
    key: &[u8],
    value: &[u8],
    last: (i64, i64),
) -> Result<RevisionRecord, InvalidRecord> {
    let Some((Revision { main, sub }, tombstone)) = Revision::from_bytes(key) else {
        return Err(InvalidRecord::RevisionKey { len: key.len() });
    };
    if !is_valid_number(main, sub) || (main, sub) <= last {
        return Err(InvalidRecord::Order { main, sub, last });
    }

    // The value is copied, because a slice would keep a whole page of the database in memory.
    let value = Bytes::copy_from_slice(value);
    let record = RevisionRecord { main, sub, tombstone, value };
    check_revision(&record)?;
    Ok(record)
}

pub(crate) fn execute_ops(disk: &mut dyn Disk, ops: &[DiskOp]) -> Result<(), BootError> {
    for op in ops {
        disk.execute(op)?;
    }
    Ok(())
}

/// Decodes a big-endian number. 0 if the value is absent or does not have eight bytes.
fn decode_u64(value: Option<Bytes>) -> u64 {
    let bytes = value.unwrap_or_default();
    bytes[..].try_into().map_or(0, u64::from_be_bytes)
}
