//! The load generator of `nornbench`, for any etcd-compatible endpoint. It reports what the load
//! costs the server, and itself uses only a fraction of that.
//!
//! The comparisons in `tests/bench` use it too. It has no stable API.

pub mod command_line;
mod commands;
pub mod error;
mod fan_out;
pub mod fill;
pub mod histogram;
mod kube;
pub mod lease;
mod live_store;
pub mod options;
pub mod process;
pub mod program;
mod report;
pub mod requests;
pub mod run;
pub mod shared;
pub mod status;
pub mod unary;
pub mod wire;
