//! The process of a TCP gateway or a gRPC proxy.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::Cluster;
use crate::command::server_path;
use crate::port::Port;

/// `nornd gateway` or `nornd grpc-proxy`, killed when dropped.
pub struct Forwarder {
    child: Child,
    pub port: Port,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Forwarder {
    /// Starts a forwarder. `command` is the program, with flags that name the members.
    pub fn start(command: &mut Command) -> Forwarder {
        Forwarder::start_on(command, "127.0.0.1")
    }

    /// Like [`start`](Self::start), with this host in `--listen-addr`.
    pub fn start_on(command: &mut Command, host: &str) -> Forwarder {
        let port = Port::reserve().expect("a free port");
        let mut child = command
            .arg(format!("--listen-addr={host}:{}", port.number))
            .stderr(Stdio::piped())
            .spawn()
            .expect("the forwarder starts");
        let mut lines = BufReader::new(child.stderr.take().expect("stderr is piped")).lines();
        let mut log = String::new();
        let is_ready = lines.any(|line| {
            let line = line.unwrap_or_default();
            log = format!("{log}{line}\n");
            line.contains("ready to proxy client requests") || line.contains("started gRPC proxy")
        });
        assert!(is_ready, "the forwarder is never ready: {log}");
        // The output must be read, because a full pipe would block the forwarder.
        std::thread::spawn(move || lines.for_each(drop));
        Forwarder { child, port }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `None` while the process runs.
    pub fn exit_status(&mut self) -> Option<std::process::ExitStatus> {
        self.child.try_wait().ok()?
    }

    pub fn gateway(cluster: &Cluster) -> Forwarder {
        let mut command = Command::new(server_path());
        command.args(["gateway", "start", "--retry-delay=100ms"]);
        Forwarder::start(command.arg(endpoints(cluster)))
    }

    /// Starts the proxy of the server under test.
    pub fn proxy(cluster: &Cluster, flags: &[&str]) -> Forwarder {
        let mut command = Command::new(server_path());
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
