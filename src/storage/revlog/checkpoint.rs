//! Checkpoints, which make appended revisions durable, and the caller's index images.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::disk::{DiskOp, FileName};

use super::checkpoint_state::{LiveFileWrite, PendingCheckpoint, PendingSegment};
use super::gc_run::GcRun;
use super::log::RevisionLog;
use super::record::{self, SLOT_BYTES};
use super::segment::{LIVE_MAGIC, NO_VERSION, SegmentName};
use super::{CheckpointTicket, Rows, TableRecord, sealed};

pub(super) const CHECKPOINT_MAGIC: [u8; 8] = *b"NORNCKP1";
pub(super) const INDEX_MAGIC: [u8; 8] = *b"NORNIDX1";

/// Contents of the `checkpoint` file.
pub(super) struct Manifest {
    pub(super) applied_index: u64,
    pub(super) term: u64,
    pub(super) last: (i64, i64),
    pub(super) dead_count: u64,
    /// The active segment's number, its durable length, and the chained CRC at that offset.
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) chain: u32,
    pub(super) salt: u32,
    pub(super) segments: Vec<ManifestSegment>,
    pub(super) tables: Vec<TableRecord>,
}

pub(super) struct ManifestSegment {
    pub(super) name: SegmentName,
    pub(super) live_version: u32,
    pub(super) live_records: u64,
    pub(super) low: (i64, i64),
}

const MANIFEST_BYTES: usize = 72;
const MANIFEST_SEGMENT_BYTES: usize = 48;

impl Manifest {
    /// Decodes a checkpoint. `None` if the bytes are malformed.
    pub(super) fn decode(mut body: Bytes) -> Option<Manifest> {
        if body.len() < MANIFEST_BYTES {
            return None;
        }

        let mut manifest = Manifest {
            applied_index: body.get_u64_le(),
            term: body.get_u64_le(),
            last: (body.get_i64_le(), body.get_i64_le()),
            dead_count: body.get_u64_le(),
            segment: body.get_u64_le(),
            offset: body.get_u64_le(),
            chain: body.get_u32_le(),
            salt: 0,
            segments: Vec::new(),
            tables: Vec::new(),
        };

        let segment_count = body.get_u32_le();
        let row_count = body.get_u32_le();
        manifest.salt = body.get_u32_le();
        if body.len() / MANIFEST_SEGMENT_BYTES < segment_count as usize {
            return None;
        }

        for _ in 0..segment_count {
            let first = body.get_u64_le();
            let last = body.get_u64_le();
            let generation = body.get_u32_le();
            manifest.segments.push(ManifestSegment {
                name: SegmentName { first, last, generation },
                live_version: body.get_u32_le(),
                live_records: body.get_u64_le(),
                low: (body.get_i64_le(), body.get_i64_le()),
            });
        }

        for _ in 0..row_count {
            manifest.tables.push(record::decode_table_record(&mut body)?);
        }
        body.is_empty().then_some(manifest)
    }
}

pub(super) fn checkpoint_file(dir: &FileName) -> FileName {
    FileName::new(format!("{dir}/checkpoint"))
}

/// The dead-record count as an index image stores it. Under another log's salt, the count comes out
/// so high that the image is rejected. Applying the same salt again restores the count.
pub(super) fn salted(dead_count: u64, salt: u32) -> u64 {
    dead_count ^ u64::from(salt) << 32
}

pub(super) fn index_file(dir: &FileName, main: i64) -> FileName {
    FileName::new(format!("{dir}/index-{main:016x}.idx"))
}

