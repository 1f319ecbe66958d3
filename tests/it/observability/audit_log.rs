//! `--audit-log`.

use std::fs::OpenOptions;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_proto::v3lockpb::{LockRequest, UnlockRequest};
use norn_tests::authority::TestCa;
use norn_tests::client::with_token;
use norn_tests::command::nornctl_path;
use norn_tests::pb::compare::{CompareResult, TargetUnion};
use norn_tests::pb::{DeleteRangeRequest, PutRequest};
use norn_tests::req::{compare, del, del_prefix, op_del, op_put, op_txn, put, txn};
use norn_tests::{Cluster, Server, ServerSetup, http, poll, skip};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::api::auth::{authenticate, enable_auth};
use crate::security::tls::{put_as_json, run_ctl, start_with_client_certificates};

const TIMEOUT: Duration = Duration::from_secs(30);

struct AuditFile {
    dir: TempDir,
    path: PathBuf,
}

impl AuditFile {
    fn new() -> AuditFile {
        let dir = tempfile::tempdir().unwrap();
        AuditFile { path: dir.path().join("audit.log"), dir }
    }

    fn flag(&self) -> String {
        format!("--audit-log={}", self.path.display())
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.path).unwrap_or_default()
    }

    /// Waits for a line that has these fields.
    #[track_caller]
    fn line(&self, fields: Value) -> Value {
        let matches = |line: &Value| fields.as_object().unwrap().iter().all(|(k, v)| line[k] == *v);
        let find = || {
            let text = self.text();
            let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            complete.map(|line| serde_json::from_str(line).unwrap()).find(matches)
        };
        poll::within(TIMEOUT, find).unwrap_or_else(|| panic!("no {fields} in:\n{}", self.text()))
    }

    /// Like [`line`](Self::line), and it must have the client's address.
    #[track_caller]
    fn client_line(&self, fields: Value) -> Value {
        let line = self.line(fields);
        assert!(line["address"].as_str().is_some_and(|a| a.starts_with("127.0.0.1:")), "{line}");
        line
    }
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[tokio::test]
async fn every_way_to_delete_a_key_is_recorded() {
    let audit = AuditFile::new();
    let server = Server::start_with(ServerSetup::single_member().flag(audit.flag()));
    let client = server.client();
    for (id, ttl, key) in [(0xa, 1, "expires"), (0xb, 600, "revoked")] {
        client.lease_grant(id, ttl).await.unwrap();
        client.put(PutRequest { lease: id, ..put(key, "precious") }).await.unwrap();
    }
    client.put(put("dir/a", "precious")).await.unwrap();
    let revision = client.delete(del_prefix("dir/")).await.unwrap().header.unwrap().revision;
    audit.client_line(json!({
        "operation": "DeleteRange", "change": "delete", "key": "dir/", "range_end": "dir0",
        "deleted": 1, "revision": revision, "result": "ok"
    }));

    let never = vec![compare("none", CompareResult::Equal, TargetUnion::Version(9))];
    let inner = txn(never, vec![op_del(del("untaken"))], vec![op_del(del("nested"))]);
    let outer = txn(vec![], vec![op_put(put("p", "precious")), op_txn(inner)], vec![]);
    client.txn(outer).await.unwrap();
    audit.client_line(json!({ "operation": "Txn", "change": "delete", "key": "nested" }));

    // The key is `web`.
    http::post(&server.client_address(), "/v3/kv/deleterange", br#"{"key":"d2Vi"}"#);
    audit.client_line(json!({ "operation": "DeleteRange", "key": "web", "deleted": 0 }));

    let lock = client.lock.clone().lock(LockRequest { name: "l".into(), lease: 0xb }).await;
    client
        .lock
        .clone()
        .unlock(UnlockRequest { key: lock.unwrap().into_inner().key })
        .await
        .unwrap();
    audit.client_line(json!({ "rpc": "Unlock", "change": "delete", "key": "l/b" }));

    client.lease_revoke(0xb).await.unwrap();
    audit.client_line(json!({ "operation": "LeaseRevoke", "lease": "b", "key": "revoked" }));
    audit.line(json!({ "operation": "LeaseExpire", "lease": "a", "key": "expires" }));

    for key in [&b"\xff\x00"[..], "\"\n\u{9b}".as_bytes()] {
        client.delete(DeleteRangeRequest { key: key.into(), ..Default::default() }).await.unwrap();
    }
    audit.line(json!({ "key_base64": "/wA=" }));
    audit.line(json!({ "key": "\"\n\u{9b}" }));
    for hidden in ["precious", "untaken", "\u{9b}"] {
        assert!(!audit.text().contains(hidden), "{hidden}");
    }
    assert_eq!(mode(&audit.path), 0o600);
}

#[tokio::test]
async fn users_denials_and_administration_are_recorded_without_secrets() {
    let audit = AuditFile::new();
    let setup = ServerSetup::single_member().flag(audit.flag()).flag("--bcrypt-cost=4");
    let server = Server::start_with(setup);
    let client = server.client();
    client.defragment().await.unwrap();
    client.member_remove(0xdead).await.unwrap_err();
    enable_auth(&client).await;
    authenticate(&client, "alice", "mistyped").await.unwrap_err();
    let token = authenticate(&client, "alice", "wonder").await.unwrap();
    for key in ["a", "b"] {
        let deleted = client.kv.clone().delete_range(with_token(Some(&token), del(key))).await;
        assert_eq!(deleted.is_ok(), key == "a");
    }
    for fields in [
        json!({ "operation": "Defragment", "result": "started" }),
        json!({ "operation": "Defragment", "result": "ok" }),
        json!({ "target_member": "dead", "result": "etcdserver: member not found" }),
        json!({ "operation": "UserAdd", "target_user": "alice" }),
        json!({ "operation": "RoleGrantPermission", "permission": "READWRITE", "key": "a" }),
        json!({ "operation": "AuthEnable" }),
        json!({ "operation": "Authenticate", "target_user": "alice", "result": "ok" }),
        json!({ "user": "alice", "key": "a", "result": "ok" }),
        json!({ "user": "alice", "key": "b", "result": "etcdserver: permission denied" }),
    ] {
        audit.client_line(fields);
    }
    let text = audit.text();
    assert!(text.contains("authentication failed"), "{text}");
    assert_eq!(text.matches("permission denied").count(), 1);
    // `JDJh` starts a bcrypt hash in base64.
    for secret in ["secret", "wonder", "mistyped", "JDJh", &token[..16]] {
        assert!(!text.contains(secret), "{secret}");
    }
}

#[test]
fn certificate_is_recorded_and_is_not_a_user() {
    let audit = AuditFile::new();
    let ca = TestCa::new(audit.dir.path(), "ca");
    let server = start_with_client_certificates(&ca, audit.flag());
    let own = ca.issue("operator");
    let ctl = |args: &[&str]| run_ctl(nornctl_path(), &server, &ca.file, Some(&own), args);
    ctl(&["put", "k", "v"]).ok();
    ctl(&["user", "add", "alice:wonder"]).ok();
    ctl(&["snapshot", "save", audit.dir.path().join("db").to_str().unwrap()]).ok();
    assert!(!ctl(&["member", "remove", "dead"]).status.success());
    for operation in ["Put", "UserAdd", "Snapshot", "MemberRemove"] {
        audit.client_line(json!({ "operation": operation, "certificate": "operator" }));
    }
    put_as_json(&server, &ca, &ca.issue("script"));
    audit.client_line(json!({ "key": "web", "certificate": "script" }));
    assert!(!audit.text().contains(r#""user""#), "{}", audit.text());
}

fn start_cluster() -> ([AuditFile; 3], Cluster) {
    let audits = [(); 3].map(|()| AuditFile::new());
    let servers = audits.iter().zip(1..).map(|(audit, number)| {
        let mut setup = ServerSetup::default().flag(audit.flag()).flag("--bcrypt-cost=4");
        setup.name = format!("n{number}");
        Server::prepare(setup)
    });
    let cluster = Cluster::bootstrap(servers.collect());
    (audits, cluster)
}

#[tokio::test]
async fn downloads_from_the_peer_port_are_recorded() {
    let (audits, mut cluster) = start_cluster();
    cluster.leader().await;
    let header = cluster.servers[1].client().status().await.unwrap().header.unwrap();
    let cluster_id = format!("{:x}", header.cluster_id);
    let peer = format!("{:x}", header.member_id);
    audits[0].client_line(json!({ "operation": "PeerStream", "peer": peer }));
    let address = cluster.servers[0].peer_address();
    for (from, status) in [(&*peer, 401), ("dead", 412)] {
        let headers = [("X-Etcd-Cluster-ID", &*cluster_id), ("X-Server-From", from)];
        let response = http::exchange_with(&address, "GET", "/norn/snapshot", &headers, &[]);
        assert_eq!(response.status, status);
    }

    let forged = "the member that the request names has not sent it";
    for (from, result) in [(&*peer, forged), ("dead", "unknown member")] {
        audits[0]
            .client_line(json!({ "operation": "PeerSnapshot", "peer": from, "result": result }));
    }
}

#[tokio::test]
async fn write_that_is_applied_after_its_timeout_is_recorded_on_every_member() {
    let (audits, mut cluster) = start_cluster();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let member = client.put(put("k", "v")).await.unwrap().header.unwrap().member_id;
    let followers = [1, 2].map(|offset| &cluster.servers[(leader + offset) % 3]);
    followers.iter().for_each(|follower| follower.signal(Signal::STOP));
    let mut request = tonic::Request::new(del("k"));
    request.set_timeout(Duration::from_millis(100));
    client.kv.clone().delete_range(request).await.unwrap_err();
    audits[leader].client_line(json!({ "operation": "DeleteRange", "index": null }));
    followers.iter().for_each(|follower| follower.signal(Signal::CONT));

    let applied = json!({ "key": "k", "deleted": 1, "member": format!("{member:x}") });
    audits[leader].client_line(applied.clone());
    assert_eq!(audits[(leader + 1) % 3].line(applied)["address"], Value::Null);
}

/// Writes about 400 kB to the audit log.
async fn put_long_keys(server: &Server) {
    let puts = (0..100).map(|number| op_put(put(&format!("{number:04000}"), ""))).collect();
    server.client().txn(txn(vec![], puts, vec![])).await.unwrap();
}

#[tokio::test]
async fn blocked_file_stalls_no_write_and_the_gap_is_marked() {
    let audit = AuditFile::new();
    assert!(Command::new("mkfifo").arg(&audit.path).status().unwrap().success());
    let pipe = OpenOptions::new().read(true).write(true).open(&audit.path).unwrap();
    let server = Server::start_with(ServerSetup::single_member().flag(audit.flag()));
    for _ in 0..90 {
        put_long_keys(&server).await;
    }
    let page = http::get(&server.client_address(), "/metrics").text();
    let dropped = page.lines().find_map(|l| l.strip_prefix("norn_audit_lines_dropped_total "));
    let dropped: usize = dropped.unwrap().parse().unwrap();
    assert!(dropped > 0);
    let marker = BufReader::new(pipe).lines().nth(9_000 - dropped).unwrap().unwrap();
    assert!(marker.ends_with(&format!(r#""operation":"Dropped","lines":{dropped}}}"#)), "{marker}");
}

#[tokio::test]
async fn file_is_rotated_followed_when_moved_and_complete_after_a_shutdown() {
    let audit = AuditFile::new();
    let rotation = r#"--audit-log-rotation-config-json={"maxsize":1,"compress":true}"#;
    let mut server =
        Server::start_with(ServerSetup::single_member().flag(audit.flag()).flag(rotation));
    for _ in 0..3 {
        put_long_keys(&server).await;
    }
    let compressed = poll::until("a compressed file", TIMEOUT, || {
        let mut files = audit.dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path());
        files.find(|file| file.extension().is_some_and(|extension| extension == "gz"))
    });
    assert_eq!([mode(&compressed), mode(&audit.path)], [0o600; 2]);
    std::fs::rename(&audit.path, audit.dir.path().join("moved")).unwrap();
    server.client().delete(del("last")).await.unwrap();
    server.terminate();
    assert!(audit.text().contains(r#""key":"last""#));

    let mut server = Server::prepare(ServerSetup::single_member().flag("--audit-log=/none/audit"));
    assert!(server.try_start().is_err());
    assert!(server.log_tail().contains("--audit-log: cannot open /none/audit"));
}

#[tokio::test]
async fn entries_that_a_member_has_missed_are_marked_as_late() {
    let (audits, mut cluster) = start_cluster();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let absent = (leader + 1) % 3;
    cluster.servers[absent].kill();
    client.delete(del("missed")).await.unwrap();
    cluster.servers[absent].launch();
    cluster.servers[absent].wait_ready();
    client.delete(del("current")).await.unwrap();
    let note = |member: usize, key| audits[member].line(json!({ "key": key }))["note"].take();
    assert_eq!(note(absent, "missed"), "applied while catching up");
    assert_eq!(note(absent, "current"), Value::Null);
    assert_eq!(note((leader + 2) % 3, "missed"), Value::Null);
}

#[tokio::test]
async fn torn_last_line_becomes_valid_json_and_keeps_its_content() {
    let long = format!(r#"{{"time":"2026","key":"{}"#, "k".repeat(5_000));
    for (tail, expected) in [
        (long.as_bytes(), json!({ "operation": "TornLine", "fragment": long })),
        (b"{\"\xc3", json!({ "operation": "TornLine", "fragment_base64": "eyLD" })),
        (br#"{"key":"whole"}"#, json!({ "key": "whole" })),
    ] {
        let audit = AuditFile::new();
        std::fs::write(&audit.path, [b"{\"key\":\"first\"}\n", tail].concat()).unwrap();
        let server = Server::start_with(ServerSetup::single_member().flag(audit.flag()));
        server.client().delete(del("next")).await.unwrap();
        for fields in [json!({ "key": "first" }), expected, json!({ "key": "next" })] {
            audit.line(fields);
        }
    }
}

#[test]
fn pipe_without_a_reader_is_a_startup_error() {
    let audit = AuditFile::new();
    assert!(Command::new("mkfifo").arg(&audit.path).status().unwrap().success());
    let mut server = Server::prepare(ServerSetup::single_member().flag(audit.flag()));
    assert!(server.try_start().is_err());
    assert!(server.log_tail().contains("has no reader"));
}

#[tokio::test]
async fn runbook_finds_deletes_of_binary_ranges() {
    if Command::new("jq").arg("--version").output().is_err() {
        return skip::skip("jq is missing");
    }
    let audit = AuditFile::new();
    let mut server = Server::start_with(ServerSetup::single_member().flag(audit.flag()));
    let client = server.client();
    let mut expected = Vec::new();
    let ranges: [(&[u8], &[u8], bool); 7] = [
        (b"/app/config", b"", true),
        (b"/app/", b"/app/\xff", true),
        (b"/ap\x01\xff", b"/b", true),
        (b"/a", b"\0", true),
        (b"/a", b"", false),
        (b"/a", b"/app/config", false),
        (b"/app/\xff", b"\0", false),
    ];
    for (key, end, is_match) in ranges {
        client.put(PutRequest { key: key.into(), ..Default::default() }).await.unwrap();
        let request = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
        let revision = client.delete(request).await.unwrap().header.unwrap().revision;
        expected.extend(is_match.then_some(revision));
    }
    server.terminate();
    let page = norn_tests::page::read("reference/audit-log.md");
    let script = page.split("```").find(|block| block.contains("audit*.log")).unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", script.trim_start_matches("sh")]).current_dir(audit.dir.path());
    let found = norn_tests::command::run(&mut shell, TIMEOUT).ok();
    let revision = |line| serde_json::from_str::<Value>(line).unwrap()["revision"].take();
    assert_eq!(found.lines().map(revision).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn follower_does_not_attribute_an_expiry_to_root() {
    let (audits, mut cluster) = start_cluster();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    client.lease_grant(0xa, 3).await.unwrap();
    enable_auth(&client).await;
    let line = audits[(leader + 1) % 3].line(json!({ "operation": "LeaseRevokeOrExpire" }));
    assert_eq!(line["user"], Value::Null);
}
