//! Reads segments: frames, checksums, and distinguishing a torn tail from corruption.

use bytes::{Buf, Bytes};
use norn_knobs::{Knob, sometimes};

use crate::disk::{DiskRead, FileName};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, RecordKind, SECTOR_BYTES};
use super::segment::SegmentName;
use super::term_check::TermCheck;
use super::{Repair, Replay, WalEntry, WalError, WalHardState, WalMark, WalPosition};

/// A record with a valid checksum, and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The segment that holds it.
    pub file: FileName,
    /// Offset of its frame.
    pub offset: u64,
    /// The record type.
    pub kind: RecordKind,
    /// The payload.
    pub data: Bytes,
}

impl Record {
    pub(super) fn corrupt(&self, what: &'static str) -> WalError {
        WalError::Corrupt { file: self.file.clone(), offset: self.offset, what }
    }
}

/// End of the last file, as far as it could be read.
pub(super) struct Tail {
    pub(super) file: FileName,
    /// End of the last whole record.
    pub(super) offset: u64,
    /// Length of the frame of that record.
    pub(super) last_frame_bytes: u64,
    pub(super) file_bytes: u64,
    /// Running checksum at `offset`, and at the beginning of the file.
    pub(super) crc: u32,
    pub(super) crc_at_start: u32,
    pub(super) saw_metadata: bool,
    /// The offset from which no later record proves that the data is durable: see [`UnprovenTail`].
    pub(super) unproven_from: u64,
    /// Reason why the record at `offset` is torn. `None`: there is no torn record.
    pub(super) torn: Option<&'static str>,
}

/// Finds the part at the end of a file that the last sync may have missed.
///
/// ```text
///   entries | state | entries, state | state | state | entries, state
///    synced   not      synced          not     not     the last save: was it synced?
///                                    ^ from
/// ```
///
/// A save with entries, votes or snapshots is synced before the next is written. So only states and
/// the last save can be missing from the disk. Save boundaries are not visible: saves with no state
/// between them count as one.
#[derive(Default)]
struct UnprovenTail {
    from: u64,
    /// Offset of the first state in the current run of states. `None`: the last record was not a
    /// state.
    states_from: Option<u64>,
}

impl UnprovenTail {
    /// Takes the next record. If it follows a run of states, `from` moves to the start of that run.
    fn observe(&mut self, record: &Record) {
        if record.kind == RecordKind::State {
            self.states_from.get_or_insert(record.offset);
        } else if let Some(states_from) = self.states_from.take() {
            self.from = states_from;
        }
    }
}

/// Passes every record of the segments to `visit`, and returns the end of the last segment.
pub(super) fn scan(
    disk: &dyn DiskRead,
    dir: &FileName,
    segments: &[SegmentName],
    visit: &mut dyn FnMut(Record) -> Result<(), WalError>,
) -> Result<Tail, WalError> {
    let mut crc = 0;
    let mut tail = None;

    for (at, segment) in segments.iter().enumerate() {
        let is_last = at + 1 == segments.len();
        let mut reader = Reader::open(disk, segment.file(dir), is_last, crc)?;
        let mut saw_metadata = false;
        let mut unproven = UnprovenTail::default();
        let mut last_frame_bytes = 0;

        let torn = loop {
            match reader.next()? {
                ReadStep::Record(record) => {
                    saw_metadata |= record.kind == RecordKind::Metadata;
                    unproven.observe(&record);
                    last_frame_bytes = reader.offset - record.offset;
                    visit(record)?;
                }
                ReadStep::End => break None,
                ReadStep::Torn(what) => break Some(what),
            }
        };

        // Every segment but the last was synced in full, so it must be complete.
        if !is_last {
            assert!(
                torn.is_none(),
                "{} is not the tail, and counts as torn: {torn:?}",
                reader.file
            );
            if !saw_metadata {
                return Err(reader.corrupt("no metadata record before the end of the file"));
            }
            if !is_zero(disk, &reader.file, reader.offset, reader.file_bytes)? {
                sometimes!("a sealed WAL segment has zeros instead of a record");
                return Err(reader.corrupt("zeros instead of a record"));
            }
        }

        let crc_at_start = crc;
        crc = reader.crc;
        tail = Some(Tail {
            file: reader.file,
            offset: reader.offset,
            last_frame_bytes,
            file_bytes: reader.file_bytes,
            crc,
            crc_at_start,
            saw_metadata,
            unproven_from: unproven.from,
            torn,
        });
    }
    tail.ok_or_else(|| WalError::NotFound { dir: dir.clone(), index: 0 })
}

