//! The rows of one small table, kept in the encoding that a checkpoint writes.
//!
//! Most tables are small, but there may be a million leases, and checkpointing them must not stall
//! the server. So rows are kept encoded, in chunks of about 4 KiB. Cloning a table only takes a
//! reference to each chunk, and changing a row rewrites its chunk.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Bytes, BytesMut};
use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use super::Table;
use super::record::{TABLE_HEADER_BYTES, decode_table_record, encode_table_record};

/// A chunk with at least two rows is split above this size.
const CHUNK_BYTES: Knob<usize> = Knob::new(4096, 64..=256);

/// The contents of one table: an ordered map that is cheap to clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rows {
    table: Table,
    /// Chunks of encoded rows. A chunk's key is not greater than any key in it, and greater than
    /// all keys in earlier chunks. The first chunk has the empty key.
    chunks: BTreeMap<Bytes, Bytes>,
    len: usize,
    /// Length of all keys and values together.
    bytes: u64,
}

/// The byte range of a row in its chunk, or its insertion point.
struct RowSpan {
    start: usize,
    /// End of the row. Equal to `start` if there is no such row.
    end: usize,
    value: Option<std::ops::Range<usize>>,
}

impl Rows {
    pub(super) fn new(table: Table) -> Rows {
        Rows { table, chunks: BTreeMap::new(), len: 0, bytes: 0 }
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of `key`, if present.
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        let (_, chunk) = self.chunks.range::<[u8], _>(up_to(key)).next_back()?;
        let value = find(chunk, key).value?;
        Some(chunk.slice(value))
    }

    /// Keys and values, in the order of keys.
    pub fn iter(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        self.iter_from(&[])
    }

    /// Keys and values in the order of keys, beginning with the key `start` or the next one.
    pub fn iter_from<'a>(&'a self, start: &[u8]) -> impl Iterator<Item = (Bytes, Bytes)> + use<'a> {
        let first = self.chunks.range::<[u8], _>(up_to(start)).next_back();
        let mut chunk = match first {
            Some((_, chunk)) => chunk.slice(find(chunk, start).start..),
            None => Bytes::new(),
        };
        let mut later = self.chunks.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));

        std::iter::from_fn(move || {
            while chunk.is_empty() {
                let (_, next) = later.next()?;
                chunk = next.clone();
            }
            let row = decode_table_record(&mut chunk).expect("rows are encoded here");
            Some((row.key, row.value?))
        })
    }

    /// Encoded rows as a checkpoint stores them: one record after the other.
    pub(super) fn encoded(&self) -> impl Iterator<Item = &Bytes> {
        self.chunks.values()
    }

    /// Length of all keys and values together.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets a row, or removes it.
    pub(super) fn change(&mut self, key: &Bytes, value: Option<&Bytes>) {
        if self.chunks.is_empty() {
            self.chunks.insert(Bytes::new(), Bytes::new());
        }

        let mut candidates = self.chunks.range_mut::<[u8], _>(up_to(key));
        let (chunk_key, chunk) =
            candidates.next_back().expect("the first is not greater than any key");
        let span = find(chunk, key);

        if let Some(old_value) = &span.value {
            self.len -= 1;
            self.bytes -= (key.len() + old_value.len()) as u64;
        } else if value.is_none() {
            return;
        }

        // Clones of the table share the chunk, so it is rewritten instead of changed.
        let added = value.map_or(0, |value| TABLE_HEADER_BYTES + key.len() + value.len());
        let new_len = chunk.len() + added - (span.end - span.start);
        let mut new = BytesMut::with_capacity(new_len);
        new.extend_from_slice(&chunk[..span.start]);
        if let Some(value) = value {
            encode_table_record(self.table, key, Some(value), &mut new);
            self.len += 1;
            self.bytes += (key.len() + value.len()) as u64;
        }
        new.extend_from_slice(&chunk[span.end..]);

        assert_eq!(new.len(), new_len, "length of a chunk of {:?}", self.table);
        assert!(
            self.len > 0 || self.bytes == 0,
            "{:?}: {} bytes in no rows",
            self.table,
            self.bytes
        );
        *chunk = new.freeze();

        // An empty chunk is removed unless it is the first, and a long chunk is split.
        if chunk.is_empty() && !chunk_key.is_empty() {
            let chunk_key = chunk_key.clone();
            self.chunks.remove(&chunk_key);
        } else if chunk.len() > CHUNK_BYTES.get()
            && let Some(middle) = split_offset(chunk)
        {
            // Copy both halves, so that neither keeps the whole chunk alive.
            let upper = Bytes::copy_from_slice(&chunk[middle..]);
            *chunk = Bytes::copy_from_slice(&chunk[..middle]);
            let chunk_key = Bytes::copy_from_slice(parse_row(&upper, 0).0);
            let replaced = self.chunks.insert(chunk_key, upper).map(|chunk| chunk.len());
            assert_eq!(replaced, None, "two chunks of {:?} have the same key", self.table);
        }
    }
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

