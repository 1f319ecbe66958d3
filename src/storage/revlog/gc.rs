//! Garbage collection: reclaims the space of dead revisions in bounded steps.
//!
//! A run copies the live records of one or more adjacent sealed segments into a new file, which
//! replaces them. It starts at a segment that is more than half dead, and includes sparse or small
//! neighbours while the result fits into one segment. It also merges small neighbours, so that old
//! data does not end up in thousands of files.
//!
//! A copy needs space before it frees any. If the disk is full, the run is aborted, and the
//! collector continues with smaller runs, which may free enough space for the larger one.

use bytes::{BufMut, BytesMut};
use norn_knobs::sometimes;

use crate::disk::{DiskOp, FileName};

use super::OnMiss;
use super::gc_run::{GcRun, GcStage};
use super::log::RevisionLog;
use super::record::SLOT_BYTES;
use super::segment::{
    self, LIVE_MAGIC, NO_VERSION, ReadAhead, SEGMENT_HEADER_BYTES, Segment, SegmentName,
};
use super::{GcProgress, GcTicket, RevLogError, sealed};

/// With [`RevisionLog::set_aggressive_gc`], a segment is rewritten if more than one byte in this
/// many is dead.
const AGGRESSIVE_DEAD_DIVISOR: u64 = 16;
/// The same with [`RevisionLog::set_eager_gc`]. Under random rewriting, the files are then about a
/// sixth larger than the live data, and three bytes are copied for each that is freed.
const EAGER_DEAD_DIVISOR: u64 = 4;

impl RevisionLog {
    /// Runs one bounded GC step: copies about `budget_bytes` of live records, or removes files. The
    /// log stays readable. A corrupt record ends the run with an error, and its segment is left
    /// alone.
    pub fn collect_garbage(
        &mut self,
        budget_bytes: u64,
        ops: &mut Vec<DiskOp>,
    ) -> Result<GcProgress, RevLogError> {
        if self.gc_run.as_ref().is_some_and(|run| run.waiting.is_some()) {
            return Ok(GcProgress::Waiting);
        }

        if self.is_gc_idle && self.garbage.is_empty() {
            debug_assert!(self.choose_run(&mut Vec::new()).is_none(), "the collector has work");
            return Ok(GcProgress::Idle);
        }

        self.abort_if_sources_changed();
        if self.gc_run.is_none() {
            self.drop_dead_segments();
        }

        // Remove old files first: a new run may reuse the name of an aborted one.
        let removals = self.garbage.len();
        ops.extend(self.garbage.drain(..).map(|file| DiskOp::Remove { file }));
        let mut run = if let Some(run) = self.gc_run.take().or_else(|| self.choose_run(ops)) {
            run
        } else if removals > 0 {
            GcRun::removing()
        } else {
            self.is_gc_idle = true;
            return Ok(GcProgress::Idle);
        };

        self.is_gc_idle = false;

        if run.stage == GcStage::Copying {
            match self.copy(&mut run, budget_bytes, ops) {
                Ok(true) => {
                    self.assert_copied(&run);
                    run.stage = GcStage::WritingLiveFile;
                }
                Ok(false) => {}
                Err(error) => {
                    let (source_uid, _) = run.sources[run.source];
                    if let Some(source) =
                        self.segments.iter_mut().find(|segment| segment.uid == source_uid)
                    {
                        source.is_corrupt = true;
                    }
                    self.garbage.push(run.tmp);
                    return Err(error);
                }
            }
        } else if run.stage == GcStage::WritingLiveFile {
            let is_complete = self.write_target_live_file(&mut run, budget_bytes, ops);
            if is_complete {
                Self::finish(&self.dir, &mut run, ops);
            }
        }

        self.tickets += 1;
        run.waiting = Some(self.tickets);
        self.gc_run = Some(run);
        Ok(GcProgress::Step(GcTicket(self.tickets)))
    }

