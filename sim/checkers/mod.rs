//! Checkers: one file per invariant, and a reference model to compare responses with.

pub mod invariants;
pub mod model;
pub mod verdict;
