//! The running WAL: decides what to write where, and emits operations for the host to run.

mod spare;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, DiskError, DiskOp, DiskRead, FileName};
use crate::quarantine;
use crate::rewrite_unsynced::rewrite_range;

use self::spare::SpareSegment;
use super::SegmentEnd;
use super::frame::{Encoder, RecordKind};
use super::inspect::{self, InspectedWal};
use super::scan::{self, Record, Tail};
use super::segment::{self, SegmentName};
use super::{
    Replay, Save, UnencodedEntry, WalEntry, WalError, WalHardState, WalMark, WalOptions,
    WalPosition, WalSnapshot,
};

/// An open WAL.
///
/// ```text
///   recycled <- [released ..][held .....................][tail] <- spare <- recycled
///                purge takes  may be needed by a restart   ^ offset: where the next record goes
///                them away    from `release_to`'s index
/// ```
///
/// The next spare is a recycled, purged segment. Its blocks are already allocated, so in steady
/// state the log needs no new space.
///
/// The operations of `append` go to the Log queue, those of `prepare` and `purge` to the Bulk
/// queue, each in the order emitted. Operations that ran out of space are resubmitted unchanged.
#[derive(Serialize, Deserialize)]
pub struct Wal {
    dir: FileName,
    opts: WalOptions,
    metadata: Bytes,
    /// The last state written, repeated at the head of every segment.
    state: Option<WalHardState>,
    encoder: Encoder,
    /// Segments by sequence, never empty. The last one is the tail.
    segments: Vec<SegmentName>,
    /// The file of the last segment. Every append needs it, so it is not formatted each time.
    tail: FileName,
    /// Number of the oldest segments that are released.
    released: usize,
    /// The offset in the tail at which the next record is written.
    offset: u64,
    /// Whether the file system has allocated all of the tail. If not, it grows with each append.
    is_tail_allocated: bool,
    /// Whether the tail is only preallocated, and not zeroed.
    is_tail_reserved: bool,
    /// The moving average of the bytes per sync.
    sync_bytes: u64,
    last_index: u64,
    spare: SpareSegment,
    /// A purged segment that will become the next spare, under its new name and with its old
    /// length. At most one: the next purge comes after the next cut.
    recycled: Option<FileName>,
    /// The number of the next `.tmp` name. Each name is new: a file that is being renamed in one
    /// queue must not be created anew in the other.
    spares: u64,
    /// The place among the members that [`Wal::stagger`] has set. `None` after the first cut, which
    /// has shifted all later work.
    rank: Option<u64>,
}

/// The first segment is zeroed only up to the segment size divided by this.
///
/// Startup waits for that zeroing, which would take a third of a second for the whole segment. The
/// rest is preallocated, so that no append runs out of space, but is rarely used: once the zeroed
/// part is full and the spare is ready, the log cuts over to the spare, which was zeroed in the
/// background. Zeroing the rest during appends would need ordering between the two disk queues.
const FIRST_SEGMENT_ZEROED_DIVISOR: u64 = 16;

/// Per rank, the first cut after a start is earlier by the segment size divided by this. With the
/// default options that is 125 kB, and seven members fit between two steps of zeroing.
const STAGGER_DIVISOR: u64 = 512;
/// Higher ranks share their shifts with lower ones, because the first segment is short.
const STAGGERED_RANKS: u64 = 7;

/// A single zeroing must not hold up the queue for long.
const ZERO_CHUNK_BYTES: Knob<u64> = Knob::new(4 << 20, 1_000..=8_000);

/// About the number of syncs in the moving average.
const AVERAGED_SYNCS: u64 = 32;

impl Wal {
    /// Whether there is any segment.
    pub fn exists(disk: &dyn DiskRead, dir: &FileName) -> Result<bool, WalError> {
        Ok(disk.list(dir)?.iter().any(|name| name.ends_with(".wal")))
    }