    /// Reports that the step's operations completed (`ok`), or ran out of space and will not be
    /// resubmitted. A failure aborts the run.
    pub fn complete_gc_step(&mut self, ticket: GcTicket, ok: bool) {
        let mut run = self.gc_run.take().expect("a step is in flight");
        assert_eq!(run.waiting.take(), Some(ticket.0), "the ticket belongs to another step");

        match (run.stage, ok) {
            (GcStage::Removing, _) => {}
            // The run has failed. Its unfinished files are removed, and the sources are still
            // whole.
            (_, false) => {
                self.garbage.push(run.target.live_file(&self.dir, 0));
                self.garbage.push(run.tmp);
            }
            (GcStage::Copying | GcStage::WritingLiveFile, true) => self.gc_run = Some(run),
            (GcStage::Finishing, true) => self.replace_sources(run),
        }
    }

    /// Whether a run has begun a copy that has not replaced its sources yet.
    pub fn is_gc_copying(&self) -> bool {
        self.gc_run.as_ref().is_some_and(|run| run.stage != GcStage::Removing)
    }

    /// Gives up the unfinished copy, because the disk is full. `left` holds all emitted operations
    /// that have not run, and is changed to remove the copy first. A step in flight is still
    /// completed as usual. Returns false if there is no such copy.
    ///
    /// Until [`RevisionLog::lift_gc_limit`], a copy may only take 7/8 of this one's space, plus
    /// what the collector frees meanwhile.
    pub fn abort_gc_copy(&mut self, left: &mut Vec<DiskOp>) -> bool {
        let Some(run) = &self.gc_run else { return false };
        let is_commit = |op: &DiskOp| matches!(op, DiskOp::Rename { from, .. } if *from == run.tmp);
        let is_unfinished = match run.stage {
            GcStage::Copying | GcStage::WritingLiveFile => true,
            GcStage::Finishing => left.iter().any(is_commit),
            GcStage::Removing => false,
        };
        sometimes!(
            "the disk is full after the collector's rename",
            run.is_finishing() && !is_unfinished
        );
        if !is_unfinished {
            return false;
        }

        // The copy consists of the temporary segment and version 0 of its `.live` file.
        let files = [run.tmp.clone(), run.target.live_file(&self.dir, 0)];
        left.retain(|op| !is_commit(op) && op.file().is_none_or(|file| !files.contains(file)));
        left.splice(..0, files.map(|file| DiskOp::Remove { file }));

        self.gc_bytes_max = Some(run.bytes / 8 * 7);
        // A step in flight keeps its ticket, so that the caller can still complete it.
        let waiting = run.waiting;
        self.gc_run = waiting.map(|_| GcRun { waiting, ..GcRun::removing() });
        true
    }

    /// Allows copies of any size again, after [`RevisionLog::abort_gc_copy`].
    pub fn lift_gc_limit(&mut self) {
        if self.gc_bytes_max.take().is_some() {
            self.is_gc_idle = false;
        }
    }

    /// Whether a segment is left alone only because its copy might not fit on the disk.
    pub fn is_gc_short_of_space(&self) -> bool {
        let is_due = |segment: &&Segment| self.is_collectable(segment) && self.is_sparse(segment);
        self.segments.iter().filter(is_due).any(|segment| !self.may_copy(segment.live_bytes))
    }

    /// Whether a copy of `bytes` is within the limit that was set when the disk was full.
    fn may_copy(&self, bytes: u64) -> bool {
        self.gc_bytes_max.is_none_or(|max| bytes <= max)
    }

    /// Whether a segment is worth rewriting by itself: it is damaged, or enough of it is dead.
    fn is_sparse(&self, segment: &Segment) -> bool {
        let divisor = match (self.is_gc_aggressive, self.is_gc_eager) {
            (true, _) => AGGRESSIVE_DEAD_DIVISOR,
            (false, true) => EAGER_DEAD_DIVISOR,
            (false, false) => 2,
        };

        segment.needs_rewrite || segment.dead_bytes() * divisor > segment.bytes
    }

