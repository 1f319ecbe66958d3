//! Text as editors and shells save it: in UTF-8, or in UTF-16 with a byte order mark, and with LF
//! or CRLF. Values and binary secrets are bytes, and are not decoded.

use std::borrow::Cow;
use std::io;
use std::path::Path;

pub const BYTE_ORDER_MARK: char = '\u{feff}';

/// The input is not text in a supported encoding. The message never quotes the input, which may be
/// a secret. The caller adds the name of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not valid UTF-8, or UTF-16 with a byte order mark (save the file as UTF-8)"
)]
pub struct DecodeError {
    /// The number of the line, from 1.
    pub line: usize,
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Reads a file, and [decodes](decode) it.
///
/// # Errors
/// The file cannot be read, or is not text. The message does not name the file.
pub fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    Ok(decode(&bytes)?)
}

/// Decodes a file, and drops its byte order mark.
///
/// # Errors
/// The bytes are in another encoding. No text has a NUL, so that counts as an error too.
pub fn decode(bytes: &[u8]) -> Result<String, DecodeError> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);

    let is_invalid = |c: char| c == '\0' || (has_errors && c == char::REPLACEMENT_CHARACTER);
    match text.split('\n').position(|line| line.contains(is_invalid)) {
        Some(index) => Err(DecodeError { line: index + 1 }),
        None => Ok(text.into_owned()),
    }
}

/// Like [`decode`], for a format in which only ASCII has a meaning. Invalid bytes become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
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
mod tests {
    use super::*;

    #[test]
    fn marked_encodings_give_the_same_text() {
        let text = "a: é\r\n\nb: 🔑 \u{fffd}\n";
        let marked = format!("\u{feff}{text}");

        for file in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&file).as_deref(), Ok(text), "{file:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused_with_the_line() {
        for (file, line) in [
            (&b"a\ncaf\xe9\n"[..], 2),
            (b"\xef\xbb\xbfcaf\xe9", 1),
            (b"a\0b\0", 1),
            (b"\xff\xfea\0\n\0b", 2),
            (b"\xff\xfe\0\xd8a\0", 1),
            (b"\xff\xfe\0\0a\0\0\0", 1),
        ] {
            assert_eq!(decode(file), Err(DecodeError { line }), "{file:?}");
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
