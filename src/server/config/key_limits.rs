//! `--max-keys-per-prefix`.

use norn_node::{KeyLimit, ParseKeyLimitError};
use serde_json::Value;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum KeyLimitError {
    #[error(transparent)]
    Malformed(#[from] ParseKeyLimitError),
    #[error("the pattern {0} would match only keys that begin with a quote: remove the quotes")]
    Quoted(String),
    #[error("the pattern {0} is no regular expression: write it like a key, with * for a segment")]
    RegularExpression(String),
    #[error("the pattern {0} ends with a comparison: write only = before the count")]
    Comparison(String),
    #[error("write a list with one limit in each item, as PATTERN=COUNT or PATTERN: COUNT")]
    NotAList,
}

/// Parses a list with commas, in which empty items are ignored.
pub(super) fn parse(text: &str) -> Result<Vec<KeyLimit>, KeyLimitError> {
    let items = text.split(',').filter(|item| !item.trim().is_empty());

    items.map(parse_limit).collect()
}

/// Refuses the typos that are valid patterns, but would silently limit nothing.
fn parse_limit(text: &str) -> Result<KeyLimit, KeyLimitError> {
    let limit: KeyLimit = text.parse()?;
    let pattern = limit.pattern();

    if pattern.starts_with(['"', '\'']) {
        return Err(KeyLimitError::Quoted(pattern.to_owned()));
    }
    if pattern.starts_with('^') || ["/.*", "/.+", "[^/]"].iter().any(|sign| pattern.contains(sign))
    {
        return Err(KeyLimitError::RegularExpression(pattern.to_owned()));
    }
    if pattern.ends_with(['<', '>']) || pattern.ends_with("/=") {
        return Err(KeyLimitError::Comparison(pattern.to_owned()));
    }
    Ok(limit)
}

/// Converts a list of the configuration file to the flag's text. A mapping is refused, because the
/// order of the limits matters.
pub(super) fn from_list(list: &Value) -> Result<String, KeyLimitError> {
    let items = list.as_array().and_then(|items| items.iter().map(item_text).collect());

    items.map(|items: Vec<String>| items.join(",")).ok_or(KeyLimitError::NotAList)
}

fn item_text(item: &Value) -> Option<String> {
    if let Some(text) = item.as_str() {
        return Some(text.to_owned());
    }

    let (pattern, count) = item.as_object().filter(|fields| fields.len() == 1)?.iter().next()?;
    let count = count.as_str().map_or_else(|| count.to_string(), str::to_owned);
    Some(format!("{pattern}={count}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_that_would_match_nothing_are_refused() {
        for text in
            ["\"/a/\"=1", "'/a/'=1", "^/a/=1", "/a/.*/=1", "/a/[^/]+/=1", "/a/<=1", "/a/==1"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
        for text in ["/a/*/=1", "a:=1", "/a/.b/=1", "/a/team=b/=1", "{a}/=1"] {
            assert_eq!(parse(text).map(|limits| limits.len()), Ok(1), "{text}");
        }
    }
}
