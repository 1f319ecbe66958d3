//! The reasons why bytes are not text.

use std::{fmt, io};

/// The input is not text in a supported encoding. The message never quotes the input, which may be
/// a secret. The caller adds the name of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// A line is not UTF-8. Legacy code pages cannot be told apart, so none is assumed.
    InvalidUtf8 {
        /// The number of the line, from 1.
        line: usize,
    },
    /// The input is UTF-16, and has an unpaired surrogate.
    InvalidUtf16,
    /// The input is UTF-16, and has an odd number of bytes.
    TruncatedUtf16,
    /// The input has the byte order mark of UTF-32.
    Utf32,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidUtf8 { line } => write!(f, "line {line} is not valid UTF-8")?,
            Self::InvalidUtf16 => f.write_str("the input is not valid UTF-16")?,
            Self::TruncatedUtf16 => f.write_str("the input ends within a UTF-16 character")?,
            Self::Utf32 => f.write_str("the input is UTF-32")?,
        }

        f.write_str(" (save the file as UTF-8)")
    }
}

impl std::error::Error for DecodeError {}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}