    /// Aborts the run if more records of a source were marked dead. The copy would otherwise revive
    /// them, or remove them before a checkpoint records that they are dead.
    fn abort_if_sources_changed(&mut self) {
        let Some(run) = &self.gc_run else { return };
        assert!(
            matches!(run.stage, GcStage::Copying | GcStage::WritingLiveFile),
            "{}: a run continues after {:?}",
            run.tmp,
            run.stage
        );

        let is_unchanged = |(uid, dead_count): &(u64, u64)| {
            self.segments
                .iter()
                .any(|segment| segment.uid == *uid && segment.dead_count == *dead_count)
        };

        if !run.sources.iter().all(is_unchanged) {
            sometimes!("records die while the collector copies their segment");
            self.garbage.push(run.tmp.clone());
            if run.live_file.is_some() {
                self.garbage.push(run.target.live_file(&self.dir, 0));
            }
            self.gc_run = None;
        }
    }

    /// Whether GC may touch a segment: its whole state is in the durable checkpoint.
    fn is_collectable(&self, segment: &Segment) -> bool {
        segment.name.last < self.durable_segment
            && segment.dead_count == segment.dead_count_durable
            && segment.live_durable == Some(segment.live_records)
            && segment.live_version != NO_VERSION
            && segment.live_version == segment.live_version_emitted
            && self.pending.is_none()
            && !segment.is_corrupt
    }

    /// Removes segments without live records. The checkpoint allows them to be missing.
    fn drop_dead_segments(&mut self) {
        let mut at = 0;
        while let Some(segment) = self.segments.get(at) {
            if segment.live_records == 0 && self.is_collectable(segment) {
                let segment = self.segments.remove(at);
                self.discard(&segment);
            } else {
                at += 1;
            }
        }

        self.on_segments_changed();
    }

    /// Frees the cached blocks of a segment that has left the log, and marks its files as garbage.
    fn discard(&mut self, segment: &Segment) {
        let file = &segment.file;
        let durable = self.durable_segment;
        assert!(
            segment.name.last < durable,
            "{file} is discarded, and the checkpoint is in {durable}"
        );
        assert!(!self.dirty.contains(&segment.uid), "{file} is discarded, and waits for a sync");

        self.evict_blocks(segment.uid);
        self.gc_bytes_max = self.gc_bytes_max.map(|max| max + segment.dead_bytes());
        self.garbage.push(segment.file.clone());
        if segment.live_version != NO_VERSION {
            self.garbage.push(segment.name.live_file(&self.dir, segment.live_version));
        }
    }

