//! Reads DER exactly as strictly as Go's `crypto/x509` does.
//!
//! Two verifiers that decode the same bytes differently can be made to disagree about a name or a
//! constraint. `x509-parser` overlooks wrong tags and skips malformed fields, and the `der` crate
//! rejects certificates that Go accepts, so neither reads certificates here.
//!
//! The reader neither recurses nor allocates. Every function returns `None` for malformed input.

use x509_parser::der_parser::asn1_rs::{ASN1DateTime, ASN1TimeZone};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The whole element `NULL`.
pub(crate) const NULL: &[u8] = &[0x05, 0];

/// The tag `[number]` of a field that has no nested elements.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of a field that has nested elements.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    pub(crate) contents: &'a [u8],
    /// The contents with their tag and length.
    pub(crate) encoded: &'a [u8],
}

/// A position in a series of elements. As in Go, elements that nobody reads are not examined.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn has_next(&self, tag: u8) -> bool {
        self.rest.first() == Some(&tag)
    }

    /// Whether the next element claims to be longer than the input.
    pub(crate) fn is_truncated(&self) -> bool {
        self.header().is_some_and(|header| header.contents_len > self.rest.len() - header.len)
    }

    fn header(&self) -> Option<Header> {
        let [tag, length_byte, after @ ..] = self.rest else { return None };

        // No field of a certificate has a tag of several bytes.
        if tag & 0x1f == 0x1f {
            return None;
        }

        if *length_byte < 0x80 {
            return Some(Header { tag: *tag, len: 2, contents_len: usize::from(*length_byte) });
        }

        let digits = after.get(..usize::from(length_byte & 0x7f))?;
        if !(1..=4).contains(&digits.len()) {
            return None;
        }

        // DER allows only the shortest encoding of a length.
        let contents_len = digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit));
        if digits[0] == 0 || contents_len < 0x80 {
            return None;
        }

        Some(Header { tag: *tag, len: 2 + digits.len(), contents_len })
    }

    pub(crate) fn any(&mut self) -> Option<Element<'a>> {
        let header = self.header()?;
        let len = header.len.checked_add(header.contents_len)?;
        let (encoded, rest) = self.rest.split_at_checked(len)?;

        self.rest = rest;
        Some(Element { tag: header.tag, contents: &encoded[header.len..], encoded })
    }

    pub(crate) fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        self.any().filter(|element| element.tag == tag)
    }

    pub(crate) fn contents(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.element(tag)?.contents)
    }

    pub(crate) fn nested(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.contents(tag).map(Reader::new)
    }

    /// Like [`nested`](Self::nested), but an absent field gives an empty reader.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Reader<'a>> {
        if self.has_next(tag) { self.nested(tag) } else { Some(Reader::new(&[])) }
    }

    /// A `BOOLEAN DEFAULT FALSE`.
    pub(crate) fn optional_boolean(&mut self) -> Option<bool> {
        if !self.has_next(BOOLEAN) {
            return Some(false);
        }

        match self.contents(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The digits of an integer of any size, in two's complement. There is at least one.
    pub(crate) fn big_integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.contents(tag)? {
            // DER allows no padding before the digit that has the sign.
            [] | [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..] => None,
            digits => Some(digits),
        }
    }

    /// The digits of an integer above zero, without a leading zero.
    pub(crate) fn positive_integer(&mut self) -> Option<&'a [u8]> {
        match self.big_integer(INTEGER)? {
            [0] | [0x80..=0xff, ..] => None,
            [0, digits @ ..] | digits => Some(digits),
        }
    }

    pub(crate) fn integer(&mut self, tag: u8) -> Option<i64> {
        let digits = self.big_integer(tag)?;
        if digits.len() > size_of::<i64>() {
            return None;
        }

        let sign = if digits[0] < 0x80 { 0 } else { -1 };
        Some(digits.iter().fold(sign, |value, digit| value << 8 | i64::from(*digit)))
    }

    /// The contents of an object identifier whose components fit into 31 bits.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.large_oid()?;
        let fits = |component: &[u8]| matches!(component, [0x81..=0x87, _, _, _, _]);

        oid_components(oid).all(|component| component.len() < 5 || fits(component)).then_some(oid)
    }

    /// The contents of an object identifier with components of any size, as policies may have.
    pub(crate) fn large_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.contents(OBJECT_IDENTIFIER)?;
        let is_complete = *oid.last()? < 0x80;
        let is_padded = oid_components(oid).any(|component| component[0] == 0x80);

        (is_complete && !is_padded).then_some(oid)
    }

    pub(crate) fn bit_string(&mut self) -> Option<BitString<'a>> {
        let (&unused_bits, bytes) = self.contents(BIT_STRING)?.split_first()?;

        // The unused bits are at the end of the last byte, and must be zero.
        let unused_bits_max = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused_bits) <= unused_bits_max).then_some(BitString { bytes, unused_bits })
    }

    /// A `UTCTime` or a `GeneralizedTime`, as Unix time in seconds.
    pub(crate) fn time(&mut self) -> Option<i64> {
        let element = self.any()?;
        let zone_start = element.contents.iter().position(|byte| !byte.is_ascii_digit())?;
        let (digits, zone) = element.contents.split_at(zone_start);

        let (year, rest) = match (element.tag, digits.len()) {
            // Two digits mean a year from 1950 to 2049. Only this form may leave out the seconds.
            (UTC_TIME, 10 | 12) => match u32::from(two_digits(digits, 0)?) {
                year @ 50.. => (1900 + year, &digits[2..]),
                year => (2000 + year, &digits[2..]),
            },
            (GENERALIZED_TIME, 14) => {
                let century = u32::from(two_digits(digits, 0)?);
                (century * 100 + u32::from(two_digits(digits, 2)?), &digits[4..])
            }
            _ => return None,
        };
        let [month, day, hour, minute, second] =
            [0, 2, 4, 6, 8].map(|offset| two_digits(rest, offset).unwrap_or(0));

        let local =
            ASN1DateTime::new(year, month, day, hour, minute, second, None, ASN1TimeZone::Z);
        Some(local.to_datetime().ok()?.unix_timestamp() - zone_offset(zone)?)
    }
}

