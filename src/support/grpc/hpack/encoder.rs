//! Encodes response header blocks.

use norn_knobs::Knob;

use super::{FIELD_OVERHEAD_BYTES, TABLE_BYTES, static_table};

/// Fields that nearly every response has, with few distinct values. They are indexed, so that
/// repeats take one byte.
const INDEXED_NAMES: [&[u8]; 2] = [b"content-type", b"grpc-status"];
/// Limit on the total size of indexed fields. Below it nothing is evicted, which keeps indexes
/// simple.
const INDEXED_BYTES_MAX: Knob<usize> = Knob::new(TABLE_BYTES, 40..=200);

/// An HPACK encoder. It indexes only a few common fields and does not use Huffman coding.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    /// Entries of the dynamic table, oldest first.
    indexed: Vec<TableEntry>,
    indexed_bytes: usize,
    table: ClientTable,
}

/// A name and its value.
type TableEntry = (Box<[u8]>, Box<[u8]>);

/// State of the dynamic table in the client's decoder.
#[derive(Debug, Default, PartialEq, Eq)]
enum ClientTable {
    #[default]
    Usable,
    /// The client asked for a smaller table. The next block must set its size to 0.
    DisablePending,
    Disabled,
}

impl Encoder {
    /// Applies the client's SETTINGS_HEADER_TABLE_SIZE.
    pub(crate) fn limit_table(&mut self, bytes_max: u32) {
        if (bytes_max as usize) < TABLE_BYTES && self.table == ClientTable::Usable {
            self.table = ClientTable::DisablePending;
            self.indexed.clear();
        }
    }

    /// Begins a block. Its fields follow.
    pub(crate) fn begin(&mut self, out: &mut Vec<u8>) {
        if self.table == ClientTable::DisablePending {
            self.table = ClientTable::Disabled;
            // RFC 7541, section 6.3: a table of 0 bytes.
            out.push(0x20);
        }
    }

    /// Writes the `:status` pseudo-header.
    pub(crate) fn status(out: &mut Vec<u8>, status: u16) {
        if status == 200 {
            return out.push(0x80 | static_table::STATUS_200);
        }
        write_integer(out, 0, 4, static_table::STATUS);
        write_string(out, status.to_string().as_bytes());
    }

    /// Writes one field. Its name is in lower case.
    pub(crate) fn field(&mut self, out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
        if self.table == ClientTable::Usable && INDEXED_NAMES.contains(&name) {
            if let Some(at) = self.indexed.iter().position(|(known_name, known_value)| {
                **known_name == *name && **known_value == *value
            }) {
                let index = static_table::FIELDS.len() + self.indexed.len() - at;
                return write_integer(out, 0x80, 7, index);
            }

            let size = name.len() + value.len() + FIELD_OVERHEAD_BYTES;
            if self.indexed_bytes + size <= INDEXED_BYTES_MAX.get() {
                self.indexed_bytes += size;
                self.indexed.push((name.into(), value.into()));
                out.push(0x40);
                write_string(out, name);
                return write_string(out, value);
            }
        }

        out.push(0);
        write_string(out, name);
        write_string(out, value);
    }
}

/// Writes an integer with a `prefix`-bit prefix (RFC 7541, section 5.1).
fn write_integer(out: &mut Vec<u8>, first: u8, prefix: u32, value: usize) {
    let limit = (1 << prefix) - 1;
    if value < limit {
        return out.push(first | value as u8);
    }

    out.push(first | limit as u8);
    let mut rest = value - limit;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    write_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    type HeaderList = Vec<(Vec<u8>, Vec<u8>)>;

    fn block(encoder: &mut Encoder, status: u16, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut out = Vec::new();
        encoder.begin(&mut out);
        Encoder::status(&mut out, status);
        for (name, value) in fields {
            encoder.field(&mut out, name.as_bytes(), value.as_bytes());
        }
        out
    }

    /// Differential test against another HPACK decoder.
    #[test]
    fn reference_decoder_reads_our_blocks() {
        let mut encoder = Encoder::default();
        let mut decoder = loona_hpack::Decoder::new();
        let long = "x".repeat(1_000);
        let lists: [(u16, &[(&str, &str)]); 6] = [
            (200, &[("content-type", "application/grpc"), ("grpc-status", "0")]),
            (404, &[("content-type", "text/plain"), ("content-length", "12")]),
            (200, &[("content-type", "application/grpc")]),
            (200, &[("grpc-status", "14"), ("grpc-message", "etcdserver: no leader")]),
            (200, &[("grpc-status", "0"), ("x", &long), ("x", "")]),
            (200, &[("content-type", "application/grpc"), ("grpc-status", "14")]),
        ];
        let mut lengths = Vec::new();
        for round in 0..3 {
            for (status, fields) in lists {
                let out = block(&mut encoder, status, fields);
                lengths.push(out.len());
                let read: HeaderList = decoder.decode(&out).unwrap();
                let status = (":status".to_owned(), status.to_string());
                let wanted: HeaderList = std::iter::once(status)
                    .chain(fields.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())))
                    .map(|(n, v)| (n.into_bytes(), v.into_bytes()))
                    .collect();
                assert_eq!(read, wanted, "round {round}");
            }
            if round == 1 {
                encoder.limit_table(100);
            }
        }
        assert_eq!((lengths[6], lengths[8]), (3, 2), "usual fields take a byte each");
    }
}
