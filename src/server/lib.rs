//! The daemon around `norn-node`: connections, files, clocks and peers. Other programs run a server
//! with [`embed`]. The hidden modules serve `nornd`, the simulator and the tests, and change
//! freely.
//!
//! One thread serves all requests: connections are tasks on it, and so is the node's turn
//! (`event_loop`). When it is busy, I/O threads take over connections (`connections::threads`). Two
//! more threads write and sync (`platform::disk`).

mod admission;
#[doc(hidden)]
pub mod client_api;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod connections;
pub mod embed;
mod event_loop;
mod jwt;
mod listener;
#[doc(hidden)]
pub mod log;
mod membership;
#[doc(hidden)]
pub mod panic_hook;
mod peer_api;
#[doc(hidden)]
pub mod peers;
#[doc(hidden)]
pub mod platform;
mod prometheus;
#[doc(hidden)]
pub mod proxies;
mod record_file;
mod repair;
#[doc(hidden)]
pub mod routes;
mod senders;
#[doc(hidden)]
pub mod serve;
mod telemetry;

/// The architecture of this machine as Go names it. Scripts compare the name.
#[doc(hidden)]
pub fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The commit that this crate was built from: `NORN_COMMIT` at build time, or else git's `HEAD`
/// in an optimized build, or `unknown`. Uncommitted changes are not reflected.
#[doc(hidden)]
pub const COMMIT: &str = env!("NORN_BUILD_COMMIT");
