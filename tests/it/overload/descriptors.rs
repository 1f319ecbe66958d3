//! File descriptor exhaustion. New clients may have to wait, but the store never runs out of
//! descriptors.

use std::net::TcpStream;
use std::time::Duration;

use norn_tests::http::try_exchange;
use norn_tests::pb::RangeRequest;
use norn_tests::poll::{until, until_async};
use norn_tests::port::Port;
use norn_tests::req::{all, get, put};
use norn_tests::{Cluster, Server, ServerSetup};
use tempfile::TempDir;

/// Hard limit on the server's file descriptors. It reserves 150 of them for itself.
const DESCRIPTORS: usize = 170;

/// Connections to one port. Two ports together get more than the server may open, but one alone
/// fits in the listen backlog of 128 plus the server's own slots.
const FLOOD_CONNECTIONS: usize = 135;

fn open_connections(address: &str, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect(address).expect("space in the listen backlog")).collect()
}

/// A setup for a server that starts with low limits. The soft limit is half the hard one, as on
/// common distributions.
fn low_fd_limit_setup(dir: &TempDir) -> ServerSetup {
    let hard = format!("-n {DESCRIPTORS}");
    let soft = format!("-Sn {}", DESCRIPTORS / 2);
    let setup = ServerSetup::with_limits(dir.path(), &[&hard, &soft]);

    // With a snapshot every ten entries, the store opens files all the time.
    setup.with_short_timeouts().flag("--snapshot-count=10")
}

#[tokio::test]
async fn client_flood_does_not_starve_store_of_fds() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = Server::start_with(low_fd_limit_setup(&dir));
    let client = server.client();
    client.put(put("a", "0")).await.unwrap();

    // More connections than the server accepts. Half of them wait in the listen backlog.
    let crowd = open_connections(&server.client_address(), FLOOD_CONNECTIONS);
    for i in 0..100 {
        client.put(put("a", &i.to_string())).await.unwrap();
    }
    assert!(server.is_running(), "{}", server.log_tail());

    // A new client is served only after others have disconnected.
    let late = server.client();
    let waiting = tokio::time::timeout(Duration::from_millis(300), late.range(get("a"))).await;
    assert!(waiting.is_err(), "served beyond the limit: {waiting:?}");
    drop(crowd);
    until_async("a slot for the waiting client", Duration::from_secs(20), async || {
        late.range(get("a")).await.ok().filter(|response| response.kvs[0].value == "99")
    })
    .await;
    assert!(server.panics().is_empty());
}

/// Idle connections to the peer port must neither partition the members nor take descriptors from
/// the store.
#[tokio::test]
async fn peer_port_flood_does_not_partition_members() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start_with(3, &low_fd_limit_setup(&dir));
    let leader = cluster.leader().await;
    let flooded = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let members = open_connections(&cluster.servers[flooded].peer_address(), FLOOD_CONNECTIONS);
    let clients = open_connections(&cluster.servers[flooded].client_address(), FLOOD_CONNECTIONS);
    // Without the third member, every write needs the flooded one, and so does an election.
    cluster.servers[other].kill();
    let client = cluster.servers[leader].client();
    for i in 0..100 {
        let write = async || client.put(put("a", &i.to_string())).await.ok();
        until_async("a write by two", Duration::from_secs(20), write).await;
    }
    cluster.servers[other].launch();
    cluster.servers[other].wait_ready();
    drop((members, clients));
    cluster.assert_same_hash().await;
    assert!(cluster.problems().is_empty(), "{:?}", cluster.problems());
}

/// Scrapers of metrics may never close their connections.
#[tokio::test]
async fn metrics_port_flood_does_not_starve_clients() {
    let dir = tempfile::tempdir().expect("a directory");
    let port = Port::reserve().expect("a free port");
    let flag = format!("--listen-metrics-urls={}", port.url());
    let mut server = Server::start_with(low_fd_limit_setup(&dir).flag(flag));
    let client = server.client();
    client.put(put("a", "0")).await.unwrap();
    let scrapers = open_connections(&port.address(), FLOOD_CONNECTIONS);
    let clients = open_connections(&server.client_address(), FLOOD_CONNECTIONS);
    for i in 0..100 {
        client.put(put("a", &i.to_string())).await.unwrap();
    }
    drop((scrapers, clients));
    until("the metrics", Duration::from_secs(20), || {
        let timeout = Duration::from_secs(1);
        try_exchange(&port.address(), "GET", "/metrics", b"", timeout).ok()
    });
    server.assert_alive();
}

/// Reads of old revisions open files, for which enough descriptors must be left.
#[tokio::test]
async fn client_flood_leaves_fds_for_historical_reads() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = Server::start_with(low_fd_limit_setup(&dir));
    let client = server.client();
    for i in 0..50 {
        client.put(put(&format!("k{i}"), "v")).await.unwrap();
    }
    let crowd = open_connections(&server.client_address(), FLOOD_CONNECTIONS);
    for revision in 2..52 {
        let old = RangeRequest { revision, ..all() };
        assert_eq!(client.range(old).await.unwrap().count, revision - 1);
    }
    client.compact(40).await.unwrap();
    client.defragment().await.unwrap();
    assert!(client.snapshot().await.is_ok());
    drop(crowd);
    server.crash_and_restart();
    assert_eq!(server.client().range(all()).await.unwrap().count, 50);
    assert!(server.panics().is_empty());
}
