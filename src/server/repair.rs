//! Detects corruption, by scrubbing files and by comparing hashes with peers, and repairs the
//! store. `docs/internals/data-safety.md` describes it for operators.

mod comparison;
mod contradiction;
pub(crate) mod corruption_alarms;
pub(crate) mod corruption_check;
pub(crate) mod data_hash;
pub(crate) mod presence;
mod rebuild;
pub(crate) mod scrub;
pub(crate) mod startup;
pub(crate) mod transfer;
