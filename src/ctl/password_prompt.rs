//! Passwords that the user types on the terminal.

use std::io::Write as _;

use rustix::termios;

/// Prints the prompt on stdout, and reads a line without echo. A byte order mark is kept, because
/// an existing password may begin with one. The client also tries the password without it.
pub fn read_password(prompt: &str) -> std::io::Result<String> {
    print!("{prompt}");
    std::io::stdout().flush()?;
    let no_echo = NoEcho::new();
    let line = norn_text::read_stdin_line();
    if no_echo.is_some() {
        println!();
    }

    Ok(line?.trim_end_matches(['\n', '\r']).to_owned())
}

/// Turns the terminal's echo off until it is dropped.
struct NoEcho(termios::Termios);

impl NoEcho {
    fn new() -> Option<Self> {
        let original = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut quiet = original.clone();
        quiet.local_modes.remove(termios::LocalModes::ECHO);
        termios::tcsetattr(std::io::stdin(), termios::OptionalActions::Now, &quiet).ok()?;
        Some(Self(original))
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        let _ = termios::tcsetattr(std::io::stdin(), termios::OptionalActions::Now, &self.0);
    }
}
