//! The two formats of an export. For each, one pass computes the layout and another the bytes.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::Revision;
use norn_storage::bbolt::{BoltError, BoltLayout, BoltWriter, PageSink};
use norn_storage::revlog::{
    RevLogOptions, RevisionRecord, SegmentEncoder, SegmentLayout, SegmentList, TableRecord,
    TransferId,
};

/// Size of the buffers in which consecutive pages are collected.
const WRITE_BYTES: Knob<usize> = Knob::new(64 << 10, 4_000..=20_000);
const PAGE_BYTES: u32 = 4096;

#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    /// etcd's bbolt database, with this transaction ID.
    Database { txid: u64 },
    /// The segments of a revision log, whose last entry has this term.
    Segments { id: TransferId, term: u64, options: RevLogOptions },
}

/// What a pass adds the tables to.
pub(super) trait Output {
    fn new(format: Format) -> Self;
    /// Begins a bucket of a database. Does nothing for segments, where each record names its table.
    fn begin_bucket(&mut self, name: &str) -> Result<(), BoltError>;
    fn add_row(&mut self, row: TableRecord) -> Result<(), BoltError>;
}

/// The output of the first pass, which reads no values.
pub(super) enum Layout {
    Database(BoltLayout),
    Segments(SegmentLayout, TransferId),
}

/// What the reader of an export must know before the second pass.
pub(super) enum Outline {
    Database { meta_pages: Bytes, len: u64 },
    Segments(SegmentList),
}

impl Output for Layout {
    fn new(format: Format) -> Layout {
        match format {
            Format::Database { txid } => Layout::Database(BoltLayout::new(PAGE_BYTES, txid)),
            Format::Segments { id, options, .. } => {
                Layout::Segments(SegmentLayout::new(options), id)
            }
        }
    }

    fn begin_bucket(&mut self, name: &str) -> Result<(), BoltError> {
        match self {
            Layout::Database(layout) => layout.bucket(name.as_bytes()),
            Layout::Segments(..) => Ok(()),
        }
    }

    fn add_row(&mut self, row: TableRecord) -> Result<(), BoltError> {
        match self {
            Layout::Database(layout) => {
                layout.put(&row.key, row.value.unwrap_or_default().len())?;
            }
            Layout::Segments(layout, _) => layout.add_row(&row),
        }
        Ok(())
    }
}

