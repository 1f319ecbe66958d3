//! Connections to other members, in the format of etcd's package rafthttp.

mod clock_drift;
pub mod codec;
pub(crate) mod database_claims;
mod encounters;
pub(crate) mod export_reader;
pub(crate) mod keys;
mod local_member;
mod pool;
mod requests;
pub(crate) mod resumable;
pub(crate) mod segment_directories;
pub(crate) mod transport;

pub(crate) use encounters::Encounters;
pub(crate) use transport::{LocalMember, Transport};
