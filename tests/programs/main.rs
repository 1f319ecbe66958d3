//! `norn-check`: the checks with real processes that take too long for a test, or need arguments.

mod chaos;
mod control_plane;
mod ctldiff;
mod differential;
mod endurance;
mod httpdiff;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use norn_tests::program;

/// Checks of Norn with real processes.
#[derive(Parser)]
#[command(name = "norn-check", args_override_self = true)]
enum Check {
    /// Runs a cluster under load and faults
    Chaos(chaos::Flags),
    /// Runs a Kubernetes control plane through everyday operations and faults of its store
    ControlPlane(control_plane::Options),
    /// Compares the output of command line clients between etcd and nornd
    Ctldiff(ctldiff::Options),
    /// Compares the responses of etcd and nornd over gRPC
    Diff(differential::Options),
    /// Holds locks, watches and leases while members are killed
    Endurance(endurance::Options),
    /// Compares the responses of etcd and nornd over HTTP
    Httpdiff(httpdiff::Options),
    /// The client that `endurance` starts.
    #[command(hide = true)]
    Endure { endpoints: String, seconds: u64 },
    /// The client that `endurance --cost` starts.
    #[command(hide = true)]
    Cost { endpoints: String },
}

fn main() -> ExitCode {
    match Check::parse() {
        Check::Chaos(flags) => chaos::main(flags),
        Check::ControlPlane(options) => control_plane::main(options),
        Check::Ctldiff(options) => ctldiff::main(&options),
        Check::Diff(options) => differential::main(&options),
        Check::Endurance(options) => endurance::main(&options),
        Check::Httpdiff(options) => httpdiff::main(&options),
        Check::Endure { endpoints, seconds } => {
            let time = Duration::from_secs(seconds);
            program::runtime().block_on(endurance::steady::run(&endpoints, time))
        }
        Check::Cost { endpoints } => program::runtime().block_on(endurance::cost::run(&endpoints)),
    }
}
