//! What every kind of simulated run shares. It knows Raft's messages and a disk, but nothing of the
//! state machine above them.
//!
//! ```text
//!   seed ──> fault, network, disk, clock ──> a run ──> trace ──> recording ──> causes, page
//!                                              │
//!                                           failure ──> shrink ──> failure_file
//! ```
//!
//! This crate serves `norn-sim`, and changes freely.

pub mod case_result;
pub mod causes;
pub mod clock;
pub mod difference;
pub mod disk;
pub mod disruption;
pub mod failure;
pub mod failure_file;
pub mod fault;
pub mod fault_log;
pub mod monitors;
pub mod network;
pub mod page;
pub mod panics;
pub mod record;
pub mod recording;
pub mod report;
pub mod rng;
pub mod shrink;
pub mod small_runs;
pub mod tally;
pub mod trace;
