//! Reads entries from the WAL while it is being written, in steps that do not block.

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};
use norn_knobs::{Knob, sometimes};
use serde::{Deserialize, Serialize};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, RecordKind};
use super::log::Wal;
use super::{WalEntry, WalError};
use crate::disk::{DiskRead, FileName};

/// Bytes per step: twice the entries of a usual message, so that one step finds them all.
const STEP_BYTES: Knob<usize> = Knob::new(128 << 10, 64..=2_000);

/// The position of a record in a WAL. Later positions are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalCursor {
    sequence: u64,
    offset: u64,
    /// The running checksum before the record. At offset 0, that record supplies it.
    crc: u32,
}

/// The result of [`Wal::try_read_entries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WalRead {
    /// The cursor has advanced, or the visitor has stopped it.
    Advanced,
    /// The next bytes are being prefetched.
    WouldBlock,
}

impl Wal {
    /// The start of the segment that has the entry `index`. `None` if it was purged.
    pub fn cursor_before(&self, index: u64) -> Option<WalCursor> {
        let segments = self.segments();
        let position = segments.iter().rposition(|name| name.index <= index)?;

        Some(WalCursor { sequence: segments[position].sequence, offset: 0, crc: 0 })
    }

    /// Number of segments that hold the entries from `index` on, as far as they exist.
    pub fn segment_count_from(&self, index: u64) -> usize {
        let earlier = self.segments().iter().rposition(|name| name.index <= index);

        self.segment_count() - earlier.unwrap_or(0)
    }

    /// An index after which all entries are in the newest `count` segments. `None` for 0.
    pub fn index_before_newest(&self, count: usize) -> Option<u64> {
        let first = self.segment_count().saturating_sub(count);

        self.segments().get(first).map(|name| name.index)
    }

    /// Visits the next entry records, and advances the cursor past those at which `visit`
    /// continues. Entries that were overwritten later are visited too.
    ///
    /// The caller must be looking for an entry at or after the cursor whose write has completed.
    ///
    /// # Errors
    /// The segment was purged, or is damaged.
    pub fn try_read_entries(
        &self,
        disk: &dyn DiskRead,
        cursor: &mut WalCursor,
        visit: &mut dyn FnMut(WalEntry) -> ControlFlow<()>,
    ) -> Result<WalRead, WalError> {
        let file = self.file_of(cursor.sequence)?;
        let Some(mut bytes) = read_frames(disk, &file, cursor.offset)? else {
            return Ok(WalRead::WouldBlock);
        };

        // The segment has no more records, so the cursor moves to the next segment.
        if header_of(&bytes).is_none() {
            *cursor = WalCursor { sequence: cursor.sequence + 1, offset: 0, crc: 0 };
            return Ok(WalRead::Advanced);
        }

        // The bytes may end within a frame, or at one that is being written. So only the first
        // frame of a step is known to be complete.
        let start = cursor.offset;
        while let Some((entry, next)) = take_frame(&mut bytes, *cursor) {
            if let Some(entry) = entry
                && visit(entry).is_break()
            {
                return Ok(WalRead::Advanced);
            }
            *cursor = next;
        }

        if cursor.offset == start {
            sometimes!("a follower's catch-up stops at a damaged WAL record");
            return Err(WalError::Corrupt { file, offset: start, what: "damaged record" });
        }
        Ok(WalRead::Advanced)
    }

    /// The file of the segment `sequence`. An absent segment is reported as a gap.
    fn file_of(&self, sequence: u64) -> Result<FileName, WalError> {
        let Some(name) = self.segments().iter().rfind(|name| name.sequence == sequence) else {
            let before = sequence.saturating_sub(1);
            return Err(WalError::Gap { dir: self.dir().clone(), before, after: sequence + 1 });
        };

        Ok(name.file(self.dir()))
    }
}

/// Reads a step's bytes, or more if the first frame is longer. `None`: they are being prefetched.
fn read_frames(
    disk: &dyn DiskRead,
    file: &FileName,
    offset: u64,
) -> Result<Option<Bytes>, WalError> {
    let Some(bytes) = disk.try_read_at(file, offset, STEP_BYTES.get())? else { return Ok(None) };

    let frame_bytes = header_of(&bytes).map_or(0, |header| frame_len(&header));
    if frame_bytes <= bytes.len() as u64 {
        return Ok(Some(bytes));
    }

    // A damaged header must not determine how much is allocated.
    let rest = disk.len(file)?.unwrap_or(0).saturating_sub(offset);
    if frame_bytes > rest {
        let what = "a record reaches beyond the end of the file";
        return Err(WalError::Corrupt { file: file.clone(), offset, what });
    }
    Ok(disk.try_read_at(file, offset, frame_bytes as usize)?)
}

/// The header of the first frame. `None` at the end of a segment's records.
fn header_of(bytes: &[u8]) -> Option<FrameHeader> {
    let raw = u64::from_le_bytes(*bytes.first_chunk()?);

    (raw != 0).then(|| FrameHeader::parse(raw))
}

fn frame_len(header: &FrameHeader) -> u64 {
    FRAME_HEADER_BYTES + header.len + header.padding
}

/// Takes the frame at `cursor`, if it is complete and intact. Returns its entry, if it has one, and
/// the cursor after it.
fn take_frame(bytes: &mut Bytes, cursor: WalCursor) -> Option<(Option<WalEntry>, WalCursor)> {
    let header = header_of(bytes).filter(|header| header.well_formed)?;
    let frame_bytes = frame_len(&header);
    if frame_bytes > bytes.len() as u64 {
        return None;
    }

    let mut body = bytes.split_to(frame_bytes as usize);
    body.advance(FRAME_HEADER_BYTES as usize);
    body.truncate(header.len as usize);
    let record = frame::parse_record(body)?;

    let is_intact = match RecordKind::parse(record.kind)? {
        // A checksum record supplies the running checksum, and is valid only at the start of a
        // file.
        RecordKind::Crc => cursor.offset == 0,
        _ => record.crc == crc32c::crc32c_append(cursor.crc, &record.data),
    };
    if !is_intact {
        sometimes!(
            "an entry that is read from the WAL for a follower has a wrong CRC",
            record.kind == RecordKind::Entry as u64
        );
        return None;
    }

    let next = WalCursor { offset: cursor.offset + frame_bytes, crc: record.crc, ..cursor };
    if record.kind != RecordKind::Entry as u64 {
        return Some((None, next));
    }
    let (term, index) = frame::parse_entry(record.data.clone())?;
    Some((Some(WalEntry { term, index, data: record.data }), next))
}
