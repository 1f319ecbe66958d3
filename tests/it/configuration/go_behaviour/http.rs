//! Go's `net/http`: requests that scripts write by hand, and clients that close their sending side.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::process::{Command, Stdio};

use norn_tests::command::nornbackup_path;
use norn_tests::forwarder::Forwarder;
use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::req::prefix;
use norn_tests::{Server, http};

use super::{KilledOnDrop, Programs, TIMEOUT};

fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// The status codes of all responses until the server closes the connection.
fn statuses(mut stream: TcpStream) -> String {
    let mut responses = Vec::new();
    if let Err(error) = stream.read_to_end(&mut responses)
        && responses.is_empty()
    {
        return error.to_string();
    }
    let responses = String::from_utf8_lossy(&responses);
    let status_line = regex::Regex::new(r"HTTP/1\.[01] (\d{3}) ").unwrap();
    let codes: Vec<_> =
        status_line.captures_iter(&responses).map(|found| found.extract::<1>().1[0]).collect();
    codes.join(" ")
}

#[test]
fn handwritten_requests_get_gos_status() {
    const REQUESTS: &[(&str, &str)] = &[
        ("GET /version HTTP/1.0\r\n\r\n", "200"),
        ("GET /version HTTP/1.0\n\n", "200"),
        ("GET /version HTTP/1.1\nhost:a\nconnection:CLOSE\n\n", "200"),
        ("GET /version HTTP/1.1\r\nHost: [fe80::1%25lo]:1\r\nConnection: close\r\n\r\n", "200"),
        ("GET /version HTTP/1.1\r\nHost:\r\nConnection: close\r\n\r\n", "200"),
        ("GET /version HTTP/1.1\r\nConnection: close\r\n\r\n", "200 | etcd: 400"),
        ("GET http://a/version HTTP/1.0\r\n\r\n", "200"),
        ("GET /version?a={b}|[c]^%zz HTTP/1.0\r\n\r\n", "200"),
        ("GET /version?a=\u{e9} HTTP/1.0\r\n\r\n", "200"),
        ("GET /version?a=\"b\" HTTP/1.0\r\n\r\n", "400 | etcd: 200"),
        ("GET /%76ersion HTTP/1.0\r\n\r\n", "200"),
        ("GET //version HTTP/1.0\r\n\r\n", "307"),
        ("GET /%zz HTTP/1.0\r\n\r\n", "400"),
        ("GET /version HTTP/1.0\r\nA: \u{e9}\r\nB:\r\n\r\n", "200"),
        ("GET /version HTTP/1.0\r\nA: b\r\n c\r\n\r\n", "400 | etcd: 200"),
        ("get /version HTTP/1.0\r\n\r\n", "405"),
        ("HEAD /metrics HTTP/1.0\r\n\r\n", "200"),
        ("OPTIONS * HTTP/1.0\r\n\r\n", "200"),
        (
            "GET /version HTTP/1.0\r\nConnection: keep-alive\r\n\r\nGET /x HTTP/1.0\r\n\r\n",
            "200 404",
        ),
        ("GET /version HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}", "200"),
        ("GET /version HTTP/1.0\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n{}", "400"),
        ("POST /v3/maintenance/status HTTP/1.0\r\n\r\n", "200"),
        (
            "POST /v3/maintenance/status HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
             Transfer-Encoding: Chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n",
            "200",
        ),
        (
            "POST /v3/maintenance/status HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
             Expect: 100-continue\r\nContent-Length: 2\r\n\r\n{}",
            "100 200",
        ),
    ];
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        programs.check(REQUESTS, |request| statuses(send(&server.client_address(), request)));
        // Proxies and single sign-on add many headers, and large ones.
        const HEADERS: &[((usize, usize), &str)] =
            &[((90, 10), "200"), ((1, 100_000), "200"), ((200, 10), "431 | etcd: 200")];
        programs.check(HEADERS, |(count, bytes)| {
            let headers = format!("A: {}\r\n", "b".repeat(*bytes)).repeat(*count);
            statuses(send(
                &server.client_address(),
                &format!("GET /version HTTP/1.0\r\n{headers}\r\n"),
            ))
        });
    }
}

