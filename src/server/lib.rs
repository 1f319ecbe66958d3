//! The daemon around `norn-node`: connections, files, clocks and peers.
//!
//! One thread serves all requests: connections are tasks on it, and so is the node's turn
//! (`event_loop`). When it is busy, I/O threads take over connections (see
//! [`connections::threads`]). Two more threads write and sync (see [`platform::disk`]).
//!
//! Other programs run a server with [`embed`].

mod admission;
pub mod client_api;
pub mod config;
pub mod connections;
pub mod embed;
mod event_loop;
mod jwt;
mod listener;
pub mod log;
mod membership;
pub mod panic_hook;
mod peer_api;
pub mod peers;
pub mod platform;
mod prometheus;
pub mod proxies;
mod repair;
#[doc(hidden)]
pub mod routes;
mod senders;
pub mod serve;
pub mod telemetry;

/// The architecture of this machine as Go names it. Scripts compare the name.
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The commit that this crate was built from: `NORN_COMMIT` at build time, or else git's `HEAD`,
/// or `unknown`. Uncommitted changes are not reflected.
pub const COMMIT: &str = env!("NORN_BUILD_COMMIT");