    /// Creates a WAL that holds `metadata` and the empty snapshot. Creation is atomic: the segment
    /// is renamed into place after it is synced. Other files in `dir` are left alone.
    pub fn create(
        disk: &mut dyn Disk,
        dir: FileName,
        metadata: Bytes,
        opts: WalOptions,
    ) -> Result<Wal, WalError> {
        if Wal::exists(disk, &dir)? {
            return Err(WalError::Exists { dir });
        }

        let name = SegmentName { sequence: 0, index: 0 };
        let mut encoder = Encoder::new(0);
        encoder.crc_record();
        encoder.record(RecordKind::Metadata, &metadata);
        encoder.snapshot(&WalSnapshot { index: 0, term: 0, conf_state: Bytes::new() });
        let head = encoder.take();
        let offset = head.len() as u64;

        // `dir` may be a mount point, so nothing can be renamed into it from outside.
        let file = dir.join("0.tmp");
        let mut ops =
            vec![DiskOp::MakeDir { dir: dir.clone() }, DiskOp::Create { file: file.clone() }];
        ops.push(DiskOp::Reserve { file: file.clone(), len: opts.segment_bytes });
        emit_zeroes(&file, 0, opts.segment_bytes / FIRST_SEGMENT_ZEROED_DIVISOR, &mut ops);
        ops.push(DiskOp::Write { file: file.clone(), offset: 0, data: head });
        ops.push(DiskOp::Sync { file: file.clone() });
        ops.push(DiskOp::Close { file: file.clone() });
        ops.push(DiskOp::SyncDir { dir: dir.parent() });
        ops.push(DiskOp::Rename { from: file, to: name.file(&dir) });
        ops.push(DiskOp::SyncDir { dir: dir.clone() });
        for op in &ops {
            disk.execute(op)?;
        }

        Ok(Wal {
            tail: name.file(&dir),
            dir,
            opts,
            metadata,
            state: None,
            encoder,
            segments: vec![name],
            released: 0,
            offset,
            is_tail_allocated: true,
            is_tail_reserved: false,
            sync_bytes: 0,
            last_index: 0,
            spare: SpareSegment::Absent,
            recycled: None,
            spares: 0,
            rank: Some(0),
        })
    }

    /// Opens the WAL for appending and replays the entries after `start`. A torn tail is backed up
    /// if there is space, and truncated.
    pub fn open(
        disk: &mut dyn Disk,
        dir: FileName,
        start: WalPosition,
        opts: WalOptions,
    ) -> Result<(Wal, Replay), WalError> {
        let inspected = InspectedWal::read(disk, &dir, start)?;
        Wal::open_inspected(disk, inspected, opts)
    }

    /// The writing half of [`Wal::open`]. The files must not have changed since they were read.
    pub fn open_inspected(
        disk: &mut dyn Disk,
        inspected: InspectedWal,
        opts: WalOptions,
    ) -> Result<(Wal, Replay), WalError> {
        let InspectedWal { dir, segments, first, tail, last_index, mut replay, .. } = inspected;

        // Spares of an earlier run may be partly zeroed, or may still hold old records.
        for name in disk.list(&dir)?.iter().filter(|name| is_spare(name)) {
            disk.execute(&DiskOp::Remove { file: dir.join(name) })?;
        }

        if let Some(repair) = &mut replay.repaired {
            let mut ops = Vec::new();
            let copy = quarantine::reserve_wal_copy(disk, &repair.file, &mut ops)?;
            assert_eq!(copy, repair.copy, "name of the copy of a torn segment");
            ops.iter().try_for_each(|op| disk.execute(op))?;
            match quarantine::copy(disk, &repair.file, 0, &copy) {
                // A full disk tears writes, and the member must run to free space. The start
                // continues without a copy: nothing that is cut off was acknowledged.
                Err(DiskError::NoSpace { .. }) => {
                    sometimes!("the disk is too full for a copy of a torn WAL segment");
                    repair.copy = FileName::new("");
                }
                other => other?,
            }
        }

        let mut encoder = Encoder::new(tail.crc);
        encoder.last_frame_bytes = tail.last_frame_bytes;
        let mut wal = Wal {
            tail: segments.last().expect("there is a tail").file(&dir),
            dir,
            opts,
            metadata: replay.metadata.clone(),
            state: replay.state,
            encoder,
            segments,
            released: first,
            offset: tail.offset,
            is_tail_allocated: true,
            is_tail_reserved: false,
            sync_bytes: 0,
            last_index,
            spare: SpareSegment::Absent,
            recycled: None,
            spares: 0,
            rank: Some(0),
        };

        wal.repair_and_sync_tail(disk, &tail)?;
        Ok((wal, replay))
    }

