//! Decodes an input line by line. Nothing after a line is consumed or waited for, because a person
//! may be typing, and because what follows a password may be a binary value.

use std::io::{self, BufRead, Cursor, Read};
use std::sync::{Mutex, PoisonError};

use crate::encoding::Encoding;
use crate::file::normalize;

/// Reads a line from standard input, with its line ending and any byte order mark:
/// [`single_line`](crate::single_line) removes those. The line is empty at the end of the input.
///
/// # Errors
/// The input cannot be read, or is not text.
pub fn read_stdin_line() -> io::Result<String> {
    // Only the first line shows the encoding, so it is remembered between calls.
    static DECODER: Mutex<LineDecoder> = Mutex::new(LineDecoder::new());

    let mut decoder = DECODER.lock().unwrap_or_else(PoisonError::into_inner);
    decoder.read_line(&mut io::stdin().lock())
}

/// Yields an input as UTF-8, by the rules of [`decode`](crate::decode).
#[derive(Debug)]
pub struct TextReader<R> {
    input: R,
    decoder: LineDecoder,
    line: Cursor<String>,
}

impl<R: BufRead> TextReader<R> {
    /// Wraps `input`, without reading from it yet.
    pub fn new(input: R) -> TextReader<R> {
        TextReader { input, decoder: LineDecoder::new(), line: Cursor::default() }
    }
}

impl<R: BufRead> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.line.fill_buf()?.is_empty() {
            let mut line = self.decoder.read_line(&mut self.input)?;

            // The earlier lines ended with line feeds, so a carriage return does not end this one.
            let lacks_line_feed = self.decoder.lines_read > 1 && !line.ends_with('\n');
            if lacks_line_feed && !line.is_empty() {
                line.push('\n');
            }

            self.line = Cursor::new(normalize(&line));
        }

        self.line.fill_buf()
    }

    fn consume(&mut self, len: usize) {
        self.line.consume(len);
    }
}

impl<R: BufRead> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buffer)?;
        self.consume(len);
        Ok(len)
    }
}

#[derive(Debug)]
struct LineDecoder {
    /// `None` until the first line is read.
    encoding: Option<Encoding>,
    lines_read: usize,
}

impl LineDecoder {
    const fn new() -> LineDecoder {
        LineDecoder { encoding: None, lines_read: 0 }
    }

    fn read_line(&mut self, input: &mut impl BufRead) -> io::Result<String> {
        let mut line = Vec::new();
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None if input.fill_buf()?.is_empty() => return Ok(String::new()),
            None => detect_encoding(input, &mut line)?,
        };
        self.encoding = Some(encoding);

        let mut bytes = input.bytes();
        while !encoding.ends_line(&line) {
            let Some(byte) = bytes.next() else { break };
            line.push(byte?);
        }

        self.lines_read += 1;
        Ok(encoding.convert(&line, self.lines_read)?)
    }
}

/// Detects the encoding of an input that is not empty. If only its first byte has arrived, that is
/// moved to `line` in order to wait for the second.
fn detect_encoding(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<Encoding> {
    // An empty line is complete, and whoever typed it is waiting for the next prompt.
    if let [first] = *input.fill_buf()?
        && first != b'\n'
    {
        line.push(first);
        input.consume(1);
    }

    let start = [line.as_slice(), input.fill_buf()?].concat();
    Ok(Encoding::detect(&start)?)
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;
    use crate::file::tests::encodings;

    /// Stands for input that has not been typed yet.
    struct Pending;

    impl Read for Pending {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }

    #[test]
    fn lines_do_not_depend_on_encoding_or_buffering() {
        // In UTF-16, the second line has the bytes of a line feed across two characters.
        let expected = ["é", "\u{a05}\u{100}\u{a05}", "", "last"];

        for ending in ["\n", "\r\n", "\r"] {
            for file in encodings(&expected.join(ending)) {
                for capacity in [1, 2, 3, 100] {
                    let reader = TextReader::new(BufReader::with_capacity(capacity, &file[..]));
                    let lines: Vec<String> = reader.lines().map(Result::unwrap).collect();
                    assert_eq!(lines, expected, "{file:?} {capacity}");
                }
            }
        }
    }

    #[test]
    fn a_line_is_returned_before_the_next_is_typed() {
        for typed in ["", "y"] {
            for file in encodings(&format!("{typed}\n")) {
                let reader = TextReader::new(BufReader::new(file.chain(Pending)));
                assert_eq!(reader.lines().next().unwrap().unwrap(), typed, "{file:?}");
            }
        }
    }

    #[test]
    fn bytes_after_a_line_are_left_alone() {
        let mut input = &b"secret\n\xff\xfe\0"[..];
        assert_eq!(LineDecoder::new().read_line(&mut input).unwrap(), "secret\n");
        assert_eq!(input, b"\xff\xfe\0");
    }

    #[test]
    fn carriage_return_within_the_last_line_is_kept() {
        let reader = TextReader::new(&b"\nput k 'a\rb'"[..]);
        assert_eq!(reader.lines().last().unwrap().unwrap(), "put k 'a\rb'");
    }

    #[test]
    fn invalid_line_is_named() {
        let error = io::read_to_string(TextReader::new(&b"a\nb\n\xe9\n"[..])).unwrap_err();
        assert_eq!(error.to_string(), "line 3 is not valid UTF-8 (save the file as UTF-8)");
    }
}
