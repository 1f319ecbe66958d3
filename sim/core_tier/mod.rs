//! A run of the core tier, in one thread: members with disks, clocks and links of their own, under
//! one queue of events.

pub(crate) mod damage;
pub mod disaster_recovery;
pub mod disk;
pub mod member;
pub mod network;
pub mod panics;
pub(crate) mod raft_runs;
#[cfg(not(target_family = "wasm"))]
pub mod restored;
pub mod run;
mod store_runs;
mod subsystems;
pub mod world;
