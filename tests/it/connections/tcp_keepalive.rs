//! Idle connections must use TCP keepalive to check that the other end still exists. Otherwise
//! firewalls drop the connection, and a watcher waits forever.

use std::net::SocketAddr;
use std::time::Duration;

use norn_tests::poll::until;
use norn_tests::req::watch;
use norn_tests::{Cluster, Server};

use crate::proxies::forwarding::Forwarder;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Established connections of this machine, each with whether TCP keepalive (`SO_KEEPALIVE`) is
/// active. It is not shown while another timer of the connection runs.
fn established_connections() -> Vec<(SocketAddr, SocketAddr, bool)> {
    const ESTABLISHED: &str = "01";
    const KEEPALIVE_TIMER: &str = "02";
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux lists its connections");
    let address = |text: &str| {
        let (ip, port) = text.split_once(':').expect("an address and a port");
        let ip = u32::from_str_radix(ip, 16).expect("hex digits").to_ne_bytes();
        SocketAddr::from((ip, u16::from_str_radix(port, 16).expect("hex digits")))
    };
    let rows = table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>());
    rows.filter(|row| row[3] == ESTABLISHED)
        .map(|row| (address(row[1]), address(row[2]), row[5].starts_with(KEEPALIVE_TIMER)))
        .collect()
}

/// Waits until there are matching connections, and keepalive is active on all of them.
fn wait_for_keepalive(what: &str, is_match: impl Fn(u16, u16) -> bool) {
    until(what, TIMEOUT, || {
        let mut matching = established_connections();
        matching.retain(|(own, other, _)| is_match(own.port(), other.port()));
        (!matching.is_empty() && matching.iter().all(|(.., has_keepalive)| *has_keepalive))
            .then_some(())
    });
}

#[tokio::test]
async fn client_connections_use_tcp_keepalive() {
    let server = Server::start();
    let _watch = server.client().watch(watch("a")).await;
    let port = server.client_port.number;
    wait_for_keepalive("keepalive to a client", |own, _| own == port);
}

#[tokio::test]
async fn peer_connections_use_tcp_keepalive() {
    let cluster = Cluster::start(2);
    let ports = cluster.servers.iter().map(|server| server.peer_port.number).collect::<Vec<_>>();
    wait_for_keepalive("keepalive on accepted connections", |own, _| ports.contains(&own));
    wait_for_keepalive("keepalive on dialled connections", |_, other| ports.contains(&other));
}

#[tokio::test]
async fn gateway_uses_tcp_keepalive_on_both_sides() {
    let cluster = Cluster::start(1);
    let gateway = Forwarder::gateway(&cluster);
    let client = norn_tests::Client::new(&gateway.port.url());
    let _watch = client.watch(watch("a")).await;
    let member = cluster.servers[0].client_port.number;
    let own = gateway.port.number;
    wait_for_keepalive("keepalive to the client", |at, _| at == own);
    wait_for_keepalive("keepalive to the member", |_, other| other == member);
}
