//! Distinguishes a hole in synced records from a torn write, using the records that follow it.
//!
//! A crash may persist any sectors of the writes since the last sync, so records after a hole prove
//! nothing by themselves. But writes are issued one at a time, and one with entries, a snapshot or
//! a vote is synced before the next begins. The unsynced bytes therefore have this form:
//!
//! ```text
//!   state*  snapshot?  entry*  state?
//! ```
//!
//! Records after the hole that do not fit it come from a later write, so the hole had been synced.

use bytes::{Buf, Bytes};
use norn_knobs::sometimes;

use crate::disk::{DiskRead, FileName};

use super::frame::{self, FRAME_HEADER_BYTES, FrameHeader, RawRecord, RecordKind};
use super::{WalError, WalHardState};

/// Whether the records after `from` prove that the bytes at `from` had been synced.
pub(super) fn was_synced(
    disk: &dyn DiskRead,
    file: &FileName,
    from: u64,
    file_bytes: u64,
) -> Result<bool, WalError> {
    // This reads at most one segment, and only after a torn write or damage.
    let len = usize::try_from(file_bytes - from).unwrap_or(usize::MAX);
    let mut rest = disk.read_at(file, from, len)?;

    let mut detector = SyncDetector::default();
    // The running checksum is unknown after a hole. Each record verifies the next one.
    let mut crc = None;
    while rest.len() >= FRAME_HEADER_BYTES as usize {
        let Some((record, frame_bytes)) = record_at(&rest) else {
            crc = None;
            rest.advance(FRAME_HEADER_BYTES as usize);
            continue;
        };

        let is_intact =
            crc.is_some_and(|crc| crc32c::crc32c_append(crc, &record.data) == record.crc);
        sometimes!("an intact WAL record follows a hole", is_intact);
        if is_intact && detector.follows_a_sync(&record) {
            sometimes!("synced WAL records follow a hole");
            return Ok(true);
        }

        crc = Some(record.crc);
        rest.advance(frame_bytes);
    }
    Ok(false)
}

/// The record whose frame begins `bytes`, unverified, and the length of the frame.
pub(super) fn record_at(bytes: &Bytes) -> Option<(RawRecord, usize)> {
    let raw = u64::from_le_bytes(*bytes.first_chunk()?);
    let header = FrameHeader::parse(raw);
    let frame_bytes = usize::try_from(FRAME_HEADER_BYTES + header.len + header.padding).ok()?;
    if header.len == 0 || !header.well_formed || frame_bytes > bytes.len() {
        return None;
    }

    let body = FRAME_HEADER_BYTES as usize..frame_bytes - header.padding as usize;
    let record = frame::parse_record(bytes.slice(body))?;
    Some((record, frame_bytes))
}

/// Finds the end of a synced write in a sequence of intact records.
#[derive(Default)]
struct SyncDetector {
    /// An entry or a snapshot was seen, so the current write ends with a sync.
    must_sync: bool,
    /// The last record ended a write that was synced.
    has_synced: bool,
    state: Option<WalHardState>,
}

impl SyncDetector {
    /// Takes the next record. Returns whether it was written after a sync of earlier records.
    fn follows_a_sync(&mut self, record: &RawRecord) -> bool {
        let kind = RecordKind::parse(record.kind);
        if self.has_synced || (self.must_sync && kind == Some(RecordKind::Snapshot)) {
            return true;
        }

        match kind {
            Some(RecordKind::Entry | RecordKind::Snapshot) => self.must_sync = true,
            Some(RecordKind::State) => {
                let state = frame::parse_state(record.data.clone());
                let states = self.state.zip(state);
                let has_voted =
                    states.is_some_and(|(old, new)| (old.term, old.vote) != (new.term, new.vote));
                self.has_synced = self.must_sync || has_voted;
                self.state = state;
            }
            _ => {}
        }
        false
    }
}
