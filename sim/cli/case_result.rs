//! Result of a case.

use crate::event_log::report::{RunStatus, Stats};
use crate::event_log::tally::EventCounts;

/// Result of a case.
#[derive(Clone, Debug)]
pub struct CaseResult {
    pub(crate) exit: RunStatus,
    pub stats: Stats,
    pub tally: EventCounts,
    /// The invariant that was violated. `None`: the run passed.
    pub invariant: Option<String>,
    /// Output of the run.
    pub text: String,
}
