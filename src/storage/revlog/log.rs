//! The open log: appends, reads, scans, and marking records dead.

mod image;
mod scan;

use std::collections::{BTreeSet, VecDeque};
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use crate::disk::{DiskOp, DiskRead, DiskReader, FileName};
use crate::gather::GatherBuffer;

use self::scan::PausedScan;
pub use self::scan::PinnedRevisions;
use super::cache::{BLOCK_BYTES, BlockCache, CACHE_LINE_BYTES};
use super::checkpoint_state::{IndexImages, LiveFileWrite, PendingCheckpoint};
use super::gc_run::GcRun;
use super::record::{self, RECORD_HEADER_BYTES, Slot};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentName};
use super::{AppendId, Batch, OnMiss, RevLogError, RevLogOptions, Rows, Table, TableRecord};

/// Records that [`RevisionLog::read_all`] prefetches at a time: about as many loads as a CPU keeps
/// in flight, and few enough that the first is still cached when it is read.
const PREFETCH_BATCH: Knob<usize> = Knob::new(32, 1..=4);

/// The revision log.
///
/// ```text
///   segments:  [collected 0..=4] [5 sealed] [6 sealed] [7 active]
///                                                ^ durable: the checkpoint's position
///                                                        ^ written: completed writes; read through the cache
///                                                            ^ bytes: emitted writes; read from `tail`
/// ```
///
/// All operations go to one queue (Bulk), in the order they were emitted. Reads need `&self` only
/// and may run on several threads.
pub struct RevisionLog {
    pub(super) reader: DiskReader,
    pub(super) dir: FileName,
    pub(super) opts: RevLogOptions,
    /// A random number that distinguishes this log's files from another log's. 0: none, because an
    /// older version wrote the checkpoint.
    pub(super) salt: u32,
    /// Segments by number, without overlap. Revisions ascend through them. The last segment is
    /// active.
    pub(super) segments: Vec<Segment>,
    totals: Totals,
    pub(super) tables: [Rows; Table::ALL.len()],
    pub(super) applied_index: u64,
    pub(super) term: u64,
    /// Last revision appended, dead or not.
    pub(super) last: (i64, i64),
    /// Number of records marked dead since the log was created.
    pub(super) dead_count: u64,
    /// That number at the newest checkpoint.
    pub(super) checkpoint_dead_count: u64,
    pub(super) next_uid: u64,
    /// Emitted writes that are not known to have completed, oldest first.
    tail: VecDeque<PendingWrite>,
    tail_bytes: usize,
    appends: u64,
    /// Bytes appended since the log was opened.
    appended_bytes: u64,
    buffer: GatherBuffer,
    /// Segments (by uid) with writes that no emitted sync covers.
    pub(super) dirty: BTreeSet<u64>,
    cache: Mutex<BlockCache>,
    paused_scan: Mutex<Option<PausedScan>>,
    /// Applied index of the durable checkpoint, and the segment that was active then.
    pub(super) durable_index: u64,
    pub(super) durable_segment: u64,
    pub(super) checkpoint_bytes: u64,
    pub(super) pending: Option<PendingCheckpoint>,
    pub(super) live_file_write: Option<LiveFileWrite>,
    pub(super) images: IndexImages,
    pub(super) gc_run: Option<GcRun>,
    /// Files that nothing refers to any more, not even the durable checkpoint.
    pub(super) garbage: Vec<FileName>,
    pub(super) tickets: u64,
    /// Whether the next batch begins a new segment.
    should_roll: bool,
    pub(super) is_gc_aggressive: bool,
    pub(super) is_gc_eager: bool,
    /// Whether the collector has found nothing to do, and nothing has happened since that could
    /// give it work. This flag saves each call a pass over the segments.
    pub(super) is_gc_idle: bool,
    /// The most bytes that a GC run may copy, after a copy did not fit on the disk.
    pub(super) gc_bytes_max: Option<u64>,
    /// The first corruption that a read has found.
    damage: OnceLock<RevLogError>,
    /// Whether a non-blocking read has missed the page cache since [`RevisionLog::clear_miss`].
    has_missed: AtomicBool,
}

/// Sums over all segments. They are kept up to date, because every write checks them against the
/// quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    bytes: u64,
    live_bytes: u64,
    live_records: u64,
    segments_to_rewrite: usize,
}

