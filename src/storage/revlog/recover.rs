//! Recovery: loads the durable checkpoint, then the longest chain of complete batches after it.
//! Everything is read and verified before anything is written.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Buf, Bytes};
use norn_knobs::{Knob, sometimes};

use crate::disk::{Disk, DiskError, DiskOp, DiskRead, DiskReader, FileName};
use crate::quarantine;
use crate::rewrite_unsynced::rewrite_range;

use super::binding;
use super::checkpoint::{self, CHECKPOINT_MAGIC, INDEX_MAGIC, Manifest, ManifestSegment};
use super::log::RevisionLog;
use super::record::{self, BATCH_HEADER_BYTES, BatchHeader};
use super::segment::{
    LIVE_MAGIC, NO_VERSION, SEGMENT_HEADER_BYTES, Segment, SegmentName, chain_of_header,
};
use super::{
    CheckpointTicket, Recovered, RevLogError, RevLogOptions, TableRecord, TornTail, sealed,
};

/// A revision log that was read and not changed. It can be read from, but not appended to.
pub struct InspectedLog {
    log: RevisionLog,
    recovered: Recovered,
    /// Entries of the directory.
    names: Vec<String>,
    /// Bytes after the checkpoint. They may be in the page cache only.
    unsynced: Vec<(FileName, Range<u64>)>,
    damaged_images: Vec<FileName>,
    outdated_image: Option<(i64, Bytes)>,
}

impl InspectedLog {
    /// Reads the log in `dir`. `None`: there is none. `reader` is a second handle of the same disk,
    /// kept for reads.
    pub fn read(
        disk: &dyn DiskRead,
        reader: DiskReader,
        dir: FileName,
        opts: RevLogOptions,
    ) -> Result<Option<InspectedLog>, RevLogError> {
        if !exists(disk, &dir)? {
            return Ok(None);
        }

        let names = disk.list(&dir)?;
        let mut files: Vec<_> = names.iter().filter_map(|name| SegmentName::parse(name)).collect();
        files.sort_unstable();

        // The checkpoint gives the durable state, and the batches after it continue that state.
        let file = checkpoint::checkpoint_file(&dir);
        let mut log = RevisionLog::empty(reader, dir, opts);
        let body = sealed::read(disk, &file, CHECKPOINT_MAGIC)?;
        log.checkpoint_bytes = (body.len() + sealed::HEADER_BYTES) as u64;
        let manifest = Manifest::decode(body);
        let manifest = manifest.ok_or_else(|| corrupt(&file, 0, "not a checkpoint"))?;
        log.salt = manifest.salt;
        log.load_segments(disk, &manifest, &files, &file)?;
        log.load_state(&manifest);

        let mut unsynced = Vec::new();
        let truncation = log.replay_batches(disk, &manifest, &files, &mut unsynced)?;
        let mut recovered = Recovered {
            applied_index: log.applied_index,
            term: log.term,
            last_main: log.last.0,
            checkpoint_index: manifest.applied_index,
            truncation,
            ..Recovered::default()
        };
        log.on_segments_changed();

        let damaged_images = log.load_image(disk, &names, manifest.dead_count, &mut recovered)?;
        // An image from before records died is moved out of `recovered`, whose users expect one
        // that matches the log exactly.
        let outdated_image = recovered.index_image.take_if(|_| log.index_bytes().is_none());

        Ok(Some(InspectedLog { log, recovered, names, unsynced, damaged_images, outdated_image }))
    }

    /// The log, for reads.
    pub fn log(&self) -> &RevisionLog {
        &self.log
    }

    /// What recovery found.
    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// The newest index image, if records have died since it was written. It is like
    /// [`Recovered::index_image`], except that the caller must drop the revisions which
    /// [`RevisionLog::value_bytes`] does not find.
    pub fn outdated_index_image(&self) -> Option<&(i64, Bytes)> {
        self.outdated_image.as_ref()
    }

