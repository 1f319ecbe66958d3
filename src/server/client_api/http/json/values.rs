//! Splits a byte stream into JSON values, regardless of chunk boundaries. No chunk is scanned
//! again. The errors are those of Go's encoding/json, which etcd's gateway uses.

use bytes::{Buf, Bytes, BytesMut};

use super::error::SyntaxError;

/// Depth of nested arrays and objects. The limit is Go's. Each level takes one byte of memory.
const DEPTH_MAX: usize = 10_000;

/// One complete JSON value, without anything around it. Its strings may be invalid Unicode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json(Bytes);

impl Json {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Splits a byte stream into JSON values.
#[derive(Debug, Default)]
pub struct JsonSplitter {
    /// Bytes from the start of the current value on. Earlier ones are dropped.
    buffer: BytesMut,
    /// Number of bytes in `buffer` that were already scanned.
    scanned: usize,
    scan: Scanner,
}

impl JsonSplitter {
    pub fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Number of buffered bytes.
    pub fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    /// The next value. `None`: it is not complete yet.
    ///
    /// # Errors
    /// The bytes are not JSON. Nothing more can be read after an error.
    pub fn next_json(&mut self) -> Result<Option<Json>, SyntaxError> {
        if self.scanned == 0 {
            let blank = self.buffer.iter().take_while(|byte| is_space(**byte)).count();
            self.buffer.advance(blank);
        }

        loop {
            self.scanned += self.scan.plain_text_len(&self.buffer[self.scanned..]);
            let Some(byte) = self.buffer.get(self.scanned) else { return Ok(None) };

            match self.scan.step(*byte)? {
                ScanStep::More => self.scanned += 1,
                ScanStep::Ends => return Ok(Some(self.take(self.scanned + 1))),
                ScanStep::Ended => return Ok(Some(self.take(self.scanned))),
            }
        }
    }

    /// The last value, when no more bytes will come. Only the end of the input shows that a number
    /// is complete. `None`: there is no value.
    ///
    /// # Errors
    /// The value is not complete.
    pub fn last_json(&mut self) -> Result<Option<Json>, SyntaxError> {
        match self.next_json()? {
            Some(value) => Ok(Some(value)),
            None if self.buffer.is_empty() => Ok(None),
            None => match self.scan.step(b' ') {
                Ok(ScanStep::Ended) => Ok(Some(self.take(self.buffer.len()))),
                _ => Err(SyntaxError::UnexpectedEof),
            },
        }
    }

    fn take(&mut self, len: usize) -> Json {
        self.scanned = 0;
        self.scan = Scanner::default();
        Json(self.buffer.split_to(len).freeze())
    }
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanStep {
    More,
    /// The value ends with this byte.
    Ends,
    /// The value ended before this byte.
    Ended,
}

/// What an open array or object expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenContext {
    Key,
    Value,
    Element,
}

/// The scanner's state: what may come next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ScanState {
    #[default]
    Value,
    ElementOrEnd,
    Key,
    KeyOrEnd,
    /// A comma, a colon, or the end of the open array or object.
    AfterValue,
    InString,
    Escaped,
    /// This number of further digits in an escape.
    Hex(u8),
    /// The rest of a literal such as `true`.
    Word(&'static str, usize),
    AfterMinus,
    /// After a leading zero, or after the integer digits.
    AfterZero,
    Digits,
    FirstDecimal,
    Decimals,
    AfterE,
    FirstOfExponent,
    Exponent,
}

#[derive(Debug, Default)]
struct Scanner {
    expects: ScanState,
    open: Vec<OpenContext>,
}

impl Scanner {
    /// How many of the first `bytes` only continue a string, and so need no steps. Most of a large
    /// request is one such run.
    fn plain_text_len(&self, bytes: &[u8]) -> usize {
        if self.expects != ScanState::InString {
            return 0;
        }
        let run = &bytes[..memchr::memchr2(b'"', b'\\', bytes).unwrap_or(bytes.len())];

        // The compiler uses vector instructions for a minimum, but not for a search.
        match run.iter().copied().min() {
            Some(..0x20) => run.iter().take_while(|byte| **byte >= 0x20).count(),
            _ => run.len(),
        }
    }

