//! Verifies received segments, and opens them as a log.

use std::collections::VecDeque;

use bytes::Bytes;

use super::SegmentList;
use crate::disk::{DiskRead, DiskReader, FileName};
use crate::revlog::recover::{BatchReader, corrupt, index_batch};
use crate::revlog::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentName, chain_of_header};
use crate::revlog::{RevLogError, RevLogOptions, RevisionLog, RevisionRecord, TableRecord, record};

/// Reads received segments one batch at a time. It writes nothing, so after a crash it can simply
/// begin again. Unlike recovery, it accepts no torn tail: all files were synced before their list.
pub struct SegmentLoader {
    log: RevisionLog,
    /// The applied index that the last batch must have.
    index: u64,
    /// The lengths of the segments that are not open yet.
    lengths: VecDeque<u64>,
    /// The reader of the log's last segment, unless that has been read to its end.
    batches: Option<BatchReader>,
}

/// The records of one batch. The values are slices of a larger buffer.
#[derive(Debug)]
#[non_exhaustive]
pub struct LoadedBatch {
    /// The rows of tables. The sender has added them before the revisions.
    pub rows: Vec<TableRecord>,
    /// The revisions, in ascending order.
    pub revisions: Vec<RevisionRecord>,
}

impl SegmentLoader {
    /// Begins with the segments of `list`, which are in their directory beside `log_dir`.
    pub fn new(
        reader: DiskReader,
        log_dir: &FileName,
        options: RevLogOptions,
        list: &SegmentList,
    ) -> SegmentLoader {
        SegmentLoader {
            log: RevisionLog::empty(reader, list.id.dir(log_dir), options),
            index: list.id.index,
            lengths: list.lengths.iter().copied().collect(),
            batches: None,
        }
    }

    /// Verifies the next batch, and adds it to the log. `None`: the log is complete, and its next
    /// checkpoint makes the directory one that [`RevisionLog::open`] accepts.
    pub fn next_batch(&mut self) -> Result<Option<LoadedBatch>, RevLogError> {
        let mut batches = match self.batches.take() {
            Some(batches) => batches,
            None => match self.lengths.pop_front() {
                Some(len) => self.open_segment(len)?,
                None => return self.check_complete().map(|()| None),
            },
        };

        let offset = batches.offset;
        let Some((header, batch)) = batches.next(&self.log.reader)? else {
            return Err(corrupt(&self.log.active().file, offset, "damaged batch"));
        };

        let segment = self.log.segments.last_mut().expect("a segment is open");
        let loaded = load_batch(segment, &batch, offset)
            .map_err(|what| corrupt(&segment.file, offset, what))?;
        segment.bytes = batches.offset;
        segment.written = batches.offset;
        segment.chain = batches.chain;

        for row in &loaded.rows {
            self.log.change_table(row);
        }
        if let Some(last) = loaded.revisions.last() {
            self.log.last = (last.main, last.sub);
        }
        self.log.applied_index = header.applied_index;
        self.log.term = header.term;

        if batches.offset < batches.file_bytes {
            self.batches = Some(batches);
        } else {
            self.log.on_segments_changed();
        }
        Ok(Some(loaded))
    }

    /// The log, which is complete once [`SegmentLoader::next_batch`] has returned `None`.
    pub fn log_mut(&mut self) -> &mut RevisionLog {
        &mut self.log
    }

    /// Consumes the loader, and returns the log of [`SegmentLoader::log_mut`].
    pub fn into_log(self) -> RevisionLog {
        self.log
    }

    /// Adds the next segment to the log, if it has this length and continues the chain.
    fn open_segment(&mut self, len: u64) -> Result<BatchReader, RevLogError> {
        let name = SegmentName::appended(self.log.segments.len() as u64);
        let file = name.file(&self.log.dir);
        match self.log.reader.len(&file)? {
            None => return Err(RevLogError::Missing { file }),
            Some(found) if found != len => {
                return Err(corrupt(&file, found.min(len), "not the length that was sent"));
            }
            Some(_) => {}
        }

        let header = self.log.reader.read_at(&file, 0, SEGMENT_HEADER_BYTES as usize)?;
        let Some(chain) = chain_of_header(&header, name) else {
            return Err(corrupt(&file, 0, "damaged segment header"));
        };
        match self.log.segments.last() {
            // The chain of the first segment begins with the log's salt.
            None => self.log.salt = chain,
            Some(previous) if previous.chain == chain => {}
            Some(_) => return Err(corrupt(&file, 0, "the segment is another store's")),
        }

        let segment = self.log.new_segment(name, chain);
        let batches = BatchReader::open(&self.log.reader, &segment)?;
        self.log.segments.push(segment);
        Ok(batches)
    }

    /// Fails unless the batch loaded last has the transfer's applied index.
    fn check_complete(&self) -> Result<(), RevLogError> {
        if self.log.applied_index == self.index {
            return Ok(());
        }

        let last = self.log.active();
        Err(corrupt(&last.file, last.bytes, "the last batch is not that of the snapshot"))
    }
}

/// Adds the revisions of the batch at `offset` to its segment, and verifies each of them.
fn load_batch(
    segment: &mut Segment,
    batch: &Bytes,
    offset: u64,
) -> Result<LoadedBatch, &'static str> {
    let first_slot = segment.slots.len();
    let mut rows = Vec::new();
    index_batch(segment, batch.clone(), offset, &mut |row| rows.push(row))?;

    let mut revisions = Vec::new();
    for slot in &segment.slots[first_slot..] {
        let start = (u64::from(slot.offset) - offset) as usize;
        let record = batch.slice(start..start + slot.record_len());
        let value = record::check_record(slot, record).ok_or("damaged revision record")?;

        let (main, sub) = slot.revision();
        revisions.push(RevisionRecord { main, sub, tombstone: slot.is_tombstone(), value });
    }

    Ok(LoadedBatch { rows, revisions })
}
