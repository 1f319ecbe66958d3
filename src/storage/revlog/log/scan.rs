//! Scans: reads of many revisions in their order, of the log as it is or as it was pinned.

use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use norn_knobs::Knob;

use super::RevisionLog;
use crate::revlog::record::Slot;
use crate::revlog::segment::{ReadAhead, Segment};
use crate::revlog::{OnMiss, RevLogError};

/// Bytes that a scan reads at a time. Callers that scan in steps want about as much for each step.
const SCAN_CHUNK_BYTES: Knob<u64> = Knob::new(256 << 10, 64..=1_000);

/// The chunk in which a scan has stopped. Its caller usually continues there in its next step.
pub(super) struct PausedScan {
    /// The segment's uid, and the offset of the record.
    at: (u64, u32),
    chunk: ReadAhead,
}

/// The revisions that were live at one moment. They can be scanned after they are marked dead, as
/// long as no garbage is collected.
///
/// It shares the log's lists of records. A list is copied when the log changes it, which takes 20
/// bytes per record of that segment.
#[derive(Clone, Debug)]
pub struct PinnedRevisions {
    /// The uid and the slots of each segment.
    segments: Vec<(u64, Arc<Vec<Slot>>)>,
}

impl PinnedRevisions {
    /// The slots of the segment at this position of the log. A newer segment has none.
    fn slots<'a>(&'a self, position: usize, segment: &'a Segment) -> &'a [Slot] {
        let Some((uid, slots)) = self.segments.get(position) else { return &[] };
        assert_eq!(*uid, segment.uid, "{} has replaced a pinned segment", segment.file);

        slots
    }
}

