//! TLS: access by certificate, the HTTP endpoints on each port, and peer connections.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use norn_tests::authority::{CertAndKey, TestCa};
use norn_tests::command::{Output, etcdctl, nornctl_path, run};
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup, pb, poll};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ALL_VERSIONS, ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    SupportedProtocolVersion,
};

use crate::connections::keepalive::RawH2Connection;

const TIMEOUT: Duration = Duration::from_secs(30);
const REJECTED: &str = "rejected connection on client endpoint";

/// A member that serves clients over TLS. It is not started yet.
pub(crate) fn prepare_tls_server(flags: impl IntoIterator<Item = String>) -> Server {
    let mut server = Server::prepare(ServerSetup::single_member());
    let url = format!("https://{}", server.client_address());
    server.setup.flags.push(format!("--listen-client-urls={url}"));
    server.setup.flags.push(format!("--advertise-client-urls={url}"));
    server.setup.flags.extend(flags);
    server
}

/// Starts a member that requires client certificates from `ca`. Authentication is off.
pub(crate) fn start_with_client_certificates(ca: &TestCa, flag: String) -> Server {
    let own = [format!("--trusted-ca-file={}", ca.file), "--client-cert-auth".to_owned(), flag];
    let mut server = prepare_tls_server(cert_flags(&ca.issue("server")).into_iter().chain(own));
    server.launch();
    server.wait_ready();
    server
}

pub(crate) fn cert_flags(pair: &CertAndKey) -> [String; 2] {
    [format!("--cert-file={}", pair.cert), format!("--key-file={}", pair.key)]
}

/// Runs nornctl or etcdctl with a trusted CA, and with the client certificate in `own`, if any.
pub(crate) fn run_ctl(
    program: &Path,
    server: &Server,
    ca: &str,
    own: Option<&CertAndKey>,
    args: &[&str],
) -> Output {
    let mut command = Command::new(program);
    command.arg(format!("--endpoints=https://{}", server.client_address()));
    command.arg(format!("--cacert={ca}"));
    command.arg("--command-timeout=3s").arg("--dial-timeout=3s");
    if let Some(pair) = own {
        command.arg(format!("--cert={}", pair.cert)).arg(format!("--key={}", pair.key));
    }
    run(command.args(args), TIMEOUT)
}

pub(crate) fn can_get(server: &Server, ca: &str, own: Option<&CertAndKey>) -> bool {
    run_ctl(nornctl_path(), server, ca, own, &["get", "a"]).status.success()
}