    /// Makes the records that were read durable, and fills the rest of the file with zeros.
    fn repair_and_sync_tail(&mut self, disk: &mut dyn Disk, tail: &Tail) -> Result<(), WalError> {
        debug_assert_eq!(self.offset, tail.offset, "the WAL was appended to before its repair");

        let file = tail.file.clone();
        rewrite_range(disk, &file, tail.unproven_from..tail.offset)?;

        let mut ops = Vec::new();
        if !tail.saw_metadata {
            sometimes!("the last WAL segment has lost its head");

            // Later starts may begin with this file, so it needs its head.
            self.encoder.crc = tail.crc_at_start;
            self.offset = 0;
        }

        let is_settled =
            tail.torn.is_none() && tail.file_bytes >= self.opts.segment_bytes && tail.saw_metadata;
        if !is_settled {
            // The truncation must be durable before the zeros are written. Otherwise a power loss
            // could leave the old bytes partly zeroed, which looks like corruption.
            ops.push(DiskOp::SetLen { file: file.clone(), len: self.offset });
            ops.push(DiskOp::Sync { file: file.clone() });
            emit_zeroes(&file, self.offset, self.opts.segment_bytes, &mut ops);
            let zeroing = std::mem::take(&mut ops);
            match zeroing.iter().try_for_each(|op| disk.execute(op)) {
                // The zeros only make syncs faster, so a full disk need not prevent a start.
                Err(DiskError::NoSpace { .. }) => {
                    sometimes!("the disk is too full to zero the WAL's tail at a start");
                    self.is_tail_allocated = false;
                    ops.push(DiskOp::SetLen { file: file.clone(), len: self.offset });
                }
                other => other?,
            }
        }

        if !tail.saw_metadata {
            self.encode_segment_head();
            let data = self.encoder.take();
            self.offset = data.len() as u64;
            ops.push(DiskOp::Write { file: file.clone(), offset: 0, data });
        }

        ops.push(DiskOp::Sync { file });
        ops.push(DiskOp::SyncDir { dir: self.dir.clone() });
        for op in &ops {
            disk.execute(op)?;
        }
        Ok(())
    }

    /// The newest snapshot that a start may begin at.
    pub fn newest_snapshot(
        disk: &dyn DiskRead,
        dir: &FileName,
    ) -> Result<Option<WalSnapshot>, WalError> {
        // With `u64::MAX`, only the commit index limits the choice.
        Wal::newest_snapshot_up_to(disk, dir, u64::MAX)
    }

    /// Like [`Wal::newest_snapshot`], for a state machine that has applied only entry `index`.
    pub fn newest_snapshot_up_to(
        disk: &dyn DiskRead,
        dir: &FileName,
        index: u64,
    ) -> Result<Option<WalSnapshot>, WalError> {
        inspect::newest_snapshot(disk, dir, index)
    }

    /// Snapshot records with index <= the last commit, oldest first: the snapshots a start may
    /// begin at.
    pub fn valid_snapshots(
        disk: &dyn DiskRead,
        dir: &FileName,
    ) -> Result<Vec<WalSnapshot>, WalError> {
        let segments = Wal::all_segments(disk, dir)?;
        let (mut snapshots, commit) = inspect::snapshots_in(disk, dir, &segments)?;

        snapshots.retain(|snapshot| snapshot.index <= commit.unwrap_or(0));
        Ok(snapshots)
    }

    /// Like [`Wal::open`], but changes nothing.
    pub fn read_only(
        disk: &dyn DiskRead,
        dir: &FileName,
        start: WalPosition,
    ) -> Result<Replay, WalError> {
        InspectedWal::read(disk, dir, start).map(|inspected| inspected.replay)
    }

    /// Visits every record of every segment, for tools. Stops at a torn tail, as at the end of the
    /// file.
    pub fn records(
        disk: &dyn DiskRead,
        dir: &FileName,
        visit: &mut dyn FnMut(Record) -> Result<(), WalError>,
    ) -> Result<(), WalError> {
        let segments = Wal::all_segments(disk, dir)?;
        let mut tail = scan::scan(disk, dir, &segments, visit)?;
        inspect::check_end(disk, &mut tail)
    }

    fn all_segments(disk: &dyn DiskRead, dir: &FileName) -> Result<Vec<SegmentName>, WalError> {
        let segments = segment::list(disk, dir)?;
        if segments.is_empty() {
            return Err(WalError::NotFound { dir: dir.clone(), index: 0 });
        }

        Ok(segments)
    }

