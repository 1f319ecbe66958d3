//! A limit on the number of keys under each prefix of a pattern, and its text form.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A limit such as `/registry/*/=100000`: each prefix that matches the pattern may have that many
/// keys. A `*` stands for one or more bytes up to the next `/`, which must follow it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLimit {
    pattern: String,
    keys_max: u64,
}

/// Why a text is not a [`KeyLimit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParseKeyLimitError {
    /// The text lacks the pattern or the `=`.
    Malformed,
    /// The limit is not a whole number.
    NotACount,
    /// A `*` is not followed by `/`.
    OpenWildcard,
    /// The text looks like several limits, with a semicolon or a space between them.
    WrongSeparator,
}

impl KeyLimit {
    /// The text before the `=`.
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// The number of keys that each prefix may have.
    pub fn keys_max(&self) -> u64 {
        self.keys_max
    }

    /// Whether `prefix` matches the pattern.
    pub fn matches(&self, prefix: &[u8]) -> bool {
        self.prefix_of(prefix) == Some(prefix)
    }

    /// The beginning that all matching keys have in common.
    pub(crate) fn literal_start(&self) -> &[u8] {
        self.pattern.split('*').next().unwrap_or_default().as_bytes()
    }

    /// The prefix of `key` that matches the pattern, if there is one.
    pub(crate) fn prefix_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let mut literals = self.pattern.split('*').map(str::as_bytes);
        let mut rest = key.strip_prefix(literals.next()?)?;

        for literal in literals {
            let wildcard_len = rest.iter().position(|byte| *byte == b'/').filter(|len| *len > 0)?;
            rest = rest[wildcard_len..].strip_prefix(literal)?;
        }

        Some(&key[..key.len() - rest.len()])
    }

    /// For a key that does not match, returns a later key such that none between them matches.
    pub(crate) fn next_candidate(&self, key: &[u8]) -> Vec<u8> {
        let mut matched = self.literal_start().len();

        for literal in self.pattern.split('*').skip(1).map(str::as_bytes) {
            let slash = key.iter().skip(matched).position(|byte| *byte == b'/');
            let Some(wildcard_len) = slash else { break };
            let (head, rest) = key.split_at(matched + wildcard_len);

            // All keys that begin with `head` and a slash have the same text for each `*` so far.
            if wildcard_len > 0 && rest < literal {
                return [head, literal].concat();
            }
            if wildcard_len == 0 || !rest.starts_with(literal) {
                return [head, &[b'/' + 1]].concat();
            }
            matched = head.len() + literal.len();
        }

        [key, &[0]].concat()
    }
}

impl FromStr for KeyLimit {
    type Err = ParseKeyLimitError;

    fn from_str(text: &str) -> Result<KeyLimit, ParseKeyLimitError> {
        let (pattern, count) = text.rsplit_once('=').ok_or(ParseKeyLimitError::Malformed)?;
        let pattern = pattern.trim();
        if pattern.is_empty() {
            return Err(ParseKeyLimitError::Malformed);
        }
        if pattern.split('=').skip(1).any(begins_with_whole_count) {
            return Err(ParseKeyLimitError::WrongSeparator);
        }
        if !pattern.split('*').skip(1).all(|literal| literal.starts_with('/')) {
            return Err(ParseKeyLimitError::OpenWildcard);
        }

        let keys_max = count.trim().parse().map_err(|_| ParseKeyLimitError::NotACount)?;
        Ok(KeyLimit { pattern: pattern.to_owned(), keys_max })
    }
}

/// Whether a text begins with a number that a semicolon or a space ends.
fn begins_with_whole_count(text: &str) -> bool {
    let first_word = text.trim_start().split_once(|next: char| next == ';' || next.is_whitespace());

    first_word.is_some_and(|(word, _)| word.parse::<u64>().is_ok())
}

impl fmt::Display for ParseKeyLimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ParseKeyLimitError::Malformed => {
                "each limit must be PATTERN=COUNT, such as /registry/*/=100000"
            }
            ParseKeyLimitError::NotACount => {
                "the count must be a whole number without a unit or separators, such as 100000"
            }
            ParseKeyLimitError::WrongSeparator => "separate the limits with commas",
            ParseKeyLimitError::OpenWildcard => {
                "each * must be followed by /, as in /registry/*/=100000"
            }
        })
    }
}

impl std::error::Error for ParseKeyLimitError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_segment() {
        for (pattern, key, prefix) in [
            ("/registry/*/", "/registry/pods/default/a", Some("/registry/pods/")),
            ("/registry/*/", "/registry/pods/", Some("/registry/pods/")),
            ("/registry/*/", "/registry/health", None),
            ("/registry/*/", "/registry//a", None),
            ("/registry/*/", "/other/pods/a", None),
            ("/registry/*/*/", "/registry/x.io/reports/a", Some("/registry/x.io/reports/")),
            ("*/jobs/", "team/jobs/1", Some("team/jobs/")),
            ("*/jobs/", "team/a/jobs/1", None),
            ("tenant-*/", "tenant-7/a", Some("tenant-7/")),
            ("a=b", "a=bc", Some("a=b")),
        ] {
            let limit: KeyLimit = format!("{pattern}=5").parse().unwrap();

            assert_eq!(limit.prefix_of(key.as_bytes()), prefix.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn next_candidate_skips_a_subtree_and_no_match() {
        // All keys of up to six of these bytes, in order.
        let mut keys = vec![Vec::new()];
        for at in 0..(4_usize.pow(6) - 1) / 3 {
            keys.extend(b"/0ab".map(|byte| [&keys[at][..], &[byte]].concat()));
        }
        keys.sort();

        for pattern in ["*/", "/*/a", "*/a/", "*/b/*/", "a*/*/"] {
            let limit: KeyLimit = format!("{pattern}=5").parse().unwrap();
            let is_mismatch = |key: &Vec<u8>| limit.prefix_of(key).is_none();

            for (at, key) in keys.iter().enumerate() {
                if key.starts_with(limit.literal_start()) && is_mismatch(key) {
                    let next = limit.next_candidate(key);
                    let mut skipped = keys[at..].iter().take_while(|later| **later < next);

                    assert!(next > *key && skipped.all(is_mismatch), "{pattern} {key:?}");
                }
            }
        }

        let typo: KeyLimit = "/registry/*/typo/=5".parse().unwrap();
        assert_eq!(typo.next_candidate(b"/registry/pods/default/a"), b"/registry/pods/typo/");
        assert_eq!(typo.next_candidate(b"/registry/pods/web/a"), b"/registry/pods0");
    }

    #[test]
    fn mistakes_are_named() {
        for (text, error) in [
            ("/a/", ParseKeyLimitError::Malformed),
            ("=5", ParseKeyLimitError::Malformed),
            ("/a/=10k", ParseKeyLimitError::NotACount),
            ("/a/=-1", ParseKeyLimitError::NotACount),
            ("/a/=5;/b/=6", ParseKeyLimitError::WrongSeparator),
            ("/a/=5 /b/=6", ParseKeyLimitError::WrongSeparator),
            ("/a/*=5", ParseKeyLimitError::OpenWildcard),
            ("/a/**/=5", ParseKeyLimitError::OpenWildcard),
        ] {
            assert_eq!(text.parse::<KeyLimit>(), Err(error), "{text}");
        }
    }
}
