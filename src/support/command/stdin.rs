//! Standard input. A command may read a password and then its data, so all readers share a buffer.

use std::io::{self, BufRead, BufReader, IsTerminal as _, Read, Write as _};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use encoding_rs_io::DecodeReaderBytesBuilder;
use norn_go::text;

static STDIN: LazyLock<Mutex<Stdin>> = LazyLock::new(|| {
    Mutex::new(Stdin { reader: BufReader::new(Box::new(io::stdin())), is_decoded: false })
});

pub struct Stdin {
    pub reader: BufReader<Box<dyn Read + Send>>,
    is_decoded: bool,
}

/// The rest of the input as it is, unless it has begun with text.
pub fn bytes() -> MutexGuard<'static, Stdin> {
    STDIN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The rest of the input, as UTF-8 if it begins with a byte order mark, and otherwise as it is.
pub fn text() -> MutexGuard<'static, Stdin> {
    let mut stdin = bytes();

    // The decoder waits for three bytes, which a person would have to type without a response.
    if !stdin.is_decoded && !io::stdin().is_terminal() {
        let raw = std::mem::replace(&mut stdin.reader, BufReader::new(Box::new(io::empty())));
        let decoded =
            DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(raw);

        *stdin = Stdin { reader: BufReader::new(Box::new(decoded)), is_decoded: true };
    }
    stdin
}

/// Reads a line of text, without its line ending. It is empty at the end of the input.
///
/// # Errors
/// The input cannot be read, or is not text.
pub fn read_line() -> io::Result<String> {
    read_line_from(&mut text().reader)
}

fn read_line_from(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;

    Ok(text::decode(&line)?.trim_end_matches(['\r', '\n']).to_owned())
}

/// Prints `prompt` on stdout, as etcdctl does, and reads a line. A terminal does not echo it.
///
/// # Errors
/// The prompt cannot be written, or the password cannot be read.
pub fn read_password(prompt: &str) -> io::Result<String> {
    print!("{prompt}");
    io::stdout().flush()?;

    if io::stdin().is_terminal() { rpassword::read_password() } else { read_line() }
}

/// Prints `prompt`, and reads a line. Only `y` and `yes` confirm, in any case. The end of the input
/// declines.
///
/// # Errors
/// The prompt cannot be written, or the answer cannot be read.
pub fn confirm(prompt: &str) -> io::Result<bool> {
    print!("{prompt}");
    io::stdout().flush()?;

    // An answer of two bytes may come through a pipe that stays open, as with ssh.
    let answer = read_line_from(&mut bytes().reader)?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].iter().any(|yes| text::trim(answer).eq_ignore_ascii_case(yes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_and_yes_confirm() {
        for answer in ["y", "Y\n", "yes\n", " YES\r\n", "\u{feff}y\r\n"] {
            assert!(is_yes(answer), "{answer:?}");
        }
        for answer in ["", "\n", "n\n", "no\n", "ye\n", "yes, but\n"] {
            assert!(!is_yes(answer), "{answer:?}");
        }
    }
}
