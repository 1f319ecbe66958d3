//! The peer protocol. Each test plays a member: a silent one, a removed one, or one that forwards a
//! client's request.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use norn_tests::http::{exchange, exchange_with};
use norn_tests::pb::MemberPromoteRequest;
use norn_tests::poll::until_async;
use norn_tests::req::put;
use norn_tests::{Cluster, ServerSetup};
use tonic::Code;

use crate::api::auth::{authenticate, enable_auth, with_metadata};
use crate::assert_refused;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of connections to a member: four for pipelined messages, two streams, and those
/// that probe its health and version.
const CONNECTIONS_MAX: usize = 10;
/// Time after which an unresponsive connection is abandoned.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The silent member accepts every connection and never responds, like a machine whose disk hangs.
#[tokio::test]
async fn connections_to_silent_peer_are_bounded() {
    let mut cluster =
        Cluster::start_with(3, &ServerSetup::default().flag("--heartbeat-interval=20"));
    let leader = cluster.leader().await;
    let silent = (leader + 1) % 3;
    cluster.servers[silent].kill();
    let listener = TcpListener::bind(cluster.servers[silent].peer_address()).expect("its port");
    let calls = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&calls);
    // This thread ends with the test process.
    std::thread::spawn(move || {
        let mut kept = Vec::new();
        while let Ok((stream, _)) = listener.accept() {
            kept.push(stream);
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let client = cluster.servers[leader].client();
    let start = Instant::now();
    for i in 0..300 {
        client.put(put("a", &i.to_string())).await.expect("a write by the other two");
    }
    let rounds = 1 + (start.elapsed().as_secs() / CONNECTION_TIMEOUT.as_secs()) as usize;
    // The follower opens connections to it, too.
    let calls = calls.load(Ordering::Relaxed);
    assert!(calls <= 2 * CONNECTIONS_MAX * rounds, "{calls} in {:?}", start.elapsed());
}

/// A new member that restarts before it has applied the membership opens no stream, and the one of
/// its earlier process may never be reset. The leader must post its messages instead.
#[tokio::test]
async fn stream_to_a_peer_that_does_not_know_the_sender_is_closed() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let peer = (leader + 1) % 3;
    let header = async |nth: usize| cluster.servers[nth].client().status().await.unwrap().header;
    let to = header(leader).await.unwrap();
    let from = header(peer).await.unwrap().member_id;
    cluster.servers[peer].kill();
    let ids = format!("X-Server-Version: 3.7.5\r\nX-Etcd-Cluster-ID: {:x}\r\n", to.cluster_id);
    let mut stream = TcpStream::connect(cluster.servers[leader].peer_address()).unwrap();
    let request = format!(
        "GET /raft/stream/message/{from:x} HTTP/1.1\r\nHost: norn\r\nConnection: close\r\n{ids}\
         X-Min-Cluster-Version: 3.0.0\r\nX-Raft-To: {:x}\r\n\r\n",
        to.member_id
    );
    stream.write_all(request.as_bytes()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut stream = BufReader::new(stream);
    let mut status = String::new();
    stream.read_line(&mut status).unwrap();
    assert_eq!(status, "HTTP/1.1 200 OK\r\n");

    let listener = TcpListener::bind(cluster.servers[peer].peer_address()).expect("its port");
    let response = format!("HTTP/1.1 404 Not Found\r\n{ids}Content-Length: 0\r\n\r\n");
    // This thread ends with the test process.
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let _ = connection.write_all(response.as_bytes());
        }
    });
    let start = Instant::now();
    while stream.read(&mut [0; 4096]).unwrap() > 0 {
        assert!(start.elapsed() < TIMEOUT, "the leader still sends heartbeats on the stream");
    }
}

/// etcd ignores the status of a response without a version header, so a removed etcd member would
/// never learn of its removal.
#[tokio::test]
async fn rejected_raft_stream_has_status_and_version_header() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let mut ids = Vec::new();
    for client in cluster.clients() {
        ids.push(client.status().await.unwrap().header.unwrap().member_id);
    }
    let removed = (leader + 1) % 3;
    until_async("the removal", TIMEOUT, async || client.member_remove(ids[removed]).await.ok())
        .await;
    cluster.servers[removed].wait_exit(TIMEOUT);

    let cluster_id = client.status().await.unwrap().header.unwrap().cluster_id;
    let address = cluster.servers[leader].peer_address();
    let send = |from: u64, cluster: u64, path: &str| {
        let from = format!("{from:x}");
        let cluster = format!("{cluster:x}");
        let to = format!("{:x}", ids[leader]);
        let headers = [
            ("X-Server-From", from.as_str()),
            ("X-Server-Version", "3.7.5"),
            ("X-Min-Cluster-Version", "3.0.0"),
            ("X-Etcd-Cluster-ID", cluster.as_str()),
            ("X-Raft-To", to.as_str()),
        ];
        exchange_with(&address, "GET", path, &headers, b"")
    };
    let gone = format!("/raft/stream/message/{:x}", ids[removed]);
    for (path, cluster_id, status) in [
        (gone.as_str(), cluster_id, 410),
        ("/raft/stream/message/1", cluster_id, 404),
        ("/raft/stream/msgapp/1", cluster_id + 1, 412),
        ("/raft/stream/nothing/1", cluster_id, 404),
    ] {
        let response = send(ids[removed], cluster_id, path);
        assert_eq!(response.status, status, "{path}: {}", response.text());
        assert_eq!(response.header("x-server-version"), Some("3.7.5"), "{path}");
    }
}

/// A follower forwards a promotion to the leader with its client's token. The peer port must check
/// permissions, too.
#[tokio::test]
async fn promotion_requires_root_on_client_and_peer_ports() {
    let mut cluster = Cluster::start_with(3, &ServerSetup::default().flag("--bcrypt-cost=4"));
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let id = client.status().await.unwrap().header.unwrap().member_id;
    enable_auth(&client).await;
    let alice = authenticate(&client, "alice", "wonder").await.expect("alice's token");
    let root = authenticate(&client, "root", "secret").await.expect("root's token");

    let address = cluster.servers[leader].peer_address();
    let path = format!("/members/promote/{id}");
    let unknown = exchange(&address, "POST", &path, b"");
    assert!(unknown.status != 200 && unknown.text().contains("user name is empty"), "{unknown:?}");
    let send =
        |token: &str| exchange_with(&address, "POST", &path, &[("Authorization", token)], b"");
    let denied = send(&alice);
    assert!(denied.text().contains("permission denied"), "{denied:?}");
    let voter = "can only promote a learner member";
    let allowed = send(&root);
    assert!(allowed.status == 412 && allowed.text().contains(voter), "{allowed:?}");

    let follower = cluster.servers[(leader + 1) % 3].client();
    let promote = async |token: &str| {
        let request = with_metadata("token", token, MemberPromoteRequest { id });
        follower.cluster.clone().member_promote(request).await
    };
    let denied = promote(&alice).await;
    assert_refused(denied, Code::PermissionDenied, "etcdserver: permission denied");
    let allowed = promote(&root).await.expect_err("it votes already");
    assert!(allowed.message().contains(voter), "{allowed:?}");
}
