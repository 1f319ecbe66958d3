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