impl RevisionLog {
    /// Emits a durable checkpoint of everything appended or marked dead so far. Returns `None`
    /// while another checkpoint or the last step of a garbage collection is in flight: retry once
    /// that is acknowledged.
    pub fn checkpoint(&mut self, ops: &mut Vec<DiskOp>) -> Option<CheckpointTicket> {
        if self.pending.is_some() || self.gc_run.as_ref().is_some_and(GcRun::is_finishing) {
            return None;
        }

        self.assert_totals();
        self.checkpoint_dead_count = self.dead_count;

        // Everything that the checkpoint refers to becomes durable first.
        let synced = std::mem::take(&mut self.dirty);
        let active = self.active().uid;
        for segment in self.segments.iter().filter(|segment| synced.contains(&segment.uid)) {
            ops.push(DiskOp::Sync { file: segment.file.clone() });
        }
        let stale = self.write_live_files(ops);
        ops.push(DiskOp::SyncDir { dir: self.dir.clone() });

        // The rename is the commit point.
        let file = checkpoint_file(&self.dir);
        let tmp = FileName::new(format!("{file}.tmp"));
        let bytes = sealed::write(&tmp, CHECKPOINT_MAGIC, self.encode_manifest(), ops);
        ops.push(DiskOp::Rename { from: tmp, to: file });
        ops.push(DiskOp::SyncDir { dir: self.dir.clone() });

        // Remove stale files last, when nothing durable refers to them any more.
        let remove = |file| DiskOp::Remove { file };
        let old_images = self.images.files.len().saturating_sub(1);
        ops.extend(stale.into_iter().map(remove));
        ops.extend(self.images.files.drain(..old_images).map(remove));
        ops.extend(self.garbage.drain(..).map(remove));

        // The segments may change before the operations complete, so their present state is kept.
        self.tickets += 1;
        let segments = self.segments.iter().map(|segment| {
            assert!(
                !segment.needs_live_file(active),
                "{}: the checkpoint has an outdated .live file",
                segment.file
            );
            let saved = PendingSegment {
                dead_count: segment.dead_count,
                live_version: segment.live_version_emitted,
                live_records: segment.live_records,
            };
            (segment.uid, saved)
        });
        self.pending = Some(PendingCheckpoint {
            ticket: self.tickets,
            applied_index: self.applied_index,
            active: self.active().name.first,
            bytes,
            segments: segments.collect(),
            synced,
        });
        Some(CheckpointTicket(self.tickets))
    }

    /// Whether a `.live` file is out of date. Always false while a checkpoint is in flight.
    pub fn has_outdated_live_files(&self) -> bool {
        let active = self.active().uid;
        self.pending.is_none()
            && self.segments.iter().any(|segment| segment.needs_live_file(active))
    }

    /// Writes about `bytes` of `.live` files now, to shorten the next checkpoint. Returns whether
    /// more remains. If more records of a segment are marked dead afterwards, the checkpoint
    /// rewrites that segment's file in full.
    pub fn write_live_files_step(&mut self, bytes: usize, ops: &mut Vec<DiskOp>) -> bool {
        if !self.has_outdated_live_files() {
            self.abort_live_file(ops);
            return false;
        }

        // Wait for the last GC step. Writing a `.live` file drops dead slots, which that step needs
        // in order to find the records that died meanwhile.
        if self.gc_run.as_ref().is_some_and(GcRun::is_finishing) {
            sometimes!("a .live file waits for the collector's last step");
            return true;
        }

        // Start a new file if none is being written, or if the collector has removed its segment.
        let has_segment =
            |write: &LiveFileWrite| self.segments.iter().any(|segment| segment.uid == write.uid);
        if !self.live_file_write.as_ref().is_some_and(has_segment) {
            self.abort_live_file(ops);
            self.start_live_file(ops);
        }

        let Some(mut write) = self.live_file_write.take() else { return false };
        let segment = self.segments.iter_mut().find(|segment| segment.uid == write.uid);
        let segment = segment.expect("the file's segment exists");
        assert_eq!(
            write.version,
            segment.next_live_version(),
            "{}: two .live files are being written",
            segment.file
        );
        assert!(
            write.slots <= segment.slots.len(),
            "{}: {} slots are being saved, and only {} are left",
            segment.file,
            write.slots,
            segment.slots.len()
        );

        let to = write.slots.min(write.next + (bytes / SLOT_BYTES).max(1));
        write.file.write(segment.live_slots(write.next..to), ops);
        write.next = to;
        if to < write.slots {
            self.live_file_write = Some(write);
            return true;
        }

        write.file.finish(LIVE_MAGIC, ops);
        segment.live_version_emitted = write.version;
        segment.live_covers = write.covers;
        segment.dead_count_saved = write.dead_count;
        self.has_outdated_live_files()
    }