    fn step(&mut self, byte: u8) -> Result<ScanStep, SyntaxError> {
        let next = match self.expects {
            ScanState::Value | ScanState::ElementOrEnd | ScanState::Key | ScanState::KeyOrEnd
                if is_space(byte) =>
            {
                self.expects
            }
            ScanState::ElementOrEnd if byte == b']' => return self.after_value(byte),
            ScanState::Value | ScanState::ElementOrEnd => return self.begin(byte),
            ScanState::KeyOrEnd if byte == b'}' => {
                self.set_context(OpenContext::Value);
                return self.after_value(byte);
            }
            ScanState::Key | ScanState::KeyOrEnd if byte == b'"' => ScanState::InString,
            ScanState::Key | ScanState::KeyOrEnd => {
                return invalid_character(byte, "looking for beginning of object key string");
            }
            ScanState::AfterValue => return self.after_value(byte),
            ScanState::InString => match byte {
                b'"' => ScanState::AfterValue,
                b'\\' => ScanState::Escaped,
                ..0x20 => return invalid_character(byte, "in string literal"),
                _ => ScanState::InString,
            },
            ScanState::Escaped => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => ScanState::InString,
                b'u' => ScanState::Hex(4),
                _ => return invalid_character(byte, "in string escape code"),
            },
            ScanState::Hex(_) if !byte.is_ascii_hexdigit() => {
                return invalid_character(byte, "in \\u hexadecimal character escape");
            }
            ScanState::Hex(1) => ScanState::InString,
            ScanState::Hex(more) => ScanState::Hex(more - 1),
            ScanState::Word(word, at) => {
                let letter = word.as_bytes()[at];
                if byte != letter {
                    let expected = char::from(letter);
                    return Err(SyntaxError::InvalidLiteral { byte, literal: word, expected });
                }
                let is_whole = at + 1 == word.len();
                if is_whole { ScanState::AfterValue } else { ScanState::Word(word, at + 1) }
            }
            ScanState::AfterMinus
            | ScanState::AfterZero
            | ScanState::Digits
            | ScanState::FirstDecimal
            | ScanState::Decimals
            | ScanState::AfterE
            | ScanState::FirstOfExponent
            | ScanState::Exponent => return self.step_number(byte),
        };
        self.expects = next;
        Ok(ScanStep::More)
    }

    fn step_number(&mut self, byte: u8) -> Result<ScanStep, SyntaxError> {
        let next = match self.expects {
            ScanState::AfterMinus => match byte {
                b'0' => ScanState::AfterZero,
                b'1'..=b'9' => ScanState::Digits,
                _ => return invalid_character(byte, "in numeric literal"),
            },
            ScanState::Digits if byte.is_ascii_digit() => ScanState::Digits,
            ScanState::Digits | ScanState::AfterZero => match byte {
                b'.' => ScanState::FirstDecimal,
                b'e' | b'E' => ScanState::AfterE,
                _ => return self.after_value(byte),
            },
            ScanState::FirstDecimal if byte.is_ascii_digit() => ScanState::Decimals,
            ScanState::FirstDecimal => {
                return invalid_character(byte, "after decimal point in numeric literal");
            }
            ScanState::Decimals => match byte {
                b'0'..=b'9' => ScanState::Decimals,
                b'e' | b'E' => ScanState::AfterE,
                _ => return self.after_value(byte),
            },
            ScanState::AfterE if matches!(byte, b'+' | b'-') => ScanState::FirstOfExponent,
            ScanState::AfterE | ScanState::FirstOfExponent if byte.is_ascii_digit() => {
                ScanState::Exponent
            }
            ScanState::AfterE | ScanState::FirstOfExponent => {
                return invalid_character(byte, "in exponent of numeric literal");
            }
            ScanState::Exponent if byte.is_ascii_digit() => ScanState::Exponent,
            _ => return self.after_value(byte),
        };
        self.expects = next;
        Ok(ScanStep::More)
    }

    fn begin(&mut self, byte: u8) -> Result<ScanStep, SyntaxError> {
        self.expects = match byte {
            b'{' => self.push_context(OpenContext::Key, ScanState::KeyOrEnd, byte)?,
            b'[' => self.push_context(OpenContext::Element, ScanState::ElementOrEnd, byte)?,
            b'"' => ScanState::InString,
            b'-' => ScanState::AfterMinus,
            b'0' => ScanState::AfterZero,
            b'1'..=b'9' => ScanState::Digits,
            b't' => ScanState::Word("true", 1),
            b'f' => ScanState::Word("false", 1),
            b'n' => ScanState::Word("null", 1),
            _ => return invalid_character(byte, "looking for beginning of value"),
        };
        Ok(ScanStep::More)
    }

    fn push_context(
        &mut self,
        open: OpenContext,
        then: ScanState,
        byte: u8,
    ) -> Result<ScanState, SyntaxError> {
        if self.open.len() == DEPTH_MAX {
            return invalid_character(byte, "exceeded max depth");
        }
        self.open.push(open);
        Ok(then)
    }

    /// Changes what the innermost array or object needs next.
    fn set_context(&mut self, open: OpenContext) {
        if let Some(last) = self.open.last_mut() {
            *last = open;
        }
    }

