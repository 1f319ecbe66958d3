//! Unix sockets.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use norn_tests::command::run;
use norn_tests::http::get;
use norn_tests::{Server, ServerSetup};

use crate::connections::keepalive::RawH2Connection;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Reads a page over HTTP/1.1.
fn http_get(path: &std::path::Path, page: &str) -> String {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!("GET {page} HTTP/1.1\r\nHost: norn\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn client_socket_replaces_stale_file() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let path = server.dir().join("clients:0");
    // A killed server leaves such a file.
    drop(UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let url = format!("unix://{}", path.display());
    let urls = format!("--listen-client-urls={},{url}", server.client_url());
    server.setup.flags.push(urls);
    server.launch();
    server.wait_ready();
    norn_tests::poll::until("the file", TIMEOUT, || {
        UnixStream::connect(&path).is_ok().then_some(())
    });
    let response = http_get(&path, "/version");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("\"etcdserver\":\"3.7.5\""), "{response}");
    let stream = UnixStream::connect(&path).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    RawH2Connection::handshake(stream).assert_ping_acked();
    assert_eq!(get(&server.client_address(), "/health").status, 200, "and the other URL");
    server.terminate();
    assert!(!path.exists(), "a graceful shutdown removes the file");
}

/// The path of a member's socket is the host of its URL, relative to the working directory, so all
/// members share one directory here.
#[test]
fn peers_connect_over_unix_sockets() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers: Vec<Server> = (1..=3)
        .map(|i| Server::prepare(ServerSetup { name: format!("n{i}"), ..ServerSetup::default() }))
        .collect();
    let url = |name: &str| format!("unix://{name}:0");
    let members: Vec<String> =
        ["n1", "n2", "n3"].iter().map(|name| format!("{name}={}", url(name))).collect();
    for server in &mut servers {
        let url = url(&server.setup.name);
        server.setup.initial_cluster = Some(members.join(","));
        server.setup.dir = Some(dir.path().to_owned());
        server.setup.flags.push(format!("--listen-peer-urls={url}"));
        server.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
        server.launch();
    }
    for server in &mut servers {
        server.wait_ready();
        assert_eq!(get(&server.client_address(), "/health").status, 200);
    }
}

/// etcd needs a key for `unixs` URLs only on client sockets. Between members, it uses them without
/// TLS if there is no key.
#[test]
fn peer_unixs_url_needs_no_key_but_https_does() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let url = "unixs://n1:0";
    server.setup.dir = Some(server.dir().to_owned());
    server.setup.initial_cluster = Some(format!("n1={url}"));
    server.setup.flags.push(format!("--listen-peer-urls={url}"));
    server.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
    server.launch();
    server.wait_ready();
    let response = http_get(&server.dir().join("n1:0"), "/version");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");

    let other = Server::prepare(ServerSetup::single_member());
    let mut command = other.command();
    command.arg(format!("--listen-peer-urls=https://{}", other.peer_address()));
    let output = run(&mut command, TIMEOUT);
    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    let text = format!(
        "cannot listen on TLS for {}: KeyFile and CertFile are not presented",
        other.peer_address()
    );
    assert!(output.stderr.contains(&text), "no {text} in {output:#?}");
}

#[test]
fn invalid_socket_path_fails_with_os_error() {
    let server = Server::prepare(ServerSetup::single_member());
    let refused = |url: &str| {
        let mut command = server.command();
        command.arg(format!("--listen-client-urls={url}"));
        let output = run(&mut command, TIMEOUT);
        assert_eq!(output.status.code(), Some(1), "{output:#?}");
        output.stderr
    };
    let dir = server.dir().join("full");
    std::fs::create_dir_all(dir.join("x")).unwrap();
    let dir = dir.display().to_string();
    let text = format!("remove {dir}: directory not empty");
    let stderr = refused(&format!("unix://{dir}"));
    assert!(stderr.contains(&text), "no {text} in {stderr}");
    let text = format!("listen unix {dir}/no/s: bind: no such file or directory");
    let stderr = refused(&format!("unix://{dir}/no/s"));
    assert!(stderr.contains(&text), "no {text} in {stderr}");
    let text = "TLS key/cert (--cert-file, --key-file) must be provided for client url";
    let stderr = refused("unixs://norn:1");
    assert!(stderr.contains(text), "no {text} in {stderr}");
}
