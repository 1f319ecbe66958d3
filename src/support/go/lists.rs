//! The list flags of etcd's tools and proxies, which Go reads as CSV. An env file of Docker or a
//! Windows shell leaves quotes around a value, and those must not become part of it.

/// Why a text is not CSV. The messages are Go's; columns count bytes from 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    #[error("parse error on line 1, column {column}: bare \" in non-quoted-field")]
    BareQuote { column: usize },
    #[error("parse error on line 1, column {column}: extraneous or missing \" in quoted-field")]
    UnmatchedQuote { column: usize },
}

/// A line break separates items too. Go would silently drop all lines but the first.
const SEPARATORS: [char; 3] = [',', '\r', '\n'];

/// Splits a list into its items, and removes their quotes. Empty items are kept.
///
/// # Errors
/// A quote is not closed, or does not enclose a whole item.
pub fn parse_list(text: &str) -> Result<Vec<String>, ListError> {
    let column = |rest: &str| text.len() - rest.len() + 1;
    let mut items = Vec::new();
    let mut rest = text;
    loop {
        let mut item = String::new();
        if rest.starts_with('"') {
            // A doubled quote ends one quoted part and begins the next.
            while let Some(quoted) = rest.strip_prefix('"') {
                let unclosed = ListError::UnmatchedQuote { column: column("") };
                let (part, after) = quoted.split_once('"').ok_or(unclosed)?;
                item.push_str(part);
                if after.starts_with('"') {
                    item.push('"');
                }
                rest = after;
            }
            if !rest.is_empty() && !rest.starts_with(SEPARATORS) {
                return Err(ListError::UnmatchedQuote { column: column(rest) - 1 });
            }
        } else {
            let (bare, after) = rest.split_at(rest.find(SEPARATORS).unwrap_or(rest.len()));
            if let Some(at) = bare.find('"') {
                return Err(ListError::BareQuote { column: column(rest) + at });
            }
            item.push_str(bare);
            rest = after;
        }

        items.push(item);
        match rest.strip_prefix(SEPARATORS) {
            Some(after) => rest = after,
            None => return Ok(items),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_removed() {
        for (text, items) in [
            ("a, b,", &["a", " b", ""][..]),
            (r#""a","b,c",d"#, &["a", "b,c", "d"]),
            (r#""a""b","""#, &["a\"b", ""]),
            ("\"a\"\nb", &["a", "b"]),
        ] {
            assert_eq!(parse_list(text).unwrap(), items, "{text}");
        }
    }

    #[test]
    fn misplaced_quotes_are_located() {
        assert_eq!(parse_list(r#"a, "b""#), Err(ListError::BareQuote { column: 4 }));
        assert_eq!(parse_list(r#""a"b"#), Err(ListError::UnmatchedQuote { column: 3 }));
        assert_eq!(parse_list(r#""ab"#), Err(ListError::UnmatchedQuote { column: 4 }));
    }
}
