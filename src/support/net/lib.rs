//! Networking as Go's standard library does it, because etcd's operators rely on its rules.

pub mod dial;
pub mod dns;
pub mod trust;
