//! Finds files that are intact, but were written by another store. A start, the scrub and a salvage
//! all use these checks.
//!
//! A log has a random salt, with which its chain of checksums begins. The checkpoint and the
//! `.live` files hold values of that chain, and so name the segments that they describe.

use crate::disk::{DiskError, DiskRead, FileName};

use super::record::{self, BATCH_HEADER_BYTES, BatchHeader};
use super::segment::{SEGMENT_HEADER_BYTES, SegmentName, chain_of_header};

/// The last batch before an offset is first looked for in this many bytes.
const INITIAL_WINDOW_BYTES: u64 = 16 << 10;

/// Whether a segment with `chain` in its header belongs to a log with another salt.
pub(super) fn has_other_salt(name: SegmentName, chain: u32, salt: u32) -> bool {
    // Only these headers hold the salt. An older version of Norn, which may have run in between,
    // writes 0.
    let has_salt = name.generation > 0 || name.first == 0;

    has_salt && chain != 0 && salt != 0 && chain != salt
}

/// Whether a segment is intact, but is not the one that had the value `chain` at the offset `end`.
/// Damage is no evidence of that, and is left to the checksums of the records.
pub(super) fn is_other_segment(
    disk: &dyn DiskRead,
    file: &FileName,
    name: SegmentName,
    end: u64,
    chain: u32,
) -> Result<bool, DiskError> {
    let header = disk.read_at(file, 0, SEGMENT_HEADER_BYTES as usize)?;
    let Some(first_chain) = chain_of_header(&header, name) else { return Ok(false) };

    // A collected segment has no batches, and its chain value is the salt.
    if name.generation > 0 {
        return Ok(has_other_salt(name, first_chain, chain));
    }
    if end <= SEGMENT_HEADER_BYTES {
        return Ok(first_chain != chain);
    }

    // Usually one small read finds the batch, so that a start does not read whole segments.
    let mut window = INITIAL_WINDOW_BYTES;
    loop {
        let from = end.saturating_sub(window).max(SEGMENT_HEADER_BYTES);
        let bytes = disk.read_at(file, from, (end - from) as usize)?;
        if (bytes.len() as u64) < end - from || ends_with_batch(&bytes, chain) {
            return Ok(false);
        }

        if from == SEGMENT_HEADER_BYTES {
            let len = disk.len(file)?.unwrap_or(0).max(end);
            let batches = disk.read_at(file, from, (len - from) as usize)?;
            return Ok(are_batches_intact(&batches, bytes.len(), first_chain));
        }
        window *= 8;
    }
}

/// Whether `bytes` end with a batch whose header has this chain value.
fn ends_with_batch(bytes: &[u8], chain: u32) -> bool {
    let is_its_header = |(at, header): (usize, &[u8])| {
        let body_len = (bytes.len() - at - BATCH_HEADER_BYTES) as u64;
        record::stored_chain(header) == chain && BatchHeader::parse(header).body_len == body_len
    };

    bytes.windows(BATCH_HEADER_BYTES).enumerate().rev().any(is_its_header)
}

/// Whether the batches that begin in the first `len` bytes continue `chain`.
fn are_batches_intact(batches: &[u8], len: usize, mut chain: u32) -> bool {
    let mut at = 0;

    while at < len {
        let Some(header) = batches.get(at..at + BATCH_HEADER_BYTES) else { return false };
        let end = at + BATCH_HEADER_BYTES + BatchHeader::parse(header).body_len as usize;

        match batches.get(at..end).and_then(|batch| record::check_chain(chain, batch)) {
            Some(next) => chain = next,
            None => return false,
        }
        at = end;
    }

    true
}
