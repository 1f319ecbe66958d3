//! The few rules of the protobuf wire format that the WAL and `.snap` files need: varints and
//! length-delimited fields. Messages with more than a handful of fields are encoded elsewhere, and
//! pass through as bytes.

use bytes::{Buf, BufMut, Bytes};
use norn_words::read_varint;
pub(crate) use norn_words::{put_varint, varint_len};

/// One field of a message. 32- and 64-bit fixed fields are skipped by the reader: no message here
/// has them.
pub(crate) enum Field {
    Varint(u32, u64),
    Bytes(u32, Bytes),
}

/// The bytes are not a valid protobuf message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Iterates over the fields of a message in wire order.
pub(crate) struct Fields {
    rest: Bytes,
}

impl Fields {
    pub(crate) fn new(message: Bytes) -> Fields {
        Fields { rest: message }
    }

    /// The next field, `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Field>, Malformed> {
        loop {
            if self.rest.is_empty() {
                return Ok(None);
            }

            let key = self.varint()?;
            let number = u32::try_from(key >> 3).map_err(|_| Malformed)?;
            if number == 0 {
                return Err(Malformed);
            }

            // The low three bits are the wire type: varint, 64 bits, length-delimited or 32 bits.
            match key & 7 {
                0 => return Ok(Some(Field::Varint(number, self.varint()?))),
                1 => self.skip(8)?,
                2 => {
                    let len = usize::try_from(self.varint()?).map_err(|_| Malformed)?;
                    if len > self.rest.len() {
                        return Err(Malformed);
                    }
                    return Ok(Some(Field::Bytes(number, self.rest.split_to(len))));
                }
                5 => self.skip(4)?,
                _ => return Err(Malformed),
            }
        }
    }

    fn skip(&mut self, len: usize) -> Result<(), Malformed> {
        if len > self.rest.len() {
            return Err(Malformed);
        }
        self.rest.advance(len);
        Ok(())
    }

    /// Consumes a varint. Fails if it is truncated or exceeds 64 bits.
    fn varint(&mut self) -> Result<u64, Malformed> {
        let (value, len) = read_varint(&self.rest).map_err(|_| Malformed)?;
        self.rest.advance(len);
        Ok(value)
    }
}

pub(crate) fn put_varint_field(out: &mut impl BufMut, number: u8, value: u64) {
    out.put_u8(number << 3);
    put_varint(out, value);
}

pub(crate) fn put_bytes_field(out: &mut impl BufMut, number: u8, value: &[u8]) {
    put_bytes_head(out, number, value.len());
    out.put_slice(value);
}

/// Writes what precedes the `len` bytes of a field.
pub(crate) fn put_bytes_head(out: &mut impl BufMut, number: u8, len: usize) {
    out.put_u8(number << 3 | 2);
    put_varint(out, len as u64);
}