pub(crate) fn connect(
    address: &str,
    ca: &str,
    own: Option<&CertAndKey>,
    versions: &[&'static SupportedProtocolVersion],
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(roots);
    let config = match own {
        None => config.with_no_client_auth(),
        Some(CertAndKey { cert, key }) => {
            let cert = CertificateDer::from_pem_file(cert).unwrap();
            let key = PrivateKeyDer::from_pem_file(key).unwrap();
            config.with_client_auth_cert(vec![cert], key).unwrap()
        }
    };
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(StreamOwned::new(session, stream))
}

/// Fetches a page over HTTP/1.1 and TLS. Fails if one side rejected the other's certificate, or the
/// response was truncated.
pub(crate) fn https_get(
    address: &str,
    ca: &str,
    own: Option<&CertAndKey>,
    path: &str,
) -> io::Result<String> {
    let mut stream = connect(address, ca, own, ALL_VERSIONS)?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: norn\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Puts the key `web` through the JSON gateway, with a client certificate.
pub(crate) fn put_as_json(server: &Server, ca: &TestCa, own: &CertAndKey) {
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: norn\r\nContent-Length: 14\r\n\r\n";
    send_to_gateway(server, ca, own, &[head.as_bytes(), br#"{"key":"d2Vi"}"#]);
}

/// Creates a watch over a WebSocket, with a client certificate.
pub(crate) fn watch_over_websocket(server: &Server, ca: &TestCa, own: &CertAndKey) {
    let head = "GET /v3/watch HTTP/1.1\r\nHost: norn\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    let message = br#"{"create_request":{"key":"d2Vi"}}"#;
    // One text frame, whose mask is zero.
    let frame_head = [0x81, 0x80 | message.len() as u8, 0, 0, 0, 0];
    send_to_gateway(server, ca, own, &[head.as_bytes(), &frame_head, message]);
}

/// Sends the parts of a request, and waits for a response that has a revision.
fn send_to_gateway(server: &Server, ca: &TestCa, own: &CertAndKey, parts: &[&[u8]]) {
    let mut stream = connect(&server.client_address(), &ca.file, Some(own), ALL_VERSIONS).unwrap();
    stream.write_all(&parts.concat()).unwrap();
    let mut response = Vec::new();
    let mut byte = [0];
    while !response.ends_with(b"revision") {
        stream.read_exact(&mut byte).unwrap();
        response.extend(byte);
    }
}

#[test]
fn clients_with_a_certificate_are_served_and_others_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let other = TestCa::new(dir.path(), "other");
    let client = ours.issue("client");
    let stranger = other.issue("stranger");
    let trusts = format!("--trusted-ca-file={}", ours.file);
    let flags = cert_flags(&ours.issue("server")).into_iter().chain([trusts]);
    let mut server = prepare_tls_server(flags.chain(["--client-cert-auth".to_owned()]));
    server.launch();
    server.wait_ready();
    server.wait_log("serving client traffic securely");
    let programs = [Some(nornctl_path().to_owned()), etcdctl()];
    for program in programs.into_iter().flatten() {
        let ctl = |ca: &str, own: Option<&CertAndKey>, args: &[&str]| {
            run_ctl(&program, &server, ca, own, args)
        };
        let large = "v".repeat(100_000);
        assert_eq!(ctl(&ours.file, Some(&client), &["put", "a", &large]).ok(), "OK\n");
        assert_eq!(ctl(&ours.file, Some(&client), &["get", "a"]).ok(), format!("a\n{large}\n"));
        for (ca, own) in
            [(&ours.file, None), (&ours.file, Some(&stranger)), (&other.file, Some(&client))]
        {
            let output = ctl(ca, own, &["put", "a", "2"]);
            assert!(!output.status.success(), "{ca} {own:?}: {output:#?}");
        }
        assert_eq!(ctl(&ours.file, Some(&client), &["get", "a"]).ok(), format!("a\n{large}\n"));
    }
    let rejected: Vec<String> =
        server.lines().into_iter().filter(|line| line.contains(REJECTED)).collect();
    for text in [
        "tls: client didn't provide a certificate",
        "x509: certificate signed by unknown authority",
        "remote error: tls: ",
    ] {
        assert!(rejected.iter().any(|line| line.contains(text)), "no {text} in {rejected:#?}");
    }
    server.assert_alive();
}

/// In etcd, Go's HTTP server handles TLS connections, and does not count pings. Without TLS, the
/// fourth ping closes the connection.
#[test]
fn tls_connections_have_no_ping_limit() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let mut server = prepare_tls_server(cert_flags(&ours.issue("server")));
    server.launch();
    server.wait_ready();
    let stream =
        connect(&server.client_address(), &ours.file, None, ALL_VERSIONS).expect("a handshake");
    let mut wire = RawH2Connection::handshake(stream);
    for _ in 0..20 {
        wire.assert_ping_acked();
    }
}

/// The flags have an `http` and an `https` URL with the same port.
#[test]
fn one_port_serves_with_tls_and_without() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let mut server = Server::prepare(ServerSetup::single_member());
    let address = server.client_address();
    let urls = format!("http://{address},https://{address}");
    server.setup.flags.push(format!("--listen-client-urls={urls}"));
    server.setup.flags.push(format!("--advertise-client-urls={urls}"));
    server.setup.flags.extend(cert_flags(&ours.issue("server")));
    server.launch();
    server.wait_ready();
    let plain = format!("--endpoints=http://{address}");
    assert_eq!(
        run(Command::new(nornctl_path()).args([&plain, "put", "a", "1"]), TIMEOUT).ok(),
        "OK\n"
    );
    assert_eq!(run_ctl(nornctl_path(), &server, &ours.file, None, &["get", "a"]).ok(), "a\n1\n");
}

/// With only `--client-cert-auth`, the Common Name of the client's certificate is the user.
#[test]
fn client_cert_common_name_is_the_user() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let root = ours.issue("root");
    let alice = ours.issue("alice");
    let trusts = format!("--trusted-ca-file={}", ours.file);
    let flags = cert_flags(&ours.issue("server")).into_iter().chain([trusts]);
    let mut server = prepare_tls_server(flags.chain(["--client-cert-auth".to_owned()]));
    server.launch();
    server.wait_ready();
    let ctl = |own: &CertAndKey, args: &[&str]| {
        run_ctl(nornctl_path(), &server, &ours.file, Some(own), args)
    };
    for args in [
        &["user", "add", "root", "--no-password"][..],
        &["user", "add", "alice", "--no-password"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "a"],
        &["user", "grant-role", "alice", "reader"],
        &["auth", "enable"],
    ] {
        ctl(&alice, args).ok();
    }
    assert_eq!(ctl(&root, &["put", "a", "1"]).ok(), "OK\n");
    assert_eq!(ctl(&alice, &["get", "a"]).ok(), "a\n1\n");
    let denied = ctl(&alice, &["put", "a", "2"]);
    assert!(denied.stderr.contains("etcdserver: permission denied"), "{denied:#?}");
}

