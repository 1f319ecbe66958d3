//! Connections to other members, in the format of etcd's package rafthttp.

pub mod codec;
mod pool;
mod questions;
pub mod transport;

pub use transport::{Local, Transport};
