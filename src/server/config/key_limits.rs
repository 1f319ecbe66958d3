//! `--max-keys-per-prefix`.

use norn_node::{KeyLimit, ParseKeyLimitError};

/// Parses a list with commas, in which empty items are ignored.
pub(super) fn parse(text: &str) -> Result<Vec<KeyLimit>, ParseKeyLimitError> {
    let items = text.split(',').filter(|item| !item.trim().is_empty());

    items.map(str::parse).collect()
}