/// What shows that a segment has all its synced records.
#[derive(Clone, Debug)]
pub(crate) enum SegmentEnd {
    /// The last record to check. Later ones are being written.
    Mark(WalMark),
    /// The next segment begins with the checksum at which this one must end.
    Sealed { next: Option<FileName> },
}

/// Checks the records of one segment.
pub(crate) fn verify_segment(
    disk: &dyn DiskRead,
    file: &FileName,
    end: &SegmentEnd,
) -> Result<(), WalError> {
    // Only synced records are read, so none may be torn. The checksum 0 makes the reader adopt the
    // one in the file's first record.
    let may_be_torn = false;
    let mut reader = Reader::open(disk, file.clone(), may_be_torn, 0)?;
    let mut types = TypeCheck::default();

    while let ReadStep::Record(record) = reader.next()? {
        if !types.accepts(&record) {
            sometimes!("the scrub finds a WAL record of the wrong type");
            return Err(record.corrupt("a record of the wrong type"));
        }
        if let SegmentEnd::Mark(mark) = end
            && (mark.offset, mark.crc) == (record.offset, reader.crc)
        {
            return Ok(());
        }
    }

    let is_at_end = match end {
        SegmentEnd::Mark(_) => false,
        SegmentEnd::Sealed { next } => {
            let expected = next.as_ref().and_then(|next| first_crc(disk, next));
            expected.is_none_or(|expected| expected == reader.crc)
        }
    };
    let is_complete =
        is_at_end && reader.offset > 0 && is_zero(disk, file, reader.offset, reader.file_bytes)?;
    sometimes!("the scrub finds that synced WAL records are missing", !is_complete);
    if is_complete { Ok(()) } else { Err(reader.corrupt("synced records are missing")) }
}

/// The checksum with which a segment begins. `None` if its head is damaged or cannot be read, which
/// the check of that segment reports.
fn first_crc(disk: &dyn DiskRead, file: &FileName) -> Option<u32> {
    let may_be_torn = false;
    let mut reader = Reader::open(disk, file.clone(), may_be_torn, 0).ok()?;
    let mut read_record = || matches!(reader.next(), Ok(ReadStep::Record(_))).then_some(reader.crc);

    // Only the second record shows that the first is intact.
    let crc = read_record()?;
    read_record().map(|_| crc)
}

/// Checks the types of a segment's records, which the checksums do not cover.
#[derive(Default)]
struct TypeCheck {
    record_count: usize,
    state: WalHardState,
    terms: TermCheck,
}

impl TypeCheck {
    /// Whether the next record has the content and the position of its type.
    fn accepts(&mut self, record: &Record) -> bool {
        // Every segment begins with a checksum and the metadata.
        self.record_count += 1;
        if self.record_count == 1 && record.kind != RecordKind::Crc {
            return false;
        }
        if (record.kind == RecordKind::Metadata) != (self.record_count == 2) {
            return false;
        }
        if !self.terms.accepts(record.kind, &record.data) {
            return false;
        }

        let data = record.data.clone();
        match record.kind {
            RecordKind::Entry => {
                frame::parse_entry(data).is_some_and(|(term, index)| term > 0 && index > 0)
            }
            RecordKind::State => frame::parse_state(data).is_some_and(|state| {
                let before = std::mem::replace(&mut self.state, state);
                may_follow(state, before)
            }),
            RecordKind::Snapshot => frame::parse_snapshot(data).is_some(),
            RecordKind::Metadata | RecordKind::Crc => true,
        }
    }
}

/// Neither the term nor the commit index may decrease.
fn may_follow(state: WalHardState, before: WalHardState) -> bool {
    state.term >= before.term && state.commit >= before.commit
}

