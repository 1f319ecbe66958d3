//! String quoting, like Go's `%q` and `encoding/json`.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// Quotes a byte as in the errors of Go's `encoding/json`: the character with that code, in single
/// quotes.
pub fn quote_byte(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => r#"'"'"#.to_owned(),
        _ => {
            let mut out = "'".to_owned();
            push_quoted(&mut out, char::from(byte));
            out + "'"
        }
    }
}

/// A quoted string as Go's `strconv.Quote` and `%q` print it.
pub fn quote(bytes: &[u8]) -> String {
    let mut out = "\"".to_owned();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_quoted(&mut out, character);
        }
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out + "\""
}

fn push_quoted(out: &mut String, c: char) {
    match c {
        '"' | '\\' => out.extend(['\\', c]),
        '\x07' => out.push_str("\\a"),
        '\x08' => out.push_str("\\b"),
        '\x0b' => out.push_str("\\v"),
        '\x0c' => out.push_str("\\f"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        ..' ' | '\x7f' => out.push_str(&format!("\\x{:02x}", u32::from(c))),
        c if is_printable(c) => out.push(c),
        ..='\u{ffff}' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
        _ => out.push_str(&format!("\\U{:08x}", u32::from(c))),
    }
}

/// Whether Go prints a character unescaped: letters, marks, numbers, punctuation and symbols.
fn is_printable(c: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};

    matches!(c, ' '..='~') || !matches!(c.general_category_group(), Separator | Other)
}

/// The inverse of [`quote`], used for transaction commands. Returns `None` if `text` is not a
/// well-formed quoted string.
pub fn unquote(text: &str) -> Option<Vec<u8>> {
    let inner = text.strip_prefix('"')?.strip_suffix('"')?;
    let mut out = Vec::with_capacity(inner.len());
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        match c {
            '"' | '\n' => return None,
            '\\' => {
                let digits = |chars: &mut std::str::Chars<'_>, count: usize, radix: u32| {
                    (0..count)
                        .try_fold(0u32, |sum, _| Some(sum * radix + chars.next()?.to_digit(radix)?))
                };
                let mut push_char =
                    |c: char| out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                match chars.next()? {
                    'a' => out.push(7),
                    'b' => out.push(8),
                    'f' => out.push(12),
                    'n' => out.push(b'\n'),
                    'r' => out.push(b'\r'),
                    't' => out.push(b'\t'),
                    'v' => out.push(11),
                    '\\' => out.push(b'\\'),
                    '"' => out.push(b'"'),
                    'x' => out.push(digits(&mut chars, 2, 16)? as u8),
                    'u' => push_char(char::from_u32(digits(&mut chars, 4, 16)?)?),
                    'U' => push_char(char::from_u32(digits(&mut chars, 8, 16)?)?),
                    d @ '0'..='3' => {
                        let high = d.to_digit(8)?;
                        out.push((high * 64 + digits(&mut chars, 2, 8)?) as u8);
                    }
                    _ => return None,
                }
            }
            c => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    Some(out)
}

/// A JSON string as `encoding/json` writes it: `<`, `>` and `&` are escaped too.
pub fn json_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x08' => out.push_str("\\b"),
            '\x0c' => out.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", c as u32));
            }
            c if (c as u32) < 0x20 => out.push_str(&format!("\\u{:04x}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quote_escapes_like_go() {
        let cases: &[(&[u8], &str)] = &[
            (b"ab\"c\\'", r#""ab\"c\\'""#),
            (b"\x00\x07\n\x1f\x7f", r#""\x00\a\n\x1f\x7f""#),
            (
                "é\u{301}\u{feff}\u{e000}\u{1f600}\u{10ffff}".as_bytes(),
                "\"é\u{301}\\ufeff\\ue000\u{1f600}\\U0010ffff\"",
            ),
            (b"a\xff\xe2\x82", r#""a\xff\xe2\x82""#),
            ("\u{a0}\u{ad}\u{2028}\u{fffd}".as_bytes(), "\"\\u00a0\\u00ad\\u2028\u{fffd}\""),
        ];
        for (bytes, expected) in cases {
            assert_eq!(quote(bytes), *expected);
        }
        assert_eq!(quote_byte(0xe9), "'é'");
        assert_eq!(quote_byte(0x85), r"'\u0085'");
    }
    #[test]
    fn quote_unquote_and_json_string_match_go() {
        assert_eq!(quote(b"a\"b\\\n\x01\xff\xc3\xa4"), "\"a\\\"b\\\\\\n\\x01\\xff\u{e4}\"");
        assert_eq!(
            unquote("\"a\\\"b\\\\\\n\\x01\\xff\"").as_deref(),
            Some(&b"a\"b\\\n\x01\xff"[..])
        );
        assert_eq!(unquote("\"a"), None);
        assert_eq!(json_string("<a&\"b>"), "\"\\u003ca\\u0026\\\"b\\u003e\"");
    }
}
