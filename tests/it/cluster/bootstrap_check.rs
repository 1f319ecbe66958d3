//! A new member's two requests to a peer's URL, between which the address may pass to another
//! server.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The ID of the running cluster that lists the peer.
const RUNNING_CLUSTER: u64 = 0xa;
const UNRELATED_CLUSTER: u64 = 0xb;

/// A new member, and a mock at its peer's URL.
struct Setup {
    member: Server,
    /// Keeps the peer's port reserved.
    _peer: Server,
    /// Gets a message for each query of the token.
    token_queries: Receiver<()>,
}

/// The mock lists the members of the running cluster. It then accepts the member's token in the
/// name of `token_cluster`.
fn launch_beside_mock(token_cluster: u64) -> Setup {
    let prepare =
        |name: &str| Server::prepare(ServerSetup { name: name.into(), ..Default::default() });
    let mut servers = [prepare("n1"), prepare("n2")];
    servers[0].setup.initial_cluster = Some(initial_cluster(&servers));
    let [mut member, peer] = servers;

    let listener = TcpListener::bind(peer.peer_address()).unwrap();
    let members = serde_json::json!([{
        "id": 7,
        "name": "n2",
        "peerURLs": [peer.peer_port.url()],
        "clientURLs": [peer.client_url()],
    }]);

    let (queried, token_queries) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The member closes a connection if its request times out, and then retries.
            let Ok(path) = read_request(&stream) else { continue };

            _ = match path.as_str() {
                "/members" => respond(&stream, 200, RUNNING_CLUSTER, &members.to_string()),
                "/norn/member" => {
                    _ = queried.send(());
                    respond(&stream, 200, token_cluster, "{}")
                }
                _ => respond(&stream, 404, RUNNING_CLUSTER, ""),
            };
        }
    });

    member.launch();
    Setup { member, _peer: peer, token_queries }
}

/// Reads a whole request, and returns its path.
fn read_request(stream: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(stream);

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;

    Ok(head.split(' ').nth(1).unwrap().to_owned())
}

fn respond(mut stream: &TcpStream, status: u16, cluster: u64, body: &str) -> io::Result<()> {
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} Mock\r\nX-Etcd-Cluster-ID: {cluster:x}\r\nConnection: close\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );

    stream.write_all(response.as_bytes())
}

#[test]
fn running_cluster_with_the_same_token_prevents_a_bootstrap() {
    let mut setup = launch_beside_mock(RUNNING_CLUSTER);

    assert!(!setup.member.wait_exit(TIMEOUT).success());

    let reason = setup.member.exit_reason();
    assert!(reason.contains("already belongs to a cluster"), "{reason}");
}

#[test]
fn token_of_an_unrelated_cluster_does_not_prevent_a_bootstrap() {
    let mut setup = launch_beside_mock(UNRELATED_CLUSTER);

    // A refusal would follow the first response.
    for _ in 0..5 {
        let query = setup.token_queries.recv_timeout(TIMEOUT);
        assert!(query.is_ok(), "{}", setup.member.exit_reason());
    }
    setup.member.assert_alive();
}
