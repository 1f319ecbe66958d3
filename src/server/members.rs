//! The members of the cluster: this one, whose node takes its turns here, and the others.

pub(crate) mod cluster;
pub mod core;
pub(crate) mod data_dir;
pub(crate) mod flight;
pub(crate) mod owner;
pub mod peer;
pub(crate) mod repair;
