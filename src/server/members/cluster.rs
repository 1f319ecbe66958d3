//! Coordination with other members outside of raft: bootstrap, discovery and corruption checks.

pub mod bootstrap;
pub mod corruption_alarms;
pub mod corruption_check;
mod data_hash;
pub mod discovery;
mod registry_client;
mod same_address;
