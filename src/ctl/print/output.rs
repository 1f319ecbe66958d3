//! The destination of printed text. It writes in parts, so that the text of a large reply is never
//! in memory as a whole.

use std::fmt;
use std::io::{self, Write};

use base64::Engine as _;

use crate::encoding::base64_engine;

/// The size of a pipe's buffer on Linux.
const BUFFER_BYTES: usize = 64 << 10;

/// Printers need not handle errors: [`Output::finish`] returns the first one, and nothing is
/// written after it.
pub(super) struct Output<'a> {
    writer: &'a mut dyn Write,
    buffer: Vec<u8>,
    result: io::Result<()>,
}

impl<'a> Output<'a> {
    pub(super) fn new(writer: &'a mut dyn Write) -> Output<'a> {
        Output { writer, buffer: Vec::new(), result: Ok(()) }
    }

    #[inline]
    pub(super) fn write(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(BUFFER_BYTES) {
            self.buffer.extend_from_slice(part);
            self.write_if_full();
        }
    }

    /// This method lets `write!` accept an output.
    pub(super) fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        self.buffer.write_fmt(text).expect("a Vec grows");
        self.write_if_full();
    }

    pub(super) fn write_base64(&mut self, bytes: &[u8]) {
        let start = self.buffer.len();
        self.buffer.resize(start + bytes.len().div_ceil(3) * 4, 0);

        let encoded = base64_engine().encode_slice(bytes, &mut self.buffer[start..]);
        encoded.expect("there is room for four characters per three bytes");
        self.write_if_full();
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.write_buffer();
        self.result?;
        self.writer.flush()
    }

    #[inline]
    fn write_if_full(&mut self) {
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer();
        }
    }

    fn write_buffer(&mut self) {
        if self.result.is_ok() {
            self.result = self.writer.write_all(&self.buffer);
        }
        self.buffer.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_written_in_order_and_not_kept() {
        let mut written = Vec::new();
        let mut expected = String::new();

        let mut output = Output::new(&mut written);
        for number in 0..BUFFER_BYTES {
            write!(output, "{number}");
            output.write_base64(b"a");
            expected += &format!("{number}YQ==");
        }
        assert!(output.buffer.capacity() <= 2 * BUFFER_BYTES);

        output.finish().unwrap();
        assert_eq!(written, expected.as_bytes());
    }

    #[test]
    fn error_of_an_earlier_part_is_returned() {
        let mut full: &mut [u8] = &mut [0; 10];

        let mut output = Output::new(&mut full);
        output.write(&[0; BUFFER_BYTES]);

        assert_eq!(output.finish().unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
