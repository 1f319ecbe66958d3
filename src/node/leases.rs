//! Leases: their keys are deleted unless a client renews them in time.

pub(crate) mod calls;
pub(crate) mod entries;
pub(crate) mod reused_ids;
