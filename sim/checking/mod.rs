//! Checkers: one file per invariant, and a reference model to compare responses with.

pub mod model;
pub mod promises;
pub mod verdict;
