//! Invariant checkers, one per file.

pub(crate) mod bounds;
pub(crate) mod convergence;
pub(crate) mod disks;
pub(crate) mod durability;
pub(crate) mod hash;
pub(crate) mod lease;
pub(crate) mod linearizable;
#[cfg(madsim)]
pub(crate) mod queues;
pub(crate) mod raft;
pub(crate) mod revision;
pub(crate) mod state;
pub(crate) mod versions;
pub(crate) mod watch;
pub(crate) mod workloads;
