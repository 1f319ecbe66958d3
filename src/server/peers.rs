//! Connections to other members, in the format of etcd's package rafthttp.

pub mod codec;
pub(crate) mod database_claims;
mod encounters;
pub(crate) mod export_reader;
mod local_member;
mod pool;
mod requests;
pub mod transport;

pub use transport::{LocalMember, Transport};