    fn after_value(&mut self, byte: u8) -> Result<ScanStep, SyntaxError> {
        let Some(open) = self.open.last().copied() else { return Ok(ScanStep::Ended) };
        self.expects = match (open, byte) {
            (_, byte) if is_space(byte) => ScanState::AfterValue,
            (OpenContext::Key, b':') => {
                self.set_context(OpenContext::Value);
                ScanState::Value
            }
            (OpenContext::Value, b',') => {
                self.set_context(OpenContext::Key);
                ScanState::Key
            }
            (OpenContext::Element, b',') => ScanState::Value,
            (OpenContext::Value, b'}') | (OpenContext::Element, b']') => {
                self.open.pop();
                if self.open.is_empty() {
                    return Ok(ScanStep::Ends);
                }
                ScanState::AfterValue
            }
            (OpenContext::Key, _) => return invalid_character(byte, "after object key"),
            (OpenContext::Value, _) => {
                return invalid_character(byte, "after object key:value pair");
            }
            (OpenContext::Element, _) => return invalid_character(byte, "after array element"),
        };
        Ok(ScanStep::More)
    }
}

fn invalid_character<T>(byte: u8, context: &'static str) -> Result<T, SyntaxError> {
    Err(SyntaxError::InvalidCharacter { byte, context })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all values of an input that arrives in chunks of this length.
    fn split_values(text: &[u8], chunk: usize) -> (Vec<Vec<u8>>, Result<(), SyntaxError>) {
        let mut values = JsonSplitter::default();
        let mut got = Vec::new();
        for chunk in text.chunks(chunk) {
            values.push(chunk);
            loop {
                match values.next_json() {
                    Ok(Some(value)) => got.push(value.as_bytes().to_vec()),
                    Ok(None) => break,
                    Err(error) => return (got, Err(error)),
                }
            }
        }
        loop {
            match values.last_json() {
                Ok(Some(value)) => got.push(value.as_bytes().to_vec()),
                Ok(None) => return (got, Ok(())),
                Err(error) => return (got, Err(error)),
            }
        }
    }

    #[test]
    fn values_are_split_across_chunk_boundaries() {
        let text = br#" {"a":[1,-0.5e+3,"x\"\u00e9]",{}],"b":null}[ ]7 "s"true {"k" : [ [] ] } 12"#;
        let expected: [&[u8]; 7] = [
            br#"{"a":[1,-0.5e+3,"x\"\u00e9]",{}],"b":null}"#,
            b"[ ]",
            b"7",
            br#""s""#,
            b"true",
            br#"{"k" : [ [] ] }"#,
            b"12",
        ];
        for chunk in 1..=text.len() {
            let (got, end) = split_values(text, chunk);
            assert_eq!((got.as_slice(), end), (&expected.map(<[u8]>::to_vec)[..], Ok(())));
        }
    }

    #[test]
    fn invalid_json_has_gos_errors() {
        let cases: &[(&[u8], &str)] = &[
            (b"x", "invalid character 'x' looking for beginning of value"),
            (b"'", "invalid character '\\'' looking for beginning of value"),
            (b"\xff", "invalid character '\u{ff}' looking for beginning of value"),
            (b"\x80", "invalid character '\\u0080' looking for beginning of value"),
            (b"\x00", "invalid character '\\x00' looking for beginning of value"),
            (b"{x", "invalid character 'x' looking for beginning of object key string"),
            (br#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            (br#"{"a"1"#, "invalid character '1' after object key"),
            (br#"{"a":1"b""#, "invalid character '\"' after object key:value pair"),
            (b"[1 2", "invalid character '2' after array element"),
            (b"[1,]", "invalid character ']' looking for beginning of value"),
            (b"\"a\n", "invalid character '\\n' in string literal"),
            (br#""\x"#, "invalid character 'x' in string escape code"),
            (br#""\u00g"#, "invalid character 'g' in \\u hexadecimal character escape"),
            (b"-x", "invalid character 'x' in numeric literal"),
            (b"1.x", "invalid character 'x' after decimal point in numeric literal"),
            (b"1e", "unexpected EOF"),
            (b"1ex", "invalid character 'x' in exponent of numeric literal"),
            (b"trux", "invalid character 'x' in literal true (expecting 'e')"),
            (b"[fx", "invalid character 'x' in literal false (expecting 'a')"),
            (b"nuxl", "invalid character 'x' in literal null (expecting 'l')"),
            (b"{", "unexpected EOF"),
            (b"\"", "unexpected EOF"),
            (b"nul", "unexpected EOF"),
        ];
        for (text, expected) in cases {
            let (values, end) = split_values(text, 1);
            assert!(values.is_empty(), "{text:?}");
            assert_eq!(end.unwrap_err().to_string(), *expected, "{text:?}");
        }
        // The rest after a complete value belongs to the next value.
        assert_eq!(split_values(b"{}x", 3).0, [b"{}"]);
        assert_eq!(split_values(b" \n", 1), (Vec::new(), Ok(())));
    }

    #[test]
    fn depth_is_bounded() {
        let deep = "[".repeat(DEPTH_MAX);
        assert_eq!(split_values(deep.as_bytes(), 1 << 20).1, Err(SyntaxError::UnexpectedEof));
        let deeper = "[".repeat(DEPTH_MAX + 1);
        let text = "invalid character '[' exceeded max depth";
        assert_eq!(split_values(deeper.as_bytes(), 1 << 20).1.unwrap_err().to_string(), text);
    }
}
