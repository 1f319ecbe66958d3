//! Address normalization: an operator may spell the same address differently in different flags.

use std::net::TcpStream;
use std::time::Duration;

use norn_tests::http::get;
use norn_tests::poll::until_async;
use norn_tests::req::{get as read, put};
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Two spellings of each address. No server needs to be reachable there.
const SPELLINGS: [(&str, &str); 3] = [
    ("http://[2001:db8:0:f7:0e5f:7a4b:72e8:fa3a]", "http://[2001:db8:0:f7:e5f:7a4b:72e8:fa3a]"),
    ("http://[2001:DB8::1]", "http://[2001:db8::1]"),
    ("http://127.0.0.1", "http://[::ffff:127.0.0.1]"),
];

#[tokio::test]
async fn bootstrap_accepts_equivalent_peer_url_spellings() {
    for (listed, advertised) in SPELLINGS {
        let mut server = Server::prepare(ServerSetup::single_member());
        let port = server.peer_port.number;
        server.setup.initial_cluster = Some(format!("n1={listed}:{port}"));
        // If a flag is repeated, the last one counts.
        let own = format!("--initial-advertise-peer-urls={advertised}:{port}");
        server.setup.flags.push(own);
        server.launch();
        server.wait_ready();
        server.client().put(put("a", "1")).await.expect(listed);
    }
}

#[tokio::test]
async fn bootstrap_rejects_mismatched_peer_urls() {
    for (listed, advertised) in [
        ("http://[2001:db8::1]:1", "http://[2001:db8::2]:1"),
        ("http://127.0.0.1:1", "http://[::ffff:127.0.0.1]:2"),
        ("http://127.0.0.1:1", "https://127.0.0.1:1"),
        // etcd rejects this too: `localhost` is a different machine for every member.
        ("http://127.0.0.1:1", "http://localhost:1"),
    ] {
        let mut server = Server::prepare(ServerSetup::single_member());
        server.setup.initial_cluster = Some(format!("n1={listed}"));
        server.setup.flags.push(format!("--initial-advertise-peer-urls={advertised}"));
        server.launch();
        let line = server.wait_log("missing from");
        assert!(line.contains(listed) && line.contains(advertised), "{line}");
        assert!(!server.wait_exit(TIMEOUT).success());
    }
}

/// The cluster stores the spelling with which the member was added.
#[tokio::test]
async fn member_joins_with_equivalent_peer_url_spelling() {
    let first = Server::start_with(ServerSetup::default());
    let client = first.client();
    client.put(put("a", "1")).await.unwrap();
    let mut second = Server::prepare(ServerSetup {
        name: "n2".into(),
        existing: true,
        ..ServerSetup::default()
    });
    let port = second.peer_port.number;
    let added = second.peer_port.url();
    until_async("the addition", TIMEOUT, async || client.member_add(&added, false).await.ok())
        .await;
    let spelled = format!("http://[::ffff:127.0.0.1]:{port}");
    second.setup.initial_cluster = Some(format!("n1={},n2={spelled}", first.peer_port.url()));
    second.setup.flags.push(format!("--initial-advertise-peer-urls={spelled}"));
    second.launch();
    second.wait_ready();
    assert_eq!(second.client().range(read("a")).await.unwrap().kvs[0].value, "1");
}

/// Scripts and probes use 127.0.0.1, whatever address comes first for `localhost` in the machine's
/// hosts file.
#[test]
fn localhost_listener_binds_127_0_0_1() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let clients = server.client_port.number;
    let peers = server.peer_port.number;
    server.setup.flags.extend([
        format!("--listen-client-urls=http://localhost:{clients}"),
        format!("--listen-peer-urls=http://localhost:{peers}"),
    ]);
    server.launch();
    server.wait_ready();
    assert_eq!(get(&server.client_address(), "/health").status, 200);
    assert!(TcpStream::connect(server.peer_address()).is_ok());
}
