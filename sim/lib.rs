//! A deterministic simulator: whole clusters of `norn-node` in one thread, driven by one event
//! queue. A 64-bit seed decides everything.
//!
//! ```text
//!   seed ──> options ──> faults, clients, watchers ──> world ──> history, log, hashes ──> checks
//!                                                        │
//!              members: Host<Node, SimDisk>, own clocks ─┴─ network: delay, loss, cuts
//! ```
//!
//! Except in the profile `ruin`, no fault exceeds what a cluster must survive: a crash keeps all
//! synced writes, a majority of disks stays intact, and links heal. Every invariant violation is a
//! bug, in the node or in the simulator.

#[cfg(madsim)]
pub mod application;
pub mod checkers;
#[cfg(not(target_family = "wasm"))]
pub mod cli;
#[cfg(madsim)]
pub mod cluster_tier;
mod components;
pub mod core_tier;
mod driver;
pub mod event_log;
#[cfg(not(target_family = "wasm"))]
pub mod flight;
pub mod machine;
pub mod playground;
mod rng;
pub mod run_plan;
mod workload;

pub use core_tier::run::{Report, run};
pub use run_plan::options::{BUGS, HarnessMutant, Options};
pub use run_plan::profile::Profile;
