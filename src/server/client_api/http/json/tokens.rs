//! Tokenizes a JSON value, with the errors of Go's protojson for invalid strings. The value is
//! known to be well-formed (see [`values`](super::values)), so commas and colons need no checking.

use std::borrow::Cow;

use super::error::{DecodeError, Position};
use super::values::Json;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind<'a> {
    Null,
    Bool(bool),
    Number,
    String(Cow<'a, str>),
    /// Name of a field.
    Name(Cow<'a, str>),
    ObjectOpen,
    ObjectClose,
    ArrayOpen,
    ArrayClose,
}

#[derive(Clone, Debug)]
pub struct Token<'a> {
    pub kind: Kind<'a>,
    /// Text of the token as it was written.
    pub raw: &'a str,
    /// Position of its first byte.
    pub at: usize,
}

pub(crate) struct Tokenizer<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Tokenizer<'a> {
    pub(crate) fn from_json(json: &'a Json) -> Tokenizer<'a> {
        Tokenizer { text: json.as_bytes(), at: 0 }
    }

    /// First byte of the next token.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        let is_separator = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',');
        self.at += self.text[self.at..].iter().take_while(|byte| is_separator(byte)).count();
        self.text.get(self.at).copied()
    }

    /// # Errors
    /// A string is not valid Unicode.
    pub(crate) fn read_token(&mut self) -> Result<Token<'a>, DecodeError> {
        let first = self.peek().ok_or(DecodeError::UnexpectedEof)?;
        let at = self.at;
        let (kind, len) = match first {
            b'{' => (Kind::ObjectOpen, 1),
            b'}' => (Kind::ObjectClose, 1),
            b'[' => (Kind::ArrayOpen, 1),
            b']' => (Kind::ArrayClose, 1),
            b'n' => (Kind::Null, 4),
            b't' => (Kind::Bool(true), 4),
            b'f' => (Kind::Bool(false), 5),
            b'"' => return self.string(),
            _ => {
                let len = self.text[at..].iter().take_while(|byte| is_literal_byte(**byte)).count();
                (Kind::Number, len.max(1))
            }
        };

        self.at = (at + len).min(self.text.len());
        let raw =
            str::from_utf8(&self.text[at..self.at]).map_err(|_| DecodeError::UnexpectedEof)?;
        Ok(Token { kind, raw, at })
    }

    pub(crate) fn position(&self, at: usize) -> Position {
        let (line, column) = position(self.text, at);
        Position { line, column }
    }

    fn string(&mut self) -> Result<Token<'a>, DecodeError> {
        let text = self.text;
        let start = self.at;
        let mut at = start + 1;
        let mut unescaped = Cow::Borrowed("");

        loop {
            let rest = text.get(at..).unwrap_or_default();
            let len = memchr::memchr2(b'"', b'\\', rest).ok_or(DecodeError::UnexpectedEof)?;
            let plain = str::from_utf8(&rest[..len])
                .map_err(|_| DecodeError::InvalidUtf8 { at: self.position(start) })?;
            // A string without escapes is not copied.
            if unescaped.is_empty() {
                unescaped = Cow::Borrowed(plain);
            } else {
                unescaped += plain;
            }
            at += len;
            if text[at] == b'"' {
                break;
            }

            let (c, len) = self.escaped(start, at)?;
            unescaped.to_mut().push(c);
            at += len;
        }

        self.at = at + 1;
        let raw = str::from_utf8(&text[start..self.at]).map_err(|_| DecodeError::UnexpectedEof)?;
        let kind =
            if self.is_colon_next() { Kind::Name(unescaped) } else { Kind::String(unescaped) };
        Ok(Token { kind, raw, at: start })
    }

    /// Reads an escape. Returns its character and its length.
    fn escaped(&self, string_start: usize, at: usize) -> Result<(char, usize), DecodeError> {
        let invalid = |escape: &[u8]| DecodeError::InvalidEscape {
            at: self.position(string_start),
            escape: escape.to_vec(),
        };

        let rest = &self.text[at..];
        let plain = match rest.get(1).ok_or(DecodeError::UnexpectedEof)? {
            b'b' => '\x08',
            b'f' => '\x0c',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let escape = rest.get(..6).ok_or(DecodeError::UnexpectedEof)?;
                let first = parse_unicode_escape(escape).ok_or_else(|| invalid(escape))?;
                if let Some(c) = char::from_u32(first) {
                    return Ok((c, 6));
                }

                // This is the first half of a surrogate pair, so the second must follow.
                let escape = rest.get(6..12).ok_or(DecodeError::UnexpectedEof)?;
                let second =
                    parse_unicode_escape(escape).filter(|half| (0xdc00..0xe000).contains(half));
                let pair = second
                    .filter(|_| first < 0xdc00)
                    .map(|second| 0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00));
                let c = pair.and_then(char::from_u32).ok_or_else(|| invalid(escape))?;
                return Ok((c, 12));
            }
            other => char::from(*other),
        };
        Ok((plain, 2))
    }

    fn is_colon_next(&mut self) -> bool {
        let space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        let after = self.at + self.text[self.at..].iter().take_while(space).count();
        let is_colon = self.text.get(after) == Some(&b':');
        if is_colon {
            self.at = after + 1;
        }
        is_colon
    }
}

/// Reads `\u` and four digits.
fn parse_unicode_escape(escape: &[u8]) -> Option<u32> {
    let digits = escape.strip_prefix(b"\\u")?;
    digits.iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
}

/// Whether this byte can continue a number or a literal.
pub(crate) fn is_literal_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.' | b'_')
}

/// Line and column of a byte, both counted from 1. A column is a character.
pub fn position(text: &[u8], at: usize) -> (usize, usize) {
    let before = &text[..at.min(text.len())];
    let line_start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
    let starts_character = |byte: &&u8| **byte & 0xc0 != 0x80;
    (line, 1 + before[line_start..].iter().filter(starts_character).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_counts_lines_and_characters() {
        let text = "a\né{\n".as_bytes();
        let at = |at| position(text, at);
        assert_eq!((at(0), at(1), at(2), at(4), at(6)), ((1, 1), (1, 2), (2, 1), (2, 2), (3, 1)));
    }
}