    /// Emits the beginning of a `.live` file for the first segment that needs one, if any, and
    /// stores the writer in `live_file_write`.
    fn start_live_file(&mut self, ops: &mut Vec<DiskOp>) {
        assert_eq!(
            self.live_file_write.as_ref().map(|write| write.uid),
            None,
            "a .live file is still open"
        );
        let pending = self.pending.as_ref().map(|pending| pending.ticket);
        assert_eq!(pending, None, "a .live file is started during a checkpoint");

        let active = self.active().uid;
        let Some(segment) =
            self.segments.iter_mut().find(|segment| segment.needs_live_file(active))
        else {
            return;
        };

        let version = segment.next_live_version();
        let mut file =
            sealed::SealedWriter::create(segment.name.live_file(&self.dir, version), ops);
        file.write(segment.live_head(version), ops);

        self.live_file_write = Some(LiveFileWrite {
            uid: segment.uid,
            version,
            slots: segment.slots.len(),
            covers: segment.bytes,
            dead_count: segment.dead_count,
            next: 0,
            file,
        });
    }

    /// Abandons the `.live` file being written. The next checkpoint removes it, and its version is
    /// not reused.
    fn abort_live_file(&mut self, ops: &mut Vec<DiskOp>) {
        let Some(write) = self.live_file_write.take() else { return };
        let file = write.file.abort(ops);
        match self.segments.iter_mut().find(|segment| segment.uid == write.uid) {
            Some(segment) => {
                segment.live_version_emitted = write.version;
                // No count equals this value, so the segment needs a new `.live` file.
                segment.dead_count_saved = u64::MAX;
            }
            None => self.garbage.push(file),
        }
    }

    /// Emits the `.live` files that are due. Returns the files that they replace, finished or not.
    fn write_live_files(&mut self, ops: &mut Vec<DiskOp>) -> Vec<FileName> {
        self.abort_live_file(ops);

        let mut stale = Vec::new();
        let active = self.active().uid;
        for segment in &mut self.segments {
            if segment.needs_live_file(active) {
                let version = segment.next_live_version();
                let file = segment.name.live_file(&self.dir, version);
                sealed::write(&file, LIVE_MAGIC, segment.live_body(version), ops);
                segment.live_version_emitted = version;
                segment.live_covers = segment.bytes;
                segment.dead_count_saved = segment.dead_count;
            }

            // Several versions may have been written incrementally since the durable one.
            let versions = match (segment.live_version, segment.live_version_emitted) {
                (_, NO_VERSION) => continue,
                (NO_VERSION, newest) => 1..newest,
                (durable, newest) => durable..newest,
            };
            stale.extend(versions.map(|version| segment.name.live_file(&self.dir, version)));
        }
        stale
    }

    /// The body of the `checkpoint` file, as buffers. Most are the tables' own chunks, which are
    /// not copied.
    fn encode_manifest(&self) -> Vec<Bytes> {
        let active = self.active();
        let tables: usize = self.tables.iter().map(Rows::len).sum();
        let len = MANIFEST_BYTES + MANIFEST_SEGMENT_BYTES * self.segments.len();
        let mut body = BytesMut::with_capacity(len);

        body.put_u64_le(self.applied_index);
        body.put_u64_le(self.term);
        body.put_i64_le(self.last.0);
        body.put_i64_le(self.last.1);
        body.put_u64_le(self.dead_count);
        body.put_u64_le(active.name.first);
        body.put_u64_le(active.bytes);
        body.put_u32_le(active.chain);
        body.put_u32_le(self.segments.len() as u32);
        body.put_u32_le(tables as u32);
        body.put_u32_le(self.salt);

        for segment in &self.segments {
            body.put_u64_le(segment.name.first);
            body.put_u64_le(segment.name.last);
            body.put_u32_le(segment.name.generation);
            body.put_u32_le(segment.live_version_emitted);
            body.put_u64_le(segment.live_records);
            body.put_i64_le(segment.low.0);
            body.put_i64_le(segment.low.1);
        }

        assert_eq!(body.len(), len, "length of a checkpoint of {} segments", self.segments.len());
        let rows = self.tables.iter().flat_map(Rows::encoded).filter(|chunk| !chunk.is_empty());
        std::iter::once(body.freeze()).chain(rows.cloned()).collect()
    }