struct Header {
    tag: u8,
    len: usize,
    contents_len: usize,
}

pub(crate) struct BitString<'a> {
    pub(crate) bytes: &'a [u8],
    unused_bits: u8,
}

impl BitString<'_> {
    /// The bits as a big-endian number, which is how Go reads keys and signatures.
    pub(crate) fn right_aligned(&self) -> Vec<u8> {
        let previous_bytes = [0].iter().chain(self.bytes);
        let shift = |(previous, byte): (&u8, &u8)| {
            let [_, low] =
                (u16::from_be_bytes([*previous, *byte]) >> self.unused_bits).to_be_bytes();
            low
        };

        previous_bytes.zip(self.bytes).map(shift).collect()
    }
}

/// An `AlgorithmIdentifier`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Algorithm<'a> {
    pub(crate) oid: &'a [u8],
    /// The whole element, or nothing if there are no parameters.
    pub(crate) parameters: &'a [u8],
}

impl<'a> Algorithm<'a> {
    /// Reads the contents of the sequence.
    pub(crate) fn parse(contents: &'a [u8]) -> Option<Algorithm<'a>> {
        let mut fields = Reader::new(contents);
        let oid = fields.oid()?;
        let parameters = if fields.is_empty() { &[] } else { fields.any()?.encoded };

        Some(Algorithm { oid, parameters })
    }
}

/// Each component has seven bits in a byte. The highest bit is set in all bytes but its last.
fn oid_components(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

fn two_digits(text: &[u8], offset: usize) -> Option<u8> {
    match text.get(offset..offset + 2)? {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some((tens - b'0') * 10 + (ones - b'0')),
        _ => None,
    }
}

/// Seconds east of UTC. An offset of zero must be written as `Z`.
fn zone_offset(zone: &[u8]) -> Option<i64> {
    let sign = match zone {
        b"Z" => return Some(0),
        [b'+', _, _, _, _] => 1,
        [b'-', _, _, _, _] => -1,
        _ => return None,
    };
    let hours = i64::from(two_digits(zone, 1)?);
    let minutes = i64::from(two_digits(zone, 3)?);

    let is_valid = hours <= 24 && minutes < 60 && hours + minutes > 0;
    is_valid.then_some(sign * (hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_length_is_accepted() {
        let long = [&[OCTET_STRING, 0x81, 0x80][..], &[7; 0x80]].concat();
        assert_eq!(Reader::new(&long).contents(OCTET_STRING), Some(&[7; 0x80][..]));

        let padded = [&[OCTET_STRING, 0x82, 0, 0x80][..], &[7; 0x80]].concat();
        for malformed in [&padded[..], &[OCTET_STRING, 0x81, 1, 7], &[OCTET_STRING, 0x80, 0, 0]] {
            assert!(Reader::new(malformed).any().is_none(), "{malformed:?}");
        }
    }

    #[test]
    fn times_have_go_values() {
        let time = |tag: u8, text: &str| {
            let encoded = [&[tag, text.len() as u8], text.as_bytes()].concat();
            Reader::new(&encoded).time()
        };

        assert_eq!(time(UTC_TIME, "270115080000Z"), Some(1_800_000_000));
        assert_eq!(time(UTC_TIME, "2701150900+0100"), Some(1_800_000_000));
        assert_eq!(time(UTC_TIME, "691231235959Z"), Some(-1));
        assert_eq!(time(GENERALIZED_TIME, "99991231235959Z"), Some(253_402_300_799));
        assert_eq!(time(UTC_TIME, "270230000000Z"), None);
        assert_eq!(time(GENERALIZED_TIME, "20270115080000.5Z"), None);
    }
}
