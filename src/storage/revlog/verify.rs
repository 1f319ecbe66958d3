//! Whole-file verification for the scrub, and repair from the log's in-memory state.

use std::sync::Arc;

use bytes::Bytes;
use norn_knobs::Knob;

use crate::disk::{DiskOp, DiskRead, FileName};

use super::checkpoint::{self, CHECKPOINT_MAGIC, INDEX_MAGIC};
use super::log::RevisionLog;
use super::record::{self, BATCH_HEADER_BYTES, BatchHeader, RECORD_HEADER_BYTES, Slot};
use super::recover::corrupt;
use super::segment::{
    LIVE_MAGIC, NO_VERSION, SEGMENT_HEADER_BYTES, Segment, SegmentName, chain_of_header,
};
use super::{RevLogError, binding, sealed};

/// Bytes per read. A sync of the WAL waits for at most one such read.
const CHUNK_BYTES: Knob<usize> = Knob::new(256 << 10, 200..=4_000);

/// What a file of the log must contain.
#[derive(Clone)]
pub(crate) struct FileCheck(Content);

#[derive(Clone)]
enum Content {
    Sealed {
        magic: [u8; 8],
    },
    /// A segment, as far as its writes have completed. `chain` is the chain value at `written`, if
    /// that is known.
    Segment {
        name: SegmentName,
        written: u64,
        chain: Option<u32>,
        slots: Arc<Vec<Slot>>,
    },
}

impl RevisionLog {
    /// The files that a start would read, except those that a checkpoint is replacing.
    pub(crate) fn file_checks(&self) -> Vec<(FileName, FileCheck)> {
        let sealed = |magic| FileCheck(Content::Sealed { magic });
        let mut checks = vec![(checkpoint::checkpoint_file(&self.dir), sealed(CHECKPOINT_MAGIC))];

        if self.pending.is_none()
            && let Some(image) = self.images.files.last()
        {
            checks.push((image.clone(), sealed(INDEX_MAGIC)));
        }

        for segment in &self.segments {
            let Segment { name, written, live_version, .. } = *segment;
            let is_replaced =
                self.pending.is_some() && live_version != segment.live_version_emitted;
            if live_version != NO_VERSION && !is_replaced {
                checks.push((name.live_file(&self.dir, live_version), sealed(LIVE_MAGIC)));
            }
            // The header of a new segment is written together with its first batch.
            if written > SEGMENT_HEADER_BYTES {
                let chain = (written == segment.bytes).then_some(segment.chain);
                let slots = Arc::clone(&segment.slots);
                let content = Content::Segment { name, written, chain, slots };
                checks.push((segment.file.clone(), FileCheck(content)));
            }
        }

        checks
    }

    /// Arranges for a damaged file to be replaced from memory. An index image is removed at once.
    /// The next checkpoint writes `checkpoint` and `.live` files. A segment is copied by the
    /// collector, once it is sealed and in a checkpoint; its live records must be intact.
    pub fn rewrite(&mut self, file: &FileName, ops: &mut Vec<DiskOp>) {
        if self.images.files.last() == Some(file) {
            self.images.files.pop();
            self.images.dead_count = None;
            self.images.bytes = 0;
            ops.push(DiskOp::Remove { file: file.clone() });
        }

        for segment in &mut self.segments {
            if segment.file == *file {
                segment.needs_rewrite = true;
            }
            if segment.name.live_file(&self.dir, segment.live_version) == *file {
                // No count equals this value, so the segment needs a new `.live` file.
                segment.dead_count_saved = u64::MAX;
            }
        }

        self.on_segments_changed();
    }
}