#[test]
fn renewed_certs_take_effect_on_next_connection() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestCa::new(dir.path(), "old");
    let new = TestCa::new(dir.path(), "new");
    let pair = old.issue("server");
    let mut server = prepare_tls_server(cert_flags(&pair));
    server.launch();
    server.wait_ready();
    assert!(can_get(&server, &old.file, None) && !can_get(&server, &new.file, None));
    // The new certificate has the same file names.
    new.issue("server");
    assert!(can_get(&server, &new.file, None) && !can_get(&server, &old.file, None));
    let key = std::fs::read(&pair.key).unwrap();
    std::fs::write(&pair.key, "nonsense").unwrap();
    assert!(can_get(&server, &new.file, None), "the previous key stays in use");
    server.wait_log("tls: failed to find any PEM data in key input");
    std::fs::write(&pair.key, key).unwrap();
    assert!(can_get(&server, &new.file, None));
    server.assert_alive();
}

#[test]
fn tls_port_serves_http_and_survives_plaintext() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let flags = cert_flags(&ours.issue("server")).into_iter();
    let mut server = prepare_tls_server(flags.chain(["--host-whitelist=elsewhere".to_owned()]));
    server.launch();
    server.wait_ready();
    let silent = TcpStream::connect(server.client_address()).unwrap();
    let mut plain = TcpStream::connect(server.client_address()).unwrap();
    plain.set_read_timeout(Some(TIMEOUT)).unwrap();
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: norn\r\n\r\n").unwrap();
    let mut response = Vec::new();
    // The server may send a TLS alert, or reset the connection.
    let _ = plain.read_to_end(&mut response);
    assert!(!String::from_utf8_lossy(&response).contains("health"), "{response:?}");
    server.wait_log("first record does not look like a TLS handshake");
    for (path, text) in [
        ("/health", "{\"health\":\"true\",\"reason\":\"\"}"),
        ("/version", "\"etcdserver\":\"3.7.5\""),
        ("/metrics", "etcd_server_has_leader 1"),
    ] {
        let response = https_get(&server.client_address(), &ours.file, None, path).unwrap();
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.contains(text),
            "{response}"
        );
    }
    drop(silent);
    server.assert_alive();
}

#[test]
fn revoked_certificates_and_those_for_other_names_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let good = ours.issue_for("good", 5, &["client.example"]);
    let elsewhere = ours.issue_for("elsewhere", 6, &["else.example"]);
    let list = ours.revoke(&[7]);
    let more = [
        format!("--trusted-ca-file={}", ours.file),
        format!("--client-crl-file={list}"),
        "--client-cert-allowed-hostname=client.example,third.example".to_owned(),
    ];
    let mut server = prepare_tls_server(cert_flags(&ours.issue("server")).into_iter().chain(more));
    server.launch();
    server.wait_ready();
    assert!(can_get(&server, &ours.file, Some(&good)));
    assert!(!can_get(&server, &ours.file, Some(&elsewhere)));
    server.wait_log("client certificate authentication failed");
    ours.revoke(&[7, 5]);
    assert!(!can_get(&server, &ours.file, Some(&good)));
    server.wait_log("transport: certificate serial 05 revoked");
    ours.revoke(&[7]);
    assert!(can_get(&server, &ours.file, Some(&good)));
}

