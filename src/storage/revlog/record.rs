//! Encoding of batches and records.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::gather::{GatherBuffer, SHARED_BYTES_MIN};

use super::{Batch, RevisionRecord, Table, TableRecord};

pub(super) const BATCH_HEADER_BYTES: usize = 32;
pub(super) const RECORD_HEADER_BYTES: usize = 24;
pub(super) const TABLE_HEADER_BYTES: usize = 12;

const TOMBSTONE: u32 = 1 << 31;
const DEAD: u32 = 1 << 30;
/// Longest value: two bits of the length are flags in memory.
pub const VALUE_BYTES_MAX: usize = DEAD as usize - 1;

/// The location of a revision in its segment. It is packed into 20 bytes, because every revision
/// has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slot {
    main_high: u32,
    main_low: u32,
    sub: u32,
    /// Offset of the record's header in the segment.
    pub(super) offset: u32,
    /// Value length and flags.
    len: u32,
}

pub(super) const SLOT_BYTES: usize = 20;

impl Slot {
    pub(super) fn new(main: i64, sub: i64, tombstone: bool, offset: u64, value_len: usize) -> Slot {
        assert!(main >= 0, "negative revision {main}");
        assert!(value_len <= VALUE_BYTES_MAX, "value of {value_len} bytes");
        Slot {
            main_high: (main >> 32) as u32,
            main_low: main as u32,
            sub: u32::try_from(sub).expect("sub revisions fit 32 bits"),
            offset: u32::try_from(offset).expect("segments are shorter than 4 GiB"),
            len: value_len as u32 | if tombstone { TOMBSTONE } else { 0 },
        }
    }

    pub(super) fn revision(&self) -> (i64, i64) {
        (i64::from(self.main_high) << 32 | i64::from(self.main_low), i64::from(self.sub))
    }

    pub(super) fn value_len(&self) -> usize {
        (self.len & !(TOMBSTONE | DEAD)) as usize
    }

    /// Length of the whole record, header included.
    pub(super) fn record_len(&self) -> usize {
        RECORD_HEADER_BYTES + self.value_len()
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.len & TOMBSTONE != 0
    }

    pub(super) fn is_dead(&self) -> bool {
        self.len & DEAD != 0
    }

    pub(super) fn mark_dead(&mut self) {
        debug_assert!(!self.is_dead(), "revision {:?} dies twice", self.revision());
        self.len |= DEAD;
    }

    /// The same record at another offset.
    pub(super) fn with_offset(self, offset: u64) -> Slot {
        let offset = u32::try_from(offset).expect("segments are shorter than 4 GiB");
        debug_assert!(!self.is_dead(), "the dead revision {:?} is copied", self.revision());
        Slot { offset, ..self }
    }

    /// The slot as a `.live` file stores it. The dead flag exists only in memory.
    pub(super) fn encoded(&self) -> [u8; SLOT_BYTES] {
        let words = [self.main_high, self.main_low, self.sub, self.offset, self.len & !DEAD];
        let mut bytes = [0; SLOT_BYTES];
        for (field, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *field = word.to_le_bytes();
        }
        bytes
    }

    /// Decodes a slot from the next `SLOT_BYTES` bytes.
    pub(super) fn decode(from: &mut Bytes) -> Slot {
        let main_high = from.get_u32_le();
        let main_low = from.get_u32_le();
        let sub = from.get_u32_le();
        let offset = from.get_u32_le();
        let len = from.get_u32_le() & !DEAD;

        Slot { main_high, main_low, sub, offset, len }
    }
}