    /// Finds the first adjacent segments that are worth copying, and emits the creation of their
    /// target.
    fn choose_run(&self, ops: &mut Vec<DiskOp>) -> Option<GcRun> {
        let segment_bytes = self.opts.segment_bytes;
        let is_sparse = |segment: &Segment| self.is_sparse(segment);
        let is_small = |segment: &Segment| segment.bytes < segment_bytes / 4;
        let is_collectable = |segment: &&Segment| self.is_collectable(segment);

        for (at, first) in self.segments.iter().enumerate() {
            let can_begin_run = is_collectable(&first) && (is_sparse(first) || is_small(first));
            if !can_begin_run {
                continue;
            }

            // The run takes the following segments while their live records fit into one segment.
            let mut live_bytes = 0;
            let run: Vec<&Segment> = self.segments[at..]
                .iter()
                .take_while(is_collectable)
                .take_while(|segment| is_sparse(segment) || is_small(segment))
                .take_while(|segment| {
                    live_bytes += segment.live_bytes;
                    if !self.may_copy(live_bytes) {
                        return false;
                    }
                    // The first segment is taken whatever its size, since one large batch can make
                    // a segment longer than the limit.
                    live_bytes <= segment_bytes || segment.uid == first.uid
                })
                .collect();

            // The copy must free space or merge files.
            if !run.iter().any(|segment| is_sparse(segment)) && run.len() < 2 {
                continue;
            }
            let (Some(first), Some(last)) = (run.first(), run.last()) else {
                continue;
            };

            let target = SegmentName {
                first: first.name.first,
                last: last.name.last,
                generation: run.iter().map(|segment| segment.name.generation).max()? + 1,
            };
            let tmp = FileName::new(format!("{}.tmp", target.file(&self.dir)));
            let records = run.iter().map(|segment| segment.live_records as usize).sum();

            ops.push(DiskOp::Create { file: tmp.clone() });
            ops.push(DiskOp::Write {
                file: tmp.clone(),
                offset: 0,
                data: target.header(self.salt),
            });

            return Some(GcRun {
                sources: run.iter().map(|segment| (segment.uid, segment.dead_count)).collect(),
                target,
                tmp,
                source: 0,
                slot: 0,
                slots: Vec::with_capacity(records),
                bytes: SEGMENT_HEADER_BYTES,
                stage: GcStage::Copying,
                live_file: None,
                waiting: None,
            });
        }
        None
    }

    /// Emits the copies of about `budget` bytes of records. Returns whether all are copied.
    /// Advances `run` past the copied records.
    fn copy(
        &self,
        run: &mut GcRun,
        budget: u64,
        ops: &mut Vec<DiskOp>,
    ) -> Result<bool, RevLogError> {
        let mut copies = BytesMut::new();
        let mut chunk = ReadAhead::default();

        while let Some((uid, dead_count)) = run.sources.get(run.source) {
            let segment = self.segments.iter().find(|segment| segment.uid == *uid);
            let segment = segment.expect("a run whose sources have changed is aborted");
            debug_assert_eq!(
                segment.dead_count, *dead_count,
                "{}: records died during the copy",
                segment.file
            );

            let Some(slot) = segment.slots.get(run.slot) else {
                run.source += 1;
                run.slot = 0;
                chunk = ReadAhead::default();
                continue;
            };
            if copies.len() as u64 >= budget.max(1) {
                break;
            }
            if slot.is_dead() {
                run.slot += 1;
                continue;
            }

            // A record that is being prefetched ends this step. The next step tries it again. With
            // `i64::MAX`, no revision limits the read-ahead.
            let Some(record) =
                self.scan_record(segment, slot, i64::MAX, &mut chunk, OnMiss::Prefetch)?
            else {
                break;
            };

            run.slot += 1;
            self.verify_record(segment, slot, record.clone())?;
            run.slots.push(slot.with_offset(run.bytes + copies.len() as u64));
            copies.put_slice(&record);
        }

        if !copies.is_empty() {
            let data = copies.freeze();
            let offset = run.bytes;
            run.bytes += data.len() as u64;
            ops.push(DiskOp::Write { file: run.tmp.clone(), offset, data });
        }
        Ok(run.source == run.sources.len())
    }

    /// Checks that the target has as many records and bytes as are live in the sources.
    fn assert_copied(&self, run: &GcRun) {
        let sources = self.segments.iter().skip_while(|segment| segment.uid != run.sources[0].0);

        let mut records = 0;
        let mut bytes = SEGMENT_HEADER_BYTES;
        for source in sources.take(run.sources.len()) {
            records += source.live_records;
            bytes += source.live_bytes;
        }

        assert_eq!(run.slots.len() as u64, records, "{}: copied and live records", run.tmp);
        assert_eq!(run.bytes, bytes, "{}: copied and live bytes", run.tmp);
    }

