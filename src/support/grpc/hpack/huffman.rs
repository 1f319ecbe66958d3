//! HPACK's Huffman code (RFC 7541, appendix B).
//!
//! The code is canonical: codes of one length are consecutive in byte order, and each length
//! continues where the previous one ended. A list of the bytes by code length therefore defines it.

/// Bytes by the length of their code in bits, each with the lowest first.
#[rustfmt::skip]
const BYTES: [(u32, &[u8]); 21] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (22, b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9"),
    (23, b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef"),
    (24, b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (28, b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9"),
    // The code after these three is EOS, which is never sent.
    (30, b"\n\r\x16"),
];

/// The first code of each length, as the highest bits of a word.
const FIRST: [u32; BYTES.len()] = {
    let mut first = [0; BYTES.len()];
    let mut code = 0_u32;
    let mut at = 0;
    while at < BYTES.len() {
        first[at] = code;
        code += (BYTES[at].1.len() as u32) << (32 - BYTES[at].0);
        at += 1;
    }
    first
};

/// Lookup table from the next eight bits to the decoded byte and its code length. Length 0 means
/// that the code is longer.
const SHORT: [(u8, u8); 256] = {
    let mut short = [(0, 0); 256];
    let mut at = 0;
    while BYTES[at].0 <= 8 {
        let (length, bytes) = BYTES[at];
        let mut which = 0;
        while which < bytes.len() {
            let code = (FIRST[at] >> 24) as usize + (which << (8 - length));
            let mut suffix = 0;
            while suffix < 1 << (8 - length) {
                short[code + suffix] = (bytes[which], length as u8);
                suffix += 1;
            }
            which += 1;
        }
        at += 1;
    }
    short
};

/// The input is not valid HPACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Decodes a Huffman-coded string and appends it to `text`.
///
/// # Errors
/// The input contains EOS or invalid padding.
pub(crate) fn decode(code: &[u8], text: &mut Vec<u8>) -> Result<(), Malformed> {
    let mut code = code.iter();
    // The bit buffer, most significant bit first, and the number of bits in it.
    let mut bits = 0_u64;
    let mut bit_count = 0_u32;
    loop {
        while bit_count <= 56
            && let Some(byte) = code.next()
        {
            bits |= u64::from(*byte) << (56 - bit_count);
            bit_count += 8;
        }

        let (mut byte, length) = SHORT[(bits >> 56) as usize];
        let mut length = u32::from(length);
        if length == 0 {
            let word = (bits >> 32) as u32;
            let at = FIRST.iter().rposition(|first| *first <= word).expect("the first is 0");
            length = BYTES[at].0;
            let which = (word - FIRST[at]) >> (32 - length);
            match BYTES[at].1.get(which as usize) {
                Some(found) => byte = *found,
                None if bit_count >= length => return Err(Malformed),
                None => {}
            }
        }

        if length > bit_count {
            // The last byte is padded with ones.
            let is_padding = bit_count < 8 && bits.leading_ones() >= bit_count;
            return if is_padding { Ok(()) } else { Err(Malformed) };
        }
        text.push(byte);
        bits <<= length;
        bit_count -= length;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The code of a byte: its length in bits, and its value.
    pub(crate) fn code(byte: u8) -> (u32, u32) {
        let found = BYTES.iter().zip(FIRST).find_map(|((length, bytes), first)| {
            let which = bytes.iter().position(|other| *other == byte)?;
            Some((*length, (first >> (32 - length)) + which as u32))
        });
        found.expect("every byte has a code")
    }

    #[test]
    fn huffman_codes_match_the_rfc() {
        let known = [
            (b'0', 5, 0),
            (b'&', 8, 0xf8),
            (b'\\', 19, 0x7fff0),
            (0xff, 26, 0x3ffffee),
            (22, 30, 0x3ffffffe),
        ];
        for (byte, length, value) in known {
            assert_eq!(code(byte), (length, value), "{byte}");
        }
        assert_eq!(BYTES.iter().map(|(_, bytes)| bytes.len()).sum::<usize>(), 256);
    }
}