#[test]
fn only_the_configured_tls_versions_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    for (flag, accepted) in
        [("--tls-min-version=TLS1.3", [false, true]), ("--tls-max-version=TLS1.2", [true, false])]
    {
        let flags = cert_flags(&ca.issue("server")).into_iter().chain([flag.to_owned()]);
        let mut server = prepare_tls_server(flags);
        server.launch();
        server.wait_ready();
        let handshake_succeeds = |version| {
            let mut stream = connect(&server.client_address(), &ca.file, None, &[version]).unwrap();
            stream.conn.complete_io(&mut stream.sock).is_ok()
        };
        assert_eq!([&TLS12, &TLS13].map(handshake_succeeds), accepted, "{flag}");
    }
}

#[test]
fn the_peer_port_checks_the_names_and_the_serial_of_a_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let member = ca.issue("member");
    let crl = ca.revoke(&[2]);
    let named = ca.issue_for("named", 2, &["127.0.0.1", "peer.example"]);
    let elsewhere = ca.issue_for("elsewhere", 3, &["127.0.0.2"]);
    for (flag, accepted) in [
        ("--peer-skip-client-san-verification=false".to_owned(), [true, true, false]),
        ("--peer-skip-client-san-verification=true".to_owned(), [true, true, true]),
        ("--peer-cert-allowed-hostname=peer.example".to_owned(), [false, true, false]),
        (format!("--peer-crl-file={crl}"), [true, false, false]),
    ] {
        let setup = ServerSetup::single_member()
            .flag(format!("--peer-trusted-ca-file={}", ca.file))
            .flag(format!("--peer-cert-file={}", member.cert))
            .flag(format!("--peer-key-file={}", member.key))
            .flag("--peer-client-cert-auth")
            .flag(&flag);
        let mut cluster = prepare_tls_peers(1, &setup);
        start_all(&mut cluster);
        let address = cluster.servers[0].peer_address();
        let is_served = |own| {
            https_get(&address, &ca.file, Some(own), "/version")
                .is_ok_and(|response| response.contains("200 OK"))
        };
        assert_eq!([&member, &named, &elsewhere].map(is_served), accepted, "{flag}");
    }
}

/// Members that use TLS between each other, but not for their clients. They are not started yet.
pub(crate) fn prepare_tls_peers(count: usize, setup: &ServerSetup) -> Cluster {
    let mut servers: Vec<Server> = (1..=count)
        .map(|i| Server::prepare(ServerSetup { name: format!("n{i}"), ..setup.clone() }))
        .collect();
    let members: Vec<String> = servers.iter().map(initial_cluster_entry).collect();
    for server in &mut servers {
        server.setup.initial_cluster = Some(members.join(","));
        let url = format!("https://{}", server.peer_address());
        server.setup.flags.push(format!("--listen-peer-urls={url}"));
        server.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
    }
    Cluster { servers }
}

fn initial_cluster_entry(server: &Server) -> String {
    format!("{}=https://{}", server.setup.name, server.peer_address())
}

pub(crate) fn start_all(cluster: &mut Cluster) {
    cluster.servers.iter_mut().for_each(Server::launch);
    cluster.servers.iter_mut().for_each(Server::wait_ready);
}

#[tokio::test]
async fn peer_tls_supports_replication_snapshots_and_joins() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let other = TestCa::new(dir.path(), "other");
    let pair = ours.issue("member");
    let setup = ServerSetup::default()
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={}", ours.file))
        .flag("--peer-client-cert-auth")
        .flag("--peer-cert-allowed-cn=member")
        .flag("--snapshot-count=20")
        .flag("--snapshot-catchup-entries=5");
    let mut cluster = prepare_tls_peers(3, &setup);
    start_all(&mut cluster);
    let leader = cluster.leader().await;
    cluster.assert_same_hash().await;
    let lagging = (leader + 1) % 3;
    cluster.servers[lagging].kill();
    let client = cluster.servers[leader].client();
    for i in 0..200 {
        client.put(put(&format!("k{i}"), "v")).await.unwrap();
    }
    cluster.servers[lagging].launch();
    cluster.servers[lagging].wait_ready();
    cluster.leader().await;
    cluster.assert_same_hash().await;
    let sent =
        |server: &Server| server.lines().iter().any(|l| l.contains("sent database snapshot"));
    poll::until("a snapshot over TLS", TIMEOUT, || cluster.servers.iter().any(sent).then_some(()));

    // A joining member must fetch the membership from the others, also over TLS.
    let mut joining = prepare_tls_peers(1, &ServerSetup { name: "n1".to_owned(), ..setup.clone() })
        .servers
        .remove(0);
    joining.setup.name = "n4".to_owned();
    joining.setup.existing = true;
    let all = cluster
        .servers
        .iter()
        .chain([&joining])
        .map(initial_cluster_entry)
        .collect::<Vec<_>>()
        .join(",");
    joining.setup.initial_cluster = Some(all);
    let peer_ur_ls = vec![format!("https://{}", joining.peer_address())];
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: false };
    let added = async || client.member_add_with(request.clone()).await.ok();
    poll::until_async("a healthy cluster", TIMEOUT, added).await;
    joining.launch();
    joining.wait_ready();
    cluster.servers.push(joining);
    cluster.assert_same_hash().await;

    // A client without a certificate, or with one from another CA, gets no response.
    let address = cluster.servers[leader].peer_address();
    let stranger = other.issue("member2");
    let fetch = |own| https_get(&address, &ours.file, own, "/version");
    assert!(fetch(Some(&pair)).unwrap().contains("\"etcdserver\":\"3.7.5\""));
    assert!(fetch(None).is_err() && fetch(Some(&stranger)).is_err());
    for text in ["tls: client didn't provide a certificate", "signed by unknown authority"] {
        let line = cluster.servers[leader].wait_log(text);
        assert!(line.contains("rejected connection on peer endpoint"), "{line}");
    }
    for server in &mut cluster.servers {
        server.assert_alive();
    }
}

