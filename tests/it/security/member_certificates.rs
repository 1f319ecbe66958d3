//! Certificates that the other side rejects. The reason is logged once.

use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{nornctl_path, server_is_etcd};
use norn_tests::{Server, ServerSetup};

use crate::security::tls::{cert_flags, prepare_tls_peers, prepare_tls_server, run_ctl};

/// Text of a field in a log line.
fn log_field(line: &str, name: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).expect("a line of JSON");
    line[name].as_str().unwrap_or_default().to_owned()
}

#[test]
fn peer_cert_san_mismatch_is_logged_by_both_sides() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let pair = ours.issue_for("member", 1, &["10.9.9.9", "else.example"]);
    let setup = ServerSetup::default()
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={}", ours.file));
    let mut cluster = prepare_tls_peers(2, &setup);
    cluster.servers.iter_mut().for_each(Server::launch);
    let other = format!("https://{}", cluster.servers[1].peer_address());
    let line = cluster.servers[0].wait_log("certificate is valid for 10.9.9.9, not 127.0.0.1");
    assert_eq!(log_field(&line, "msg"), "cannot connect to a member", "{line}");
    assert_eq!(log_field(&line, "url"), other, "{line}");
    // Connections are also rejected for other reasons while members start.
    let line = cluster.servers[1].wait_log("and was reached at 127.0.0.1");
    assert_eq!(log_field(&line, "msg"), "rejected connection on peer endpoint", "{line}");
    let reason = log_field(&line, "reason");
    let expected = "valid for else.example, 10.9.9.9, and was reached at 127.0.0.1";
    assert!(reason.contains(&pair.cert) && reason.ends_with(expected), "{line}");
}

#[test]
fn repeated_tls_error_is_logged_once() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ours = TestCa::new(dir.path(), "ours");
    let other = TestCa::new(dir.path(), "other");
    let trusts = format!("--trusted-ca-file={}", ours.file);
    let mut server =
        prepare_tls_server(cert_flags(&ours.issue("server")).into_iter().chain([trusts]));
    server.launch();
    server.wait_ready();
    let get = |ca: &str, own| run_ctl(nornctl_path(), &server, ca, own, &["get", "a"]);
    let client = ours.issue("client");
    for _ in 0..3 {
        assert!(!get(&other.file, Some(&client)).status.success(), "an untrusted server");
    }
    // This rejection is the last to be logged.
    assert!(!get(&ours.file, Some(&other.issue("stranger"))).status.success());
    server.wait_log("signed by unknown authority");
    let lines = server.lines();
    let refused = lines.iter().filter(|line| line.contains("remote error: tls: ")).count();
    assert_eq!(refused, 1, "{lines:#?}");
}

#[test]
fn unreachable_peer_is_logged_once() {
    if server_is_etcd() {
        return;
    }
    let mut cluster = prepare_tls_peers(2, &ServerSetup::default().flag("--peer-auto-tls"));
    let server = &mut cluster.servers[0];
    server.launch();
    let line = server.wait_log("cannot connect to a member");
    assert!(log_field(&line, "error").contains("refused"), "{line}");
    // Elections are retried after a second or more. In the meantime the peer has been dialled many
    // times.
    let term = |line: &str| {
        line.contains("became pre-candidate") || line.contains("is starting a new election")
    };
    norn_tests::poll::until("elections that get no votes", Duration::from_secs(30), || {
        (server.lines().iter().filter(|line| term(line)).count() >= 4).then_some(())
    });
    let lines = server.lines();
    let logged = lines.iter().filter(|line| line.contains("cannot connect to a member")).count();
    assert_eq!(logged, 1, "{lines:#?}");
}