    /// Emits one write, and a sync if requested or if the segment is full. A full segment also
    /// starts a new one.
    pub fn append(&mut self, save: &Save<'_>, ops: &mut Vec<DiskOp>) {
        self.append_unencoded(save, [], ops);
    }

    /// Like [`Wal::append`], with more entries after those of `save`. Large payloads are not
    /// copied: they are writes of their own, which a disk can combine into one system call.
    pub fn append_unencoded<'a>(
        &mut self,
        save: &Save<'_>,
        entries: impl IntoIterator<Item = UnencodedEntry<'a>>,
        ops: &mut Vec<DiskOp>,
    ) {
        if let Some(snapshot) = &save.snapshot {
            self.encoder.snapshot(snapshot);
            self.last_index = self.last_index.max(snapshot.index);
        }
        for entry in save.entries {
            self.encoder.record(RecordKind::Entry, &entry.data);
            self.last_index = entry.index;
        }
        for entry in entries {
            self.encoder.entry(&entry, self.offset);
            self.last_index = entry.index;
        }
        if let Some(state) = save.state {
            self.encoder.state(&state);
            self.state = Some(state);
        }

        let file = self.tail();
        let len = self.encoder.buffer.len() as u64;
        // An aligned frame header is within one sector, so no power loss tears it.
        assert!(self.offset.is_multiple_of(8), "{file}: a frame at byte {}", self.offset);
        self.encoder.buffer.take(self.offset, |offset, data| {
            ops.push(DiskOp::Write { file: file.clone(), offset, data });
        });
        self.offset += len;

        if save.sync {
            self.sync_bytes = (self.sync_bytes * (AVERAGED_SYNCS - 1) + len) / AVERAGED_SYNCS;
        }

        if self.is_full() {
            self.cut(ops);
        } else if save.sync {
            ops.push(DiskOp::Sync { file });
        }
    }

    /// Whether the tail is at its size limit, or past its zeroed part while a zeroed spare is
    /// ready.
    fn is_full(&self) -> bool {
        self.offset >= self.opts.segment_bytes
            || (self.offset >= self.prezeroed_bytes()
                && matches!(self.spare, SpareSegment::Ready(_)))
    }

    /// The offset from which the tail is cut as soon as a zeroed spare is ready.
    fn prezeroed_bytes(&self) -> u64 {
        let is_first = self.segments.last().is_some_and(|tail| tail.sequence == 0);
        let is_zeroed = !is_first && !self.is_tail_reserved;

        let segment_bytes = self.opts.segment_bytes;
        let zeroed =
            if is_zeroed { segment_bytes } else { segment_bytes / FIRST_SEGMENT_ZEROED_DIVISOR };
        zeroed - segment_bytes / STAGGER_DIVISOR * self.rank.unwrap_or(0)
    }

    /// Shifts the cuts and the steps of zeroing by this log's `rank` among the members, from 0.
    /// Their logs grow alike, and a quorum can only hide the delay of one of them.
    pub fn stagger(&mut self, rank: u64) {
        self.rank = self.rank.and(Some(rank % STAGGERED_RANKS));
    }

    /// Emits the end of the tail, and the start of the next segment.
    fn cut(&mut self, ops: &mut Vec<DiskOp>) {
        self.seal_tail(ops);
        self.encode_segment_head();
        self.begin_segment(self.last_index + 1, ops);
    }

    /// Emits the truncation of the tail to its records, and its sync.
    fn seal_tail(&self, ops: &mut Vec<DiskOp>) {
        ops.push(DiskOp::SetLen { file: self.tail(), len: self.offset });
        ops.push(DiskOp::Sync { file: self.tail() });
    }

    /// Emits a new tail segment with the records in the encoder. It appears atomically, by rename.
    /// `index`: the first Raft index that may be in it.
    fn begin_segment(&mut self, index: u64, ops: &mut Vec<DiskOp>) {
        debug_assert!(self.encoder.buffer.len() > 0, "a segment begins without its head");

        let sequence = self.segments.last().expect("there is a tail").sequence + 1;
        let name = SegmentName { sequence, index };
        let old = std::mem::replace(&mut self.tail, name.file(&self.dir));

        // A complete spare becomes the new tail. Otherwise the tail is a new, empty file.
        self.is_tail_reserved =
            matches!(self.spare, SpareSegment::Reserved(_, len) if len == self.opts.segment_bytes);
        self.is_tail_allocated =
            self.is_tail_reserved || matches!(self.spare, SpareSegment::Ready(_));
        let tmp = match std::mem::replace(&mut self.spare, SpareSegment::Absent) {
            SpareSegment::Ready(tmp) | SpareSegment::Reserved(tmp, _) if self.is_tail_allocated => {
                tmp
            }
            other => {
                sometimes!(
                    "a WAL segment begins while its spare is incomplete",
                    !matches!(other, SpareSegment::Absent)
                );
                self.spare = other;
                let tmp = self.next_spare();
                ops.push(DiskOp::Create { file: tmp.clone() });
                tmp
            }
        };

        let head = self.encoder.take();
        self.offset = head.len() as u64;
        ops.push(DiskOp::Write { file: tmp.clone(), offset: 0, data: head });
        ops.push(DiskOp::Sync { file: tmp.clone() });
        ops.push(DiskOp::Rename { from: tmp, to: self.tail() });
        ops.push(DiskOp::SyncDir { dir: self.dir.clone() });
        ops.push(DiskOp::Close { file: old });
        self.segments.push(name);
        self.rank = None;
    }

    /// Emits a self-contained segment: recovery needs no earlier one.
    fn begin_segment_at_snapshot(
        &mut self,
        snapshot: &WalSnapshot,
        entries: &[WalEntry],
        state: WalHardState,
        ops: &mut Vec<DiskOp>,
    ) {
        assert!(snapshot.index <= state.commit, "{snapshot:?} is not committed in {state:?}");

        self.state = Some(state);
        self.encode_segment_head();
        self.encoder.snapshot(snapshot);

        for entry in entries {
            self.encoder.record(RecordKind::Entry, &entry.data);
        }
        self.last_index = entries.last().map_or(snapshot.index, |entry| entry.index);
        self.begin_segment(snapshot.index, ops);
    }

    /// Emits the end of the log at a snapshot, which supersedes all entries. The earlier segments
    /// stay until they are purged.
    pub fn skip_to(&mut self, snapshot: &WalSnapshot, state: WalHardState, ops: &mut Vec<DiskOp>) {
        self.seal_tail(ops);
        self.begin_segment_at_snapshot(snapshot, &[], state, ops);
    }

    /// Emits the replacement of all segments, some of which are damaged, by a new one. `snapshot`
    /// must be durable in the state machine, and `entries` must be all that follow it. The old
    /// segments are removed after the new one is durable.
    pub fn rewrite(
        &mut self,
        snapshot: &WalSnapshot,
        entries: &[WalEntry],
        state: WalHardState,
        ops: &mut Vec<DiskOp>,
    ) {
        self.begin_segment_at_snapshot(snapshot, entries, state, ops);

        self.released = 0;
        for old in self.segments.drain(..self.segments.len() - 1) {
            ops.push(DiskOp::Remove { file: old.file(&self.dir) });
            ops.push(DiskOp::SyncDir { dir: self.dir.clone() });
        }
    }

    /// The record that was emitted last.
    pub fn mark(&self) -> WalMark {
        let sequence = self.segments.last().expect("there is a tail").sequence;
        let offset = self.offset - self.encoder.last_frame_bytes;

        WalMark { sequence, offset, crc: self.encoder.crc }
    }

    /// The segments that hold the records up to `synced`, each with what shows its end.
    pub(crate) fn synced_segments(
        &self,
        synced: WalMark,
    ) -> impl Iterator<Item = (FileName, SegmentEnd)> {
        let segments = self.segments.iter().enumerate();

        segments.filter(move |(_, name)| name.sequence <= synced.sequence).map(move |(at, name)| {
            let end = if name.sequence == synced.sequence {
                SegmentEnd::Mark(synced)
            } else {
                SegmentEnd::Sealed {
                    next: self.segments.get(at + 1).map(|next| next.file(&self.dir)),
                }
            };
            (name.file(&self.dir), end)
        })
    }

    /// Encodes the records with which every segment but the first begins.
    fn encode_segment_head(&mut self) {
        self.encoder.crc_record();
        self.encoder.record(RecordKind::Metadata, &self.metadata);
        if let Some(state) = self.state {
            self.encoder.state(&state);
        }
    }

    /// Reports that entries up to `index` are not needed any more. The segments before the one that
    /// may hold entry `index` are released.
    pub fn release_to(&mut self, index: u64) {
        let held = &self.segments[self.released..];
        let newly_released = match held.iter().position(|segment| segment.index >= index) {
            Some(at) => at.saturating_sub(1),
            None => held.len() - 1,
        };

        self.released += newly_released;
        self.assert_tail_held();
    }

    /// Holds all segments again. This includes those that [`Wal::open`] released because they lie
    /// before its start.
    pub fn hold_all(&mut self) {
        self.released = 0;
    }

    /// Emits the removal of released segments beyond the newest `max_wals` (0: keep all). One of
    /// them is kept to become a spare. The operations must be run: a segment renamed in memory only
    /// could not be zeroed.
    pub fn purge(&mut self, max_wals: usize, ops: &mut Vec<DiskOp>) {
        if max_wals == 0 {
            return;
        }

        let count = self.segments.len().saturating_sub(max_wals).min(self.released);
        if count == 0 {
            return;
        }

        self.released -= count;
        // Remove the oldest segment first, and make each removal durable before the next. A power
        // loss must leave segments without a gap, and may undo any of several removals that share a
        // sync.
        let purged: Vec<SegmentName> = self.segments.drain(..count).collect();
        self.assert_tail_held();
        for segment in purged {
            let file = segment.file(&self.dir);
            if self.recycled.is_none() {
                let to = self.next_spare();
                ops.push(DiskOp::Rename { from: file, to: to.clone() });
                self.recycled = Some(to);
            } else {
                ops.push(DiskOp::Remove { file });
            }
            ops.push(DiskOp::SyncDir { dir: self.dir.clone() });
        }
    }

    /// Bytes of disk space that the WAL holds for future records: in its tail, and in the files
    /// that [`Wal::discard_spare`] gives up.
    pub fn preallocated_bytes(&self) -> u64 {
        let segment_bytes = self.opts.segment_bytes;
        let in_tail =
            if self.is_tail_allocated { segment_bytes.saturating_sub(self.offset) } else { 0 };

        let in_spare = match self.spare {
            SpareSegment::Absent | SpareSegment::Failed(_) => 0,
            SpareSegment::Preparing(_, len)
            | SpareSegment::Partial(_, len)
            | SpareSegment::Reserving(_, len)
            | SpareSegment::Reserved(_, len) => len,
            SpareSegment::Ready(_) => segment_bytes,
        };

        let in_recycled = if self.recycled.is_some() { segment_bytes } else { 0 };

        in_tail + in_spare + in_recycled
    }

    /// Gives up the preallocated rest of the tail, which then grows with each append. The
    /// operations must be ordered with those of [`Wal::append`].
    pub fn shrink_tail(&mut self, ops: &mut Vec<DiskOp>) {
        if self.is_tail_allocated {
            self.is_tail_allocated = false;
            ops.push(DiskOp::SetLen { file: self.tail(), len: self.offset });
        }
    }

    /// The metadata that every segment repeats.
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    /// Index of the entry or snapshot written last.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    /// Number of segments that are not purged, tail included.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    pub(super) fn segments(&self) -> &[SegmentName] {
        &self.segments
    }

    pub(super) fn dir(&self) -> &FileName {
        &self.dir
    }

    fn assert_tail_held(&self) {
        let released = self.released;
        let all = self.segments.len();
        assert!(released < all, "{released} of {all} segments are released");
    }

    fn tail(&self) -> FileName {
        self.tail.clone()
    }

    /// Allocates a new `.tmp` name. The caller creates the file.
    fn next_spare(&mut self) -> FileName {
        let number = self.spares;
        self.spares += 1;

        FileName::new(format!("{}/{number}.tmp", self.dir))
    }
}

/// Emits the zeroing of `offset..to`, in chunks, so that no operation takes long.
fn emit_zeroes(file: &FileName, mut offset: u64, to: u64, ops: &mut Vec<DiskOp>) {
    while offset < to {
        let len = (to - offset).min(ZERO_CHUNK_BYTES.get());
        ops.push(DiskOp::Zero { file: file.clone(), offset, len });
        offset += len;
    }
}

/// Whether a name is that of a spare segment, ours or etcd's.
fn is_spare(name: &str) -> bool {
    name.strip_suffix(".tmp").is_some_and(|number| number.parse::<u64>().is_ok())
}
