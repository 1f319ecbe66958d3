//! Detects the encoding of an input, and converts it to UTF-8.

use crate::error::DecodeError;

pub(crate) const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// Detects the encoding from the first bytes, as YAML does. Without a byte order mark, a NUL in
    /// the first character means UTF-16, because no text in UTF-8 has one there.
    pub(crate) fn detect(start: &[u8]) -> Result<Encoding, DecodeError> {
        match start {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(DecodeError::Utf32),
            [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Ok(Encoding::Utf16Le),
            [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Ok(Encoding::Utf16Be),
            _ => Ok(Encoding::Utf8),
        }
    }

    /// Whether `bytes`, which begin with a whole character, end with a line feed.
    pub(crate) fn ends_line(self, bytes: &[u8]) -> bool {
        let line_feed: &[u8] = match self {
            Encoding::Utf8 => b"\n",
            Encoding::Utf16Le => b"\n\0",
            Encoding::Utf16Be => b"\0\n",
        };

        bytes.ends_with(line_feed) && bytes.len().is_multiple_of(line_feed.len())
    }

    /// Converts `bytes`, which begin at line `first_line` of their input. No character is dropped.
    pub(crate) fn convert(self, bytes: &[u8], first_line: usize) -> Result<String, DecodeError> {
        match self {
            Encoding::Utf8 => convert_utf8(bytes, first_line),
            Encoding::Utf16Le => convert_utf16(bytes, u16::from_le_bytes),
            Encoding::Utf16Be => convert_utf16(bytes, u16::from_be_bytes),
        }
    }
}

fn convert_utf8(bytes: &[u8], first_line: usize) -> Result<String, DecodeError> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let valid = &bytes[..error.valid_up_to()];
        let line_feeds = valid.iter().filter(|byte| **byte == b'\n').count();
        DecodeError::InvalidUtf8 { line: first_line + line_feeds }
    })
}

fn convert_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    let (pairs, rest) = bytes.as_chunks();
    let mut units: Vec<u16> = pairs.iter().copied().map(to_unit).collect();

    match rest {
        [] => {}
        // Tools such as `echo >>` end the last line with one byte, whatever the encoding.
        b"\n" => units.push(u16::from(b'\n')),
        _ => return Err(DecodeError::TruncatedUtf16),
    }

    String::from_utf16(&units).map_err(|_| DecodeError::InvalidUtf16)
}
