//! The members of the cluster: the local node and its peers.

pub(crate) mod cluster;
pub mod core;
pub(crate) mod data_dir;
pub(crate) mod flight;
pub(crate) mod owner;
pub mod peer;
pub(crate) mod repair;
pub(crate) mod version_limit;
