//! Primitives that the sans-IO crates share. They do not depend on each other, or on `prost`.

use bytes::BufMut;

/// Appends a protobuf varint.
#[inline]
pub fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Bytes of `value` as a varint, which holds seven bits per byte. Zero takes one byte.
#[inline]
pub fn varint_len(value: u64) -> usize {
    // For up to 64 bits, this equals `bits.div_ceil(7)`, without a division by 7.
    let bits = 64 - (value | 1).leading_zeros() as usize;
    (bits * 9 + 64) / 64
}

/// Bytes of the longest varint.
pub const VARINT_BYTES_MAX: usize = 10;

/// Why bytes do not begin with a varint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// The bytes end within the varint.
    Truncated,
    /// The varint has more than 64 bits.
    Overflow,
}

/// Reads the protobuf varint at the start of `bytes`. Returns its value and its length.
#[inline]
pub fn read_varint(bytes: &[u8]) -> Result<(u64, usize), VarintError> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().take(VARINT_BYTES_MAX).enumerate() {
        // The tenth byte has room for only one bit.
        if at == VARINT_BYTES_MAX - 1 && byte > 1 {
            return Err(VarintError::Overflow);
        }

        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Ok((value, at + 1));
        }
    }
    Err(VarintError::Truncated)
}

/// Advances the SplitMix64 generator (Steele, Lea and Flood, 2014) and returns its next output.
/// Any state is a valid seed. Recorded seeds depend on this exact sequence. Not for secrets.
#[inline]
pub fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mix64(*state)
}

/// The output function of SplitMix64: a bijection that spreads each input bit over all 64.
#[inline]
pub fn mix64(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_each_length_are_read_back() {
        for shift in 0..64 {
            for value in [(1u64 << shift) - 1, 1 << shift, (1 << shift) | 1, u64::MAX] {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                let len = out.len();
                assert_eq!(varint_len(value), len, "{value:#x}");
                assert_eq!(read_varint(&out[..len - 1]), Err(VarintError::Truncated));

                // What follows the varint is not read.
                out.push(0xff);
                assert_eq!(read_varint(&out), Ok((value, len)));
            }
        }
    }

    #[test]
    fn varints_of_more_than_64_bits_are_refused() {
        let mut bytes = [0xff; 11];
        assert_eq!(read_varint(&bytes), Err(VarintError::Overflow));

        bytes[9] = 2;
        assert_eq!(read_varint(&bytes), Err(VarintError::Overflow));
    }
}