impl Totals {
    fn of(segments: &[Segment]) -> Totals {
        let mut totals = Totals::default();
        for segment in segments {
            totals.add(segment);
        }
        totals
    }

    fn add(&mut self, segment: &Segment) {
        self.bytes += segment.bytes;
        self.live_bytes += segment.live_bytes;
        self.live_records += segment.live_records;
        self.segments_to_rewrite += usize::from(segment.needs_rewrite);
    }

    fn subtract(&mut self, segment: &Segment) {
        self.bytes -= segment.bytes;
        self.live_bytes -= segment.live_bytes;
        self.live_records -= segment.live_records;
        self.segments_to_rewrite -= usize::from(segment.needs_rewrite);
    }
}

/// The result of [`RevisionLog::try_read_all`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadOutcome {
    /// All values were appended.
    Complete,
    /// This revision was never written, or is dead.
    Missing((i64, i64)),
    /// Some values are being prefetched.
    WouldBlock,
    /// The values exceed the byte limit.
    TooLarge,
}

/// An emitted write. Reads use its bytes until it completes.
#[derive(Serialize, Deserialize)]
struct PendingWrite {
    id: u64,
    uid: u64,
    offset: u64,
    bytes: Bytes,
}

/// The longest record that goes through the block cache. Longer ones are read straight from the
/// file, because they would push everything else out of the cache.
const CACHED_RECORD_BYTES_MAX: Knob<usize> = Knob::new(64 << 10, 40..=400);

/// Assumed length of a record, until a full segment has shown how many fit.
const RECORD_BYTES_GUESS: Knob<u64> = Knob::new(256, 24..=64);

impl RevisionLog {
    /// A log without segments or files. The caller must add the active segment.
    pub(super) fn empty(reader: DiskReader, dir: FileName, opts: RevLogOptions) -> RevisionLog {
        assert!(
            opts.segment_bytes <= 1 << 30,
            "segments of at most 1 GiB, not {}",
            opts.segment_bytes
        );
        RevisionLog {
            reader,
            dir,
            opts,
            salt: 0,
            segments: Vec::new(),
            totals: Totals::default(),
            tables: Table::ALL.map(Rows::new),
            applied_index: 0,
            term: 0,
            // This is below every valid revision.
            last: (0, -1),
            dead_count: 0,
            checkpoint_dead_count: 0,
            next_uid: 0,
            tail: VecDeque::new(),
            tail_bytes: 0,
            appends: 0,
            appended_bytes: 0,
            buffer: GatherBuffer::default(),
            dirty: BTreeSet::new(),
            cache: Mutex::new(BlockCache::new(opts.cache_bytes)),
            paused_scan: Mutex::default(),
            durable_index: 0,
            durable_segment: 0,
            checkpoint_bytes: 0,
            pending: None,
            live_file_write: None,
            images: IndexImages::default(),
            gc_run: None,
            garbage: Vec::new(),
            tickets: 0,
            should_roll: false,
            is_gc_aggressive: false,
            is_gc_eager: false,
            is_gc_idle: false,
            gc_bytes_max: None,
            damage: OnceLock::new(),
            has_missed: AtomicBool::new(false),
        }
    }

