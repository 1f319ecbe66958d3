//! The state machine's view of the revision log: reads values by revision, and appends everything
//! applied in a turn as one batch.

mod limited;
mod view;

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{Change, Revision, Values};
use norn_storage::revlog::{
    AppendId, Batch, ReadOutcome, RevLogError, RevisionLog, RevisionRecord, Table, TableRecord,
};
use norn_storage::{DiskOp, DiskReader};

use norn_words::{DecodeError, Image, decode};

pub(crate) use self::limited::{LimitedError, LimitedValues, ReadLimits, Unread};
pub(crate) use self::view::ReadView;

/// Capacity that is kept between turns: enough for a busy one, but not for a large delete.
const RETAINED_REVISIONS_MAX: usize = 16 << 10;

pub(crate) struct Backend {
    pub(crate) log: RevisionLog,
    reader: DiskReader,
    /// Revisions applied in this turn and not yet appended. They are readable.
    revisions: Vec<RevisionRecord>,
    tables: Vec<TableRecord>,
    /// Bytes of `revisions` and `tables`.
    bytes: usize,
}

/// An error while reading a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackendError {
    Log(RevLogError),
    /// A revision that is in the index but not in the log.
    Missing(Revision),
}

impl std::fmt::Display for BackendError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BackendError::Log(error) => write!(f, "{error}"),
            BackendError::Missing(revision) => {
                write!(f, "revision {revision} is in the index but not in the revision log")
            }
        }
    }
}

impl std::error::Error for BackendError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            BackendError::Log(error) => Some(error),
            BackendError::Missing(_) => None,
        }
    }
}

impl Backend {
    pub(crate) fn new(log: RevisionLog, reader: DiskReader) -> Backend {
        Backend { log, reader, revisions: Vec::new(), tables: Vec::new(), bytes: 0 }
    }

    pub(crate) fn reader(&self) -> &DiskReader {
        &self.reader
    }

    /// Bytes applied but not yet on the disk of the revision log.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.bytes + self.log.unwritten_bytes()
    }

    /// The mean length of the live records.
    pub(crate) fn mean_record_bytes(&self) -> usize {
        (self.log.size_in_use() / self.log.live_revisions().max(1)) as usize
    }

    /// Whether a revision was applied in this turn, and is not in the log yet.
    fn is_unappended(&self, revision: Revision) -> bool {
        self.revisions
            .first()
            .is_some_and(|first| (first.main, first.sub) <= (revision.main, revision.sub))
    }

    /// Buffers the revisions of a transaction until `commit`. They are readable at once.
    pub(crate) fn add_changes(&mut self, changes: &[Change]) {
        self.revisions.reserve(changes.len());
        for change in changes {
            let Revision { main, sub } = change.revision;
            let last = self.revisions.last().map(|last| (last.main, last.sub));
            assert!(last < Some((main, sub)), "revision {main}.{sub} after {last:?}");

            self.bytes += change.record.len();
            let tombstone = change.tombstone;
            let value = change.record.clone();
            self.revisions.push(RevisionRecord { main, sub, tombstone, value });
        }
    }

    /// A row, including the changes of this turn.
    pub(crate) fn get(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        match self.tables.iter().rfind(|row| row.table == table && row.key == key) {
            Some(row) => row.value.clone(),
            None => self.log.table(table).get(key),
        }
    }

    pub(crate) fn set(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key: Bytes = key.into();
        let value: Bytes = value.into();
        self.bytes += key.len() + value.len();
        self.tables.push(TableRecord { table, key, value: Some(value) });
    }

    pub(crate) fn unset(&mut self, table: Table, key: impl Into<Bytes>) {
        self.tables.push(TableRecord { table, key: key.into(), value: None });
    }

    /// Appends everything applied since the last call, with the index and term of the last entry.
    /// The writes are added to `ops`, and the returned id identifies them on completion.
    pub(crate) fn commit(&mut self, index: u64, term: u64, ops: &mut Vec<DiskOp>) -> AppendId {
        let before = self.log.applied_index();
        assert!(index >= before, "entry {index} is recorded as applied after entry {before}");

        let bytes = self.bytes;
        let count = self.revisions.len() + self.tables.len();
        assert!(bytes == 0 || count > 0, "{bytes} bytes without a change");

        let batch =
            Batch { applied_index: index, term, revisions: &self.revisions, tables: &self.tables };
        let id = self.log.append(&batch, ops);

        self.revisions.clear();
        self.revisions.shrink_to(RETAINED_REVISIONS_MAX);
        self.tables.clear();
        self.bytes = 0;
        id
    }
}

