//! Invariant checkers, one per file.

pub mod bounds;
pub mod convergence;
pub mod disks;
pub mod durability;
pub mod hash;
pub mod inspection;
pub mod lease;
pub mod linearizable;
#[cfg(madsim)]
pub(crate) mod queues;
pub mod raft;
pub mod revision;
pub mod state;
pub mod versions;
pub mod watch;
pub mod workloads;