    /// Emits the writes of one batch, whose revisions are readable at once. The batch is not
    /// synced: until the next checkpoint the WAL can replay it.
    pub fn append(&mut self, batch: &Batch<'_>, ops: &mut Vec<DiskOp>) -> AppendId {
        assert!(
            batch.applied_index >= self.applied_index,
            "applied index falls from {} to {}",
            self.applied_index,
            batch.applied_index
        );

        let mut buffer = std::mem::take(&mut self.buffer);
        assert_eq!(buffer.len(), 0, "bytes are left of the batch before");

        if self.active().bytes >= self.opts.segment_bytes || std::mem::take(&mut self.should_roll) {
            let previous = self.active();
            let name = SegmentName::appended(previous.name.last + 1);
            let chain = previous.chain;
            let segment = self.new_segment(name, chain);
            ops.push(DiskOp::Create { file: segment.file.clone() });
            buffer.copied.put_slice(&name.header(chain));
            self.totals.add(&segment);
            self.segments.push(segment);
        }

        let mut last = self.last;
        let active = self.segments.last_mut().expect("there is an active segment");
        assert_eq!(active.name.generation, 0, "a batch for the collected {}", active.file);
        self.totals.subtract(active);

        // The header of a new segment goes out in the same write as its first batch.
        let offset = active.bytes - buffer.len() as u64;
        let chain = active.chain;
        let mut on_slot = |slot: Slot| {
            let revision = slot.revision();
            assert!(revision > last, "revision {revision:?} appended after {last:?}");
            last = revision;
            active.push(slot);
        };
        active.chain = record::encode_batch(batch, chain, offset, &mut buffer, &mut on_slot);

        let uid = active.uid;
        let file = active.file.clone();
        let len = buffer.len();
        active.bytes = offset + len as u64;
        self.totals.add(active);
        self.appended_bytes += len as u64;

        self.last = last;
        self.applied_index = batch.applied_index;
        self.term = batch.term;
        for change in batch.tables {
            self.change_table(change);
        }

        self.dirty.insert(uid);
        self.appends += 1;

        // `read_from_tail` searches the writes, so they must ascend.
        if let Some(previous) = self.tail.back() {
            let end = (previous.uid, previous.offset + previous.bytes.len() as u64);
            assert!(
                end <= (uid, offset),
                "a write at {:?} follows one up to {end:?}",
                (uid, offset)
            );
        }

        self.tail_bytes += len;
        buffer.take(offset, |offset, bytes| {
            ops.push(DiskOp::Write { file: file.clone(), offset, data: bytes.clone() });
            self.tail.push_back(PendingWrite { id: self.appends, uid, offset, bytes });
        });

        self.buffer = buffer;
        AppendId(self.appends)
    }

    /// Reports that all appends up to and including this one have been written, which releases
    /// their buffers.
    pub fn mark_written(&mut self, up_to: AppendId) {
        while let Some(first) = self.tail.front()
            && first.id <= up_to.0
        {
            let uid = first.uid;
            let end = first.offset + first.bytes.len() as u64;

            if let Some(segment) = self.segments.iter_mut().rev().find(|segment| segment.uid == uid)
            {
                let Segment { file, written, bytes, .. } = &*segment;
                assert!(first.offset <= *written, "{file}: a gap at {written}..{}", first.offset);
                assert!(end <= *bytes, "{file}: {end} bytes are written, and {bytes} emitted");
                segment.written = end;
            }

            self.tail_bytes -= first.bytes.len();
            self.tail.pop_front();
        }

        let writes = self.tail.len();
        let bytes = self.tail_bytes;
        assert_eq!(writes == 0, bytes == 0, "{writes} writes in flight have {bytes} bytes");
    }

    /// Bytes appended whose write has not completed: they are in memory.
    pub fn unwritten_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// An upper bound on the memory that cached blocks use now.
    pub fn cached_bytes(&self) -> usize {
        self.cache().bytes()
    }

    /// Contents of a table.
    pub fn table(&self, table: Table) -> &Rows {
        &self.tables[table as usize]
    }

    /// Applied index of the last batch appended.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Term of the last batch appended.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Main part of the last revision appended, dead or not; 0 when there was none.
    pub fn last_main(&self) -> i64 {
        self.last.0
    }

    /// Applied index up to which everything survives any crash: the WAL may be purged up to it.
    pub fn durable_index(&self) -> u64 {
        self.durable_index
    }

    /// Bytes appended since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    /// Makes the next batch start a new segment, however small the active one is. GC never touches
    /// the active segment.
    pub fn roll_segment(&mut self) {
        self.should_roll = true;
    }

    /// Sets whether GC keeps the files closer to their live size, and copies more for that.
    pub fn set_eager_gc(&mut self, is_eager: bool) {
        self.is_gc_idle &= is_eager == self.is_gc_eager;
        self.is_gc_eager = is_eager;
    }

    /// Sets whether GC reclaims all the space that it can, not only where copying is cheap.
    pub fn set_aggressive_gc(&mut self, all: bool) {
        self.is_gc_aggressive = all;
        self.is_gc_idle = false;
    }

    /// Number of records marked dead since the log was created.
    pub fn dead_record_count(&self) -> u64 {
        self.dead_count
    }

    /// Number of records marked dead since the newest checkpoint. A restart would revive them.
    pub fn dead_records_since_checkpoint(&self) -> u64 {
        self.dead_count - self.checkpoint_dead_count
    }

