//! Decodes request header blocks.

use std::collections::VecDeque;

use super::huffman::{self, Malformed};
use super::{Field, TABLE_BYTES, static_table};

/// Maximum number of continuation bytes in an integer. Longer ones cannot be a valid size or index.
const INTEGER_BYTES_MAX: u32 = 5;

/// An HPACK decoder with its dynamic table.
#[derive(Debug)]
pub(crate) struct Decoder {
    /// The dynamic table, newest entry first.
    table: VecDeque<Field>,
    table_bytes: usize,
    /// Limit that the client has set for the table. It is never above [`TABLE_BYTES`].
    table_bytes_max: usize,
    /// Scratch buffer for the field being decoded.
    scratch: Vec<u8>,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder {
            table: VecDeque::new(),
            table_bytes: 0,
            table_bytes_max: TABLE_BYTES,
            scratch: Vec::new(),
        }
    }
}

/// The result of decoding a header block.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fields {
    /// All fields, in order.
    Complete(Vec<Field>),
    /// The header list exceeds the limit. The dynamic table was still updated, so later blocks can
    /// be decoded.
    TooLarge,
}

impl Decoder {
    /// Decodes a complete header block. `bytes_max` limits the header list size.
    ///
    /// # Errors
    /// The block is malformed. This is a connection error, because the peers' tables may now
    /// differ.
    pub(crate) fn decode(&mut self, block: &[u8], bytes_max: usize) -> Result<Fields, Malformed> {
        let mut block = BlockReader(block);
        let mut fields = Vec::with_capacity(FIELDS_EXPECTED);
        let mut bytes = 0;
        let mut may_resize = true;

        while let Some(first) = block.peek() {
            // RFC 7541, section 6: the leading bits select the representation.
            let field = match first {
                0x80.. => {
                    let index = block.integer(7)?;
                    self.lookup(index).ok_or(Malformed)?
                }
                0x40.. => {
                    let field = self.literal(&mut block, 6)?;
                    self.insert(field.clone());
                    field
                }
                0x20.. => {
                    let wanted = block.integer(5)?;
                    // RFC 7541, section 4.2: a size update must precede the first field.
                    if !may_resize || wanted > TABLE_BYTES {
                        return Err(Malformed);
                    }
                    self.table_bytes_max = wanted;
                    self.evict(0);
                    continue;
                }
                _ => self.literal(&mut block, 4)?,
            };

            may_resize = false;
            bytes += field.size();
            if bytes <= bytes_max {
                fields.push(field);
            } else {
                fields = Vec::new();
            }
        }
        Ok(if bytes <= bytes_max { Fields::Complete(fields) } else { Fields::TooLarge })
    }

    /// Looks up a 1-based index: first the static table, then the dynamic one.
    fn lookup(&self, index: usize) -> Option<Field> {
        let at = index.checked_sub(1)?;
        match at.checked_sub(static_table::FIELDS.len()) {
            None => Field::from_static_table(at),
            Some(at) => self.table.get(at).cloned(),
        }
    }

    /// Decodes a literal field with an indexed or literal name.
    fn literal(&mut self, block: &mut BlockReader<'_>, prefix: u32) -> Result<Field, Malformed> {
        let mut text = std::mem::take(&mut self.scratch);
        text.clear();
        match block.integer(prefix)? {
            0 => block.read_string(&mut text)?,
            index => text.extend_from_slice(self.lookup(index).ok_or(Malformed)?.name()),
        }
        let name_len = text.len();
        block.read_string(&mut text)?;

        let field = Field::from_concatenated(&text, name_len);
        if text.capacity() <= SCRATCH_CAPACITY_MAX {
            self.scratch = text;
        }
        Ok(field)
    }

    fn insert(&mut self, field: Field) {
        let size = field.size();
        self.evict(size);
        // RFC 7541, section 4.4: a field that is larger than the table only empties it.
        if size <= self.table_bytes_max {
            self.table_bytes += size;
            self.table.push_front(field);
        }
    }

    /// Removes the oldest fields until there is room for `size` bytes.
    fn evict(&mut self, size: usize) {
        while self.table_bytes + size > self.table_bytes_max
            && let Some(oldest) = self.table.pop_back()
        {
            self.table_bytes -= oldest.size();
        }
    }
}

/// Initial capacity of a header list. gRPC clients send eight to twelve fields.
const FIELDS_EXPECTED: usize = 12;
/// Largest scratch buffer that is kept for the next field.
const SCRATCH_CAPACITY_MAX: usize = 256;

/// A cursor over the remaining bytes of a header block.
struct BlockReader<'a>(&'a [u8]);

