//! Standard input as text: prompts, passwords and typed commands.

use std::io::{self, BufRead, Cursor, IsTerminal as _, Read, Write as _};
use std::sync::{LazyLock, Mutex, PoisonError};

use norn_go::text::{self, LineDecoder};
use rustix::termios::{self, LocalModes, OptionalActions, SpecialCodeIndex, Termios};
use signal_hook::consts::SIGINT;

fn read_whole_line() -> io::Result<String> {
    // Only the first line shows the encoding, so all readers share the decoder.
    static DECODER: LazyLock<Mutex<LineDecoder>> = LazyLock::new(Mutex::default);

    let mut decoder = DECODER.lock().unwrap_or_else(PoisonError::into_inner);
    decoder.read_line(&mut io::stdin().lock())
}

/// Reads a line, without its line ending. It is empty at the end of the input.
///
/// # Errors
/// The input cannot be read, or is not text.
pub fn read_line() -> io::Result<String> {
    Ok(read_whole_line()?.trim_end_matches(['\r', '\n']).to_owned())
}

/// The rest of the input, in UTF-8.
#[derive(Default)]
pub struct Text {
    line: Cursor<String>,
}

impl BufRead for Text {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.line.fill_buf()?.is_empty() {
            self.line = Cursor::new(read_whole_line()?);
        }
        self.line.fill_buf()
    }

    fn consume(&mut self, len: usize) {
        self.line.consume(len);
    }
}

impl Read for Text {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.line.read(buffer)
    }
}

/// Prints `prompt` on stdout, as etcdctl does, and reads a line. A terminal does not echo it.
///
/// # Errors
/// The prompt cannot be written, or the password cannot be read.
pub fn read_password(prompt: &str) -> io::Result<String> {
    let silence = io::stdin().is_terminal().then(Silence::begin).transpose()?;

    print!("{prompt}");
    io::stdout().flush()?;

    let Some(silence) = silence else { return read_line() };
    match silence.wait_for_line()? {
        Typed::Line => read_line(),
        Typed::Nothing => Ok(String::new()),
        Typed::Interrupt => {
            signal_hook::low_level::raise(SIGINT)?;
            Err(io::ErrorKind::Interrupted.into())
        }
    }
}

enum Typed {
    Line,
    /// The end of the input.
    Nothing,
    Interrupt,
}

/// A terminal that does not echo. It passes on every other character, such as a tab.
struct Silence {
    original: Termios,
}

impl Silence {
    fn begin() -> io::Result<Silence> {
        let original = termios::tcgetattr(io::stdin())?;
        let mut silent = original.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        silent.local_modes.insert(LocalModes::ECHONL);

        // Ctrl-C ends the line instead of the process, which could not restore the echo then.
        silent.local_modes.remove(LocalModes::ISIG);
        silent.special_codes[SpecialCodeIndex::VEOL] =
            original.special_codes[SpecialCodeIndex::VINTR];

        termios::tcsetattr(io::stdin(), OptionalActions::Now, &silent)?;
        Ok(Silence { original })
    }

    /// Waits for a line, which stays in the buffer, and restores the echo.
    fn wait_for_line(self) -> io::Result<Typed> {
        let interrupt = self.original.special_codes[SpecialCodeIndex::VINTR];

        Ok(match io::stdin().lock().fill_buf()?.last() {
            None => Typed::Nothing,
            Some(last) if *last == interrupt => Typed::Interrupt,
            Some(_) => Typed::Line,
        })
    }
}

impl Drop for Silence {
    fn drop(&mut self) {
        // A terminal that has gone needs no echo.
        let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, &self.original);
    }
}

/// Prints `prompt`, and reads a line. Only `y` and `yes` confirm, in any case. The end of the input
/// declines.
///
/// # Errors
/// The prompt cannot be written, or the answer cannot be read.
pub fn confirm(prompt: &str) -> io::Result<bool> {
    print!("{prompt}");
    io::stdout().flush()?;

    let answer = read_line()?;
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