impl Values for Backend {
    type Error = BackendError;

    fn read(&self, revision: Revision) -> Result<Bytes, BackendError> {
        if self.is_unappended(revision) {
            let wanted = (revision.main, revision.sub);
            let position = self
                .revisions
                .binary_search_by_key(&wanted, |record| (record.main, record.sub))
                .map_err(|_| BackendError::Missing(revision))?;
            return Ok(self.revisions[position].value.clone());
        }

        match self.log.read(revision.main, revision.sub).map_err(BackendError::Log)? {
            Some((value, _)) => Ok(value),
            None => Err(BackendError::Missing(revision)),
        }
    }

    fn try_read(&self, revision: Revision) -> Result<Option<Bytes>, BackendError> {
        if self.is_unappended(revision) {
            return self.read(revision).map(Some);
        }

        // This read has no byte limit: only a page cache miss leaves the value unread.
        let mut bytes_left = usize::MAX;
        let read = self.log.try_read((revision.main, revision.sub), &mut bytes_left);
        match read.map_err(BackendError::Log)? {
            Err(ReadOutcome::Missing(_)) => Err(BackendError::Missing(revision)),
            read => Ok(read.ok()),
        }
    }

    fn record_bytes(&self, revision: Revision) -> Result<usize, BackendError> {
        if !self.is_unappended(revision) {
            let bytes = self.log.value_bytes(revision.main, revision.sub);
            return bytes.ok_or(BackendError::Missing(revision));
        }
        self.read(revision).map(|record| record.len())
    }

    fn read_all(&self, revisions: &[Revision], out: &mut Vec<Bytes>) -> Result<(), BackendError> {
        // The log can read the values in one batch, unless some may still be buffered here.
        if self.revisions.is_empty() {
            let pairs = revisions.iter().map(|revision| (revision.main, revision.sub));
            let missing = self.log.read_all(pairs, out).map_err(BackendError::Log)?;
            return match missing {
                Some((main, sub)) => Err(BackendError::Missing(Revision::new(main, sub))),
                None => Ok(()),
            };
        }

        for revision in revisions {
            out.push(self.read(*revision)?);
        }
        Ok(())
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        assert!(self.revisions.is_empty(), "history is read between turns, when all is appended");
        self.log
            .scan((from.main, from.sub), to_main, &mut |main, sub, tombstone, value| {
                visit(Revision::new(main, sub), tombstone, value)
            })
            .map_err(BackendError::Log)
    }

    fn try_scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<Option<Revision>, BackendError> {
        assert!(self.revisions.is_empty(), "history is read between turns, when all is appended");
        let blocked_at = self.log.try_scan(
            (from.main, from.sub),
            to_main,
            &mut |main, sub, tombstone, value| visit(Revision::new(main, sub), tombstone, value),
        );
        let blocked_at = blocked_at.map_err(BackendError::Log)?;

        Ok(blocked_at.map(|(main, sub)| Revision::new(main, sub)))
    }
}

impl Backend {
    /// Adds the backend's state to `image`, from which `resume` restores it.
    pub(crate) fn image(&self, image: &mut Image) {
        let Backend { log, reader: _, revisions, tables, bytes } = self;
        log.save_state(image);
        image.push(revisions);
        image.push(tables);
        image.push(bytes);
    }

    pub(crate) fn resume(reader: DiskReader, from: &mut Bytes) -> Result<Backend, DecodeError> {
        let log = RevisionLog::resume(reader.clone(), from)?;
        let (revisions, tables, bytes) = decode(from)?;
        Ok(Backend { log, reader, revisions, tables, bytes })
    }
}
