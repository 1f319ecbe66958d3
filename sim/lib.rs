//! A deterministic simulator: whole clusters of `norn-node` in one thread, driven by one event
//! queue. A 64-bit seed decides everything.
//!
//! ```text
//!   seed ──> options ──> faults, clients, watchers ──> world ──> history, log, hashes ──> checks
//!                                                        │
//!              members: Host<Node>, own clocks ─┴─ network: delay, loss, cuts
//! ```
//!
//! Except in the profile `ruin`, no fault exceeds what a cluster must survive: a crash keeps all
//! synced writes, a majority of disks stays intact, and links heal. Every invariant violation is a
//! bug, in the node or in the simulator.
//!
//! Other programs use the module `application`, which needs `--cfg madsim`. The hidden modules
//! serve `norn-sim` and its tests, and change freely.

#[cfg(madsim)]
pub mod application;
mod checkers;
#[cfg(not(target_family = "wasm"))]
#[doc(hidden)]
pub mod cli;
#[cfg(madsim)]
mod cluster_tier;
mod components;
#[doc(hidden)]
pub mod core_tier;
mod driver;
mod event_log;
#[cfg(not(target_family = "wasm"))]
#[doc(hidden)]
pub mod flight;
mod machine;
#[doc(hidden)]
pub mod playground;
#[doc(hidden)]
pub mod run_plan;
mod workload;

#[doc(hidden)]
pub use core_tier::run::{Report, run};
#[doc(hidden)]
pub use run_plan::options::{BUGS, HarnessMutant, Options};
#[doc(hidden)]
pub use run_plan::profile::Profile;
