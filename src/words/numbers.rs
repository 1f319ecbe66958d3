//! Variable-length integers. Small values, which are the most common, take one byte.

use bytes::Buf as _;

use crate::{Bytes, Damage, Word};

/// Tag bytes that are followed by a 2-, 4- or 8-byte little-endian integer. Smaller values are
/// encoded as a single byte.
const TWO: u8 = 251;
const FOUR: u8 = 252;
const EIGHT: u8 = 253;

impl Word for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        if *self < TWO.into() {
            out.push(*self as u8);
        } else if let Ok(number) = u16::try_from(*self) {
            out.push(TWO);
            out.extend_from_slice(&number.to_le_bytes());
        } else if let Ok(number) = u32::try_from(*self) {
            out.push(FOUR);
            out.extend_from_slice(&number.to_le_bytes());
        } else {
            out.push(EIGHT);
            out.extend_from_slice(&self.to_le_bytes());
        }
    }

    fn take(from: &mut Bytes) -> Result<u64, Damage> {
        let number = match u8::take(from)? {
            TWO => from.try_get_u16_le().map(u64::from),
            FOUR => from.try_get_u32_le().map(u64::from),
            EIGHT => from.try_get_u64_le(),
            small => return if small < TWO { Ok(small.into()) } else { Err(no_number(small)) },
        };
        number.map_err(no_number)
    }
}

/// Zigzag encoding, which keeps values near zero short: 0, -1, 1, -2.
impl Word for i64 {
    fn put(&self, out: &mut Vec<u8>) {
        (((self << 1) ^ (self >> 63)) as u64).put(out);
    }

    fn take(from: &mut Bytes) -> Result<i64, Damage> {
        let turn = u64::take(from)?;
        Ok((turn >> 1) as i64 ^ -((turn & 1) as i64))
    }
}

impl Word for usize {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn take(from: &mut Bytes) -> Result<usize, Damage> {
        usize::try_from(u64::take(from)?).map_err(no_number)
    }
}

impl Word for u32 {
    fn put(&self, out: &mut Vec<u8>) {
        u64::from(*self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<u32, Damage> {
        u32::try_from(u64::take(from)?).map_err(no_number)
    }
}

impl Word for i32 {
    fn put(&self, out: &mut Vec<u8>) {
        i64::from(*self).put(out);
    }

    fn take(from: &mut Bytes) -> Result<i32, Damage> {
        i32::try_from(i64::take(from)?).map_err(no_number)
    }
}

impl Word for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(from: &mut Bytes) -> Result<u8, Damage> {
        from.try_get_u8().map_err(no_number)
    }
}

impl Word for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }

    fn take(from: &mut Bytes) -> Result<bool, Damage> {
        match u8::take(from)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(no_number(other)),
        }
    }
}

fn no_number(why: impl std::fmt::Display) -> Damage {
    Damage(format!("invalid integer: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes are those of bincode 2, so that older recordings stay readable.
    #[test]
    fn numbers_have_the_bytes_that_older_recordings_have() {
        check(250u64, &[250]);
        check(251u64, &[TWO, 251, 0]);
        check(0xffffu64, &[TWO, 0xff, 0xff]);
        check(0x1_0000u32, &[FOUR, 0, 0, 1, 0]);
        check(1usize << 32, &[EIGHT, 0, 0, 0, 0, 1, 0, 0, 0]);
        check(-1i32, &[1]);
        check(i32::MIN, &[FOUR, 0xff, 0xff, 0xff, 0xff]);
        check(i64::MAX, &[EIGHT, 0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);
        check(255u8, &[255]);
        check(true, &[1]);
    }

    #[test]
    fn damaged_numbers_are_refused() {
        for bytes in [&[][..], &[TWO, 1], &[FOUR, 1, 2, 3], &[EIGHT], &[254], &[255]] {
            u64::take(&mut Bytes::from_static(bytes)).expect_err("invalid integer");
        }
        bool::take(&mut Bytes::from_static(&[2])).expect_err("invalid bool");
        u32::take(&mut Bytes::from_static(&[EIGHT, 0, 0, 0, 0, 1, 0, 0, 0]))
            .expect_err("too large");
    }

    fn check<T: Word + PartialEq + std::fmt::Debug>(number: T, bytes: &'static [u8]) {
        let mut out = Vec::new();
        number.put(&mut out);
        assert_eq!(out, bytes, "{number:?}");
        assert_eq!(T::take(&mut Bytes::from_static(bytes)), Ok(number));
    }
}
