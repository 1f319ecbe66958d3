//! Invariant checkers, one per file.

pub mod bounds;
pub mod convergence;
pub mod disks;
pub mod durability;
pub mod hash;
pub mod inspection;
pub mod lease;
pub mod linearizable;
pub mod permissions;
#[cfg(madsim)]
pub(crate) mod queues;
pub mod raft;
pub mod rejections;
pub mod revision;
pub mod state;
pub mod versions;
pub mod watch;
pub mod watch_visibility;
pub mod workloads;