/// Builds a [`Replay`] from the records after a position.
pub(super) struct ReplayBuilder {
    start: WalPosition,
    metadata: Option<Bytes>,
    state: Option<WalHardState>,
    entries: Vec<WalEntry>,
    snapshot_found: bool,
    /// Whether the current segment has had its metadata.
    is_past_head: bool,
    terms: TermCheck,
    /// Snapshot records after the start.
    pub(super) later_snapshots: Vec<WalPosition>,
    /// Index of the last entry or snapshot written, needed or not.
    pub(super) last_index: u64,
}

impl ReplayBuilder {
    pub(super) fn new(start: WalPosition) -> ReplayBuilder {
        ReplayBuilder {
            start,
            metadata: None,
            state: None,
            entries: Vec::new(),
            snapshot_found: false,
            is_past_head: false,
            terms: TermCheck::default(),
            later_snapshots: Vec::new(),
            last_index: 0,
        }
    }

    /// Adds the next record to the replay. Fails if the record contradicts earlier ones.
    pub(super) fn take(&mut self, record: Record) -> Result<(), WalError> {
        self.check_type(&record)?;

        match record.kind {
            RecordKind::Crc => {}
            RecordKind::Metadata => match &self.metadata {
                Some(known) if *known != record.data => {
                    return Err(record.corrupt("metadata differs from that of the files before"));
                }
                _ => self.metadata = Some(record.data),
            },
            RecordKind::State => return self.take_state(&record),
            RecordKind::Snapshot => return self.take_snapshot(record),
            RecordKind::Entry => return self.take_entry(record),
        }
        Ok(())
    }

    /// Refuses a record that is readable, but whose type must be damaged. No checksum covers it.
    fn check_type(&mut self, record: &Record) -> Result<(), WalError> {
        let is_metadata = record.kind == RecordKind::Metadata;
        self.is_past_head = record.offset > 0 && (self.is_past_head || is_metadata);

        // Otherwise the repair of a segment without a head would remove all its records.
        if !self.is_past_head && record.kind != RecordKind::Crc {
            return Err(record.corrupt("a record before the segment's metadata"));
        }
        if !self.terms.accepts(record.kind, &record.data) {
            return Err(record.corrupt("a state that has the type of an entry"));
        }
        Ok(())
    }

    /// Checks a snapshot record at the start position, or remembers one after that position.
    fn take_snapshot(&mut self, record: Record) -> Result<(), WalError> {
        let snapshot = frame::parse_snapshot(record.data.clone());
        let snapshot = snapshot.ok_or_else(|| record.corrupt("unreadable snapshot record"))?;

        if snapshot.index == self.start.index {
            if snapshot.term != self.start.term {
                return Err(WalError::SnapshotMismatch {
                    file: record.file,
                    offset: record.offset,
                    expected: self.start.term,
                    found: snapshot.term,
                });
            }
            self.snapshot_found = true;

            // Terms never decrease in a log. Entries of an older term are left over from before a
            // leader's snapshot replaced the log.
            if self.entries.first().is_some_and(|entry| entry.term < snapshot.term) {
                sometimes!("the WAL has entries from before a snapshot replaced the log");
                self.entries.clear();
            }
        } else if snapshot.index > self.start.index {
            self.later_snapshots.push(WalPosition { index: snapshot.index, term: snapshot.term });
        }

        self.last_index = self.last_index.max(snapshot.index);
        Ok(())
    }

    /// Validates and records a hard state. The checksum does not cover a record's type, so with a
    /// flipped type bit an empty entry looks like a state, and vice versa. An entry may have a
    /// higher term than the last state, because entries are written first and a crash can come in
    /// between.
    fn take_state(&mut self, record: &Record) -> Result<(), WalError> {
        let state = frame::parse_state(record.data.clone());
        let state = state.ok_or_else(|| record.corrupt("unreadable state"))?;

        if !may_follow(state, self.state.unwrap_or_default()) {
            return Err(record.corrupt("a state whose term or commit index falls"));
        }

        self.state = Some(state);
        Ok(())
    }

