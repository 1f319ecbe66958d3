//! A hand-written codec for `mvccpb.KeyValue`. The stored form must be byte-identical on all
//! members, because HashKV covers it, and a range read must be able to pass it on without decoding.

use std::fmt;

use bytes::Bytes;
use norn_words::{put_varint, read_varint};

// Protobuf's wire types, which are the lowest three bits of a tag.
const VARINT: u8 = 0;
const FIXED_64: u8 = 1;
const LENGTH_DELIMITED: u8 = 2;
const FIXED_32: u8 = 5;

// The field numbers of `mvccpb.KeyValue`.
const KEY: u64 = 1;
const CREATE_REVISION: u64 = 2;
const MOD_REVISION: u64 = 3;
const VERSION: u64 = 4;
const VALUE: u64 = 5;
const LEASE: u64 = 6;

/// Bytes of an encoded `KeyValue` beside its key and its value, unless its numbers are huge.
pub(crate) const FIELD_BYTES_USUAL: usize = 48;

/// One version of a key. A tombstone has only the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// Main revision of the put that created this generation of the key.
    pub create_revision: i64,
    /// Main revision of this put.
    pub mod_revision: i64,
    /// Puts since the creation, from 1.
    pub version: i64,
    /// The value.
    pub value: Bytes,
    /// The attached lease. 0: none.
    pub lease: i64,
}

/// The error for bytes that are not a valid `KeyValue`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodecError {
    /// The byte offset of the malformed field.
    pub offset: usize,
}

impl fmt::Display for CodecError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a KeyValue at byte {}", self.offset)
    }
}

impl std::error::Error for CodecError {}

impl KeyValue {
    /// Canonical encoding: ascending field numbers, defaults left out.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.key.len() + self.value.len() + FIELD_BYTES_USUAL);
        self.encode_with_key(&self.key, &mut out);
        Bytes::from(out)
    }

    /// Appends the encoding, with `key` in place of this pair's. That spares a list the count of
    /// references to each key.
    pub(crate) fn encode_with_key(&self, key: &[u8], out: &mut Vec<u8>) {
        put_bytes(out, KEY, key);
        put_int(out, CREATE_REVISION, self.create_revision);
        put_int(out, MOD_REVISION, self.mod_revision);
        put_int(out, VERSION, self.version);
        put_bytes(out, VALUE, &self.value);
        put_int(out, LEASE, self.lease);
    }

    /// Slices `key` and `value` out of the input without copying. Unknown fields are skipped.
    pub fn decode(bytes: &Bytes) -> Result<KeyValue, CodecError> {
        let mut kv = KeyValue::default();
        visit_fields(bytes, |field, value| match (field, value) {
            (KEY, Field::Range(start, end)) => kv.key = bytes.slice(start..end),
            (CREATE_REVISION, Field::Int(number)) => kv.create_revision = number,
            (MOD_REVISION, Field::Int(number)) => kv.mod_revision = number,
            (VERSION, Field::Int(number)) => kv.version = number,
            (VALUE, Field::Range(start, end)) => kv.value = bytes.slice(start..end),
            (LEASE, Field::Int(number)) => kv.lease = number,
            _ => {}
        })?;
        Ok(kv)
    }

    /// Decodes only the key, for scans that skip most records.
    pub fn decode_key(bytes: &Bytes) -> Result<Bytes, CodecError> {
        let mut key = Bytes::new();
        visit_fields(bytes, |field, value| {
            if let (KEY, Field::Range(start, end)) = (field, value) {
                key = bytes.slice(start..end);
            }
        })?;
        Ok(key)
    }
}

/// Appends the encoding of a `KeyValue` that has only this key.
pub(crate) fn encode_tombstone(key: &[u8], out: &mut Vec<u8>) {
    put_bytes(out, KEY, key);
}

enum Field {
    Int(i64),
    /// The start and the end of a length-delimited value in the input.
    Range(usize, usize),
}

/// Passes the number and the value of each field to `each`. Fixed-width fields are skipped, because
/// a `KeyValue` has none.
fn visit_fields(bytes: &[u8], mut each: impl FnMut(u64, Field)) -> Result<(), CodecError> {
    let mut position = 0;
    while position < bytes.len() {
        let (tag, next) = varint_at(bytes, position)?;
        let field = tag >> 3;

        match (tag & 7) as u8 {
            VARINT => {
                let (value, next) = varint_at(bytes, next)?;
                each(field, Field::Int(value.cast_signed()));
                position = next;
            }
            LENGTH_DELIMITED => {
                let (len, next) = varint_at(bytes, next)?;
                let left = (bytes.len() - next) as u64;
                if len > left {
                    return Err(CodecError { offset: position });
                }

                let end = next + len as usize;
                each(field, Field::Range(next, end));
                position = end;
            }
            FIXED_64 if bytes.len() - next >= 8 => position = next + 8,
            FIXED_32 if bytes.len() - next >= 4 => position = next + 4,
            _ => return Err(CodecError { offset: position }),
        }

        // Protobuf's field numbers begin at 1.
        if field == 0 {
            return Err(CodecError { offset: position });
        }
    }
    Ok(())
}

/// Reads the varint at `start`. Returns its value and the position after it.
#[inline]
fn varint_at(bytes: &[u8], start: usize) -> Result<(u64, usize), CodecError> {
    // All tags and most numbers have one byte.
    if let Some(&byte @ ..0x80) = bytes.get(start) {
        return Ok((byte.into(), start + 1));
    }

    let (value, len) = read_varint(&bytes[start..]).map_err(|_| CodecError { offset: start })?;
    Ok((value, start + len))
}

/// The tag of a field. All field numbers are below 16, so a tag is one byte.
fn tag(field: u64, wire_type: u8) -> u8 {
    (field as u8) << 3 | wire_type
}

fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.push(tag(field, LENGTH_DELIMITED));
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

fn put_int(out: &mut Vec<u8>, field: u64, value: i64) {
    if value != 0 {
        out.push(tag(field, VARINT));
        put_varint(out, value.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn first_put_has_etcds_bytes() {
        let kv = KeyValue {
            key: Bytes::from_static(b"foo"),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            value: Bytes::from_static(b"bar"),
            lease: 0,
        };
        let want = [
            0x0a, 0x03, 0x66, 0x6f, 0x6f, 0x10, 0x02, 0x18, 0x02, 0x20, 0x01, 0x2a, 0x03, 0x62,
            0x61, 0x72,
        ];
        assert_eq!(&kv.encode()[..], &want);
    }

    proptest! {
        #[test]
        fn round_trip(key: Vec<u8>, value: Vec<u8>, numbers: [i64; 4]) {
            let [create_revision, mod_revision, version, lease] = numbers;
            let kv = KeyValue {
                key: key.into(), create_revision, mod_revision, version, value: value.into(), lease,
            };

            let bytes = kv.encode();
            prop_assert_eq!(KeyValue::decode_key(&bytes).unwrap(), kv.key.clone());
            prop_assert_eq!(KeyValue::decode(&bytes), Ok(kv));
        }

        #[test]
        fn any_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = KeyValue::decode(&Bytes::from(bytes));
        }
    }
}