/// The key of the row that begins at `start`, and the range of its value, which ends the row.
fn parse_row(chunk: &[u8], start: usize) -> (&[u8], std::ops::Range<usize>) {
    let word = |at: usize| {
        let word = chunk[start + at..start + at + 4].try_into().expect("four bytes");
        u32::from_le_bytes(word) as usize
    };
    // The header has the key's length at byte 4, and the value's length at byte 8.
    let key = start + TABLE_HEADER_BYTES;
    let value = key + word(4);
    (&chunk[key..value], value..value + word(8))
}

/// The span of the row with `key`, or an empty span where that row would be inserted.
fn find(chunk: &[u8], key: &[u8]) -> RowSpan {
    let mut start = 0;
    while start < chunk.len() {
        let (found, value) = parse_row(chunk, start);
        match found.cmp(key) {
            std::cmp::Ordering::Less => start = value.end,
            std::cmp::Ordering::Equal => {
                return RowSpan { start, end: value.end, value: Some(value) };
            }
            std::cmp::Ordering::Greater => break,
        }
    }
    RowSpan { start, end: start, value: None }
}

/// Offset at which to split a chunk. `None` if it has a single row.
fn split_offset(chunk: &[u8]) -> Option<usize> {
    let row_end = |start| parse_row(chunk, start).1.end;
    let mut at = row_end(0);
    while at < chunk.len() / 2 {
        at = row_end(at);
    }

    (at < chunk.len()).then_some(at)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes(len: std::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..5u8, len).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn equals_a_map(
            changes in proptest::collection::vec(
                (bytes(0..4), proptest::option::weighted(0.7, bytes(0..900))),
                0..200,
            ),
            start in bytes(0..4),
        ) {
            let own = |(key, value): (&Bytes, &Bytes)| (key.clone(), value.clone());
            let mut rows = Rows::new(Table::Lease);
            let mut model: BTreeMap<Bytes, Bytes> = BTreeMap::new();

            for (key, value) in changes {
                rows.change(&key, value.as_ref());
                match value {
                Some(value) => model.insert(key.clone(), value),
                None => model.remove(&key),
                };
                prop_assert_eq!(rows.get(&key), model.get(&key).cloned());
                prop_assert_eq!(rows.len(), model.len());
            }

            let all: Vec<_> = rows.iter().collect();
            let expected: Vec<_> = model.iter().map(own).collect();
            prop_assert_eq!(&all, &expected);
            let from: Vec<_> = rows.iter_from(&start).collect();
            prop_assert_eq!(from, model.range(start..).map(own).collect::<Vec<_>>());

            let bytes = model.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            prop_assert_eq!(rows.bytes(), bytes as u64);
            for chunk in rows.encoded() {
                prop_assert!(chunk.len() <= CHUNK_BYTES.get() || split_offset(chunk).is_none());
            }

            // Rows decoded from a checkpoint are the rows of the table.
            let mut decoded = Rows::new(Table::Lease);
            for chunk in rows.encoded() {
                let mut chunk = chunk.clone();
                while !chunk.is_empty() {
                    let record = decode_table_record(&mut chunk).expect("encoded rows");
                    decoded.change(&record.key, record.value.as_ref());
                }
            }
            prop_assert_eq!(decoded.iter().collect::<Vec<_>>(), expected);
        }
    }
}
