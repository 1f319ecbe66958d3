//! Ranges on the command lines of the development tools.

use std::ops::Range;
use std::str::FromStr;

/// Parses `A..B`, as a value parser for clap.
///
/// # Errors
/// The text has another form.
pub fn parse_range<T: FromStr>(text: &str) -> Result<Range<T>, &'static str> {
    let bounds = text.split_once("..");
    let range = bounds.and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));

    range.ok_or("expected two numbers, as in 0..100")
}
