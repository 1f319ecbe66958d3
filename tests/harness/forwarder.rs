//! The process of a TCP gateway or a gRPC proxy.

use std::process::Command;

use norn_faults::process::{ServerProcess, server_command};

use crate::Cluster;
use crate::command::server_path;
use crate::port::Port;
use crate::server::READY_TIMEOUT;

/// `nornd gateway` or `nornd grpc-proxy`, killed when dropped.
pub struct Forwarder {
    process: ServerProcess,
    pub port: Port,
}

impl Forwarder {
    /// Starts a forwarder. `command` is the program, with flags that name the members.
    pub fn start(command: &mut Command) -> Forwarder {
        Forwarder::start_on(command, "127.0.0.1")
    }

    /// Like [`start`](Self::start), with this host in `--listen-addr`.
    pub fn start_on(command: &mut Command, host: &str) -> Forwarder {
        let port = Port::reserve().expect("a free port");
        command.arg(format!("--listen-addr={host}:{}", port.number));
        let process = ServerProcess::spawn(command).expect("the forwarder starts");

        let ready = process.wait_line(READY_TIMEOUT, |line| {
            line.contains("ready to proxy client requests") || line.contains("started gRPC proxy")
        });
        assert!(ready.is_ok(), "the forwarder is never ready: {:#?}", process.lines());
        Forwarder { process, port }
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub fn gateway(cluster: &Cluster) -> Forwarder {
        let mut command = server_command(server_path());
        command.args(["gateway", "start", "--retry-delay=100ms"]);
        Forwarder::start(command.arg(endpoints(cluster)))
    }

    /// Starts the proxy of the server under test.
    pub fn proxy(cluster: &Cluster, flags: &[&str]) -> Forwarder {
        let mut command = server_command(server_path());
        command.args(["grpc-proxy", "start"]).args(flags);
        Forwarder::start(command.arg(endpoints(cluster)))
    }
}

/// The flag that names the members of a cluster.
pub fn endpoints(cluster: &Cluster) -> String {
    let addresses: Vec<String> =
        cluster.servers.iter().map(|server| server.client_address()).collect();
    format!("--endpoints={}", addresses.join(","))
}