impl RevisionLog {
    /// Visits live revisions with `from <= (main, sub)` and `main <= to_main`, in order, until
    /// `visit` breaks. Bypasses the cache and reads large chunks. Values are slices of those
    /// chunks, so copy any that you keep for long. `visit` gets the main and sub revision, the
    /// tombstone flag and the value.
    pub fn scan(
        &self,
        from: (i64, i64),
        to_main: i64,
        visit: &mut dyn FnMut(i64, i64, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), RevLogError> {
        self.scan_values(None, from, to_main, visit, OnMiss::Block).map(drop)
    }

    /// Like [`RevisionLog::scan`], but stops at the first revision that is not in the page cache.
    /// That revision is returned, and prefetched.
    pub fn try_scan(
        &self,
        from: (i64, i64),
        to_main: i64,
        visit: &mut dyn FnMut(i64, i64, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<Option<(i64, i64)>, RevLogError> {
        self.scan_values(None, from, to_main, visit, OnMiss::Prefetch)
    }

    /// Like [`RevisionLog::scan`], with the lengths of the values. It reads nothing.
    pub fn scan_lengths(
        &self,
        from: (i64, i64),
        to_main: i64,
    ) -> impl Iterator<Item = (i64, i64, bool, usize)> {
        self.live_slots(None, from, to_main).map(|(_, slot)| describe(slot))
    }

    /// Whether [`RevisionLog::pin`] may be called: no GC step is about to replace segments.
    pub fn can_pin(&self) -> bool {
        !self.gc_run.as_ref().is_some_and(|run| run.is_finishing())
    }

    /// Pins the revisions that are live now. Do not call [`RevisionLog::collect_garbage`] until the
    /// last scan of them.
    ///
    /// # Panics
    /// Unless [`RevisionLog::can_pin`].
    pub fn pin(&self) -> PinnedRevisions {
        assert!(self.can_pin(), "segments are pinned while they are being replaced");
        let share = |segment: &Segment| (segment.uid, Arc::clone(&segment.slots));

        PinnedRevisions { segments: self.segments.iter().map(share).collect() }
    }

    /// Like [`RevisionLog::try_scan`], for pinned revisions. The scan has no upper bound.
    pub fn try_scan_pinned(
        &self,
        pinned: &PinnedRevisions,
        from: (i64, i64),
        visit: &mut dyn FnMut(i64, i64, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<Option<(i64, i64)>, RevLogError> {
        self.scan_values(Some(pinned), from, i64::MAX, visit, OnMiss::Prefetch)
    }

    /// Like [`RevisionLog::scan_lengths`], for pinned revisions. The scan has no upper bound.
    pub fn scan_pinned_lengths<'a>(
        &'a self,
        pinned: &'a PinnedRevisions,
        from: (i64, i64),
    ) -> impl Iterator<Item = (i64, i64, bool, usize)> + 'a {
        self.live_slots(Some(pinned), from, i64::MAX).map(|(_, slot)| describe(slot))
    }

    /// The live slots from revision `from` through main revision `to_main`, in order. With
    /// `pinned`, they are the slots that were live when the log was pinned.
    fn live_slots<'a>(
        &'a self,
        pinned: Option<&'a PinnedRevisions>,
        from: (i64, i64),
        to_main: i64,
    ) -> impl Iterator<Item = (&'a Segment, &'a Slot)> {
        let begins_before = |low: (i64, i64)| low < from;
        let first = self.segments.partition_point(|segment| begins_before(segment.low));
        let segments = self.segments.iter().enumerate().skip(first.saturating_sub(1));

        let slots = segments.flat_map(move |(position, segment)| {
            let slots = pinned.map_or(&segment.slots[..], |pinned| pinned.slots(position, segment));
            let at = slots.partition_point(|slot| slot.revision() < from);
            slots[at..].iter().map(move |slot| (segment, slot))
        });
        let slots = slots.take_while(move |(_, slot)| slot.revision().0 <= to_main);
        slots.filter(|(_, slot)| !slot.is_dead())
    }

    /// Verifies and visits the records of `live_slots` until `visit` breaks. Returns the revision
    /// at which a page cache miss has stopped the scan, if any.
    fn scan_values(
        &self,
        pinned: Option<&PinnedRevisions>,
        from: (i64, i64),
        to_main: i64,
        visit: &mut dyn FnMut(i64, i64, bool, &Bytes) -> ControlFlow<()>,
        on_miss: OnMiss,
    ) -> Result<Option<(i64, i64)>, RevLogError> {
        let paused_scan = || self.paused_scan.lock().unwrap_or_else(PoisonError::into_inner);
        let mut uid = None;
        let mut chunk = ReadAhead::default();

        for (segment, slot) in self.live_slots(pinned, from, to_main) {
            let at = (segment.uid, slot.offset);
            if uid.replace(segment.uid) != Some(segment.uid) {
                // Only a scan that resumes at the paused record reuses its chunk. Any other scan
                // reads the file again, so that it notices new damage.
                let resumed = paused_scan().take().filter(|paused| paused.at == at);
                chunk = resumed.map(|paused| paused.chunk).unwrap_or_default();
            }

            let (main, sub) = slot.revision();
            let Some(record) = self.scan_record(segment, slot, to_main, &mut chunk, on_miss)?
            else {
                return Ok(Some((main, sub)));
            };
            let value = self.verify_record(segment, slot, record)?;

            if visit(main, sub, slot.is_tombstone(), &value).is_break() {
                *paused_scan() = Some(PausedScan { at, chunk });
                break;
            }
        }

        Ok(None)
    }

    /// Reads a whole record through `chunk`, without verifying it. Returns `None` if the record is
    /// being prefetched. The read-ahead ends before the first record after `to_main`.
    pub(in crate::revlog) fn scan_record(
        &self,
        segment: &Segment,
        slot: &Slot,
        to_main: i64,
        chunk: &mut ReadAhead,
        on_miss: OnMiss,
    ) -> Result<Option<Bytes>, RevLogError> {
        let offset = u64::from(slot.offset);
        let len = slot.record_len();
        if offset >= segment.written {
            return Ok(Some(self.read_from_tail(segment, offset, len)));
        }

        let chunk_end = chunk.offset + chunk.bytes.len() as u64;
        if offset < chunk.offset || offset + len as u64 > chunk_end {
            let needed = segment.end_of(to_main).min(segment.written).saturating_sub(offset);
            let read_len = needed.min(SCAN_CHUNK_BYTES.get()).max(len as u64) as usize;
            // The old chunk is dropped first, so that the disk can reuse its memory.
            chunk.bytes = Bytes::new();
            let Some(bytes) = self.read_exact(segment, offset, read_len, on_miss)? else {
                return Ok(None);
            };
            chunk.offset = offset;
            chunk.bytes = bytes;
        }

        let start = (offset - chunk.offset) as usize;
        if start + len > chunk.bytes.len() {
            let what = "a record reaches beyond what was written";
            return Err(RevLogError::Corrupt { file: segment.file.clone(), offset, what });
        }
        Ok(Some(chunk.bytes.slice(start..start + len)))
    }
}

/// A record's revision, whether it is a tombstone, and the length of its value.
fn describe(slot: &Slot) -> (i64, i64, bool, usize) {
    let (main, sub) = slot.revision();

    (main, sub, slot.is_tombstone(), slot.value_len())
}
