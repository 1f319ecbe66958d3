//! The cluster tier: whole members, from command line to disk, on simulated machines under madsim.
//!
//! ```text
//!   seed ──> options ──> faults, clients, watchers ──> machines ──> history, log, hashes ──> checks
//!                                                        │
//!            members: nornd's own assembly (norn-server) ┴─ clients: gRPC, JSON, WebSockets
//!                       └ runtime::simulated: clocks, connections, MemDisk
//! ```
//!
//! Options, faults, workload, oracles and trace are those of the core tier. One seed, one process.

mod address_changes;
mod addresses;
mod auto;
mod backups;
mod calls;
mod cert_rotation;
mod certificates;
pub(crate) mod channel;
mod channel_pool;
mod clients;
mod command_line;
mod credentials;
mod disaster_recovery;
mod driven;
mod environment;
mod events;
mod fault;
mod holders;
mod library;
pub(crate) mod members;
mod membership;
mod prober;
mod proxy;
mod quiet_log;
mod recipes;
mod recordings;
mod relay;
mod relay_queue;
mod rot;
pub(crate) mod run;
mod scenarios;
pub(crate) mod standalone;
pub(crate) mod state;
pub(crate) mod traced;
mod users;
mod watchers;
