//! Raft through its public API. The traces for TLA+ need a feature, so `tla.rs` is apart.

mod async_writes;
mod cluster;
mod codec;
mod deferred_commits;
mod outdated_members;
mod quorum;
mod ready;
mod scripts;
#[path = "../sim/mod.rs"]
mod sim;
mod thesis;