/// Appends an encoded batch to `out`, whose contents start at offset `base` of the segment. Calls
/// `on_slot` for every revision. Returns the chained CRC after the batch.
pub(super) fn encode_batch(
    batch: &Batch<'_>,
    chain: u32,
    base: u64,
    out: &mut GatherBuffer,
    on_slot: &mut dyn FnMut(Slot),
) -> u32 {
    let is_shared = |value: &Bytes| value.len() >= SHARED_BYTES_MIN.get();
    let values = || batch.revisions.iter().map(|revision| &revision.value);
    let revision_bytes = values().map(|value| RECORD_HEADER_BYTES + value.len()).sum::<usize>();
    let table_bytes = batch.tables.iter().map(table_record_len).sum::<usize>();
    let body_len =
        u32::try_from(revision_bytes + table_bytes).expect("a batch is shorter than 4 GiB");
    let shared_bytes = values().filter(|value| is_shared(value)).map(Bytes::len).sum::<usize>();
    out.copied.reserve(BATCH_HEADER_BYTES + body_len as usize - shared_bytes);

    // The header's chain value is filled in at the end, when the whole body is known.
    let start = out.copied.len();
    let end = out.len() + BATCH_HEADER_BYTES + body_len as usize;
    out.copied.put_u32_le(body_len);
    out.copied.put_u32_le(0);
    out.copied.put_u64_le(batch.applied_index);
    out.copied.put_u64_le(batch.term);
    out.copied.put_u32_le(batch.revisions.len() as u32);
    out.copied.put_u32_le(batch.tables.len() as u32);

    // `chain` covers the copied bytes before position `chained`, and the shared values among them.
    let mut chain = crc32c::crc32c_append(chain, &body_len.to_le_bytes());
    let mut chained = start + 8;
    for RevisionRecord { main, sub, tombstone, value } in batch.revisions {
        let slot = Slot::new(*main, *sub, *tombstone, base + out.len() as u64, value.len());
        let at = out.copied.len();
        out.copied.extend_from_slice(&record_header(*main, *sub, slot.len, value));

        debug_assert_eq!(
            decode_record_header(&out.copied[at..], slot.offset.into()),
            Some(slot),
            "the record is not read as it was written"
        );

        if is_shared(value) {
            chain = crc32c::crc32c_append(chain, &out.copied[chained..]);
            chain = crc32c::crc32c_append(chain, value);
            chained = out.copied.len();
            out.share(value.clone());
        } else {
            out.copied.put_slice(value);
        }
        on_slot(slot);
    }

    for change in batch.tables {
        encode_table_record(change.table, &change.key, change.value.as_ref(), &mut out.copied);
    }

    assert_eq!(out.len(), end, "length of a batch");
    let chain = crc32c::crc32c_append(chain, &out.copied[chained..]);
    out.copied[start + 4..start + 8].copy_from_slice(&chain.to_le_bytes());
    chain
}

/// The header of a revision record. `len` is the value's length, with the flag of a tombstone.
fn record_header(main: i64, sub: i64, len: u32, value: &[u8]) -> [u8; RECORD_HEADER_BYTES] {
    let mut header = [0; RECORD_HEADER_BYTES];
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..16].copy_from_slice(&main.to_le_bytes());
    header[16..].copy_from_slice(&sub.to_le_bytes());

    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[4..]), value);
    header[..4].copy_from_slice(&crc.to_le_bytes());
    header
}

/// The chain value after a whole batch. It covers all bytes except the field that stores it.
pub(super) fn chain_after(chain: u32, batch: &[u8]) -> u32 {
    let chain = crc32c::crc32c_append(chain, &batch[..4]);
    crc32c::crc32c_append(chain, &batch[8..])
}

pub(super) fn table_record_len(change: &TableRecord) -> usize {
    TABLE_HEADER_BYTES + change.key.len() + change.value.as_ref().map_or(0, Bytes::len)
}

/// Appends a table record to `out`. A record without a value removes the key.
pub(super) fn encode_table_record(
    table: Table,
    key: &Bytes,
    value: Option<&Bytes>,
    out: &mut BytesMut,
) {
    let len =
        |bytes: &Bytes| u32::try_from(bytes.len()).expect("table records are shorter than 4 GiB");
    out.put_u8(table as u8);
    out.put_u8(u8::from(value.is_some()));
    out.put_u16_le(0);
    out.put_u32_le(len(key));
    out.put_u32_le(value.map_or(0, len));
    out.put_slice(key);
    out.put_slice(value.map_or(&[], |value| &value[..]));
}

