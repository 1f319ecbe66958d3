//! Makes every page of an S3 listing acceptable to the library, which fails the whole listing for
//! one key that is not a clean path, such as `a//b`.

/// Percent-encodes the offending characters of all keys. No object of a backup has any.
pub fn escape_foreign_keys(page: &str) -> String {
    let mut parts = page.split("<Key>");
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (key, rest) = part.split_at(part.find("</Key>").unwrap_or(0));
        escaped.extend(["<Key>", &escape(key), rest]);
    }
    escaped
}

/// `key` is text of an XML document.
fn escape(key: &str) -> String {
    let mut parts = key.split("&#");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let reference = part.split_once(';').and_then(|(number, rest)| {
            let code = match number.strip_prefix('x') {
                Some(digits) => u32::from_str_radix(digits, 16),
                None => number.parse(),
            };
            Some((char::from_u32(code.ok()?).filter(char::is_ascii_control)?, rest))
        });
        match reference {
            Some((control, rest)) => text.extend([control.encode_utf8(&mut [0; 4]), rest]),
            None => text.extend(["&#", part]),
        }
    }
    let segment = |segment: &str| match segment {
        "" => "%2F".to_owned(),
        "." | ".." => segment.replace('.', "%2E"),
        _ => (segment.chars())
            .map(|c| if c.is_ascii_control() { format!("%{:02X}", c as u8) } else { c.into() })
            .collect(),
    };
    text.split('/').map(segment).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_are_not_paths_change() {
        for (key, escaped) in [
            ("it&#39;s/timeline-1/log/1", "it&#39;s/timeline-1/log/1"),
            ("p/a//b", "p/a/%2F/b"),
            ("p/../folder/", "p/%2E%2E/folder/%2F"),
            ("p/a&#xA;b&#1;\t", "p/a%0Ab%01%09"),
        ] {
            let page = |key| format!("<C><Key>{key}</Key><Size>1</Size></C><C><Key>x</Key></C>");
            assert_eq!(escape_foreign_keys(&page(key)), page(escaped));
        }
    }
}
