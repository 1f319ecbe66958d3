//! Finds the intact batches and records of one damaged segment.

use bytes::{Buf, Bytes};

use crate::revlog::TableRecord;
use crate::revlog::record::{self, BATCH_HEADER_BYTES, BatchHeader, RECORD_HEADER_BYTES, Slot};
use crate::revlog::segment::{SEGMENT_HEADER_BYTES, SegmentName};

const HEADER_BYTES: usize = SEGMENT_HEADER_BYTES as usize;
/// Offset of the chain value in the header of a segment, and in that of a batch.
const SEGMENT_CHAIN_AT: usize = 28;
const BATCH_CHAIN_AT: usize = 4;
/// Bytes that are kept of a damaged value: enough for its key, which comes first.
const REMNANT_BYTES_MAX: usize = 4096;

pub(super) enum ScanItem {
    /// A record with a good checksum.
    Record(Slot),
    /// A record that is known to be lost, with the first bytes of its damaged value.
    LostRecord(Slot, Bytes),
    /// An unknown number of records may be lost here. The bytes are those that would follow a
    /// record header at this offset.
    LostRecords(Bytes),
    /// Changes of tables may be lost here.
    LostTables,
    /// The end of a verified batch.
    Batch { applied_index: u64, term: u64, changes: Vec<TableRecord> },
    /// The position of the checkpoint.
    Checkpoint,
}

#[derive(Default)]
pub(super) struct SegmentScan {
    /// Items with their offsets. A batch has the offset of its last byte.
    pub(super) items: Vec<(usize, ScanItem)>,
    /// Offsets at which damage begins.
    pub(super) damaged: Vec<usize>,
    /// The chain value in the header, if that is intact.
    pub(super) first_chain: Option<u32>,
    /// The chain value stored in the last batch, and the one computed from its bytes. They differ
    /// after a damaged batch, and either may be the right one.
    pub(super) chains: [u32; 2],
}

impl SegmentScan {
    /// Scans the bytes of a segment. `chain_before` is the chain value at the end of the previous
    /// segment.
    pub(super) fn scan(name: SegmentName, bytes: &Bytes, chain_before: u32) -> SegmentScan {
        let stored = u32_at(bytes, SEGMENT_CHAIN_AT);
        let mut scan = SegmentScan { chains: [stored, chain_before], ..SegmentScan::default() };
        if bytes.starts_with(&name.header(stored)) {
            scan.first_chain = Some(stored);
        } else {
            scan.damaged.push(0);
        }
        if bytes.len() < HEADER_BYTES {
            scan.items.push((0, ScanItem::LostRecords(Bytes::new())));
            scan.items.push((0, ScanItem::LostTables));
        }

        let has_batches = name.generation == 0;
        let mut at = HEADER_BYTES;
        while at < bytes.len() {
            let batch = if has_batches { batch_at(bytes, at) } else { None };
            at = match batch {
                Some(batch) => scan.take_batch(bytes, at, batch),
                None => scan.take_records(bytes, at, has_batches),
            };
        }
        scan
    }

    /// Verifies a well-formed batch, and adds its items to the scan. If the chain value is wrong,
    /// only records with a good checksum of their own count as intact. Returns the batch's end.
    fn take_batch(&mut self, bytes: &Bytes, at: usize, batch: ParsedBatch) -> usize {
        let ParsedBatch { header, end, slots, changes } = batch;
        let stored = u32_at(bytes, at + BATCH_CHAIN_AT);
        let computed = self.chains.map(|chain| record::chain_after(chain, &bytes[at..end]));
        let is_intact = computed.contains(&stored);
        self.chains = [stored, if is_intact { stored } else { computed[0] }];

        for slot in slots {
            let offset = slot.offset as usize;
            let item = if is_intact || is_intact_record(bytes, &slot) {
                ScanItem::Record(slot)
            } else {
                ScanItem::LostRecords(remnant(bytes, offset))
            };
            self.items.push((offset, item));
        }

        if is_intact {
            let BatchHeader { applied_index, term, .. } = header;
            self.items.push((end - 1, ScanItem::Batch { applied_index, term, changes }));
            return end;
        }

        self.damaged.push(at);
        if header.tables > 0 {
            self.items.push((end - 1, ScanItem::LostTables));
        }
        end
    }

