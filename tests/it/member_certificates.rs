//! Certificates that the other side rejects. The reason is logged once.

use std::time::Duration;

use norn_tests::authority::Authority;
use norn_tests::command::{nornctl_path, server_is_etcd};
use norn_tests::{Server, Setup};

use crate::tls::{ctl, members, secure, shows};

/// Text of a field in a log line.
fn field(line: &str, name: &str) -> String {
    let line: serde_json::Value = serde_json::from_str(line).expect("a line of JSON");
    line[name].as_str().unwrap_or_default().to_owned()
}

#[test]
fn a_certificate_for_other_addresses_is_named_by_both_sides() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ours = Authority::new(dir.path(), "ours");
    let pair = ours.issue_for("member", 1, &["10.9.9.9", "else.example"]);
    let setup = Setup::default()
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={}", ours.file));
    let mut cluster = members(2, &setup);
    cluster.servers.iter_mut().for_each(Server::launch);
    let other = format!("https://{}", cluster.servers[1].peer_address());
    let line = cluster.servers[0].wait_log("certificate is valid for 10.9.9.9, not 127.0.0.1");
    assert_eq!(field(&line, "msg"), "cannot connect to a member", "{line}");
    assert_eq!(field(&line, "url"), other, "{line}");
    // Connections are also rejected for other reasons while members start.
    let line = cluster.servers[1].wait_log("and was reached at 127.0.0.1");
    assert_eq!(field(&line, "msg"), "rejected connection on peer endpoint", "{line}");
    let reason = field(&line, "reason");
    let expected = "valid for else.example, 10.9.9.9, and was reached at 127.0.0.1";
    assert!(reason.contains(&pair.cert) && reason.ends_with(expected), "{line}");
}

#[test]
fn a_trouble_that_lasts_is_one_line() {
    if server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (ours, other) = (Authority::new(dir.path(), "ours"), Authority::new(dir.path(), "other"));
    let trusts = format!("--trusted-ca-file={}", ours.file);
    let mut server = secure(shows(&ours.issue("server")).into_iter().chain([trusts]));
    server.launch();
    server.wait_ready();
    let get = |ca: &str, own| ctl(nornctl_path(), &server, ca, own, &["get", "a"]);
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
fn a_member_that_is_away_is_one_line() {
    if server_is_etcd() {
        return;
    }
    let mut cluster = members(2, &Setup::default().flag("--peer-auto-tls"));
    let server = &mut cluster.servers[0];
    server.launch();
    let line = server.wait_log("cannot connect to a member");
    assert!(field(&line, "error").contains("refused"), "{line}");
    // Elections are retried after a second or more. In the meantime the peer has been dialled many
    // times.
    let term = |line: &str| {
        line.contains("became pre-candidate") || line.contains("is starting a new election")
    };
    norn_tests::poll::until("elections that nobody answers", Duration::from_secs(30), || {
        (server.lines().iter().filter(|line| term(line)).count() >= 4).then_some(())
    });
    let lines = server.lines();
    let told = lines.iter().filter(|line| line.contains("cannot connect to a member")).count();
    assert_eq!(told, 1, "{lines:#?}");
}
