//! Checkers: one file per invariant or monitor, and a reference model to compare responses with.

mod apply_times;
pub mod invariants;
pub mod model;
pub(crate) mod monitors;
pub(crate) mod responses;
pub mod verdict;
