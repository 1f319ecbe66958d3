//! Members that listen on a wildcard, in a network with only IPv6, and on a kernel without it.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{find_tool, nornctl_path, run, server_path};
use norn_tests::poll::until_async;
use norn_tests::req::{all, put};
use norn_tests::{Client, Server, ServerSetup, http, skip};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Set for a test that runs in its own network namespace.
const IN_NAMESPACE: &str = "NORN_TEST_IN_NAMESPACE";

/// Whether this machine has `::1`. If not, the current test is reported as skipped.
pub(crate) fn has_ipv6() -> bool {
    let works = TcpListener::bind("[::1]:0").is_ok();
    if !works {
        skip::skip("this machine has no IPv6 loopback address");
    }
    works
}

fn shell(script: &str) {
    run(Command::new("sh").args(["-ec", script]), TIMEOUT).ok();
}

/// Runs the current test again in a new network namespace. Returns true in that run.
fn is_in_own_network() -> bool {
    if std::env::var_os(IN_NAMESPACE).is_some() {
        shell("ip link set lo up");
        return true;
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net"]);
        command
    };
    let trial = unshare().args(["ip", "address", "add", "fd00::1/64", "dev", "lo"]).output();
    if !trial.is_ok_and(|output| output.status.success()) {
        skip::skip("network namespaces need unshare, ip, IPv6 and the right to create them");
        return false;
    }
    // The programs are built here, where cargo has a network.
    let _ = (server_path(), nornctl_path());
    let name = std::thread::current().name().unwrap().to_owned();
    let mut test = unshare();
    test.arg(std::env::current_exe().unwrap()).args(["--exact", &name]);
    let output = run(test.env(IN_NAMESPACE, "1"), 5 * TIMEOUT);
    assert!(output.stdout.contains("ok. 1 passed"), "{}{}", output.stdout, output.stderr);
    false
}

/// Three members that listen on `0.0.0.0` and advertise these hosts, as charts configure them.
fn prepare(setup: &ServerSetup, scheme: &str, hosts: [&str; 3]) -> Vec<Server> {
    let mut servers = Vec::new();
    let mut members = Vec::new();
    for (index, host) in hosts.into_iter().enumerate() {
        let mut server =
            Server::prepare(ServerSetup { name: format!("n{index}"), ..setup.clone() });
        let client = server.client_port.number;
        let peer = server.peer_port.number;
        server.setup.flags.extend([
            format!("--listen-client-urls=http://0.0.0.0:{client}"),
            format!("--advertise-client-urls=http://{host}:{client}"),
            format!("--listen-peer-urls={scheme}://0.0.0.0:{peer}"),
            format!("--initial-advertise-peer-urls={scheme}://{host}:{peer}"),
        ]);
        members.push(format!("n{index}={scheme}://{host}:{peer}"));
        servers.push(server);
    }
    for server in &mut servers {
        server.setup.initial_cluster = Some(members.join(","));
    }
    servers
}

fn start(servers: &mut [Server]) {
    servers.iter_mut().for_each(Server::launch);
    servers.iter_mut().for_each(Server::wait_ready);
}

fn ipv6_client(server: &Server) -> Client {
    Client::new(&format!("http://[::1]:{}", server.client_port.number))
}

/// Writes a key through each member.
async fn write_through_all(servers: &[Server], round: usize) {
    for server in servers {
        let client = ipv6_client(server);
        let key = format!("{round}-{}", server.setup.name);
        until_async("a write", TIMEOUT, async || client.put(put(&key, "v")).await.ok()).await;
    }
}

#[tokio::test]
async fn a_cluster_with_peer_certificates_runs_without_any_ipv4_address() {
    if !is_in_own_network() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let peer = ca.issue_for("peer", 1, &["fd00::1", "fd00::2", "fe80::3"]);
    let setup = ServerSetup::default()
        .flag(format!("--peer-cert-file={}", peer.cert))
        .flag(format!("--peer-key-file={}", peer.key))
        .flag(format!("--peer-trusted-ca-file={}", ca.file))
        .flag("--peer-client-cert-auth");
    let mut servers = prepare(&setup, "https", ["[fd00::1]", "[fd00::2]", "[fe80::3%25lo]"]);
    shell(
        "for ip in fd00::1 fd00::2 fe80::3; do ip address add $ip/64 dev lo nodad; done
         ip address del 127.0.0.1/8 dev lo",
    );
    start(&mut servers);
    write_through_all(&servers, 0).await;
    let mut health = Command::new(nornctl_path());
    health.arg(format!("--endpoints=:{}", servers[0].client_port.number));
    run(health.args(["--command-timeout=30s", "endpoint", "health", "--cluster"]), TIMEOUT).ok();
    // The member with the link-local address is now needed for a quorum.
    servers.remove(0).terminate();
    write_through_all(&servers, 1).await;
    assert_eq!(ipv6_client(&servers[1]).range(all()).await.unwrap().count, 5);
}

#[tokio::test]
async fn a_rolling_migration_with_ipv6_peers_keeps_its_quorum() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd").filter(|_| has_ipv6()) else { return };
    let mut servers = prepare(&ServerSetup::with_binary(etcd), "http", ["[::1]"; 3]);
    start(&mut servers);
    for index in 0..servers.len() {
        write_through_all(&servers, index).await;
        let server = &mut servers[index];
        server.terminate();
        server.setup.binary = server_path().to_owned();
        server.try_start().unwrap();
    }
    write_through_all(&servers, 3).await;
    for server in &servers {
        assert_eq!(ipv6_client(server).range(all()).await.unwrap().count, 12);
    }
}

/// Starts a member on each wildcard, through `wrapper` if there is one, and reaches it over IPv4.
fn assert_wildcards_serve_ipv4(wrapper: Option<&Path>) {
    for host in ["0.0.0.0", "[::]"] {
        let mut server = Server::prepare(ServerSetup::single_member());
        let port = server.client_port.number;
        server.setup.flags.push(format!("--listen-client-urls=http://{host}:{port}"));
        if let Some(wrapper) = wrapper {
            server.setup.variables.push(("PROGRAM".into(), server_path().display().to_string()));
            server.setup.binary = wrapper.to_owned();
        }
        server.try_start().unwrap();
        assert_eq!(http::get(&server.client_address(), "/version").status, 200, "{host}");
    }
}

#[test]
fn wildcards_serve_ipv4_whatever_the_sysctls_say() {
    if !is_in_own_network() {
        return;
    }
    for sysctl in ["bindv6only", "conf/all/disable_ipv6"] {
        std::fs::write(format!("/proc/sys/net/ipv6/{sysctl}"), "1").unwrap();
        assert_wildcards_serve_ipv4(None);
    }
}

#[test]
fn wildcards_serve_ipv4_on_a_kernel_without_ipv6() {
    if !skip::require_program("cc") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let wrapper = dir.path().join("without-ipv6");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/it/without_ipv6.c");
    run(Command::new("cc").args(["-std=c23", source]).arg("-o").arg(&wrapper), TIMEOUT).ok();
    assert_wildcards_serve_ipv4(Some(&wrapper));
}