impl FileCheck {
    /// Reads `file` and verifies its checksums, including those that cover dead records.
    pub(crate) fn verify(&self, disk: &dyn DiskRead, file: &FileName) -> Result<(), RevLogError> {
        let (name, written) = match self.0 {
            Content::Sealed { magic } => {
                return sealed::visit_body(disk, file, magic, CHUNK_BYTES.get(), &mut drop);
            }
            Content::Segment { name, written, .. } => (name, written),
        };

        let mut reader = ChunkedReader::new(disk, file, written);
        let header = reader.bytes(0, SEGMENT_HEADER_BYTES)?;
        let mut chain = chain_of_header(&header, name)
            .ok_or_else(|| corrupt(file, 0, "damaged segment header"))?;

        // An appended segment consists of batches.
        let mut at = SEGMENT_HEADER_BYTES;
        while at < written && name.generation == 0 {
            let header = BatchHeader::parse(&reader.bytes(at, BATCH_HEADER_BYTES as u64)?);
            let batch = reader.bytes(at, BATCH_HEADER_BYTES as u64 + header.body_len)?;
            chain = record::check_chain(chain, &batch)
                .ok_or_else(|| corrupt(file, at, "damaged batch"))?;
            at += batch.len() as u64;
        }

        // A collected segment consists of bare records.
        while at < written {
            let header = reader.bytes(at, RECORD_HEADER_BYTES as u64)?;
            let slot = record::decode_record_header(&header, at)
                .ok_or_else(|| corrupt(file, at, "damaged revision record"))?;
            reader.check(&slot)?;
            at += slot.record_len() as u64;
        }

        self.verify_owner(disk, file)
    }

    /// Verifies that a segment is not that of another store, whose checksums are right too.
    fn verify_owner(&self, disk: &dyn DiskRead, file: &FileName) -> Result<(), RevLogError> {
        if let Content::Segment { name, written, chain: Some(chain), .. } = self.0
            && binding::is_other_segment(disk, file, name, written, chain)?
        {
            return Err(corrupt(file, 0, "the batches are those of another log"));
        }
        Ok(())
    }

    /// Verifies only the live records whose writes have completed. Files other than segments pass.
    pub(crate) fn verify_live_revisions(
        &self,
        disk: &dyn DiskRead,
        file: &FileName,
    ) -> Result<(), RevLogError> {
        let Content::Segment { written, slots, .. } = &self.0 else { return Ok(()) };
        self.verify_owner(disk, file)?;

        let mut reader = ChunkedReader::new(disk, file, *written);
        let on_disk = slots.iter().take_while(|slot| u64::from(slot.offset) < *written);
        for slot in on_disk.filter(|slot| !slot.is_dead()) {
            reader.check(slot)?;
        }
        Ok(())
    }
}

/// Reads the first `end` bytes of a file forwards, in chunks.
struct ChunkedReader<'a> {
    disk: &'a dyn DiskRead,
    file: &'a FileName,
    end: u64,
    chunk: Bytes,
    chunk_at: u64,
}

impl<'a> ChunkedReader<'a> {
    fn new(disk: &'a dyn DiskRead, file: &'a FileName, end: u64) -> ChunkedReader<'a> {
        ChunkedReader { disk, file, end, chunk: Bytes::new(), chunk_at: 0 }
    }

    /// Reads exactly `len` bytes at `at`, which must not be below the offset of an earlier call.
    fn bytes(&mut self, at: u64, len: u64) -> Result<Bytes, RevLogError> {
        if at + len > self.end {
            return Err(corrupt(self.file, at, "a length reaches beyond what was written"));
        }

        if at + len > self.chunk_at + self.chunk.len() as u64 {
            let wanted = len.max(CHUNK_BYTES.get() as u64).min(self.end - at);
            self.chunk = self.disk.read_at(self.file, at, wanted as usize)?;
            self.chunk_at = at;
            if (self.chunk.len() as u64) < len {
                return Err(corrupt(self.file, at, "the file ends before its records"));
            }
        }

        let start = (at - self.chunk_at) as usize;
        Ok(self.chunk.slice(start..start + len as usize))
    }

    fn check(&mut self, slot: &Slot) -> Result<(), RevLogError> {
        let at = u64::from(slot.offset);
        let record = self.bytes(at, slot.record_len() as u64)?;
        match record::check_record(slot, record) {
            Some(_) => Ok(()),
            None => Err(corrupt(self.file, at, "damaged revision record")),
        }
    }
}
