//! Client libraries: test programs that use the official Go client (`tests/golang`) and the Rust
//! crate `etcd-client` (`tests/etcd-client`). The tests are skipped if these programs are missing.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use norn_tests::command::{find_tool, server_is_etcd, server_path};
use norn_tests::{Cluster, ServerSetup};
use rustix::process::Signal;

use crate::cluster::discovery::{port_number, start_dns_server};
use crate::proxies::forwarding::Forwarder;

#[test]
fn the_go_client_works_with_one_member() {
    run_go_client(1, &ServerSetup::single_member());
}

#[test]
fn the_go_client_works_with_three_members() {
    run_go_client(3, &ServerSetup::default());
}

#[test]
fn the_rust_client_works_with_one_member() {
    run_rust_client(1, &ServerSetup::single_member());
}

#[test]
fn the_rust_client_works_with_three_members() {
    run_rust_client(3, &ServerSetup::default());
}

/// The Go client retries a write if an error says that the attempt timed out but the caller's
/// deadline has not passed.
#[test]
fn go_client_does_not_duplicate_timed_out_puts() {
    let Some(program) = find_tool("NORN_TEST_GOLANG", "norn-golang") else { return };
    let mut cluster = Cluster::start_with(3, &ServerSetup::default());
    run_with_faults(
        Command::new(program).args([&cluster.urls().join(","), "once"]),
        &mut cluster,
        1,
    );
}

/// The client knows only one address. The members behind it come and go.
#[test]
fn the_go_client_works_through_the_gateway() {
    run_go_client_through(Forwarder::gateway);
}

#[test]
fn the_go_client_works_through_the_proxy() {
    run_go_client_through(|cluster| Forwarder::proxy(cluster, &[]));
}

#[test]
fn go_client_works_through_proxy_with_srv_discovery() {
    run_go_client_through(|cluster| {
        let ports = cluster.servers.iter().map(|server| port_number(&server.client_port)).collect();
        let mut command = Command::new(server_path());
        command.env("NORN_DNS_SERVER", start_dns_server(ports));
        command.args(["grpc-proxy", "start", "--insecure-discovery"]);
        Forwarder::start(command.arg("--discovery-srv=example.test"))
    });
}

fn run_go_client_through(forwarder: impl Fn(&Cluster) -> Forwarder) {
    let Some(program) = find_tool("NORN_TEST_GOLANG", "norn-golang") else { return };
    if server_is_etcd() {
        return; // etcd's proxy ignores progress requests.
    }
    let mut cluster = Cluster::start_with(3, &ServerSetup::default());
    let forwarder = forwarder(&cluster);
    let urls = forwarder.port.url();
    run_with_faults(Command::new(program).args([&urls, "through"]), &mut cluster, 11);
}

fn run_go_client(count: usize, setup: &ServerSetup) {
    let Some(program) = find_tool("NORN_TEST_GOLANG", "norn-golang") else { return };
    let mut cluster = Cluster::start_with(count, setup);
    run_with_faults(Command::new(program).arg(cluster.urls().join(",")), &mut cluster, 12);
}

fn run_rust_client(count: usize, setup: &ServerSetup) {
    let Some(program) = find_tool("NORN_TEST_ETCD_CLIENT", "norn-etcd-client") else { return };
    let mut cluster = Cluster::start_with(count, setup);
    run_with_faults(Command::new(program).arg(cluster.urls().join(",")), &mut cluster, 9);
}

/// Runs a program to completion, and injects the faults that it requests. The program has its own
/// timeout, so reading its output cannot block forever.
fn run_with_faults(program: &mut Command, cluster: &mut Cluster, parts_wanted: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _entered = runtime.enter();
    let count = cluster.servers.len();
    runtime.block_on(cluster.leader());
    let mut child = program
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut responses = child.stdin.take().unwrap();
    let mut parts = Vec::new();
    let mut killed = None;
    let mut first = 0;
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        match line.as_str() {
            "please crash" => {
                let leader = runtime.block_on(cluster.leader());
                cluster.servers[leader].kill();
                killed = Some(leader);
            }
            "please revive" => {
                let server = &mut cluster.servers[killed.take().expect("one was killed")];
                server.launch();
                server.wait_ready();
            }
            "please stall" => {
                // The two members change each time, so that sometimes the leader is one of them.
                first = (first + 1) % count;
                cluster.servers[first].signal(Signal::STOP);
                cluster.servers[(first + 1) % count].signal(Signal::STOP);
            }
            "please go on" => {
                cluster.servers.iter().for_each(|server| server.signal(Signal::CONT));
            }
            _ => {
                parts.push(line.strip_prefix("passed: ").expect("a part that passed").to_owned());
                continue;
            }
        }
        writeln!(responses, "done").unwrap();
    }
    let output = child.wait_with_output().unwrap();
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "passed: {parts:?}, then: {problem}");
    assert_eq!(parts.len(), parts_wanted, "{parts:?}");
    for server in &mut cluster.servers {
        server.assert_alive();
    }
    runtime.block_on(cluster.assert_same_hash());
}
