//! A client's HPACK encoder that draws the representation of every field (RFC 7541).

use std::collections::VecDeque;
use std::sync::LazyLock;

use loona_hpack::huffman::HuffmanDecoder;
use norn_harness::rng::Rng;

use crate::components::protocols::draw_size;

pub(super) type Field = (Vec<u8>, Vec<u8>);
pub(super) type Fields = Vec<Field>;

pub(super) const TABLE_BYTES: usize = 4_096;

/// The first bits of each representation in a header block (RFC 7541, section 6).
const INDEXED: u8 = 0x80;
const LITERAL_WITH_INDEXING: u8 = 0x40;
const TABLE_SIZE_UPDATE: u8 = 0x20;
const LITERAL_NEVER_INDEXED: u8 = 0x10;
const LITERAL_WITHOUT_INDEXING: u8 = 0;
/// The first bit of a string that is Huffman-coded.
const HUFFMAN_CODED: u8 = 0x80;

/// The tables come from another implementation than the server's.
static STATIC_TABLE: LazyLock<Fields> = LazyLock::new(|| {
    let indexes: Vec<u8> = (1..=61).map(|index| INDEXED | index).collect();
    loona_hpack::Decoder::new().decode(&indexes).expect("indexes of the static table")
});

/// The code of each byte, and its length in bits. The code is canonical, so each code word is the
/// successor of the previous one. A word is complete if the digit 0 can follow it.
static HUFFMAN_CODES: LazyLock<[(u32, u32); 256]> = LazyLock::new(|| {
    let mut decoder = HuffmanDecoder::new();
    let mut codes = [(0, 0); 256];
    let mut code = 0;
    for bits in 5..=30 {
        while let Ok([byte, b'0']) = decoder.decode(&pack([(code, bits), (0, 5)])).as_deref() {
            codes[usize::from(*byte)] = (code, bits);
            code += 1;
        }
        code <<= 1;
    }
    codes
});

/// Concatenates code words, and pads the last byte with ones.
fn pack(words: impl IntoIterator<Item = (u32, u32)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut pending = 0_u64;
    let mut count = 0;
    for (code, bits) in words {
        pending = pending << bits | u64::from(code);
        count += bits;
        while count >= 8 {
            count -= 8;
            bytes.push((pending >> count) as u8);
        }
    }

    if count > 0 {
        bytes.push((pending << (8 - count)) as u8 | 0xff >> count);
    }
    bytes
}

pub(super) fn field(name: &str, value: impl AsRef<[u8]>) -> Field {
    (name.into(), value.as_ref().to_vec())
}

/// The size of fields in a table or a header list.
pub(super) fn size<'a>(fields: impl IntoIterator<Item = &'a Field>) -> usize {
    fields.into_iter().map(|(name, value)| name.len() + value.len() + 32).sum()
}

/// Writes an integer that starts in the low `prefix_bits` of the byte `first` (section 5.1).
pub(super) fn write_integer(out: &mut Vec<u8>, first: u8, prefix_bits: u32, value: usize) {
    let limit = (1 << prefix_bits) - 1;
    out.push(first | value.min(limit) as u8);

    let Some(mut rest) = value.checked_sub(limit) else { return };
    while rest >= 128 {
        out.push((rest % 128 + 128) as u8);
        rest /= 128;
    }
    out.push(rest as u8);
}

fn write_string(rng: &mut Rng, out: &mut Vec<u8>, text: &[u8]) {
    // Coding long strings would only cost time.
    if text.len() < 300 && rng.chance_permille(500) {
        let coded = pack(text.iter().map(|byte| HUFFMAN_CODES[usize::from(*byte)]));
        write_integer(out, HUFFMAN_CODED, 7, coded.len());
        out.extend_from_slice(&coded);
    } else {
        write_integer(out, 0, 7, text.len());
        out.extend_from_slice(text);
    }
}

pub(super) struct Encoder {
    /// Newest entry first.
    table: VecDeque<Field>,
    table_bytes_max: usize,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder { table: VecDeque::new(), table_bytes_max: TABLE_BYTES }
    }
}

impl Encoder {
    /// The lowest index that is in neither table.
    pub(super) fn first_unused_index(&self) -> usize {
        STATIC_TABLE.len() + self.table.len() + 1
    }

    /// The regular field that is evicted next, and the free bytes of the table.
    pub(super) fn oldest(&self) -> (Option<&Field>, usize) {
        let is_valid =
            |value: &[u8]| value.iter().all(|byte| *byte == b'\t' || !byte.is_ascii_control());
        let regular = self.table.back().filter(|(name, value)| name == b"x-ok" && is_valid(value));
        (regular, self.table_bytes_max - size(&self.table))
    }

    /// Encodes a header block, which sometimes begins with updates of the table size.
    pub(super) fn encode(&mut self, rng: &mut Rng, fields: &[Field]) -> Vec<u8> {
        let mut out = Vec::new();
        while rng.chance_permille(80) {
            let limit = *rng.pick(&[TABLE_BYTES, TABLE_BYTES, size(&self.table)]);
            self.table_bytes_max = draw_size(rng, limit);
            write_integer(&mut out, TABLE_SIZE_UPDATE, 5, self.table_bytes_max);
            self.evict();
        }

        for field in fields {
            self.encode_field(rng, &mut out, field);
        }
        out
    }

    /// Writes a field as an index or as a literal. Of several matching entries it refers to the
    /// oldest.
    fn encode_field(&mut self, rng: &mut Rng, out: &mut Vec<u8>, field: &Field) {
        let (name, value) = field;
        let entries = || STATIC_TABLE.iter().chain(&self.table).zip(1..);

        let same_field = entries().filter(|(entry, _)| *entry == field).last();
        if let Some((_, index)) = same_field
            && rng.chance_permille(800)
        {
            write_integer(out, INDEXED, 7, index);
            return;
        }

        // Index 0 means that the name follows as a string.
        let same_name = entries().filter(|((entry_name, _), _)| entry_name == name).last();
        let name_index = match same_name {
            Some((_, index)) if rng.chance_permille(700) => index,
            _ => 0,
        };
        let (representation, prefix_bits) = *rng.pick(&[
            (LITERAL_WITH_INDEXING, 6),
            (LITERAL_WITH_INDEXING, 6),
            (LITERAL_WITHOUT_INDEXING, 4),
            (LITERAL_NEVER_INDEXED, 4),
        ]);
        write_integer(out, representation, prefix_bits, name_index);
        if name_index == 0 {
            write_string(rng, out, name);
        }
        write_string(rng, out, value);

        if representation == LITERAL_WITH_INDEXING {
            self.table.push_front(field.clone());
            self.evict();
        }
    }

    fn evict(&mut self) {
        while size(&self.table) > self.table_bytes_max {
            self.table.pop_back();
        }
    }
}
