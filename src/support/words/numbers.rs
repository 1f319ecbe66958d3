//! Variable-length integers. Small values, which are the most common, take one byte.

use bytes::Buf as _;

use crate::{Bytes, Codec, DecodeError};

/// Tag bytes that are followed by a 2-, 4- or 8-byte little-endian integer. Smaller values are
/// encoded as a single byte.
const TAG_U16: u8 = 251;
const TAG_U32: u8 = 252;
const TAG_U64: u8 = 253;

impl Codec for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        if *self < TAG_U16.into() {
            out.push(*self as u8);
        } else if let Ok(number) = u16::try_from(*self) {
            out.push(TAG_U16);
            out.extend_from_slice(&number.to_le_bytes());
        } else if let Ok(number) = u32::try_from(*self) {
            out.push(TAG_U32);
            out.extend_from_slice(&number.to_le_bytes());
        } else {
            out.push(TAG_U64);
            out.extend_from_slice(&self.to_le_bytes());
        }
    }

    fn take(from: &mut Bytes) -> Result<u64, DecodeError> {
        let number = match u8::take(from)? {
            TAG_U16 => from.try_get_u16_le().map(u64::from),
            TAG_U32 => from.try_get_u32_le().map(u64::from),
            TAG_U64 => from.try_get_u64_le(),
            small => {
                return if small < TAG_U16 {
                    Ok(small.into())
                } else {
                    Err(invalid_integer(small))
                };
            }
        };
        number.map_err(invalid_integer)
    }
}

/// Zigzag encoding, which keeps values near zero short: 0, -1, 1, -2.
impl Codec for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        (((self << 1) ^ (self >> 63)) as u64).put(out);
    }

    fn take(from: &mut Bytes) -> Result<i64, DecodeError> {
        let zigzag = u64::take(from)?;
        Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }
}

impl Codec for usize {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn take(from: &mut Bytes) -> Result<usize, DecodeError> {
        usize::try_from(u64::take(from)?).map_err(invalid_integer)
    }
}

impl Codec for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(*self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<u32, DecodeError> {
        u32::try_from(u64::take(from)?).map_err(invalid_integer)
    }
}

impl Codec for i32 {
    fn put(&self, out: &mut Vec<u8>) {
        i64::from(*self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<i32, DecodeError> {
        i32::try_from(i64::take(from)?).map_err(invalid_integer)
    }
}

impl Codec for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(from: &mut Bytes) -> Result<u8, DecodeError> {
        from.try_get_u8().map_err(invalid_integer)
    }
}

impl Codec for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(from: &mut Bytes) -> Result<bool, DecodeError> {
        match u8::take(from)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(invalid_integer(other)),
        }
    }
}

fn invalid_integer(why: impl std::fmt::Display) -> DecodeError {
    DecodeError(format!("invalid integer: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those of bincode 2, so that older recordings stay readable.
    #[test]
    fn integer_encoding_matches_bincode() {
        assert_encoding(250u64, &[250]);
        assert_encoding(251u64, &[TAG_U16, 251, 0]);
        assert_encoding(0xffffu64, &[TAG_U16, 0xff, 0xff]);
        assert_encoding(0x1_0000u32, &[TAG_U32, 0, 0, 1, 0]);
        assert_encoding(1usize << 32, &[TAG_U64, 0, 0, 0, 0, 1, 0, 0, 0]);
        assert_encoding(-1i32, &[1]);
        assert_encoding(i32::MIN, &[TAG_U32, 0xff, 0xff, 0xff, 0xff]);
        assert_encoding(i64::MAX, &[TAG_U64, 0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);
        assert_encoding(255u8, &[255]);
        assert_encoding(true, &[1]);
    }

    #[test]
    fn invalid_integers_are_rejected() {
        for bytes in [&[][..], &[TAG_U16, 1], &[TAG_U32, 1, 2, 3], &[TAG_U64], &[254], &[255]] {
            u64::take(&mut Bytes::from_static(bytes)).expect_err("invalid integer");
        }
        bool::take(&mut Bytes::from_static(&[2])).expect_err("invalid bool");
        u32::take(&mut Bytes::from_static(&[TAG_U64, 0, 0, 0, 0, 1, 0, 0, 0]))
            .expect_err("too large");
    }

    fn assert_encoding<T: Codec + PartialEq + std::fmt::Debug>(number: T, bytes: &'static [u8]) {
        let mut out = Vec::new();
        number.put(&mut out);
        assert_eq!(out, bytes, "{number:?}");
        assert_eq!(T::take(&mut Bytes::from_static(bytes)), Ok(number));
    }
}
