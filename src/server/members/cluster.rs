//! Coordination with other members outside of raft: bootstrap, discovery and corruption checks.

pub mod corruption_alarms;
pub mod corruption_check;
mod data_hash;
pub mod discovery;
pub mod founding;
mod other_cluster;
mod same_address;
