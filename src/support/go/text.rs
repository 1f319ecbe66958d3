//! Text as editors and shells save it: in UTF-8, or in UTF-16 with a byte order mark, and with LF
//! or CRLF. Values and binary secrets are bytes, and are not decoded.

use std::borrow::Cow;
use std::io::{self, BufRead};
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

/// Decodes an input line by line, by the rules of [`decode`]. Nothing after a line is consumed or
/// waited for, because a person may be typing, and a binary value may follow a password.
pub struct LineDecoder {
    decoder: encoding_rs::Decoder,
    lines_read: usize,
    has_ended: bool,
}

impl Default for LineDecoder {
    fn default() -> LineDecoder {
        LineDecoder { decoder: encoding_rs::UTF_8.new_decoder(), lines_read: 0, has_ended: false }
    }
}

impl LineDecoder {
    /// The next line, with its line ending. It is empty at the end of the input.
    ///
    /// # Errors
    /// The input cannot be read, or is not text.
    pub fn read_line(&mut self, input: &mut impl BufRead) -> io::Result<String> {
        self.lines_read += 1;
        let mut line = String::new();
        let mut follows_line_feed = false;

        while !line.ends_with('\n') && !self.has_ended {
            // In UTF-16, a line feed may need one more byte.
            let available = input.fill_buf()?;
            let len_max = if follows_line_feed { 1 } else { available.len() };
            let bytes = available.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
            let bytes = &bytes[..bytes.len().min(len_max)];

            follows_line_feed = bytes.ends_with(b"\n");
            self.has_ended = bytes.is_empty();

            let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            line.reserve(room.expect("a buffer is small"));
            let (result, len) =
                self.decoder.decode_to_string_without_replacement(bytes, &mut line, self.has_ended);
            input.consume(len);

            if result != encoding_rs::DecoderResult::InputEmpty {
                return Err(DecodeError { line: self.lines_read }.into());
            }
        }

        if line.contains('\0') {
            return Err(DecodeError { line: self.lines_read }.into());
        }
        // `cat` leaves the mark of each file that it joins.
        Ok(line.trim_start_matches(BYTE_ORDER_MARK).to_owned())
    }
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

    /// Stands for input that has not been typed yet.
    struct Pending;

    impl io::Read for Pending {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    #[test]
    fn a_line_is_decoded_without_the_bytes_after_it() {
        // In UTF-16, the last has the bytes of a line feed within and across its characters.
        for line in ["\n", "y\n", "é\r\n", "\u{a05}\u{100}\u{a0a}\n"] {
            let marked = format!("\u{feff}{line}");

            for typed in [
                line.as_bytes().to_vec(),
                marked.as_bytes().to_vec(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ] {
                let mut open =
                    io::BufReader::with_capacity(1, io::Read::chain(&typed[..], Pending));
                assert_eq!(LineDecoder::default().read_line(&mut open).unwrap(), line);

                let with_value = [&typed[..], b"\xff\n\0"].concat();
                let mut rest = &with_value[..];
                assert_eq!(LineDecoder::default().read_line(&mut rest).unwrap(), line);
                assert_eq!(rest, b"\xff\n\0");
            }
        }
    }

    #[test]
    fn an_invalid_line_is_refused_with_its_number() {
        for mut input in
            [&b"a\n\xe9\n"[..], b"\xff\xfe\n\0a\0\0\xd8b\0", b"\xff\xfe\n\0a", b"\na\0"]
        {
            let mut decoder = LineDecoder::default();
            decoder.read_line(&mut input).unwrap();

            let error = decoder.read_line(&mut input).unwrap_err();
            assert!(error.to_string().starts_with("line 2 is not valid"), "{error}");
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