    /// Bytes of segments that belong to no live revision.
    pub fn dead_bytes(&self) -> u64 {
        let header_bytes = self.segments.len() as u64 * SEGMENT_HEADER_BYTES;

        self.totals.bytes - self.totals.live_bytes - header_bytes
    }

    /// Number of live revisions.
    pub fn live_revisions(&self) -> u64 {
        self.totals.live_records
    }

    /// Bytes of all files.
    pub fn size_on_disk(&self) -> u64 {
        let gc_bytes = self.gc_run.as_ref().map_or(0, GcRun::bytes);

        self.totals.bytes + self.checkpoint_bytes + self.images.bytes + gc_bytes
    }

    /// Whether a segment that was given to [`RevisionLog::rewrite`] is still in use.
    pub fn has_segment_to_rewrite(&self) -> bool {
        self.totals.segments_to_rewrite > 0
    }

    /// Recomputes the totals after a change other than an append or a dead mark.
    pub(super) fn on_segments_changed(&mut self) {
        self.totals = Totals::of(&self.segments);
        self.is_gc_idle = false;
    }

    pub(super) fn assert_totals(&self) {
        assert_eq!(self.totals, Totals::of(&self.segments), "the totals of {}", self.dir);
    }

    /// Bytes that the last checkpoint wrote to its own file: mostly the tables.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.checkpoint_bytes
    }

    /// Bytes of live revisions and tables.
    pub fn size_in_use(&self) -> u64 {
        let tables = self.tables.iter().map(Rows::bytes).sum::<u64>();
        tables + self.totals.live_bytes
    }

    /// The value of a revision and whether it is a tombstone. `Ok(None)`: never written, or dead.
    /// The checksum is verified whenever a record comes from the disk.
    pub fn read(&self, main: i64, sub: i64) -> Result<Option<(Bytes, bool)>, RevLogError> {
        let Some(segment) = self.segment_of((main, sub)) else {
            return Ok(None);
        };
        let Some(at) = segment.find((main, sub)) else {
            return Ok(None);
        };

        let slot = &segment.slots[at];
        let value = self.value(segment, slot, OnMiss::Block)?;
        Ok(value.map(|value| (value, slot.is_tombstone())))
    }

    /// Length of a revision's value, without reading it. `None`: never written, or dead.
    pub fn value_bytes(&self, main: i64, sub: i64) -> Option<usize> {
        let segment = self.segment_of((main, sub))?;
        let at = segment.find((main, sub))?;
        Some(segment.slots[at].value_len())
    }

    /// Loads what [`RevisionLog::value_bytes`] needs for these revisions into the CPU cache.
    pub fn prefetch_slots(&self, revisions: impl Iterator<Item = (i64, i64)>) {
        let slots =
            revisions.filter_map(|revision| Some(self.segment_of(revision)?.prefetch(revision)));

        black_box(slots.fold(0, |touched, slot| touched ^ slot));
    }

    /// Appends the values of many revisions to `out`, in their order. Stops at a revision that was
    /// never written or is dead, and returns it.
    ///
    /// Records of a large log are rarely in the CPU cache, so they are prefetched in batches to
    /// overlap the cache misses.
    pub fn read_all(
        &self,
        revisions: impl IntoIterator<Item = (i64, i64)>,
        out: &mut Vec<Bytes>,
    ) -> Result<Option<(i64, i64)>, RevLogError> {
        let mut unlimited = usize::MAX;
        match self.read_values(revisions, out, &mut unlimited, OnMiss::Block)? {
            ReadOutcome::Missing(revision) => Ok(Some(revision)),
            _ => Ok(None),
        }
    }

    /// Like [`RevisionLog::read_all`], but never blocks on the device, and reads at most
    /// `bytes_left`, which it reduces. Unless the outcome is `Complete`, `out` gets only some of
    /// the values. All values that miss the page cache are prefetched in parallel.
    pub fn try_read_all(
        &self,
        revisions: impl IntoIterator<Item = (i64, i64)>,
        out: &mut Vec<Bytes>,
        bytes_left: &mut usize,
    ) -> Result<ReadOutcome, RevLogError> {
        self.read_values(revisions, out, bytes_left, OnMiss::Prefetch)
    }

    /// Like [`RevisionLog::try_read_all`] for one revision.
    pub fn try_read(
        &self,
        revision: (i64, i64),
        bytes_left: &mut usize,
    ) -> Result<Result<Bytes, ReadOutcome>, RevLogError> {
        let Some(segment) = self.segment_of(revision) else {
            return Ok(Err(ReadOutcome::Missing(revision)));
        };
        let Some(at) = segment.find(revision) else {
            return Ok(Err(ReadOutcome::Missing(revision)));
        };
        let slot = &segment.slots[at];

        let Some(left) = bytes_left.checked_sub(slot.value_len()) else {
            return Ok(Err(ReadOutcome::TooLarge));
        };
        *bytes_left = left;
        let value = self.value(segment, slot, OnMiss::Prefetch)?;
        Ok(value.ok_or(ReadOutcome::WouldBlock))
    }

    /// Whether a non-blocking read has missed the page cache since [`RevisionLog::clear_miss`].
    pub fn has_missed(&self) -> bool {
        self.has_missed.load(Ordering::Relaxed)
    }

    /// Resets [`RevisionLog::has_missed`].
    pub fn clear_miss(&mut self) {
        *self.has_missed.get_mut() = false;
    }

    /// Appends the values of `revisions` to `out`, and subtracts their lengths from `bytes_left`.
    /// Unless the outcome is `Complete`, `out` gets only some of the values. Each group of
    /// revisions is handled in several passes, so that its CPU cache misses overlap.
    fn read_values(
        &self,
        revisions: impl IntoIterator<Item = (i64, i64)>,
        out: &mut Vec<Bytes>,
        bytes_left: &mut usize,
        on_miss: OnMiss,
    ) -> Result<ReadOutcome, RevLogError> {
        let mut outcome = ReadOutcome::Complete;
        let mut revisions = revisions.into_iter();
        let mut requested: Vec<((i64, i64), &Segment)> = Vec::with_capacity(PREFETCH_BATCH.get());
        let mut found: Vec<(&Segment, &Slot)> = Vec::with_capacity(PREFETCH_BATCH.get());

        loop {
            // Load the first slot that each search will probe. `touched` only keeps the compiler
            // from removing these loads.
            let mut touched = 0;
            for revision in revisions.by_ref().take(PREFETCH_BATCH.get()) {
                let Some(segment) = self.segment_of(revision) else {
                    return Ok(ReadOutcome::Missing(revision));
                };
                touched ^= segment.prefetch(revision);
                requested.push((revision, segment));
            }
            if requested.is_empty() {
                return Ok(outcome);
            }

            // Find the slots, and charge their values to the byte limit.
            for (revision, segment) in requested.drain(..) {
                let Some(at) = segment.find(revision) else {
                    return Ok(ReadOutcome::Missing(revision));
                };
                let Some(left) = bytes_left.checked_sub(segment.slots[at].value_len()) else {
                    return Ok(ReadOutcome::TooLarge);
                };
                *bytes_left = left;
                found.push((segment, &segment.slots[at]));
            }

            // Load every cache line of the records that are in the block cache.
            let cache = self.cache();
            let mut records: [&[u8]; _] = [&[]; PREFETCH_BATCH.production()];
            for (record, (segment, slot)) in records.iter_mut().zip(&found) {
                let offset = u64::from(slot.offset);
                let key = (segment.uid, (offset / BLOCK_BYTES.get()) as u32);
                *record = cache.peek(key, (offset % BLOCK_BYTES.get()) as usize, slot.record_len());
            }
            for byte in records.iter().flat_map(|record| record.iter().step_by(CACHE_LINE_BYTES)) {
                touched ^= u32::from(*byte);
            }
            drop(cache);
            black_box(touched);

            for (segment, slot) in found.drain(..) {
                match self.value(segment, slot, on_miss)? {
                    Some(value) => out.push(value),
                    None => outcome = ReadOutcome::WouldBlock,
                }
            }
        }
    }

    /// Marks a revision that a compaction made unreachable. Returns `false` if it was not there.
    ///
    /// The mark is not durable by itself: a crash before the next checkpoint revives the revision,
    /// and replaying the compaction marks it again. A checkpoint in the middle of a compaction
    /// persists the marks so far. So either mark in ascending order, as etcd deletes, or take no
    /// checkpoint until the compaction is fully marked.
    pub fn mark_dead(&mut self, main: i64, sub: i64) -> bool {
        let at = self.segments.partition_point(|segment| segment.low < (main, sub));
        let Some(segment) = self.segments[..at].last_mut() else { return false };

        self.totals.subtract(segment);
        let was_live = segment.mark_dead((main, sub));
        self.totals.add(segment);

        if was_live {
            self.dead_count += 1;
        }
        was_live
    }

    pub(super) fn active(&self) -> &Segment {
        self.segments.last().expect("there is an active segment")
    }

    /// Creates a segment after the existing ones. Its slot vector is preallocated for about as many
    /// revisions as the previous segment held, because growing a vector of megabytes copies it at
    /// once into freshly zeroed pages. Unused capacity is never touched.
    pub(super) fn new_segment(&mut self, name: SegmentName, chain: u32) -> Segment {
        self.next_uid += 1;
        let mut segment = Segment::new(&self.dir, name, self.next_uid, self.last, chain);

        let full =
            self.segments.last().filter(|previous| previous.bytes >= self.opts.segment_bytes);
        let slots = match full {
            Some(previous) => previous.slots.len() + previous.slots.len() / 8,
            None => {
                usize::try_from(self.opts.segment_bytes / RECORD_BYTES_GUESS.get()).unwrap_or(0)
            }
        };

        Arc::make_mut(&mut segment.slots).reserve_exact(slots);
        segment
    }

    pub(super) fn change_table(&mut self, change: &TableRecord) {
        self.tables[change.table as usize].change(&change.key, change.value.as_ref());
    }

    /// The only segment that can hold `revision`.
    fn segment_of(&self, revision: (i64, i64)) -> Option<&Segment> {
        let at = self.segments.partition_point(|segment| segment.low < revision);
        self.segments.get(at.checked_sub(1)?)
    }

    /// The value of a whole record. A wrong checksum is also remembered as the log's damage.
    pub(super) fn verify_record(
        &self,
        segment: &Segment,
        slot: &Slot,
        record: Bytes,
    ) -> Result<Bytes, RevLogError> {
        record::check_record(slot, record).ok_or_else(|| {
            sometimes!("a revision record is damaged when it is read");
            let file = segment.file.clone();
            let offset = u64::from(slot.offset);
            let what = "damaged revision record";
            self.record_if_corrupt(RevLogError::Corrupt { file, offset, what })
        })
    }

    /// The first corruption that a read has found, on any thread. The log cannot repair it by
    /// itself.
    pub fn damage(&self) -> Option<&RevLogError> {
        self.damage.get()
    }

    /// Returns and clears [`RevisionLog::damage`], for a caller that has handled the failed read.
    pub fn take_damage(&mut self) -> Option<RevLogError> {
        self.damage.take()
    }

    /// Remembers `error` if it is the first damage found, and returns it unchanged.
    fn record_if_corrupt(&self, error: RevLogError) -> RevLogError {
        if error.is_damage() {
            self.damage.get_or_init(|| error.clone());
        }
        error
    }

    /// Reads and verifies the value of a record. Returns `None` if it is being prefetched.
    fn value(
        &self,
        segment: &Segment,
        slot: &Slot,
        on_miss: OnMiss,
    ) -> Result<Option<Bytes>, RevLogError> {
        let offset = u64::from(slot.offset);
        let len = slot.record_len();
        if offset >= segment.written {
            // The record is still in memory, as it was encoded, and needs no check.
            let offset = offset + RECORD_HEADER_BYTES as u64;
            return Ok(Some(self.read_from_tail(segment, offset, slot.value_len())));
        }

        let block = offset / BLOCK_BYTES.get();
        let start = (offset % BLOCK_BYTES.get()) as usize;
        let end = start + len;

        // A record that spans blocks has no bit in the cache, and is verified on every read.
        if end > BLOCK_BYTES.get() as usize {
            let record = if len > CACHED_RECORD_BYTES_MAX.get() {
                self.read_exact(segment, offset, len, on_miss)?
            } else {
                self.read_across_blocks(segment, block, start, len, on_miss)?
            };
            return record.map(|record| self.verify_record(segment, slot, record)).transpose();
        }

        // A record within one block is verified once while the block stays cached.
        let key = (segment.uid, block as u32);
        let cached = self.cache().record(key, start, end);
        let record = match cached {
            // The flag says whether the record has been verified.
            Some((mut record, true)) => {
                record.advance(RECORD_HEADER_BYTES);
                return Ok(Some(record));
            }
            Some((record, false)) => record,
            None => match self.block(segment, block, end, on_miss)? {
                Some(block) => block.slice(start..end),
                None => return Ok(None),
            },
        };

        let value = self.verify_record(segment, slot, record)?;
        self.cache().mark_verified(key, start);
        Ok(Some(value))
    }

    /// Reads a record that spans several blocks. The record begins at byte `start` of `block`.
    /// Returns `None` if a block is being prefetched.
    fn read_across_blocks(
        &self,
        segment: &Segment,
        mut block: u64,
        mut start: usize,
        len: usize,
        on_miss: OnMiss,
    ) -> Result<Option<Bytes>, RevLogError> {
        let mut record = BytesMut::with_capacity(len);
        let mut left = len;
        while left > 0 {
            let end = (start + left).min(BLOCK_BYTES.get() as usize);
            // After a miss the loop continues, so that the other blocks are prefetched too.
            if let Some(bytes) = self.block(segment, block, end, on_miss)? {
                record.put_slice(&bytes[start..end]);
            }

            left -= end - start;
            block += 1;
            start = 0;
        }
        Ok((record.len() == len).then(|| record.freeze()))
    }

    /// A block of the written part of a segment, at least its first `len` bytes. Reads and caches
    /// the block if necessary. Returns `None` if it is being prefetched.
    fn block(
        &self,
        segment: &Segment,
        block: u64,
        len: usize,
        on_miss: OnMiss,
    ) -> Result<Option<Bytes>, RevLogError> {
        let key = (segment.uid, block as u32);
        let cached = self.cache().block(key, len);
        if cached.is_some() {
            return Ok(cached);
        }

        // Read no further than `written`: bytes that are being written may be read in any state,
        // and must not be cached.
        let offset = block * BLOCK_BYTES.get();
        let end = segment.written;
        let available = (end - offset).min(BLOCK_BYTES.get()) as usize;
        assert!(len <= available, "{}: {len} bytes at {offset} reach beyond {end}", segment.file);

        let bytes = self.read_exact(segment, offset, available, on_miss)?;
        if let Some(bytes) = &bytes {
            self.cache().insert(key, bytes.clone());
        }
        Ok(bytes)
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, BlockCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn evict_blocks(&self, uid: u64) {
        self.cache().evict_segment(uid);
    }

    /// Reads `len` bytes of a segment's file. Returns `None` if they are being prefetched.
    fn read_exact(
        &self,
        segment: &Segment,
        offset: u64,
        len: usize,
        on_miss: OnMiss,
    ) -> Result<Option<Bytes>, RevLogError> {
        let read = match on_miss {
            OnMiss::Block => self.reader.read_at(&segment.file, offset, len).map(Some),
            OnMiss::Prefetch => self.reader.try_read_at(&segment.file, offset, len),
        };

        let Some(bytes) = read.map_err(|error| self.record_if_corrupt(error.into()))? else {
            self.has_missed.store(true, Ordering::Relaxed);
            return Ok(None);
        };

        if bytes.len() < len {
            sometimes!("a segment ends before a revision record that is read");
            return Err(self.record_if_corrupt(RevLogError::Corrupt {
                file: segment.file.clone(),
                offset: offset + bytes.len() as u64,
                what: "the file ends before its records",
            }));
        }
        Ok(Some(bytes))
    }

    /// Reads a record or its value from the writes that have not completed. A large value is a
    /// write of its own, after that of its header.
    fn read_from_tail(&self, segment: &Segment, offset: u64, len: usize) -> Bytes {
        // Segments fill one after the other, and uids ascend with them.
        let at =
            self.tail.partition_point(|write| (write.uid, write.offset) <= (segment.uid, offset));
        let write = &self.tail[at.checked_sub(1).expect("what is not written is in the tail")];
        assert_eq!(write.uid, segment.uid, "{}: byte {offset} is not in the tail", segment.file);

        let start = (offset - write.offset) as usize;
        if start + len <= write.bytes.len() {
            return write.bytes.slice(start..start + len);
        }

        // The record continues in the next write, which is its shared value.
        let record = [&write.bytes[start..], &self.tail[at].bytes].concat();
        assert_eq!(record.len(), len, "{}: the record at byte {offset}", segment.file);
        record.into()
    }
}
