//! CRC-32C checksums that can be concatenated without their data.
//!
//! A checksum is a polynomial over GF(2). Appending `n` bytes to a message multiplies its checksum
//! by `x^(8n)` and adds the checksum of those bytes. A digest keeps that factor, so a concatenation
//! takes two multiplications. `crc32c::crc32c_combine` derives the factor on each call, which takes
//! hundreds of times as long.

use serde::{Deserialize, Serialize};

/// The polynomial of CRC-32C. In all values here, the highest bit is the coefficient of `x^0`.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;
const X_TO_THE_8: u32 = ONE >> 8;

/// The checksum of a sequence of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    crc: u32,
    /// `x^(8n)` modulo the polynomial, for a sequence of `n` bytes.
    factor: u32,
}

impl Digest {
    pub(crate) const EMPTY: Digest = Digest { crc: 0, factor: ONE };

    /// The digest of `len` bytes whose checksum is `crc`.
    pub(crate) fn new(crc: u32, len: usize) -> Digest {
        // This computes `x^(8 * len)` by repeated squaring.
        let mut factor = ONE;
        let mut power = X_TO_THE_8;
        let mut exponent = len;

        while exponent > 0 {
            if exponent & 1 == 1 {
                factor = multiply(factor, power);
            }
            power = multiply(power, power);
            exponent >>= 1;
        }

        Digest { crc, factor }
    }

    pub(crate) fn of(bytes: &[u8]) -> Digest {
        Digest::new(crc32c::crc32c(bytes), bytes.len())
    }

    /// The digest of this sequence followed by `next`.
    pub(crate) fn concat(self, next: Digest) -> Digest {
        Digest {
            crc: multiply(self.crc, next.factor) ^ next.crc,
            factor: multiply(self.factor, next.factor),
        }
    }

    pub(crate) fn crc(self) -> u32 {
        self.crc
    }
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;

    // Each round adds `right` if `left` has the next coefficient, and then multiplies `right` by
    // `x`. A multiplication by 0 or 1 takes the place of a branch.
    for bit in (0..u32::BITS).rev() {
        product ^= right * (left >> bit & 1);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
    }

    product
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn concatenation_equals_the_digest_of_the_whole(parts in vec(vec(any::<u8>(), 0..300), 0..6)) {
            let digests = parts.iter().map(|part| Digest::of(part));

            prop_assert_eq!(digests.fold(Digest::EMPTY, Digest::concat), Digest::of(&parts.concat()));
        }
    }
}
