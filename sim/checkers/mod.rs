//! Checkers: one file per invariant or monitor, and a reference model to compare responses with.

mod apply_times;
pub(crate) mod invariants;
pub(crate) mod model;
pub(crate) mod monitors;
pub(crate) mod responses;
pub(crate) mod verdict;