    /// Adds an entry, which replaces all entries from its index on. Only entries after the start
    /// position are kept.
    fn take_entry(&mut self, record: Record) -> Result<(), WalError> {
        let parsed = frame::parse_entry(record.data.clone());
        let (term, index) = parsed.ok_or_else(|| record.corrupt("unreadable entry"))?;
        if term == 0 || index == 0 {
            return Err(record.corrupt("an entry without a term or an index"));
        }

        self.last_index = index;
        if index > self.start.index {
            let keep = index - self.start.index - 1;
            if keep > self.entries.len() as u64 {
                sometimes!("the entries in the WAL have a gap");
                return Err(WalError::EntryGap {
                    file: record.file,
                    offset: record.offset,
                    expected: self.start.index + self.entries.len() as u64 + 1,
                    found: index,
                });
            }

            // A new leader's entries replace the uncommitted entries of an old one.
            sometimes!(
                "a replayed entry replaces several earlier ones",
                keep + 1 < self.entries.len() as u64
            );
            self.entries.truncate(keep as usize);
            if self.entries.last().is_some_and(|previous| previous.term > term) {
                return Err(record.corrupt("the entry before is of a later term"));
            }
            debug_assert_eq!(
                self.entries.last().map_or(self.start.index, |previous| previous.index),
                index - 1,
                "the replayed entries have a gap"
            );
            self.entries.push(WalEntry { term, index, data: record.data });
        } else {
            // This entry is at or before the start, and replaces everything after it. etcd keeps
            // the old entries, even though their terms then decrease.
            sometimes!("an entry before a snapshot replaces later ones", !self.entries.is_empty());
            self.entries.clear();
        }
        Ok(())
    }

    /// Returns the replay, which describes the repair that a torn `tail` needs. Nothing is written.
    pub(super) fn finish(self, tail: &Tail) -> Result<Replay, WalError> {
        let Some(metadata) = self.metadata else {
            let file = tail.file.clone();
            return Err(WalError::Corrupt {
                file,
                offset: tail.offset,
                what: "no metadata record",
            });
        };

        let repaired = tail.torn.map(|reason| Repair {
            file: tail.file.clone(),
            offset: tail.offset,
            copy: FileName::new(format!("{}.broken", tail.file)),
            reason,
        });
        let ReplayBuilder { state, entries, snapshot_found, .. } = self;
        Ok(Replay { metadata, state, entries, snapshot_found, repaired })
    }
}

enum ReadStep {
    Record(Record),
    End,
    Torn(&'static str),
}

struct Reader<'a> {
    disk: &'a dyn DiskRead,
    file: FileName,
    file_bytes: u64,
    is_last: bool,
    crc: u32,
    offset: u64,
    /// Bytes of the file from `chunk_at` on.
    chunk: Bytes,
    chunk_at: u64,
}

/// Entries are slices of their chunk, which is small enough that one long-lived entry pins little
/// memory.
const CHUNK_BYTES: Knob<usize> = Knob::new(256 << 10, 64..=1_000);

impl<'a> Reader<'a> {
    /// Begins at the start of `file`. Only the last segment (`is_last`) may end in a torn record.
    /// `crc` is the running checksum before the file, or 0 if that is unknown.
    fn open(
        disk: &'a dyn DiskRead,
        file: FileName,
        is_last: bool,
        crc: u32,
    ) -> Result<Self, WalError> {
        let file_bytes = disk.len(&file)?.unwrap_or(0);
        Ok(Reader {
            disk,
            file,
            file_bytes,
            is_last,
            crc,
            offset: 0,
            chunk: Bytes::new(),
            chunk_at: 0,
        })
    }