    /// Takes single records up to the next batch, and searches byte by byte between them. Returns
    /// the offset of that batch, or the end of the file.
    fn take_records(&mut self, bytes: &Bytes, start: usize, has_batches: bool) -> usize {
        let mut at = start;
        let mut skipped_from = start;
        if has_batches {
            self.damaged.push(start);
            self.chains = [u32_at(bytes, start + BATCH_CHAIN_AT); 2];
            // The first bytes are the header of a batch, and not a record.
            at = (start + BATCH_HEADER_BYTES).min(bytes.len());
            skipped_from = at;
        }

        while at < bytes.len() {
            if let Some(slot) = record_at(bytes, at) {
                self.mark_skipped(bytes, skipped_from, at, has_batches);
                self.items.push((at, ScanItem::Record(slot)));
                at += slot.record_len();
                skipped_from = at;
            } else if has_batches && u32_at(bytes, at) > 0 && batch_at(bytes, at).is_some() {
                // Only a batch with a body ends the search: damaged bytes too easily look like an
                // empty batch.
                break;
            } else {
                at += 1;
            }
        }

        self.mark_skipped(bytes, skipped_from, at, has_batches);
        if has_batches {
            self.items.push((at - 1, ScanItem::LostTables));
            if at == bytes.len() {
                // The file may have been truncated within this batch.
                self.items.push((at - 1, ScanItem::LostRecords(Bytes::new())));
            }
        }
        at
    }

    /// Notes that the bytes `from..to` hold no intact record.
    fn mark_skipped(&mut self, bytes: &Bytes, from: usize, to: usize, has_batches: bool) {
        if from == to {
            return;
        }

        if !has_batches {
            self.damaged.push(from);
        }
        // Both ends are marked, because the checkpoint or the end of a `.live` file's range may be
        // between them.
        self.items.push((from, ScanItem::LostRecords(remnant(bytes, from))));
        self.items.push((to - 1, ScanItem::LostRecords(Bytes::new())));
    }
}

struct ParsedBatch {
    header: BatchHeader,
    end: usize,
    slots: Vec<Slot>,
    changes: Vec<TableRecord>,
}

/// The unverified batch at `at`, if its lengths and counts agree.
fn batch_at(bytes: &Bytes, at: usize) -> Option<ParsedBatch> {
    let header = BatchHeader::parse(bytes.get(at..at + BATCH_HEADER_BYTES)?);
    let end = at + BATCH_HEADER_BYTES + usize::try_from(header.body_len).ok()?;
    let is_zeroed = header.body_len == 0 && u32_at(bytes, at + BATCH_CHAIN_AT) == 0;
    if is_zeroed || end > bytes.len() {
        return None;
    }

    let mut slots = Vec::new();
    let mut changes = Vec::new();
    let mut on_change = |change: TableRecord| {
        // Copy the row, because a slice would keep the whole segment in memory.
        let value = change.value.as_deref().map(Bytes::copy_from_slice);
        changes.push(TableRecord { key: Bytes::copy_from_slice(&change.key), value, ..change });
    };

    let batch = bytes.slice(at..end);
    record::decode_batch(batch, at as u64, &mut |slot| slots.push(slot), &mut on_change)?;
    Some(ParsedBatch { header, end, slots, changes })
}

/// The slot of the record at `at`, if an intact record begins there.
fn record_at(bytes: &Bytes, at: usize) -> Option<Slot> {
    let slot = record::decode_record_header(&bytes[at..], at as u64)?;
    (slot.revision().0 > 0 && is_intact_record(bytes, &slot)).then_some(slot)
}

pub(super) fn is_intact_record(bytes: &Bytes, slot: &Slot) -> bool {
    let start = slot.offset as usize;
    let end = start + slot.record_len();
    end <= bytes.len() && record::check_record(slot, bytes.slice(start..end)).is_some()
}

/// The first bytes of the value of the damaged record at `at`.
pub(super) fn remnant(bytes: &[u8], at: usize) -> Bytes {
    let value = bytes.get(at + RECORD_HEADER_BYTES..).unwrap_or_default();
    // A value starts with the tag of its key field. Anything else is useless and is not kept.
    let len = if value.first() == Some(&0x0a) { value.len().min(REMNANT_BYTES_MAX) } else { 0 };
    Bytes::copy_from_slice(&value[..len])
}

/// The little-endian number at `at`; 0 beyond the end.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).map_or(0, |mut word| word.get_u32_le())
}
