//! Encodes rows and revisions as segments.

use bytes::{BufMut, Bytes};
use norn_knobs::Knob;

use super::{SegmentList, TransferId};
use crate::gather::GatherBuffer;
use crate::revlog::record::{self, BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, table_record_len};
use crate::revlog::segment::{SEGMENT_HEADER_BYTES, SegmentName};
use crate::revlog::{Batch, RevLogOptions, RevisionRecord, TableRecord};

/// Records and bytes after which a batch ends. The receiver loads one batch in each step, which
/// then takes under half a millisecond.
const BATCH_RECORDS: Knob<usize> = Knob::new(512, 1..=16);
const BATCH_BYTES: Knob<usize> = Knob::new(256 << 10, 100..=4_000);

/// Decides where batches and segments end. That depends only on the lengths of the records, so a
/// [`SegmentLayout`] and a [`SegmentEncoder`] always agree.
struct Framing {
    segment_bytes: u64,
    /// The length of each segment, without the open batch.
    lengths: Vec<u64>,
    batch_records: usize,
    batch_bytes: usize,
}

impl Framing {
    fn new(options: RevLogOptions) -> Framing {
        let segment_bytes = options.segment_bytes;

        Framing { segment_bytes, lengths: Vec::new(), batch_records: 0, batch_bytes: 0 }
    }

    fn add_record(&mut self, len: usize) {
        self.batch_records += 1;
        self.batch_bytes += len;
    }

    fn is_batch_full(&self) -> bool {
        self.batch_records >= BATCH_RECORDS.get() || self.batch_bytes >= BATCH_BYTES.get()
    }

    /// Ends the open batch. Returns the segment that begins with it, if any.
    fn end_batch(&mut self) -> Option<SegmentName> {
        let len = (BATCH_HEADER_BYTES + self.batch_bytes) as u64;
        self.batch_records = 0;
        self.batch_bytes = 0;

        if let Some(segment_len) = self.lengths.last_mut()
            && *segment_len < self.segment_bytes
        {
            *segment_len += len;
            return None;
        }

        let name = SegmentName::appended(self.lengths.len() as u64);
        self.lengths.push(SEGMENT_HEADER_BYTES + len);
        Some(name)
    }
}

/// Computes the lengths of the segments that a [`SegmentEncoder`] yields for the same records.
pub struct SegmentLayout(Framing);

impl SegmentLayout {
    /// Begins a layout without records.
    pub fn new(options: RevLogOptions) -> SegmentLayout {
        SegmentLayout(Framing::new(options))
    }

    /// Like [`SegmentEncoder::add_row`].
    pub fn add_row(&mut self, row: &TableRecord) {
        self.add_record(table_record_len(row));
    }

    /// Like [`SegmentEncoder::add_revision`], with the length of the value.
    pub fn add_revision(&mut self, value_bytes: usize) {
        self.add_record(RECORD_HEADER_BYTES + value_bytes);
    }

    fn add_record(&mut self, len: usize) {
        self.0.add_record(len);
        if self.0.is_batch_full() {
            self.0.end_batch();
        }
    }

    /// Ends the layout, and returns it as the list of the transfer `id`.
    pub fn finish(mut self, id: TransferId) -> SegmentList {
        self.0.end_batch();

        SegmentList { id, lengths: self.0.lengths }
    }
}

/// Yields the bytes of a log's segments, one segment after the other.
pub struct SegmentEncoder {
    framing: Framing,
    chain: u32,
    /// The records of the open batch.
    rows: Vec<TableRecord>,
    revisions: Vec<RevisionRecord>,
    buffer: GatherBuffer,
}

impl SegmentEncoder {
    /// Begins a log with the `salt` of [`RevisionLog::create`](crate::revlog::RevisionLog::create).
    pub fn new(options: RevLogOptions, salt: u32) -> SegmentEncoder {
        SegmentEncoder {
            framing: Framing::new(options),
            chain: salt,
            rows: Vec::new(),
            revisions: Vec::new(),
            buffer: GatherBuffer::default(),
        }
    }

    /// Adds a row of a table. Returns the next bytes if that completes a batch.
    pub fn add_row(&mut self, row: TableRecord) -> Option<Bytes> {
        self.framing.add_record(table_record_len(&row));
        self.rows.push(row);

        self.encode_if_full()
    }

    /// Adds a revision, which must be above all earlier ones. Returns the next bytes if that
    /// completes a batch.
    pub fn add_revision(&mut self, revision: RevisionRecord) -> Option<Bytes> {
        self.framing.add_record(RECORD_HEADER_BYTES + revision.value.len());
        self.revisions.push(revision);

        self.encode_if_full()
    }

    /// Returns the last batch, which carries the applied index and its term.
    pub fn finish(mut self, applied_index: u64, term: u64) -> Bytes {
        self.encode_batch(applied_index, term)
    }

    fn encode_if_full(&mut self) -> Option<Bytes> {
        if !self.framing.is_batch_full() {
            return None;
        }

        // Only the last batch has an applied index and a term, so an incomplete log has applied
        // nothing.
        Some(self.encode_batch(0, 0))
    }

    /// Ends the open batch and returns its bytes, after a segment header if the batch begins a
    /// segment. File offsets are not needed here, so they count from 0.
    fn encode_batch(&mut self, applied_index: u64, term: u64) -> Bytes {
        if let Some(segment) = self.framing.end_batch() {
            self.buffer.copied.put_slice(&segment.header(self.chain));
        }

        let batch = Batch { applied_index, term, revisions: &self.revisions, tables: &self.rows };
        self.chain = record::encode_batch(&batch, self.chain, 0, &mut self.buffer, &mut |_| {});
        self.revisions.clear();
        self.rows.clear();

        // A shared value is a slice of a larger read. The sender retains these bytes for a resumed
        // transfer, so it gets a copy, which keeps nothing else in memory.
        let mut bytes = Vec::with_capacity(self.buffer.len());
        self.buffer.take(0, |_, part| bytes.extend_from_slice(&part));
        bytes.into()
    }
}