    /// Reads and verifies the next record, and advances past it. At the end of the records, at a
    /// torn record and on an error, `offset` stays at the start of the frame.
    fn next(&mut self) -> Result<ReadStep, WalError> {
        let left = self.file_bytes - self.offset;
        if left == 0 {
            return Ok(ReadStep::End);
        }

        let Some(mut raw) = self.bytes(self.offset, FRAME_HEADER_BYTES.min(left))? else {
            return self.torn_or_corrupt("the file ends within a frame header");
        };
        if left < FRAME_HEADER_BYTES {
            // The preallocated zeros may end with less than a whole header.
            if raw.iter().all(|byte| *byte == 0) {
                return Ok(ReadStep::End);
            }
            return self.torn_or_corrupt("the file ends within a frame header");
        }

        let raw = raw.get_u64_le();
        if raw == 0 {
            // A power loss can drop a header and keep its record only if a sector ends between
            // them.
            if !(self.offset + FRAME_HEADER_BYTES).is_multiple_of(SECTOR_BYTES)
                && self.intact_record_len()?.is_some()
            {
                sometimes!("the length of an intact WAL record is zero");
                return Err(self.corrupt("the length of an intact record is zero"));
            }
            return Ok(ReadStep::End);
        }

        let header = FrameHeader::parse(raw);
        let body_at = self.offset + FRAME_HEADER_BYTES;
        if header.len + header.padding > left - FRAME_HEADER_BYTES {
            // An intact record that only lacks its padding is torn.
            let is_misdescribed = |len| len != header.len || !header.well_formed;
            if self.intact_record_len()?.is_some_and(is_misdescribed) {
                sometimes!("the length of an intact WAL record exceeds its file");
                return Err(self.corrupt("the length of an intact record is damaged"));
            }
            return self.torn_or_corrupt("a record reaches beyond the end of the file");
        }
        let Some(body) = self.bytes(body_at, header.len + header.padding)? else {
            return self.torn_or_corrupt("a record reaches beyond the end of the file");
        };

        match self.check(&header, &body) {
            Ok((kind, crc, data)) => {
                let record = Record { file: self.file.clone(), offset: self.offset, kind, data };
                self.crc = crc;
                self.offset = body_at + body.len() as u64;
                debug_assert!(
                    self.offset.is_multiple_of(8),
                    "a frame ends at byte {}",
                    self.offset
                );
                Ok(ReadStep::Record(record))
            }
            Err(what) => {
                if self.intact_record_len()?.is_some() {
                    Err(self.corrupt("the frame header of an intact record is damaged"))
                } else if self.is_last && self.is_torn(&header, &body)? {
                    sometimes!("the last WAL record is torn");
                    Ok(ReadStep::Torn(what))
                } else {
                    sometimes!("the last WAL segment is damaged and not torn", self.is_last);
                    Err(self.corrupt(what))
                }
            }
        }
    }

    /// Kind and data of a record, and the running checksum after it.
    fn check(
        &self,
        header: &FrameHeader,
        body: &Bytes,
    ) -> Result<(RecordKind, u32, Bytes), &'static str> {
        if !header.well_formed {
            return Err("malformed frame header");
        }

        let record =
            frame::parse_record(body.slice(..header.len as usize)).ok_or("unreadable record")?;
        let kind = RecordKind::parse(record.kind).ok_or("unknown record type")?;
        let mismatch = "checksum mismatch";
        if kind == RecordKind::Crc {
            // This is stricter than etcd, which accepts a checksum record anywhere while its own
            // checksum is zero. Damaged bytes may look like such a record.
            if self.offset > 0 {
                return Err("a checksum record within a file");
            }
            // A reader that began at a later segment has no checksum of its own yet.
            if self.crc != 0 && self.crc != record.crc {
                sometimes!("a WAL segment does not continue the CRC of the one before");
                return Err(mismatch);
            }
            return Ok((kind, record.crc, record.data));
        }