#[test]
fn half_closed_probes_get_their_response() {
    /// Whether the end of the input arrives before the response is ready is a race.
    const ATTEMPTS: usize = 10;
    const PROBES: &[((&str, &str), &str)] = &[
        (("client", "GET /livez HTTP/1.0\r\n\r\n"), "200"),
        (("client", "GET /version HTTP/1.1\r\nHost: a\r\n\r\n"), "200"),
        (("client", "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n"), "200"),
        (
            ("client", "GET /livez HTTP/1.1\r\nHost: a\r\n\r\nGET /x HTTP/1.1\r\nHost: a\r\n\r\n"),
            "200 404",
        ),
        (("metrics", "GET /livez HTTP/1.0\r\n\r\n"), "200"),
        (("peer", "GET /members HTTP/1.1\r\nHost: a\r\n\r\n"), "200"),
        (("proxy", "GET /health HTTP/1.0\r\n\r\n"), "200"),
    ];
    for programs in Programs::both() {
        let metrics = Port::reserve().unwrap();
        let server = Server::start_with(
            programs.setup().flag(format!("--listen-metrics-urls={}", metrics.url())),
        );
        let mut proxy = Command::new(&programs.server);
        let proxy = Forwarder::start(proxy.args([
            "grpc-proxy",
            "start",
            "--endpoints",
            &server.client_address(),
        ]));
        norn_tests::server::wait_listening(&metrics.address());
        let probe = |(listener, request): &(&str, &str)| {
            let address = match *listener {
                "client" => server.client_address(),
                "peer" => server.peer_address(),
                "metrics" => metrics.address(),
                _ => proxy.port.address(),
            };
            let attempt = |_| {
                let stream = send(&address, request);
                stream.shutdown(Shutdown::Write).unwrap();
                statuses(stream)
            };
            let mut found: Vec<String> = (0..ATTEMPTS).map(attempt).collect();
            found.dedup();
            found.join(" or ")
        };
        programs.check(PROBES, probe);
        // These read through Raft. etcd may cancel the read, and then reports a failure.
        if !programs.is_etcd {
            let reads = ["GET /health HTTP/1.0\r\n\r\n", "GET /readyz HTTP/1.0\r\n\r\n"];
            programs.check(&reads.map(|request| (("client", request), "200")), probe);
        }
    }
}

#[test]
fn metrics_of_a_backup_are_served_like_those_of_a_member() {
    if !crate::connections::ipv6::has_ipv6() {
        return;
    }
    let server = Server::start();
    for wildcard in ["", "0.0.0.0"] {
        let port = Port::reserve().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut follow = Command::new(nornbackup_path());
        follow.args(["follow", "--endpoints", &server.client_address()]).arg(dir.path());
        follow.arg(format!("--listen-metrics={wildcard}:{}", port.number)).stderr(Stdio::null());
        let _follower = KilledOnDrop(follow.spawn().unwrap());
        norn_tests::server::wait_listening(&port.address());
        for host in ["127.0.0.1", "[::1]"].repeat(5) {
            let stream = send(&format!("{host}:{}", port.number), "GET /metrics HTTP/1.0\r\n\r\n");
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(statuses(stream), "200", "{wildcard} from {host}");
        }
    }
}

#[tokio::test]
async fn the_end_of_the_input_cancels_a_call() {
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        let address = server.client_address();
        let client = server.client();
        let body = |lease| format!(r#"{{"name":"bG9jaw==","lease":{lease}}}"#);
        for lease in [1, 2] {
            client.lease_grant(lease, 600).await.unwrap();
        }
        assert_eq!(http::post(&address, "/v3/lock/lock", body(1).as_bytes()).status, 200);
        // After a probe on the same connection.
        let request = format!(
            "GET /version HTTP/1.1\r\nHost: a\r\n\r\n\
             POST /v3/lock/lock HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{}",
            body(2).len(),
            body(2)
        );
        let waiter = send(&address, &request);
        let queue_has = async |count| {
            let has =
                async || (client.range(prefix("lock/")).await.ok()?.count == count).then_some(());
            until_async("the length of the lock's queue", TIMEOUT, has).await;
        };
        queue_has(2).await;
        waiter.shutdown(Shutdown::Write).unwrap();
        queue_has(1).await;
    }
}