    /// Whether batches follow the checkpoint.
    pub fn has_batches_after_checkpoint(&self) -> bool {
        self.unsynced.iter().any(|(_, range)| range.end > range.start.max(SEGMENT_HEADER_BYTES))
    }

    /// Prepares the log for appending: truncates its torn tail and removes unreferenced files. Torn
    /// and corrupt bytes are kept in the directory `quarantine`; their new names are returned. The
    /// files must not have changed since they were read. A full disk ends the quarantine early, and
    /// is not an error.
    pub fn open(
        self,
        disk: &mut dyn Disk,
        quarantine: Option<&FileName>,
    ) -> Result<(RevisionLog, Vec<FileName>), RevLogError> {
        let mut kept = Vec::new();

        // Rewrite these bytes, so that the next checkpoint's sync covers them.
        for (file, range) in &self.unsynced {
            rewrite_range(disk, file, range.clone())?;
        }

        if let Some(dir) = quarantine {
            match self.quarantine_discarded(disk, dir, &mut kept) {
                // On a full disk, go on without the copies: the WAL has these entries, and the
                // start must not fail.
                Ok(()) | Err(DiskError::NoSpace { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }

        if let Some(TornTail { file, offset, .. }) = self.recovered.truncation {
            sometimes!("the revision log has a torn tail");

            // The truncation must be durable. Otherwise a power loss could keep the next batch
            // written here, but not the new length. The stale bytes after it would then reappear,
            // with a valid chain if that batch equals the lost one.
            disk.execute(&DiskOp::SetLen { file: file.clone(), len: offset })?;
            disk.execute(&DiskOp::Sync { file })?;
        }

        self.log.remove_unreferenced_files(disk, &self.names)?;
        Ok((self.log, kept))
    }

    /// Quarantines the torn tail, the segments after it, and corrupt index images. Appends their
    /// new names to `kept`.
    fn quarantine_discarded(
        &self,
        disk: &mut dyn Disk,
        dir: &FileName,
        kept: &mut Vec<FileName>,
    ) -> Result<(), DiskError> {
        let active = self.log.active().name;
        let segments = self.names.iter().filter_map(|name| SegmentName::parse(name));
        let later = segments.filter(|name| name.first > active.last);
        let later_files = later.map(|name| name.file(&self.log.dir));
        for file in later_files.chain(self.damaged_images.clone()) {
            kept.push(quarantine::move_into(disk, dir, &file)?);
        }

        if let Some(TornTail { file, offset, .. }) = &self.recovered.truncation {
            let name = format!("{}.from-byte-{offset}", file.base());
            let mut ops = Vec::new();
            let to = quarantine::reserve(disk, dir, &name, &mut ops)?;
            ops.iter().try_for_each(|op| disk.execute(op))?;
            quarantine::copy(disk, file, *offset, &to)?;
            kept.push(to);
        }
        Ok(())
    }
}

impl RevisionLog {
    /// Opens the log in `dir`, or makes an empty one. `reader` is a second handle of the same disk,
    /// kept for reads. A torn tail is dropped. To keep it, use [`InspectedLog::open`].
    pub fn open(
        disk: &mut dyn Disk,
        reader: DiskReader,
        dir: FileName,
        opts: RevLogOptions,
    ) -> Result<(RevisionLog, Recovered), RevLogError> {
        let file = checkpoint::checkpoint_file(&dir);
        if disk.len(&file)?.is_none() {
            // The salt 0 means that the log has no salt.
            let log = RevisionLog::create(disk, reader, dir, opts, 0)?;
            return Ok((log, Recovered::default()));
        }

        let inspected = InspectedLog::read(disk, reader, dir, opts)?;
        let inspected = inspected.ok_or(RevLogError::Missing { file })?;
        let recovered = inspected.recovered.clone();
        let (log, _) = inspected.open(disk, None)?;
        Ok((log, recovered))
    }

    /// Creates an empty log with a durable checkpoint in `dir`, which must not hold one. `salt`
    /// distinguishes its files from another log's, so it should be random.
    pub fn create(
        disk: &mut dyn Disk,
        reader: DiskReader,
        dir: FileName,
        opts: RevLogOptions,
        salt: u32,
    ) -> Result<RevisionLog, RevLogError> {
        if exists(disk, &dir)? {
            let file = checkpoint::checkpoint_file(&dir);
            let reason = "a revision log exists already".to_owned();
            return Err(DiskError::Io { file, action: "create", reason }.into());
        }

        let mut ops = Vec::new();
        let (mut log, ticket) = RevisionLog::begin_create(reader, dir, opts, salt, &mut ops);
        ops.iter().try_for_each(|op| disk.execute(op))?;
        let has_succeeded = true;
        log.complete_checkpoint(ticket, has_succeeded);
        Ok(log)
    }

    /// Emits the creation of an empty log in the new directory `dir`, with the `salt` of
    /// [`RevisionLog::create`]. It accepts appends immediately. When the operations complete, pass
    /// the ticket to [`RevisionLog::complete_checkpoint`].
    pub fn begin_create(
        reader: DiskReader,
        dir: FileName,
        opts: RevLogOptions,
        salt: u32,
        ops: &mut Vec<DiskOp>,
    ) -> (RevisionLog, CheckpointTicket) {
        ops.push(DiskOp::MakeDir { dir: dir.clone() });
        let mut log = RevisionLog::empty(reader, dir, opts);
        log.salt = salt;
        let ticket = log.emit_initial_files(ops);
        (log, ticket)
    }

    /// Adds the empty segment 0 to the log, and emits its file and the first checkpoint.
    fn emit_initial_files(&mut self, ops: &mut Vec<DiskOp>) -> CheckpointTicket {
        let chain = self.salt;
        let first = SegmentName::appended(0);
        let segment = self.new_segment(first, chain);
        let file = segment.file.clone();
        self.dirty.insert(segment.uid);
        self.segments.push(segment);
        self.on_segments_changed();

        ops.push(DiskOp::Create { file: file.clone() });
        ops.push(DiskOp::Write { file, offset: 0, data: first.header(chain) });
        ops.push(DiskOp::SyncDir { dir: self.dir.parent() });
        self.checkpoint(ops).expect("no checkpoint is in flight")
    }

    /// Reports that the log's directory was renamed. No GC run may be in progress, because it
    /// refers to files by name.
    pub fn set_dir(&mut self, dir: FileName) {
        assert!(self.gc_run.is_none() && self.live_file_write.is_none(), "files are being written");

        for segment in &mut self.segments {
            segment.file = segment.name.file(&dir);
        }
        for file in self.garbage.iter_mut().chain(&mut self.images.files) {
            *file = FileName::new(format!("{dir}/{}", file.base()));
        }
        self.dir = dir;
    }

    /// Adds the segments that the checkpoint lists to the log, with their live records. `files` are
    /// the segments in the directory, and `file` names the checkpoint in errors.
    fn load_segments(
        &mut self,
        disk: &dyn DiskRead,
        manifest: &Manifest,
        files: &[SegmentName],
        file: &FileName,
    ) -> Result<(), RevLogError> {
        // The highest segment number that is dealt with. One collected file may cover several
        // listed segments.
        let mut covered = None;
        for listed in &manifest.segments {
            if covered >= Some(listed.name.last) {
                continue;
            }
            if covered >= Some(listed.name.first) || listed.name.last > manifest.segment {
                return Err(corrupt(file, 0, "the list of segments is out of order"));
            }
            covered = Some(listed.name.last);

            // The collector may have replaced the listed segment after the checkpoint.
            let newer = files.iter().filter(|name| name.supersedes(listed.name));
            if let Some(newer) = newer.max_by_key(|name| name.generation) {
                sometimes!("recovery finds a segment that was collected after the checkpoint");
                covered = Some(newer.last);
                // The collector writes version 0 of a `.live` file.
                let segment = self.load_segment(disk, listed, *newer, 0)?;
                self.segments.push(segment);
            } else if listed.live_records == 0 && listed.name.last != manifest.segment {
                sometimes!(
                    "recovery skips a dead segment whose file is gone",
                    !files.contains(&listed.name)
                );

                // A sealed segment without live records is skipped, because the collector may have
                // removed some of its files.
                continue;
            } else if files.contains(&listed.name) {
                let segment = self.load_segment(disk, listed, listed.name, listed.live_version)?;
                self.segments.push(segment);
            } else {
                sometimes!("a segment that the checkpoint lists is missing");
                return Err(RevLogError::Missing { file: listed.name.file(&self.dir) });
            }
        }

        match self.segments.last() {
            Some(last) if last.name == SegmentName::appended(manifest.segment) => Ok(()),
            _ => Err(corrupt(file, 0, "the active segment is not listed")),
        }
    }

    /// Checks the header of the segment `name`, which is `listed` or its replacement, and loads the
    /// slots from its `.live` file. With `NO_VERSION` there is no such file, and no slot is loaded.
    fn load_segment(
        &mut self,
        disk: &dyn DiskRead,
        listed: &ManifestSegment,
        name: SegmentName,
        live_version: u32,
    ) -> Result<Segment, RevLogError> {
        self.next_uid += 1;
        let mut segment = Segment::new(&self.dir, name, self.next_uid, listed.low, 0);
        let file = segment.file.clone();
        let len = disk.len(&file)?.unwrap_or(0);
        let header = disk.read_at(&file, 0, SEGMENT_HEADER_BYTES as usize)?;
        segment.chain = chain_of_header(&header, name)
            .ok_or_else(|| corrupt(&file, 0, "damaged segment header"))?;
        if !self.is_own_segment(name, segment.chain) {
            sometimes!("a segment belongs to another revision log");
            return Err(corrupt(&file, 0, "the segment is another store's"));
        }

        if live_version != NO_VERSION {
            let live_file = name.live_file(&self.dir, live_version);
            let body = sealed::read(disk, &live_file, LIVE_MAGIC)?;
            if segment.load_live(live_version, body).is_none() {
                return Err(corrupt(&live_file, 0, "about another segment"));
            }
            if segment.bytes > len {
                return Err(corrupt(&file, len, "the file ends before its records"));
            }
            if binding::is_other_segment(disk, &file, name, segment.bytes, segment.chain)? {
                return Err(corrupt(&live_file, 0, "this file or its segment is another store's"));
            }
            segment.live_durable = Some(segment.live_records);
        }
        Ok(segment)
    }

    /// Whether the segment after the loaded ones may have this chain value in its header.
    fn is_own_segment(&self, name: SegmentName, chain: u32) -> bool {
        if name.generation > 0 || name.first == 0 {
            return !binding::has_other_salt(name, chain, self.salt);
        }

        let previous_name = SegmentName::appended(name.first - 1);
        match self.segments.last() {
            Some(previous) if previous.name == previous_name => previous.chain == chain,
            // The preceding segment was collected or removed, so its chain value is unknown.
            _ => true,
        }
    }

    /// Takes the tables, the counters and the applied position from the checkpoint.
    fn load_state(&mut self, manifest: &Manifest) {
        for change in &manifest.tables {
            self.change_table(change);
        }

        self.dead_count = manifest.dead_count;
        self.checkpoint_dead_count = manifest.dead_count;
        self.durable_index = manifest.applied_index;
        self.durable_segment = manifest.segment;
        self.applied_index = manifest.applied_index;
        self.term = manifest.term;
        self.last = manifest.last;
    }

    /// Replays the checkpoint's active segment up to the checkpoint's position, where any error is
    /// corruption. Then replays the rest of that segment, and adds later segments to the log, as
    /// far as the chain is valid. Appends the byte ranges after the checkpoint to `unsynced`,
    /// because they may not be durable. Returns the torn tail to truncate, if any.
    fn replay_batches(
        &mut self,
        disk: &dyn DiskRead,
        manifest: &Manifest,
        files: &[SegmentName],
        unsynced: &mut Vec<(FileName, Range<u64>)>,
    ) -> Result<Option<TornTail>, RevLogError> {
        let active = self.segments.last_mut().expect("load_segments checked");
        let file = active.file.clone();
        let from = active.bytes;

        // Up to the checkpoint's position, only the slots have to be rebuilt.
        let mut batches = BatchReader::open(disk, active)?;
        while batches.offset < manifest.offset {
            let at = batches.offset;
            let Some((_, batch)) = batches.next(disk)? else {
                sometimes!("a batch before the checkpoint is damaged");
                return Err(corrupt(&file, at, "damaged batch before the checkpoint"));
            };
            // The checkpoint has the tables up to here, so their changes are ignored.
            index_batch(active, batch, at, &mut |_| {}).map_err(|what| corrupt(&file, at, what))?;
        }
        if batches.offset != manifest.offset || batches.chain != manifest.chain {
            return Err(corrupt(&file, from, "the batches are not those of the checkpoint"));
        }

        // Each round replays the valid batches of one segment.
        let mut unproven_from = manifest.offset;
        loop {
            let mut changes: Vec<TableRecord> = Vec::new();
            let active = self.segments.last_mut().expect("there is an active segment");
            while let Some((header, batch)) = batches.next(disk)? {
                let at = batches.offset - batch.len() as u64;
                if index_batch(active, batch, at, &mut |change| changes.push(change)).is_err() {
                    // The chain value is right, so the batch was not torn, but written wrong.
                    return Err(corrupt(&active.file, at, "unreadable batch"));
                }
                self.applied_index = header.applied_index;
                self.term = header.term;
            }

            let end = batches.offset;
            let chain = batches.chain;
            let file_bytes = batches.file_bytes;
            active.bytes = end;
            active.written = end;
            active.chain = chain;
            unsynced.push((active.file.clone(), unproven_from..end));
            // The checkpoint covers no byte of a later segment.
            unproven_from = 0;

            if let Some(slot) = active.slots.last() {
                self.last = self.last.max(slot.revision());
            }
            let file = active.file.clone();
            let number = active.name.last;
            let uid = active.uid;
            for change in changes {
                self.change_table(&change);
            }
            self.dirty.insert(uid);

            // The log continues in the next segment only if this one is complete, and the next
            // header continues the chain.
            let next = SegmentName::appended(number + 1);
            sometimes!(
                "a later segment follows a torn batch",
                end < file_bytes && files.contains(&next)
            );
            if end == file_bytes && files.contains(&next) {
                let header =
                    disk.read_at(&next.file(&self.dir), 0, SEGMENT_HEADER_BYTES as usize)?;
                sometimes!(
                    "the next segment's header continues another chain",
                    chain_of_header(&header, next).is_some_and(|other| other != chain)
                );
                if chain_of_header(&header, next) == Some(chain) {
                    let segment = self.new_segment(next, chain);
                    batches = BatchReader::open(disk, &segment)?;
                    self.segments.push(segment);
                    continue;
                }
            }
            if end < file_bytes {
                return Ok(Some(TornTail { file, offset: end, bytes: file_bytes - end }));
            }
            return Ok(None);
        }
    }

    /// Loads the newest usable index image into `recovered`, and registers its file with the log.
    /// `dead_count` is the checkpoint's count. Returns the damaged images that were tried, and
    /// stores the last of their errors in `recovered`.
    fn load_image(
        &mut self,
        disk: &dyn DiskRead,
        names: &[String],
        dead_count: u64,
        recovered: &mut Recovered,
    ) -> Result<Vec<FileName>, RevLogError> {
        let mut damaged = Vec::new();
        let mains = names.iter().filter_map(|name| {
            let digits = name.strip_prefix("index-")?.strip_suffix(".idx")?;
            i64::from_str_radix(digits, 16).ok()
        });
        let mut mains: Vec<i64> = mains.filter(|main| (0..=self.last.0).contains(main)).collect();
        mains.sort_unstable();

        for main in mains.into_iter().rev() {
            let file = checkpoint::index_file(&self.dir, main);
            let mut body = match sealed::read(disk, &file, INDEX_MAGIC) {
                Ok(body) => body,
                Err(error) if !error.is_damage() => return Err(error),
                // A corrupt image only costs a scan to rebuild the index.
                Err(error) => {
                    sometimes!("an index image is damaged");
                    recovered.index_damage = Some(error);
                    damaged.push(file);
                    continue;
                }
            };

            let bytes = (body.len() + sealed::HEADER_BYTES) as u64;
            // The body begins with the main revision and the salted dead-record count.
            if body.len() < 16 || body.get_i64_le() != main {
                continue;
            }

            let image_dead_count = checkpoint::salted(body.get_u64_le(), self.salt);
            // An image with a higher count is skipped: it lacks revisions that are live in the
            // checkpoint.
            sometimes!(
                "an index image lacks revisions that are live in the checkpoint",
                image_dead_count > dead_count
            );
            if image_dead_count <= dead_count {
                self.images.files.push(file);
                self.images.bytes = bytes;
                self.images.dead_count = Some(image_dead_count);
                recovered.index_image = Some((main, body));
                break;
            }
        }
        Ok(damaged)
    }

    /// Removes files that nothing refers to. Their removal is durable, so that a stale image cannot
    /// come back and match by chance.
    fn remove_unreferenced_files(
        &self,
        disk: &mut dyn Disk,
        names: &[String],
    ) -> Result<(), RevLogError> {
        let mut wanted = BTreeSet::new();
        let mut want = |file: &FileName| wanted.insert(file.base().to_string());
        want(&checkpoint::checkpoint_file(&self.dir));
        for file in &self.images.files {
            want(file);
        }
        for segment in &self.segments {
            want(&segment.file);
            if segment.live_version != NO_VERSION {
                want(&segment.name.live_file(&self.dir, segment.live_version));
            }
        }

        for name in names.iter().filter(|name| !wanted.contains(*name) && is_own_file(name)) {
            disk.execute(&DiskOp::Remove { file: self.dir.join(name) })?;
        }
        disk.execute(&DiskOp::SyncDir { dir: self.dir.clone() })?;
        Ok(())
    }
}

impl Default for Recovered {
    /// State of an empty log.
    fn default() -> Recovered {
        Recovered {
            applied_index: 0,
            term: 0,
            last_main: 0,
            checkpoint_index: 0,
            index_image: None,
            index_damage: None,
            truncation: None,
        }
    }
}

/// Whether a revision log gives this name to one of its files, finished or not.
pub fn is_own_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    let is_hex = |digits: &str| u64::from_str_radix(digits, 16).is_ok();
    let image = name.strip_prefix("index-").and_then(|rest| rest.strip_suffix(".idx"));
    let live = name.strip_suffix(".live").and_then(|rest| rest.rsplit_once('.'));

    name == "checkpoint"
        || SegmentName::parse(name).is_some()
        || image.is_some_and(is_hex)
        || live.is_some_and(|(stem, version)| {
            SegmentName::parse_stem(stem).is_some() && is_hex(version)
        })
}

/// Whether `dir` holds a log. Segments without a checkpoint are damage, except the empty first one
/// of an interrupted creation.
fn exists(disk: &dyn DiskRead, dir: &FileName) -> Result<bool, RevLogError> {
    let file = checkpoint::checkpoint_file(dir);
    if disk.len(&file)?.is_some() {
        return Ok(true);
    }

    for name in disk.list(dir)?.iter().filter_map(|name| SegmentName::parse(name)) {
        let len = disk.len(&name.file(dir))?.unwrap_or(0);
        if name != SegmentName::appended(0) || len > SEGMENT_HEADER_BYTES {
            return Err(RevLogError::Missing { file });
        }
    }
    Ok(false)
}

/// Adds the revisions of the batch at offset `at` to the slots of `segment`, and passes its table
/// records to `change`.
pub(super) fn index_batch(
    segment: &mut Segment,
    batch: Bytes,
    at: u64,
    change: &mut dyn FnMut(TableRecord),
) -> Result<(), &'static str> {
    let mut last = segment.slots.last().map_or(segment.low, |slot| slot.revision());
    let mut is_ascending = true;
    let mut on_slot = |slot: record::Slot| {
        is_ascending &= slot.revision() > last;
        last = slot.revision();
        segment.push(slot);
    };

    record::decode_batch(batch, at, &mut on_slot, change).ok_or("unreadable batch")?;
    if !is_ascending {
        return Err("revisions out of order");
    }
    Ok(())
}

pub(super) fn corrupt(file: &FileName, offset: u64, what: &'static str) -> RevLogError {
    RevLogError::Corrupt { file: file.clone(), offset, what }
}

/// Reads the complete batches of a segment, as far as the chain is valid.
pub(super) struct BatchReader {
    file: FileName,
    pub(super) file_bytes: u64,
    pub(super) offset: u64,
    pub(super) chain: u32,
    chunk: Bytes,
    chunk_at: u64,
}

const CHUNK_BYTES: Knob<usize> = Knob::new(1 << 20, 64..=1_000);

impl BatchReader {
    /// Begins at the end of the known part of the segment.
    pub(super) fn open(disk: &dyn DiskRead, segment: &Segment) -> Result<BatchReader, RevLogError> {
        let file = segment.file.clone();
        let file_bytes = disk.len(&file)?.unwrap_or(0);
        let offset = segment.bytes;
        let chain = segment.chain;
        Ok(BatchReader { file, file_bytes, offset, chain, chunk: Bytes::new(), chunk_at: 0 })
    }

