//! Result of a case.

use crate::tracing::report::{Exit, Stats};
use crate::tracing::tally::Tally;

/// Result of a case.
#[derive(Clone, Debug)]
pub struct Ran {
    pub exit: Exit,
    pub stats: Stats,
    pub tally: Tally,
    /// The invariant that was violated. `None`: the run passed.
    pub promise: Option<String>,
    /// Output of the run.
    pub text: String,
}
