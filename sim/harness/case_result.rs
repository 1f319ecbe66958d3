//! Result of a case.

use crate::report::{RunStatus, Stats};
use crate::tally::EventCounts;

/// Result of a case.
#[derive(Clone, Debug)]
pub struct CaseResult {
    pub exit: RunStatus,
    pub stats: Stats,
    pub tally: EventCounts,
    /// The invariant that was violated. `None`: the run passed.
    pub invariant: Option<String>,
    /// Output of the run.
    pub text: String,
}
