//! `--memory-budget`.

use super::size;
use crate::platform::runtime;

/// The least budget: a few of the largest requests, with their responses.
const BYTES_MIN: u64 = 16_000_000;
/// The default is this fraction of the memory limit. The index, the Raft log and the page cache
/// need the rest.
const DEFAULT_DIVISOR: u64 = 4;
/// Upper limit of the default.
const DEFAULT_BYTES_MAX: u64 = 4 << 30;
/// The default if the memory limit is unknown.
const UNKNOWN_DEFAULT_BYTES: u64 = 1 << 30;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BudgetError {
    #[error("must be a size such as 512MB or 2GiB")]
    NotASize,
    #[error("must be at least 16MB, or 0 for a quarter of the memory limit")]
    TooSmall,
}

/// Parses the budget in bytes. `None` selects the default.
pub(super) fn parse(text: &str) -> Result<Option<u64>, BudgetError> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }

    let size = size::parse(text).ok_or(BudgetError::NotASize)?;
    match size as u64 {
        _ if size == 0.0 => Ok(None),
        ..BYTES_MIN => Err(BudgetError::TooSmall),
        bytes => Ok(Some(bytes)),
    }
}

/// The budget in bytes. `None` selects the default.
pub(super) fn bytes(configured: Option<u64>) -> usize {
    let derive = |limit: u64| (limit / DEFAULT_DIVISOR).clamp(BYTES_MIN, DEFAULT_BYTES_MAX);
    let default = || runtime::memory_limit().map_or(UNKNOWN_DEFAULT_BYTES, derive);
    usize::try_from(configured.unwrap_or_else(default)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_and_without_units() {
        for (text, bytes) in [
            ("", None),
            ("0", None),
            ("268435456", Some(256 << 20)),
            ("256MB", Some(256_000_000)),
            (" 256 mb ", Some(256_000_000)),
            ("256Mi", Some(256 << 20)),
            ("1.5GiB", Some(3 << 29)),
            ("2G", Some(2_000_000_000)),
            ("99999999999999999999999T", Some(u64::MAX)),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in ["256", "0.5", "15MB"] {
            assert_eq!(parse(text), Err(BudgetError::TooSmall), "{text}");
        }
        for text in ["MB", "-1", "1,5GB", "25%", "1e9", "20000000i", "1.2.3G"] {
            assert_eq!(parse(text), Err(BudgetError::NotASize), "{text}");
        }
    }
}
