//! The outcome of a step of a row, and the checks of its result.

use crate::error::BenchError;

pub(crate) type Outcome<T = ()> = Result<T, BenchError>;

/// Fails unless a result has the right size, so that a failure cannot look cheap.
pub(crate) fn expect_count(what: &'static str, actual: usize, expected: usize) -> Outcome {
    if actual == expected {
        return Ok(());
    }
    Err(BenchError::WrongCount { what, actual, expected })
}

pub(crate) fn expect_at_least(what: &'static str, actual: usize, expected: usize) -> Outcome {
    expect_count(what, actual.min(expected), expected)
}
