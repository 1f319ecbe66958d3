//! Derives the right result of opening a WAL from its intact records and its damaged bytes.
//!
//! | the first damaged record is in | result |
//! |---|---|
//! | no segment that the start needs | the whole log |
//! | a sealed segment | a refusal |
//! | the last segment, and a power loss can leave such bytes | the records before it |
//! | the last segment, otherwise | a refusal |
//!
//! A few kinds of damage permit both the records and a refusal. Each has its reason below.

use norn_storage::FileName;
use norn_storage::wal::{Repair, Replay, WalError, WalPosition};

use super::layout::{Content, Frame, Layout, Segment, TYPE_OFFSET};
use crate::damage::{SECTOR_BYTES, is_zero};
use crate::wal_reference::{self, ENTRY_RECORD, METADATA_RECORD, SNAPSHOT_RECORD, STATE_RECORD};

/// The types whose records have data, and whose checksums are computed alike.
const DATA_RECORDS: [u64; 4] = [METADATA_RECORD, ENTRY_RECORD, STATE_RECORD, SNAPSHOT_RECORD];

/// The results that opening the WAL may have. Usually only one of the two is permitted.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    pub(super) replay: Option<Replay>,
    pub(super) refusal: Option<Refusal>,
    /// Whether a permitted replay includes the record that was written last.
    pub(super) has_last_record: bool,
    /// The position of the damaged segment, and the number of its records before the damage. Stray
    /// bytes at the end of the last segment do not count.
    pub(super) first_damage: Option<(usize, usize)>,
    /// Whether the damage is an intact record with another type, which may go unnoticed.
    pub(super) has_wrong_type: bool,
}

#[derive(Debug)]
pub(super) enum Refusal {
    /// `WalError::Corrupt` at one of these offsets.
    CorruptAt(Vec<(FileName, usize)>),
    /// A record has another type, which shows only when it contradicts a later record.
    WrongType,
    Exactly(WalError),
}

impl Verdict {
    pub(super) fn accept(replay: Replay) -> Verdict {
        Verdict { replay: Some(replay), has_last_record: true, ..Verdict::default() }
    }

    pub(super) fn refuse(refusal: Refusal) -> Verdict {
        Verdict { refusal: Some(refusal), ..Verdict::default() }
    }
}

impl Refusal {
    pub(super) fn permits(&self, error: &WalError) -> bool {
        match (self, error) {
            (Refusal::CorruptAt(places), WalError::Corrupt { file, offset, .. }) => {
                places.contains(&(file.clone(), *offset as usize))
            }
            (Refusal::CorruptAt(_), _) => false,
            (Refusal::WrongType, error) => matches!(
                error,
                WalError::Corrupt { .. }
                    | WalError::EntryGap { .. }
                    | WalError::SnapshotMismatch { .. }
            ),
            (Refusal::Exactly(expected), error) => expected == error,
        }
    }
}

/// Judges a WAL whose segment at `position` now has the bytes `damaged`, or is gone.
pub(super) fn judge(
    layout: &Layout,
    start: WalPosition,
    position: usize,
    damaged: Option<&[u8]>,
) -> Verdict {
    let Some(bytes) = damaged else {
        return Verdict {
            first_damage: Some((position, 0)),
            ..judge_removal(layout, start, position)
        };
    };

    let segment = DamagedSegment { layout, start, position, bytes };
    let frames = &segment.intact().frames;
    let first_damaged = frames.iter().position(|frame| segment.has_changed(frame));

    let is_needed = layout.first_needed(start) <= Some(position);
    let verdict = match first_damaged {
        _ if !is_needed => Verdict::accept(layout.replay(start)),
        None => segment.judge_free_space(),
        Some(at) => segment.judge_record(at),
    };

    let is_sealed = segment.next_segment().is_some();
    let stray_at = (is_sealed && segment.has_stray_bytes()).then_some(frames.len());
    Verdict {
        first_damage: first_damaged.or(stray_at).map(|at| (position, at)),
        has_wrong_type: first_damaged.is_some_and(|at| segment.has_wrong_type(&frames[at])),
        ..verdict
    }
}

