//! Connections to other members, in the format of etcd's package rafthttp.

pub mod codec;
pub(crate) mod database_claims;
mod encounters;
pub(crate) mod export_reader;
mod local_member;
pub(crate) mod partial_databases;
mod pool;
mod requests;
mod resend_buffer;
pub(crate) mod resumable;
pub mod transport;

pub use transport::{LocalMember, Transport};