    /// Reports that the checkpoint's operations completed (`ok`), or ran out of space and will not
    /// be resubmitted. Returns [`RevisionLog::durable_index`].
    pub fn complete_checkpoint(&mut self, ticket: CheckpointTicket, ok: bool) -> u64 {
        let pending = self.pending.take().expect("a checkpoint is in flight");
        assert_eq!(pending.ticket, ticket.0, "the ticket belongs to another checkpoint");

        // The collector leaves all segments alone during a checkpoint, so it may have work again.
        self.is_gc_idle = false;
        if ok {
            debug_assert!(pending.applied_index >= self.durable_index, "a checkpoint goes back");
            self.durable_index = pending.applied_index;
            self.durable_segment = pending.active;
            self.checkpoint_bytes = pending.bytes;
        } else {
            // These syncs may not have run, so the next checkpoint repeats them.
            self.dirty.extend(&pending.synced);
        }

        for segment in &mut self.segments {
            // A segment that was created after the checkpoint began has no saved state.
            let Some(saved) = pending.segments.get(&segment.uid) else {
                continue;
            };
            assert_eq!(
                saved.live_version, segment.live_version_emitted,
                "{}: a .live file was written during the checkpoint",
                segment.file
            );
            if ok {
                let possible = segment.dead_count_durable..=segment.dead_count;
                assert!(
                    possible.contains(&saved.dead_count),
                    "{}: {} dead marks become durable, outside {possible:?}",
                    segment.file,
                    saved.dead_count
                );
                segment.dead_count_durable = saved.dead_count;
                segment.live_version = saved.live_version;
                segment.live_durable = Some(saved.live_records);
            } else if segment.live_version_emitted != segment.live_version {
                // The new `.live` file may be missing or incomplete, so the next checkpoint must
                // write another. No dead-record count equals `u64::MAX`, which makes
                // `needs_live_file` true.
                segment.dead_count_saved = u64::MAX;
                segment.live_covers = 0;
            }
        }
        self.durable_index
    }

    /// Starts an index image of the current state. The next open accepts it only if the durable
    /// checkpoint has the same dead-record count, so mark nothing dead between this call and the
    /// next checkpoint. An older image is kept until that checkpoint.
    pub fn begin_index(&self, ops: &mut Vec<DiskOp>) -> IndexWriter {
        let main = self.last.0;
        let name = index_file(&self.dir, main);
        let file = sealed::SealedWriter::create(FileName::new(format!("{name}.tmp")), ops);
        let mut writer = IndexWriter { name, dead_count: self.dead_count, file };

        let mut head = BytesMut::with_capacity(16);
        head.put_i64_le(main);
        head.put_u64_le(salted(self.dead_count, self.salt));
        writer.write(head.freeze(), ops);
        writer
    }

    /// Completes an index image: emits its header, which is written last, and its final name.
    pub fn finish_index(&mut self, writer: IndexWriter, ops: &mut Vec<DiskOp>) {
        let IndexWriter { name, dead_count, file } = writer;
        let (tmp, bytes) = file.finish(INDEX_MAGIC, ops);
        ops.push(DiskOp::Rename { from: tmp, to: name.clone() });
        ops.push(DiskOp::SyncDir { dir: self.dir.clone() });

        self.images.bytes = bytes;
        self.images.dead_count = Some(dead_count);
        self.images.files.retain(|known| *known != name);
        self.images.files.push(name);
    }

    /// Number of records marked dead since the newest index image. `None` if there is no image.
    pub fn dead_records_since_index(&self) -> Option<u64> {
        self.images.dead_count.map(|at_image| self.dead_count - at_image)
    }

    /// Size of the newest index image, if its dead-record count is still current, so that a restart
    /// would find it exact. The image may be old.
    pub(crate) fn index_bytes(&self) -> Option<u64> {
        (self.images.dead_count == Some(self.dead_count)).then_some(self.images.bytes)
    }

    /// Bytes of the newest index image, whether it is exact or not. 0: there is none.
    pub fn last_index_bytes(&self) -> u64 {
        self.images.bytes
    }
}

/// An index image being written incrementally, under a temporary name that the next open removes.
#[derive(Debug, Serialize, Deserialize)]
pub struct IndexWriter {
    name: FileName,
    dead_count: u64,
    file: sealed::SealedWriter,
}

impl IndexWriter {
    /// Emits the write of the next chunk.
    pub fn write(&mut self, data: Bytes, ops: &mut Vec<DiskOp>) {
        self.file.write(data, ops);
    }
}
