//! Lines that a user types into a command: transactions, and interactive watches.

use norn_go as go;

/// Splits a line into words. Each is in double quotes with escapes, in single quotes without, or
/// bare. Only ASCII whitespace separates words: a key may contain a no-break space.
/// [`norn_go::unescape_bytes`] returns the bytes of a word. `None`: a quote is not closed.
pub(crate) fn split_words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.chars().next() {
        let word = match first {
            '"' => {
                let (bytes, after) = quoted_prefix(rest)?;
                rest = after;
                go::escape_bytes(&bytes)
            }
            '\'' => {
                let (word, after) = rest[1..].split_once('\'')?;
                rest = after;
                go::escape_bytes(word.as_bytes())
            }
            _ => {
                let end = rest.find(|c: char| c.is_ascii_whitespace()).unwrap_or(rest.len());
                let (word, after) = rest.split_at(end);
                rest = after;
                go::escape_bytes(word.as_bytes())
            }
        };
        words.push(word);
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Reads a quoted string at the start of `text`. Returns its bytes and the rest of the text.
pub(crate) fn quoted_prefix(text: &str) -> Option<(Vec<u8>, &str)> {
    let mut escaped = false;
    for (i, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return Some((go::unquote(&text[..=i])?, &text[i + 1..])),
            _ => {}
        }
    }
    None
}
