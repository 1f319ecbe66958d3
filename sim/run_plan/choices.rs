//! What the user has asked for in place of the seed.

use std::time::Duration;

/// `None` leaves a choice to the seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choices {
    pub(super) members: Option<usize>,
    pub(super) faults: Option<Vec<&'static str>>,
    /// The length of the fault phase.
    pub(super) duration: Option<Duration>,
}

impl Choices {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Choices::default()
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.faults.is_some()
    }

    pub(crate) fn has_duration(&self) -> bool {
        self.duration.is_some()
    }
}
