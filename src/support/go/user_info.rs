//! Keeps the passwords that users type into URLs out of messages, which end up in bug reports.

/// Replaces the user information of each URL in a text with `***`.
pub fn hide_user_info(text: &str) -> String {
    let mut parts = text.split("://");
    let mut hidden = parts.next().unwrap_or_default().to_owned();

    for after_scheme in parts {
        hidden.push_str("://");

        match user_info_len(after_scheme) {
            Some(len) => hidden.extend(["***", &after_scheme[len..]]),
            None => hidden.push_str(after_scheme),
        }
    }
    hidden
}

/// The length of the user information at the start of a text, without its `@`.
fn user_info_len(after_scheme: &str) -> Option<usize> {
    let url = after_scheme.split(|c: char| c.is_whitespace() || c == '"').next()?;
    let authority = url.split('/').next()?;
    if let Some(len) = authority.rfind('@') {
        return Some(len);
    }

    // The secret keys of S3 contain slashes, and users do not escape them.
    let (_, after_colon) = authority.rsplit_once(':')?;
    let is_host = authority.starts_with('[') || after_colon.parse::<u16>().is_ok();
    url.find('@').filter(|_| !is_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_information_is_hidden() {
        for (text, expected) in [
            ("GET http://root:p@ss@host:1/a failed", "GET http://***@host:1/a failed"),
            ("\"s3://AK:SE/CRET@bucket/p\": no", "\"s3://***@bucket/p\": no"),
            ("http://a:b@one,http://two,http://token@x", "http://***@one,http://two,http://***@x"),
        ] {
            assert_eq!(hide_user_info(text), expected);
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in ["", "a@b", "http://host:1/a@b", "http://[::1]/a@b", "s3://b/p by a@b", "://"] {
            assert_eq!(hide_user_info(text), text);
        }
    }
}
