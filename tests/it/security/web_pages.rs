//! The page of another site cannot use a member without a token of its own.

use norn_tests::http::exchange_with;
use norn_tests::websocket::WebSocket;
use norn_tests::{Server, ServerSetup};

use crate::api::auth::{authenticate, enable_auth};

const SITE: &str = "https://news.example";

fn read_from(server: &Server, origin: &str) -> u16 {
    let headers = [("Origin", origin), ("Content-Type", "text/plain")];
    let body = br#"{"key":"aw=="}"#;

    exchange_with(&server.client_address(), "POST", "/v3/kv/range", &headers, body).status
}

#[test]
fn foreign_origin_is_refused_by_default() {
    let server = Server::start_with(ServerSetup::single_member());
    let origin = [("Origin", SITE)];

    // Another port of the same host is another site, and a sandboxed page has the origin `null`.
    for foreign in [SITE, "http://127.0.0.1:1", "null"] {
        assert_eq!(read_from(&server, foreign), 403, "{foreign}");
    }
    assert_eq!(WebSocket::open(&server.client_address(), "/v3/watch", &origin).1.status, 403);
    assert_eq!(exchange_with(&server.peer_address(), "POST", "/raft", &origin, &[]).status, 403);

    assert_eq!(read_from(&server, &server.client_url()), 200);
}

#[test]
fn site_that_has_pointed_its_name_at_the_member_is_refused() {
    use std::io::{Read as _, Write as _};

    let server = Server::start_with(ServerSetup::single_member());
    let request = "POST /v3/kv/range HTTP/1.0\r\nHost: news.example:2379\r\n\
                   Origin: http://news.example:2379\r\nContent-Length: 0\r\n\r\n";

    let mut stream = std::net::TcpStream::connect(server.client_address()).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();

    assert!(response.starts_with("HTTP/1.0 403"), "{response}");
}

#[test]
fn cors_admits_the_sites_that_it_names() {
    let server = Server::start_with(ServerSetup::single_member().flag(format!("--cors={SITE}")));
    assert_eq!(read_from(&server, SITE), 200);
    assert_eq!(read_from(&server, "https://other.example"), 403);

    // etcd demands the port, which a browser leaves out.
    let server =
        Server::start_with(ServerSetup::single_member().flag(format!("--cors={SITE}:443")));
    assert_eq!(read_from(&server, SITE), 200);

    let server = Server::start_with(ServerSetup::single_member().flag("--cors=*"));
    assert_eq!(read_from(&server, SITE), 200);
}

#[test]
fn page_whose_name_leads_to_the_peer_port_gets_no_hash() {
    let server = Server::start();
    let get =
        |headers| exchange_with(&server.peer_address(), "GET", "/members/hashkv", headers, b"{}");

    assert_eq!(get(&[]).status, 200);
    assert_eq!(get(&[("Accept-Language", "en")]).status, 403);
}

#[tokio::test]
async fn token_cookie_counts_only_for_a_site_that_cors_names() {
    let setup =
        ServerSetup::single_member().flag("--bcrypt-cost=4").flag(format!("--cors={SITE},*"));
    let server = Server::start_with(setup);
    enable_auth(&server.client()).await;
    let cookie =
        format!("token={}", authenticate(&server.client(), "root", "secret").await.unwrap());

    for (origin, is_refused) in [(SITE, false), ("https://other.example", true)] {
        let headers = [("Origin", origin), ("Cookie", &cookie)];
        let (mut socket, _) = WebSocket::open(&server.client_address(), "/v3/watch", &headers);
        socket.send_text(r#"{"create_request":{"key":"aw=="}}"#);

        let response = format!("{:?}", socket.receive());
        assert_eq!(response.contains("user name is empty"), is_refused, "{response}");
    }
}
