//! `norn-check`: the checks with real processes that take too long for a test, or need arguments.

mod chaos;
mod control_plane;
mod ctldiff;
mod differential;
mod httpdiff;

use std::process::ExitCode;

use clap::Parser;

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
    /// Compares the responses of etcd and nornd over HTTP
    Httpdiff(httpdiff::Options),
}

fn main() -> ExitCode {
    match Check::parse() {
        Check::Chaos(flags) => chaos::main(flags),
        Check::ControlPlane(options) => control_plane::main(options),
        Check::Ctldiff(options) => ctldiff::main(&options),
        Check::Diff(options) => differential::main(&options),
        Check::Httpdiff(options) => httpdiff::main(&options),
    }
}