impl BlockReader<'_> {
    fn peek(&self) -> Option<u8> {
        self.0.first().copied()
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        let (first, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*first)
    }

    /// Reads an integer that begins with the lowest `prefix` bits of the next byte (RFC 7541,
    /// section 5.1).
    fn integer(&mut self, prefix: u32) -> Result<usize, Malformed> {
        let limit = (1 << prefix) - 1;
        let first = usize::from(self.byte()?) & limit;
        if first < limit {
            return Ok(first);
        }

        let mut value = limit as u64;
        for at in 0..INTEGER_BYTES_MAX {
            let byte = self.byte()?;
            value += u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                return usize::try_from(value).map_err(|_| Malformed);
            }
        }
        Err(Malformed)
    }

    /// Appends a string (RFC 7541, section 5.2).
    fn read_string(&mut self, text: &mut Vec<u8>) -> Result<(), Malformed> {
        let is_huffman = self.peek().ok_or(Malformed)? >= 0x80;
        let len = self.integer(7)?;
        let (string, rest) = self.0.split_at_checked(len).ok_or(Malformed)?;
        self.0 = rest;
        if is_huffman {
            return huffman::decode(string, text);
        }
        text.extend_from_slice(string);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn to_pairs(fields: &Fields) -> Vec<(Vec<u8>, Vec<u8>)> {
        match fields {
            Fields::Complete(fields) => {
                fields.iter().map(|f| (f.name().to_vec(), f.value().to_vec())).collect()
            }
            Fields::TooLarge => panic!("too large"),
        }
    }

    /// The examples of RFC 7541, appendix C.4: three requests of one connection, with Huffman code.
    #[test]
    fn decodes_rfc_examples() {
        let mut decoder = Decoder::default();
        let blocks: [&[u8]; 3] = [
            b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
            b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
        ];
        let texts = blocks.map(|block| format!("{:?}", decoder.decode(block, 1_000).unwrap()));
        assert_eq!(
            texts,
            [
                "Complete([:method: GET, :scheme: http, :path: /, :authority: www.example.com])",
                "Complete([:method: GET, :scheme: http, :path: /, :authority: www.example.com, cache-control: no-cache])",
                "Complete([:method: GET, :scheme: https, :path: /index.html, :authority: www.example.com, custom-key: custom-value])",
            ]
        );
        assert_eq!(decoder.table_bytes, 164);
    }

    #[test]
    fn malformed_blocks_are_rejected() {
        let refused: [&[u8]; 10] = [
            b"\x80",                          // index 0
            b"\xbe",                          // an index past the table
            b"\xff",                          // a truncated integer
            b"\xff\xff\xff\xff\xff\xff\x01",  // an integer that is too long
            b"\x3f\xe2\x1f",                  // a table of 4,097 bytes
            b"\x82\x20",                      // a size update after a field
            b"\x00\x05abc",                   // a truncated string
            b"\x00\x01a\x82\xff\xff",         // padding of more than seven bits
            b"\x00\x01a\x81\x18",             // padding that is not ones
            b"\x00\x01a\x84\xff\xff\xff\xff", // an explicit EOS symbol
        ];
        for block in refused {
            assert_eq!(Decoder::default().decode(block, 1_000), Err(Malformed), "{block:x?}");
        }
    }

    #[test]
    fn oversized_header_list_still_updates_the_table() {
        let mut decoder = Decoder::default();
        let block = b"\x40\x01a\x01b\x40\x01c\x01d";
        assert_eq!(decoder.decode(block, 67), Ok(Fields::TooLarge));
        let both = decoder.decode(b"\xbe\xbf", 68).unwrap();
        assert_eq!(
            to_pairs(&both),
            [(b"c".to_vec(), b"d".to_vec()), (b"a".to_vec(), b"b".to_vec())]
        );
    }

    fn field() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
        let name = prop_oneof![
            prop::sample::select(vec![":path", "te", "x", "grpc-timeout", ":status", "user-agent"])
                .prop_map(|name| name.as_bytes().to_vec()),
            prop::collection::vec(b'a'..=b'z', 1..9),
        ];
        (name, prop::collection::vec(any::<u8>(), 0..60))
    }

    proptest! {
        /// Differential test against another HPACK encoder.
        #[test]
        fn decodes_what_another_hpack_encoder_writes(blocks in prop::collection::vec(prop::collection::vec(field(), 0..9), 1..20)) {
            let mut encoder = loona_hpack::Encoder::new();
            let mut decoder = Decoder::default();
            for fields in blocks {
                let block = encoder.encode(fields.iter().map(|(name, value)| (&name[..], &value[..])));
                prop_assert_eq!(to_pairs(&decoder.decode(&block, 1 << 20).unwrap()), fields);
            }
        }

        #[test]
        fn every_text_is_read_from_its_code(text in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut code = Vec::new();
            let mut bits = 0_u64;
            let mut have = 0;
            for byte in &text {
                let (length, value) = huffman::tests::code(*byte);
                bits = bits << length | u64::from(value);
                have += length;
                while have >= 8 {
                    have -= 8;
                    code.push((bits >> have) as u8);
                }
            }
            if have > 0 {
                code.push((bits << (8 - have)) as u8 | 0xff >> have);
            }
            let mut read = Vec::new();
            prop_assert_eq!(huffman::decode(&code, &mut read), Ok(()));
            prop_assert_eq!(read, text);
        }
    }
}