        let crc = crc32c::crc32c_append(self.crc, &record.data);
        let agrees = crc == record.crc;
        sometimes!(
            "a WAL record has a wrong CRC in a segment that cannot be torn",
            !agrees && !self.is_last
        );
        if agrees { Ok((kind, crc, record.data)) } else { Err(mismatch) }
    }

    /// Whether a bad record is one that a crash left unfinished.
    fn is_torn(&self, header: &FrameHeader, body: &Bytes) -> Result<bool, WalError> {
        // A lost sector reads as zeros, so the record is examined sector by sector.
        let mut at = self.offset + FRAME_HEADER_BYTES;
        let mut rest = body.clone();
        while !rest.is_empty() {
            let sector_end = (at / SECTOR_BYTES + 1) * SECTOR_BYTES;
            let in_sector = rest.split_to((sector_end - at).min(rest.len() as u64) as usize);
            at += in_sector.len() as u64;
            // This is stricter than etcd. A lost sector is lost with everything that was written to
            // it later. If a record follows in the sector, it was not lost, and the zeros are
            // damage.
            if in_sector.iter().all(|byte| *byte == 0)
                && is_zero(self.disk, &self.file, at, sector_end.min(self.file_bytes))?
            {
                return Ok(true);
            }
        }

        // etcd has no such check: a short write within a sector leaves a record that ends in zeros,
        // followed only by zeros.
        let is_cut_short = body[..header.len as usize].last() == Some(&0);
        Ok(is_cut_short && is_zero(self.disk, &self.file, at, self.file_bytes)?)
    }

    /// Length of an intact record after a corrupt frame header, if there is one. The record's own
    /// fields give the length, and its checksum must be valid.
    fn intact_record_len(&mut self) -> Result<Option<u64>, WalError> {
        let body_at = self.offset + FRAME_HEADER_BYTES;
        let left = self.file_bytes - body_at;
        // The fields that precede a record's data fit into 32 bytes.
        let Some(start) = self.bytes(body_at, left.min(32))? else {
            return Ok(None);
        };
        let Some(len) = frame::self_described_len(&start).filter(|len| *len <= left) else {
            return Ok(None);
        };
        let Some(record) = self.bytes(body_at, len)? else {
            return Ok(None);
        };
        let Some(record) = frame::parse_record(record) else {
            return Ok(None);
        };

        let is_intact = if record.kind == RecordKind::Crc as u64 {
            // A checksum record begins a file, which was synced before it got its name: no power
            // loss tears it.
            self.offset == 0 && (self.crc == 0 || self.crc == record.crc)
        } else {
            crc32c::crc32c_append(self.crc, &record.data) == record.crc
        };
        Ok(is_intact.then_some(len))
    }

    /// Classifies an incomplete record. Segments before the last were synced, and cannot be torn.
    fn torn_or_corrupt(&self, what: &'static str) -> Result<ReadStep, WalError> {
        if self.is_last { Ok(ReadStep::Torn(what)) } else { Err(self.corrupt(what)) }
    }

    fn corrupt(&self, what: &'static str) -> WalError {
        WalError::Corrupt { file: self.file.clone(), offset: self.offset, what }
    }

    /// Reads `len` bytes at `at`, which must lie within `file_bytes`. Returns `None` if the file
    /// turns out to be shorter.
    fn bytes(&mut self, at: u64, len: u64) -> Result<Option<Bytes>, WalError> {
        let file = &self.file;
        let end = self.file_bytes;
        assert!(at + len <= end, "{file}: {len} bytes at {at} reach beyond {end}");

        let len = len as usize;
        let slice_of = |chunk: &Bytes, chunk_at: u64| {
            let from = usize::try_from(at.checked_sub(chunk_at)?).ok()?;
            (from.checked_add(len)? <= chunk.len()).then(|| chunk.slice(from..from + len))
        };
        if let Some(bytes) = slice_of(&self.chunk, self.chunk_at) {
            return Ok(Some(bytes));
        }

        self.chunk = self.disk.read_at(&self.file, at, len.max(CHUNK_BYTES.get()))?;
        self.chunk_at = at;
        Ok(slice_of(&self.chunk, self.chunk_at))
    }
}

/// Whether a range of a file holds nothing but zeros.
pub(super) fn is_zero(
    disk: &dyn DiskRead,
    file: &FileName,
    mut at: u64,
    to: u64,
) -> Result<bool, WalError> {
    // Comparing slices is a `memcmp`, which is fast in unoptimized builds, too.
    const ZEROS: &[u8] = &[0; 4096];
    while at < to {
        let wanted = (to - at).min(CHUNK_BYTES.get() as u64);
        let bytes = disk.read_at(file, at, wanted as usize)?;
        if bytes.chunks(ZEROS.len()).any(|chunk| chunk != &ZEROS[..chunk.len()]) {
            return Ok(false);
        }
        if bytes.is_empty() {
            break;
        }
        at += bytes.len() as u64;
    }
    Ok(true)
}