#[tokio::test]
async fn auto_tls_certs_are_reused_after_restart() {
    let mut cluster =
        prepare_tls_peers(3, &ServerSetup::default().flag("--peer-auto-tls").flag("--auto-tls"));
    for server in &mut cluster.servers {
        let url = format!("https://{}", server.client_address());
        server.setup.flags.push(format!("--listen-client-urls={url}"));
        server.setup.flags.push(format!("--advertise-client-urls={url}"));
    }
    start_all(&mut cluster);
    let server = &mut cluster.servers[0];
    let get = |server: &Server| {
        let mut command = Command::new(nornctl_path());
        command.arg(format!("--endpoints=https://{}", server.client_address()));
        command.args(["--insecure-skip-tls-verify", "put", "a", "1"]);
        run(&mut command, TIMEOUT).ok()
    };
    assert_eq!(get(server), "OK\n");
    let file = |server: &Server, name: &str| server.data_dir().join("fixtures").join(name);
    let before = std::fs::read(file(server, "client/cert.pem")).unwrap();
    for key in ["client/key.pem", "peer/key.pem"] {
        let mode = std::fs::metadata(file(server, key)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{key}");
    }
    server.crash_and_restart();
    assert_eq!(get(server), "OK\n");
    assert_eq!(std::fs::read(file(server, "client/cert.pem")).unwrap(), before);
}

#[test]
fn member_does_not_dial_a_peer_whose_certificate_is_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let setup = ServerSetup::default().flag(format!("--peer-trusted-ca-file={}", ca.file));
    let mut cluster = prepare_tls_peers(2, &setup);

    // The second member dials with a valid certificate, and listens with a revoked one.
    let [valid, revoked] = [("valid", 2), ("revoked", 3)]
        .map(|(name, serial)| ca.issue_for(name, serial, &["127.0.0.1"]));
    for (server, own) in cluster.servers.iter_mut().zip([&valid, &revoked]) {
        server.setup.flags.extend([
            format!("--peer-cert-file={}", own.cert),
            format!("--peer-key-file={}", own.key),
            format!("--peer-client-cert-file={}", valid.cert),
            format!("--peer-client-key-file={}", valid.key),
        ]);
    }
    cluster.servers[0].setup.flags.push(format!("--peer-crl-file={}", ca.revoke(&[3])));
    cluster.servers.iter_mut().for_each(Server::launch);

    let line = cluster.servers[1].wait_log("rejected connection on peer endpoint");
    assert!(line.contains("does not accept our certificate"), "{line}");
}

#[test]
fn invalid_tls_flags_fail_with_etcd_messages() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let pair = ours.issue("server");
    let other = ours.issue("other");
    let cert = format!("--cert-file={}", pair.cert);
    let key = |path: &str| format!("--key-file={path}");
    for (flags, text) in [
        (
            vec![cert.clone()],
            format!("KeyFile and CertFile must both be present[key: , cert: {}]", pair.cert),
        ),
        (vec![], "TLS key/cert (--cert-file, --key-file) must be provided for client url".into()),
        (
            vec![cert.clone(), key("/nowhere/key.pem")],
            "open /nowhere/key.pem: no such file or directory".into(),
        ),
        (vec![cert.clone(), key(&other.key)], "tls: private key does not match public key".into()),
        (
            vec![cert, key(&pair.key), "--cipher-suites=foo".to_owned()],
            "unexpected TLS cipher suite \\\"foo\\\"".into(),
        ),
    ] {
        let output = run(&mut prepare_tls_server(flags).command(), TIMEOUT);
        assert_eq!(output.status.code(), Some(1), "{output:#?}");
        assert!(output.stderr.contains(&text), "no {text} in {output:#?}");
    }
}