    /// Emits about `budget_bytes` of the target's `.live` file. Returns true when it is complete.
    fn write_target_live_file(
        &self,
        run: &mut GcRun,
        budget_bytes: u64,
        ops: &mut Vec<DiskOp>,
    ) -> bool {
        let (mut file, next) = match run.live_file.take() {
            Some(started) => started,
            None => {
                // A collected segment begins with version 0 of its `.live` file. The segment has no
                // batches, so its chain value stays that of its header.
                let name = run.target.live_file(&self.dir, 0);
                let mut file = sealed::SealedWriter::create(name, ops);
                let head = segment::live_head(run.target, 0, run.bytes, self.salt, run.slots.len());
                file.write(head, ops);
                (file, 0)
            }
        };

        let count = usize::try_from(budget_bytes).unwrap_or(usize::MAX) / SLOT_BYTES;
        let to = run.slots.len().min(next + count.max(1));
        file.write(segment::live_slots(&run.slots[next..to]), ops);
        run.live_file = Some((file, to));
        to == run.slots.len()
    }

    /// Emits the end of a run. The rename is its commit point.
    fn finish(dir: &FileName, run: &mut GcRun, ops: &mut Vec<DiskOp>) {
        ops.push(DiskOp::Sync { file: run.tmp.clone() });
        ops.push(DiskOp::Close { file: run.tmp.clone() });
        if let Some((live_file, listed)) = run.live_file.take() {
            assert_eq!(listed, run.slots.len(), "{}: listed and copied records", run.tmp);
            live_file.finish(LIVE_MAGIC, ops);
        }

        // The `.live` file must have a durable name before the rename makes recovery need it.
        ops.push(DiskOp::SyncDir { dir: dir.clone() });
        ops.push(DiskOp::Rename { from: run.tmp.clone(), to: run.target.file(dir) });
        ops.push(DiskOp::SyncDir { dir: dir.clone() });
        run.stage = GcStage::Finishing;
    }

    /// Builds the segment that a finished run has written, with a new uid and version 0 of its
    /// `.live` file. Takes the slots out of `run`.
    fn collected_segment(&mut self, run: &mut GcRun) -> Segment {
        let (first, _) = run.sources[0];
        let first_source = self.segments.iter().find(|segment| segment.uid == first);
        let low = first_source.expect("sources stay").low;

        self.next_uid += 1;
        let mut segment = Segment::new(&self.dir, run.target, self.next_uid, low, self.salt);
        segment.set_slots(std::mem::take(&mut run.slots));
        segment.bytes = run.bytes;
        segment.written = run.bytes;
        segment.live_covers = run.bytes;
        segment.live_version = 0;
        segment.live_version_emitted = 0;
        segment.live_durable = Some(segment.live_records);
        segment
    }

    /// Puts the segment of a finished run in the place of its sources, whose files become garbage.
    fn replace_sources(&mut self, mut run: GcRun) {
        debug_assert!(run.is_finishing(), "{}: an unfinished copy replaces its sources", run.tmp);

        let mut segment = self.collected_segment(&mut run);
        let is_source = |uid: u64| run.sources.iter().any(|(source, _)| *source == uid);
        let at =
            self.segments.iter().position(|segment| is_source(segment.uid)).expect("sources stay");

        // Records may have been marked dead after the rename was emitted. The target takes over
        // these marks, and the next checkpoint persists them.
        for source in self.segments.iter().filter(|segment| is_source(segment.uid)) {
            sometimes!(
                "records die after the collector has emitted its rename",
                !run.sources.contains(&(source.uid, source.dead_count))
            );
            for slot in source.slots.iter().filter(|slot| slot.is_dead()) {
                segment.mark_dead(slot.revision());
            }
        }

        let sources: Vec<Segment> = self.segments.drain(at..at + run.sources.len()).collect();
        self.segments.insert(at, segment);
        for (source, (uid, _)) in sources.into_iter().zip(&run.sources) {
            assert_eq!(source.uid, *uid, "{} is replaced, and was not copied", source.file);
            self.discard(&source);
        }
        self.on_segments_changed();
    }
}
