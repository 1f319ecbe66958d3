//! Confirmation prompts. All tools accept the same answers.

use std::io::{self, Write as _};

/// Prints `prompt`, and reads a line from stdin. Only `y` and `yes` confirm, in any case. The end
/// of the input declines.
///
/// # Errors
/// The prompt cannot be written, or the answer cannot be read.
pub fn confirm(prompt: &str) -> io::Result<bool> {
    print!("{prompt}");
    io::stdout().flush()?;

    let answer = norn_text::read_stdin_line()?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].iter().any(|yes| norn_text::trim(answer).eq_ignore_ascii_case(yes))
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