    /// The next batch with its header. Returns `None` at the end of the valid chain.
    pub(super) fn next(
        &mut self,
        disk: &dyn DiskRead,
    ) -> Result<Option<(BatchHeader, Bytes)>, RevLogError> {
        let Some(header) = self.bytes(disk, BATCH_HEADER_BYTES as u64)? else {
            return Ok(None);
        };
        let header = BatchHeader::parse(&header);
        let len = BATCH_HEADER_BYTES as u64 + header.body_len;

        let Some(batch) = self.bytes(disk, len)? else {
            return Ok(None);
        };
        let Some(chain) = record::check_chain(self.chain, &batch) else {
            sometimes!("a complete batch has a wrong chain value", header.body_len > 0);
            return Ok(None);
        };

        self.chain = chain;
        self.offset += len;
        Ok(Some((header, batch)))
    }

    /// The next `len` bytes of the file, if it has that many. Refills the buffer if necessary, but
    /// does not advance `offset`.
    fn bytes(&mut self, disk: &dyn DiskRead, len: u64) -> Result<Option<Bytes>, RevLogError> {
        if len > self.file_bytes.saturating_sub(self.offset) {
            return Ok(None);
        }

        let len = len as usize;
        let start = self.offset.saturating_sub(self.chunk_at) as usize;
        if self.offset < self.chunk_at || start + len > self.chunk.len() {
            self.chunk = disk.read_at(&self.file, self.offset, len.max(CHUNK_BYTES.get()))?;
            self.chunk_at = self.offset;
            return Ok((self.chunk.len() >= len).then(|| self.chunk.slice(..len)));
        }
        Ok(Some(self.chunk.slice(start..start + len)))
    }
}