impl Layout {
    pub(super) fn add_revision(
        &mut self,
        revision: Revision,
        is_tombstone: bool,
        value_bytes: usize,
    ) -> Result<(), BoltError> {
        match self {
            Layout::Database(layout) => {
                let (key, len) = revision.to_bytes(is_tombstone);
                layout.put(&key[..len], value_bytes)?;
            }
            Layout::Segments(layout, _) => layout.add_revision(value_bytes),
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Result<Outline, BoltError> {
        match self {
            Layout::Database(layout) => {
                let (meta_pages, len) = layout.finish()?;
                Ok(Outline::Database { meta_pages, len })
            }
            Layout::Segments(layout, id) => Ok(Outline::Segments(layout.finish(id))),
        }
    }
}

/// Runs of consecutive bytes of an export, with their offsets.
pub(super) type Runs = Vec<(u64, Bytes)>;

/// The output of the second pass.
pub(super) struct Content {
    /// `None` once the export is complete.
    writer: Option<Writer>,
    /// The pages that a database's writer has produced since the last [`Content::take_runs`].
    pages: MemorySink,
    /// The batches of segments that were produced since the last [`Content::take_runs`].
    batches: Runs,
    /// The offset of the next batch.
    batches_end: u64,
}

enum Writer {
    Database(BoltWriter<MemorySink>),
    Segments { encoder: SegmentEncoder, index: u64, term: u64 },
}

impl Output for Content {
    fn new(format: Format) -> Content {
        let pages = MemorySink::default();
        let writer = match format {
            Format::Database { txid } => {
                Writer::Database(BoltWriter::new(pages.clone(), PAGE_BYTES, txid))
            }
            Format::Segments { id, term, options } => {
                // A salt of 0 would mean that the log has none.
                let salt = ((id.nonce ^ id.nonce >> 32) as u32).max(1);
                let encoder = SegmentEncoder::new(options, salt);
                Writer::Segments { encoder, index: id.index, term }
            }
        };

        Content { writer: Some(writer), pages, batches: Vec::new(), batches_end: 0 }
    }

    fn begin_bucket(&mut self, name: &str) -> Result<(), BoltError> {
        match self.writer() {
            Writer::Database(writer) => writer.bucket(name.as_bytes()),
            Writer::Segments { .. } => Ok(()),
        }
    }

    fn add_row(&mut self, row: TableRecord) -> Result<(), BoltError> {
        match self.writer() {
            Writer::Database(writer) => writer.put(&row.key, &row.value.unwrap_or_default())?,
            Writer::Segments { encoder, .. } => {
                if let Some(batch) = encoder.add_row(row) {
                    self.push_batch(batch);
                }
            }
        }
        Ok(())
    }
}

impl Content {
    pub(super) fn is_complete(&self) -> bool {
        self.writer.is_none()
    }

    pub(super) fn add_revision(
        &mut self,
        revision: Revision,
        is_tombstone: bool,
        value: &Bytes,
    ) -> Result<(), BoltError> {
        match self.writer() {
            Writer::Database(writer) => {
                let (key, len) = revision.to_bytes(is_tombstone);
                writer.put(&key[..len], value)?;
            }
            Writer::Segments { encoder, .. } => {
                let record = RevisionRecord {
                    main: revision.main,
                    sub: revision.sub,
                    tombstone: is_tombstone,
                    value: value.clone(),
                };
                if let Some(batch) = encoder.add_revision(record) {
                    self.push_batch(batch);
                }
            }
        }
        Ok(())
    }

    /// Produces the last bytes. Those of a database end with its meta pages, at offset 0.
    pub(super) fn finish(&mut self) -> Result<(), BoltError> {
        match self.writer.take().expect("an export is completed once") {
            Writer::Database(writer) => {
                writer.finish()?;
            }
            Writer::Segments { encoder, index, term } => {
                self.push_batch(encoder.finish(index, term));
            }
        }
        Ok(())
    }

    /// Returns the bytes that were produced since the last call.
    pub(super) fn take_runs(&mut self) -> Runs {
        let mut runs = std::mem::take(&mut self.batches);
        runs.extend(self.pages.take());
        runs
    }

    fn writer(&mut self) -> &mut Writer {
        self.writer.as_mut().expect("a complete export takes no step")
    }

    fn push_batch(&mut self, batch: Bytes) {
        let offset = self.batches_end;
        self.batches_end += batch.len() as u64;
        self.batches.push((offset, batch));
    }
}

/// Collects pages, and joins consecutive ones. Clones share the pages.
#[derive(Clone, Default)]
struct MemorySink(Arc<Mutex<Vec<PageRun>>>);

struct PageRun {
    offset: u64,
    bytes: Vec<u8>,
}

impl MemorySink {
    fn take(&self) -> impl Iterator<Item = (u64, Bytes)> {
        let mut runs = self.0.lock().expect("no holder of this lock panics");

        std::mem::take(&mut *runs).into_iter().map(|run| (run.offset, run.bytes.into()))
    }
}

impl PageSink for MemorySink {
    fn write_at(&mut self, offset: u64, page: &[u8]) -> Result<(), BoltError> {
        let mut runs = self.0.lock().expect("no holder of this lock panics");

        if let Some(run) = runs.last_mut()
            && run.offset + run.bytes.len() as u64 == offset
            && run.bytes.len() + page.len() <= WRITE_BYTES.get()
        {
            run.bytes.extend_from_slice(page);
            return Ok(());
        }

        let mut bytes = Vec::with_capacity(WRITE_BYTES.get().max(page.len()));
        bytes.extend_from_slice(page);
        runs.push(PageRun { offset, bytes });
        Ok(())
    }
}
