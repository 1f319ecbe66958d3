//! Result of a case.

use crate::tracing::report::{RunStatus, Stats};
use crate::tracing::tally::EventCounts;

#[doc(hidden)]
pub use crate::compat::in_hunting_case_result::*;

/// Result of a case.
#[derive(Clone, Debug)]
pub struct CaseResult {
    pub exit: RunStatus,
    pub stats: Stats,
    pub tally: EventCounts,
    /// The invariant that was violated. `None`: the run passed.
    pub promise: Option<String>,
    /// Output of the run.
    pub text: String,
}