/// Judges a WAL without one segment. The loss of the last one shows only in the mark.
fn judge_removal(layout: &Layout, start: WalPosition, position: usize) -> Verdict {
    let mut rest = layout.clone();
    let removed = rest.segments.remove(position);
    let is_last = position == rest.segments.len();

    let dir = wal_reference::dir();
    let Some(first) = rest.first_needed(start) else {
        return Verdict::refuse(Refusal::Exactly(WalError::NotFound { dir, index: start.index }));
    };
    if first < position && !is_last {
        let gap = WalError::Gap { dir, before: removed.sequence - 1, after: removed.sequence + 1 };
        return Verdict::refuse(Refusal::Exactly(gap));
    }

    Verdict { has_last_record: !is_last, ..Verdict::accept(rest.replay(start)) }
}

struct DamagedSegment<'a> {
    layout: &'a Layout,
    start: WalPosition,
    position: usize,
    bytes: &'a [u8],
}

impl DamagedSegment<'_> {
    /// Judges a segment that has all its records.
    fn judge_free_space(&self) -> Verdict {
        let end = self.intact().records_end();
        let refusal = Refusal::CorruptAt(vec![(self.intact().file.clone(), end)]);

        if !self.has_stray_bytes() {
            return Verdict::accept(self.layout.replay(self.start));
        }
        if self.next_segment().is_some() {
            return Verdict::refuse(refusal);
        }

        // The stray bytes may be a torn write or damage, and no record is lost either way.
        let replay = self.replay_before(self.intact().frames.len());
        Verdict { refusal: Some(refusal), ..Verdict::accept(replay) }
    }

    /// Judges a segment whose first damaged record is the one at `at`.
    fn judge_record(&self, at: usize) -> Verdict {
        let frame = &self.intact().frames[at];

        // No checksum covers the type. A record that passes as another must not change the log.
        if self.has_wrong_type(frame) {
            let whole = Verdict::accept(self.layout.replay(self.start));
            return Verdict { refusal: Some(Refusal::WrongType), ..whole };
        }

        let refusal = self.refusal_at(frame);
        let is_in_head = matches!(frame.content, Content::Checksum | Content::Metadata(_));
        let is_first = self.layout.first_needed(self.start) == Some(self.position);
        let has_no_metadata = is_in_head && is_first;
        let is_unreadable = self.is_overwritten(frame);
        let may_be_torn =
            self.next_segment().is_none() && (self.looks_torn(frame) || is_unreadable);

        // Each record's checksum continues that of the one before. So the first record after the
        // damage can be verified only if the damaged one has kept its checksum.
        let later = self.intact().frames[at..].iter().filter(|frame| !self.has_changed(frame));
        let later: Vec<_> = later.map(|frame| &frame.content).collect();
        let verifiable = later.get(1..).unwrap_or_default();

        if !may_be_torn || has_no_metadata || spans_a_sync(verifiable) {
            return Verdict::refuse(refusal);
        }

        // A power loss does not tear the head of a segment, write foreign bytes, or change a type.
        let is_no_power_loss = is_in_head || is_unreadable || self.only_new_type(frame).is_some();
        let may_refuse = is_no_power_loss || spans_a_sync(&later);
        Verdict {
            refusal: may_refuse.then_some(refusal),
            has_last_record: false,
            ..Verdict::accept(self.replay_before(at))
        }
    }

    /// The refusal of a damaged record.
    fn refusal_at(&self, frame: &Frame) -> Refusal {
        let file = &self.intact().file;
        let mut places = vec![(file.clone(), frame.offset)];

        // The first checksum that is read has nothing to be compared with, but the next record.
        if matches!(frame.content, Content::Checksum) {
            places.push((file.clone(), frame.end()));
        }

        // If whole records are missing at the end, only the next segment's checksum shows it.
        let next = self.next_segment().filter(|_| is_zero(self.bytes_from(frame.offset)));
        places.extend(next.map(|next| (next.file.clone(), 0)));

        Refusal::CorruptAt(places)
    }

    /// The replay of the records before the one at `at`. Other bytes than zeros need a repair.
    fn replay_before(&self, at: usize) -> Replay {
        let mut kept = self.layout.clone();
        let segment = &mut kept.segments[self.position];
        segment.frames.truncate(at);

        let end = segment.records_end();
        let repaired = (!is_zero(self.bytes_from(end))).then(|| Repair {
            file: segment.file.clone(),
            offset: end as u64,
            copy: FileName::new(format!("{}.broken", segment.file)),
            reason: "",
        });
        Replay { repaired, ..kept.replay(self.start) }
    }

    /// Whether a power loss can leave a record like this: its write was cut short, or one of its
    /// sectors was never written and still has zeros.
    fn looks_torn(&self, frame: &Frame) -> bool {
        if self.bytes.len() < frame.end() {
            return true;
        }

        // The record itself is intact, so only the sector that ends with its header can be lost.
        let header = &self.bytes[frame.offset..frame.record.start];
        if !self.has_new_record(frame) {
            return is_zero(header) && frame.record.start.is_multiple_of(SECTOR_BYTES);
        }

        let is_cut_short = is_zero(self.bytes_from(frame.record.end - 1));
        let mut sectors = frame.record.start / SECTOR_BYTES..frame.end().div_ceil(SECTOR_BYTES);
        let has_lost_sector = sectors.any(|sector| {
            let from = (sector * SECTOR_BYTES).max(frame.record.start);
            let to = ((sector + 1) * SECTOR_BYTES).min(self.bytes.len());
            is_zero(&self.bytes[from..to])
        });

        is_cut_short || has_lost_sector
    }

    /// Whether other bytes than zeros have replaced both the header and the record. Such a header
    /// has any length, and may reach beyond the file like that of a write that was cut short.
    fn is_overwritten(&self, frame: &Frame) -> bool {
        let header = frame.offset..frame.record.start;
        let has_new_header = self.bytes.get(header.clone()) != self.intact().bytes.get(header);

        has_new_header
            && self.has_new_record(frame)
            && !self.looks_torn(frame)
            && !is_zero(self.bytes_from(frame.record.start))
    }

    /// Whether a record has another type, under which its checksum is still valid.
    fn has_wrong_type(&self, frame: &Frame) -> bool {
        self.only_new_type(frame).is_some_and(|kind| DATA_RECORDS.contains(&kind))
    }

    /// The record's type, if that is the only byte of the file that has changed.
    fn only_new_type(&self, frame: &Frame) -> Option<u64> {
        let intact = &self.intact().bytes;
        let at = frame.record.start + TYPE_OFFSET;

        let is_same_before = self.bytes.get(..at) == Some(&intact[..at]);
        let is_same_after = self.bytes_from(at + 1) == &intact[at + 1..];
        (is_same_before && is_same_after).then(|| self.bytes[at].into())
    }

    fn has_stray_bytes(&self) -> bool {
        !is_zero(self.bytes_from(self.intact().records_end()))
    }

    fn has_new_record(&self, frame: &Frame) -> bool {
        self.bytes.get(frame.record.clone()) != self.intact().bytes.get(frame.record.clone())
    }

    /// Whether a frame is incomplete, or differs in anything but its padding.
    fn has_changed(&self, frame: &Frame) -> bool {
        let range = frame.offset..frame.record.end;

        self.bytes.len() < frame.end() || self.bytes[range.clone()] != self.intact().bytes[range]
    }

    fn bytes_from(&self, offset: usize) -> &[u8] {
        self.bytes.get(offset..).unwrap_or_default()
    }

    fn intact(&self) -> &Segment {
        &self.layout.segments[self.position]
    }

    fn next_segment(&self) -> Option<&Segment> {
        self.layout.segments.get(self.position + 1)
    }
}

/// Whether a sync must have completed between these records, which made all earlier ones durable.
///
/// Without one, they are new commit indexes and then at most one write that needs a sync. That has
/// a snapshot, entries and a state, in this order, and each of them is optional.
fn spans_a_sync(records: &[&Content]) -> bool {
    let mut rest = records;

    if let [Content::State(first), ..] = rest {
        while let [Content::State(state), later @ ..] = rest
            && (state.term, state.vote) == (first.term, first.vote)
        {
            rest = later;
        }
    }
    if let [Content::Snapshot(_), later @ ..] = rest {
        rest = later;
    }
    while let [Content::Entry(_), later @ ..] = rest {
        rest = later;
    }

    !matches!(rest, [] | [Content::State(_)])
}
