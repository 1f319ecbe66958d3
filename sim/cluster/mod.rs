//! The cluster tier: whole members, from command line to disk, on simulated machines under madsim.
//!
//! ```text
//!   seed ──> options ──> faults, clients, watchers ──> machines ──> history, log, hashes ──> checks
//!                                                        │
//!            members: nornd's own assembly (norn-server) ┴─ clients: gRPC over HTTP/2
//!                       └ runtime::simulated: clocks, connections, MemDisk
//! ```
//!
//! Options, faults, workload, oracles and trace are those of the core tier. One seed, one process.

mod address_changes;
mod addresses;
mod backups;
mod cert_rotation;
mod certificates;
mod clients;
mod command_line;
mod credentials;
mod driven;
mod events;
mod fault;
pub(crate) mod grpc;
mod holders;
mod json;
mod library;
pub(crate) mod members;
mod membership;
mod operator;
mod prober;
mod program;
mod proxy;
mod randomness;
mod recordings;
mod relay;
mod rot;
mod run;
mod scenarios;
mod state;
mod users;
mod versions;
mod watchers;

pub use program::main;
