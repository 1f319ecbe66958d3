//! Decodes the whole content of a file.

use std::io;
use std::path::Path;

use crate::encoding::{BYTE_ORDER_MARK, Encoding};
use crate::error::DecodeError;

/// Reads a file, and [decodes](decode) it.
///
/// # Errors
/// The file cannot be read, or is not text. The message does not name the file.
pub fn read_text_file(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    Ok(decode(&bytes)?)
}

/// Decodes UTF-8 or UTF-16, and drops byte order marks at the start of any line, where `cat` leaves
/// them. Lines of the result end with LF or CRLF, so [`str::lines`] splits them.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let text = decode_verbatim(bytes)?;
    Ok(normalize(&text))
}

/// Decodes UTF-8 or UTF-16, and keeps every character, including a byte order mark.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode_verbatim(bytes: &[u8]) -> Result<String, DecodeError> {
    Encoding::detect(bytes)?.convert(bytes, 1)
}

/// A carriage return ends a line only in a text without line feeds. Elsewhere it may be part of a
/// quoted value.
pub(crate) fn normalize(text: &str) -> String {
    let text = if text.contains('\n') { text } else { &text.replace('\r', "\n") };
    let lines = text.split_inclusive('\n');
    lines.map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect()
}

/// Decodes a format in which only ASCII has a meaning, such as PEM. Other characters may be
/// garbled.
///
/// The input may be a concatenation of files in different encodings, so no encoding is detected.
/// Instead, the NULs of UTF-16 and UTF-32 are dropped. A byte order mark begins another file, and
/// so becomes a line feed, as does a carriage return.
pub fn decode_ascii(bytes: &[u8]) -> String {
    let mut kept = Vec::with_capacity(bytes.len());
    let mut rest = bytes;

    while let [first, after_first @ ..] = rest {
        let (byte, after) = match rest {
            [0xef, 0xbb, 0xbf, after @ ..]
            | [0xff, 0xfe, after @ ..]
            | [0xfe, 0xff, after @ ..]
            | [b'\r', after @ ..] => (b'\n', after),
            _ => (*first, after_first),
        };

        if byte != 0 {
            kept.push(byte);
        }
        rest = after;
    }

    String::from_utf8_lossy(&kept).into_owned()
}

/// Returns the first line, without a byte order mark and a line ending. Its spaces are kept,
/// because they may belong to a password. `None`: a later line is not blank.
pub fn single_line(text: &str) -> Option<&str> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    let (line, rest) = text.split_once('\n').unwrap_or((text, ""));

    trim(rest).is_empty().then(|| line.trim_end_matches('\r'))
}

/// Removes white space and byte order marks from both ends. A value that was pasted, or taken from
/// a file with `$(cat FILE)`, may have either.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || character == BYTE_ORDER_MARK)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The text in UTF-8 and in both kinds of UTF-16, each with and without a byte order mark.
    pub(crate) fn encodings(text: &str) -> Vec<Vec<u8>> {
        let mut files = Vec::new();
        for text in [text.to_owned(), format!("\u{feff}{text}")] {
            files.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
            files.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
            files.push(text.into_bytes());
        }
        files
    }

    #[test]
    fn all_encodings_and_line_endings_give_the_same_lines() {
        for ending in ["\n", "\r\n", "\r"] {
            for file in encodings(&["a: é", "", "\u{feff}b: 🔑", ""].join(ending)) {
                let text = decode(&file).unwrap();
                let lines: Vec<&str> = text.lines().collect();
                assert_eq!(lines, ["a: é", "", "b: 🔑"], "{file:?}");
            }
        }
    }

    #[test]
    fn characters_within_a_line_are_kept() {
        let text = "put k \"a\rb\u{feff}\" \n";
        assert_eq!(decode(text.as_bytes()).unwrap(), text);
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn utf16_may_end_with_a_line_feed_of_one_byte() {
        assert_eq!(decode(b"\xff\xfea\0\n").unwrap(), "a\n");
    }

    #[test]
    fn other_encodings_are_refused_with_the_cause() {
        assert_eq!(decode(b"a\ncaf\xe9\n"), Err(DecodeError::InvalidUtf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(DecodeError::TruncatedUtf16));
        assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(DecodeError::InvalidUtf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(DecodeError::Utf32));
    }

    #[test]
    fn ascii_is_found_in_concatenated_files() {
        for first in encodings("one\r\n") {
            for second in encodings("two\r") {
                let text = decode_ascii(&[&first[..], &second[..]].concat());
                let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
                assert_eq!(lines, ["one", "two"], "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn single_line_keeps_only_what_was_typed() {
        for text in ["a b ", "a b \r", "\u{feff}a b \r\n", "a b \r\r\n", "a b \n\n \t\r\n"] {
            assert_eq!(single_line(text), Some("a b "), "{text:?}");
        }

        assert_eq!(single_line("\n"), Some(""));
        assert_eq!(single_line("a\nb"), None);
        assert_eq!(single_line("\na"), None);
    }
}