/// Takes a table record from the front of `from`. Returns `None` if the bytes are malformed.
pub(super) fn decode_table_record(from: &mut Bytes) -> Option<TableRecord> {
    if from.len() < TABLE_HEADER_BYTES {
        return None;
    }

    let table = Table::parse(from.get_u8())?;
    let present = from.get_u8();
    from.advance(2);
    let key_len = from.get_u32_le() as usize;
    let value_len = from.get_u32_le() as usize;
    if present > 1 || key_len.checked_add(value_len)? > from.len() {
        return None;
    }

    let key = from.split_to(key_len);
    let value = from.split_to(value_len);
    Some(TableRecord { table, key, value: (present == 1).then_some(value) })
}

/// Header of a batch, without its chain value.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchHeader {
    pub(super) body_len: u64,
    pub(super) applied_index: u64,
    pub(super) term: u64,
    pub(super) revisions: u32,
    pub(super) tables: u32,
}

impl BatchHeader {
    /// Parses a header. `from` has `BATCH_HEADER_BYTES`.
    pub(super) fn parse(mut from: &[u8]) -> BatchHeader {
        let body_len = u64::from(from.get_u32_le());
        from.advance(4);
        let applied_index = from.get_u64_le();
        let term = from.get_u64_le();
        let revisions = from.get_u32_le();
        let tables = from.get_u32_le();

        BatchHeader { body_len, applied_index, term, revisions, tables }
    }
}

/// The chain value after this whole batch, if it continues `chain`.
pub(super) fn check_chain(chain: u32, batch: &[u8]) -> Option<u32> {
    let found = stored_chain(batch);
    let holds = chain_after(chain, batch) == found;
    holds.then_some(found)
}

/// The chain value in the header with which `batch` begins.
pub(super) fn stored_chain(batch: &[u8]) -> u32 {
    u32::from_le_bytes(batch[4..8].try_into().expect("four bytes"))
}

/// Decodes the records of a complete batch at offset `at` of its segment. `None` if they do not
/// match the header. Revisions go to `on_slot`, and table records to `change`.
pub(super) fn decode_batch(
    mut batch: Bytes,
    at: u64,
    on_slot: &mut dyn FnMut(Slot),
    change: &mut dyn FnMut(TableRecord),
) -> Option<()> {
    let header = BatchHeader::parse(&batch);
    let end = at + batch.len() as u64;
    batch.advance(BATCH_HEADER_BYTES);

    for _ in 0..header.revisions {
        let offset = end - batch.len() as u64;
        let slot = decode_record_header(&batch, offset)?;
        if slot.record_len() > batch.len() {
            return None;
        }
        batch.advance(slot.record_len());
        on_slot(slot);
    }

    for _ in 0..header.tables {
        change(decode_table_record(&mut batch)?);
    }
    batch.is_empty().then_some(())
}

/// The slot of the record at `offset`, from its header. The checksum is not verified.
pub(super) fn decode_record_header(mut from: &[u8], offset: u64) -> Option<Slot> {
    if from.len() < RECORD_HEADER_BYTES {
        return None;
    }
    from.advance(4);
    let len = from.get_u32_le();
    let main = from.get_i64_le();
    let sub = from.get_i64_le();

    let offset = u32::try_from(offset).ok()?;
    let sub = u32::try_from(sub).ok()?;
    if main < 0 || len & DEAD != 0 {
        return None;
    }

    Some(Slot { main_high: (main >> 32) as u32, main_low: main as u32, sub, offset, len })
}

/// The value of a whole record, if `slot` describes this record and its checksum is good.
pub(super) fn check_record(slot: &Slot, mut record: Bytes) -> Option<Bytes> {
    let crc = u32::from_le_bytes(record.get(..4)?.try_into().expect("four bytes"));
    let found = decode_record_header(&record, u64::from(slot.offset))?;

    let is_intact = found.revision() == slot.revision()
        && found.record_len() == record.len()
        && found.is_tombstone() == slot.is_tombstone()
        && crc32c::crc32c(&record[4..]) == crc;

    // Unlike a slice, this does not change the buffer's atomic count of references.
    record.advance(RECORD_HEADER_BYTES);
    is_intact.then_some(record)
}