#[test]
fn config_file_sets_tls_options() {
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let own = ours.issue("server");
    let client = ours.issue("client");
    let mut server = Server::prepare(ServerSetup::single_member());
    let clients = server.client_address();
    let peers = server.peer_address();
    let yaml = format!(
        "name: n1
data-dir: {}
listen-client-urls: https://{clients}
advertise-client-urls: https://{clients}
listen-peer-urls: https://{peers}
initial-advertise-peer-urls: https://{peers}
initial-cluster: n1=https://{peers}
client-transport-security: {{cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}, client-cert-auth: true}}
peer-transport-security: {{cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}}}
",
        server.data_dir().display(),
        cert = own.cert,
        key = own.key,
        ca = ours.file,
    );
    let path = dir.path().join("norn.yaml");
    std::fs::write(&path, yaml).unwrap();
    server.setup.flags.push(format!("--config-file={}", path.display()));
    server.launch();
    server.wait_ready();
    assert!(can_get(&server, &ours.file, Some(&client)) && !can_get(&server, &ours.file, None));
}

#[test]
fn restrictions_that_only_the_config_file_has_are_enforced() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let own = ca.issue("server");
    let crl = ca.revoke(&[3]);
    let good = ca.issue_for("Acme, Inc", 2, &["a"]);
    let bad = ca.issue_for("Acme", 3, &["b"]);
    for restriction in [
        "  allowed-cn: ['Acme, Inc']\nClientTLSInfo: {AllowedCN: ''}".to_owned(),
        "  allowed-cn: []\nClientTLSInfo: {AllowedCN: 'Acme, Inc'}".to_owned(),
        "ClientTLSInfo: {AllowedHostname: a}".to_owned(),
        format!("ClientTLSInfo: {{CRLFile: {crl}}}"),
    ] {
        let mut server = prepare_tls_server([]);
        let yaml = format!(
            "{}client-transport-security:\n  cert-file: {}\n  key-file: {}\n  \
             trusted-ca-file: {}\n{restriction}\n",
            crate::configuration::config::flags_to_yaml(&server.arguments()),
            own.cert,
            own.key,
            ca.file
        );
        let path = server.dir().join("etcd.yml");
        std::fs::write(&path, yaml).unwrap();
        server.setup.flags.push(format!("--config-file={}", path.display()));
        server.launch();
        server.wait_ready();
        let is_served = |own| {
            let response = https_get(&server.client_address(), &ca.file, Some(own), "/version");
            response.is_ok_and(|response| response.contains("200 OK"))
        };
        assert_eq!([&good, &bad].map(is_served), [true, false], "{restriction}");
    }
}

#[test]
fn commands_that_etcdctl_lacks_report_tls_errors() {
    let dir = tempfile::tempdir().unwrap();
    let [ca, other] = ["ca", "other"].map(|name| TestCa::new(dir.path(), name));
    let server = start_with_client_certificates(&ca, "--log-level=info".to_owned());
    let own = ca.issue("client");
    let version = run_ctl(nornctl_path(), &server, &ca.file, Some(&own), &["endpoint", "version"]);
    assert!(version.ok().contains(", Norn, "));
    // Each retries until its timeout.
    std::thread::scope(|scope| {
        for command in [&["du"][..], &["scrub"], &["endpoint", "version"]] {
            let address = server.client_address();
            let ca = &other.file;
            scope.spawn(move || {
                let mut ctl = Command::new(nornctl_path());
                ctl.arg(format!("--endpoints=https://{address}")).arg(format!("--cacert={ca}"));
                let output = run(ctl.arg("--command-timeout=2s").args(command), TIMEOUT);
                assert_eq!(output.status.code(), Some(1), "{output:#?}");
                assert!(output.stderr.contains("unknown authority"), "{command:?}: {output:#?}");
            });
        }
    });
}
