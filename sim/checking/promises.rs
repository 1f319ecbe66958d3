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
pub mod raft;
pub mod refusals;
pub mod revision;
pub mod state;
pub mod stories;
pub mod told;
pub mod versions;
pub mod watch;
