//! Invalid input is rejected with the right message, and the server keeps working.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{Output, run, server_is_etcd, server_path};
use norn_tests::pb::RangeRequest;
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};
use tonic::Code;

use crate::assert_refused;
use crate::revision;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a server that must exit by itself. `change` is applied to its command.
fn run_to_exit(server: &Server, change: impl FnOnce(&mut Command)) -> Output {
    let mut command = server.command();
    change(&mut command);
    run(&mut command, TIMEOUT)
}

#[track_caller]
fn assert_exits(output: &Output, code: i32, text: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:#?}");
    assert!(output.stderr.contains(text), "no {text:?} in {output:#?}");
}

#[test]
fn unknown_flag_exits_2_and_is_named() {
    for flag in ["--no-such-flag", "-no-such-flag=1", "--no-such-flag=x"] {
        let output = run(Command::new(server_path()).arg(flag), TIMEOUT);
        assert_exits(&output, 2, "flag provided but not defined: -no-such-flag");
    }
}

#[test]
fn flags_that_were_removed_are_unknown() {
    for flag in ["enable-v2", "proxy", "experimental-enable-v2v3", "debug", "discovery"] {
        let output = run(Command::new(server_path()).arg(format!("--{flag}=x")), TIMEOUT);
        assert_exits(&output, 2, &format!("flag provided but not defined: -{flag}"));
    }
}

#[test]
fn bad_flag_values_exit_2_with_reason() {
    for (flag, text) in [
        (
            "--heartbeat-interval=abc",
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        ),
        ("--max-txn-ops=-1", "invalid value \"-1\" for flag -max-txn-ops: parse error"),
        ("--pre-vote=maybe", "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        (
            "--initial-cluster-state=maybe",
            "invalid value \"maybe\" for flag -initial-cluster-state",
        ),
        (
            "--listen-client-urls=nonsense",
            "URL scheme must be http, https, unix, or unixs: nonsense",
        ),
        (
            "--listen-client-urls=http://127.0.0.1",
            "URL address does not have the form \"host:port\": http://127.0.0.1",
        ),
        (
            "--listen-client-urls=http://127.0.0.1:1/x",
            "URL must not contain a path: http://127.0.0.1:1/x",
        ),
        ("--feature-gates=Nonsense=true", "unrecognized feature gate: Nonsense"),
    ] {
        let output = run(Command::new(server_path()).arg(flag), TIMEOUT);
        assert_exits(&output, 2, text);
    }
}

#[test]
fn contradictory_flags_exit_1_with_reason() {
    let server = Server::prepare(ServerSetup::default());
    for (flags, text) in [
        (vec!["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            vec!["--election-timeout=400"],
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            vec!["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (vec!["leftover"], "\\\"leftover\\\" is not a valid flag"),
        (vec!["--listen-client-urls=http://example.com:1"], "expected IP in URL for binding"),
    ] {
        let output = run_to_exit(&server, |c| {
            c.args(flags);
        });
        assert_exits(&output, 1, text);
        assert!(output.stderr.contains("failed to verify flags"), "{output:#?}");
    }
    let flag = "--listen-client-urls=http://127.0.0.1:1";
    let output = run(Command::new(server_path()).arg(flag), TIMEOUT);
    assert_exits(
        &output,
        1,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    );
}

#[test]
fn help_and_version_exit_0() {
    let version = run(Command::new(server_path()).arg("--version"), TIMEOUT);
    assert!(version.status.success());
    assert_eq!(version.stdout.lines().next(), Some("etcd Version: 3.7.5"), "{version:#?}");
    let commit = format!("Norn Commit: {}", norn_server::COMMIT);
    assert!(server_is_etcd() || version.stdout.contains(&commit), "{version:#?}");
    for flag in ["--help", "-h"] {
        assert!(run(Command::new(server_path()).arg(flag), TIMEOUT).status.success());
    }
}

#[test]
fn env_var_shadowed_by_flag_exits_1() {
    let server = Server::prepare(ServerSetup::default());
    let output = run_to_exit(&server, |c| {
        c.env("ETCD_NAME", "n1");
    });
    let text = "conflicting environment variable is shadowed by corresponding command-line flag";
    assert_exits(&output, 1, text);
    assert!(output.stderr.contains("ETCD_NAME"), "{output:#?}");
}

#[test]
fn bad_env_value_exits_1() {
    let server = Server::prepare(ServerSetup::default());
    let output = run_to_exit(&server, |c| {
        c.env("ETCD_HEARTBEAT_INTERVAL", "abc");
    });
    let text = "invalid value \\\"abc\\\" for ETCD_HEARTBEAT_INTERVAL: parse error";
    assert_exits(&output, 1, text);
}

#[test]
fn name_missing_from_initial_cluster_exits_1() {
    let mut server = Server::prepare(ServerSetup::default());
    server.setup.initial_cluster = Some(format!("other={}", server.peer_port.url()));
    let output = run_to_exit(&server, |_| ());
    let text = "couldn't find local name \\\"n1\\\" in the initial cluster configuration";
    assert_exits(&output, 1, text);
}

#[test]
fn mismatched_peer_url_exits_1() {
    let mut server = Server::prepare(ServerSetup::default());
    server.setup.initial_cluster = Some("n1=http://127.0.0.1:1".to_owned());
    let output = run_to_exit(&server, |_| ());
    assert_exits(&output, 1, "--initial-cluster");
}

#[test]
fn second_server_does_not_serve_locked_data_dir() {
    const LOCKED: &str = "another server is running on this data directory";
    let first = Server::start();
    let mut second = Server::prepare(ServerSetup::single_member());
    let data = format!("--data-dir={}", first.data_dir().display());
    second.setup = second.setup.clone().flag(data);
    // etcd waits for the other process's lock. Norn may also print an error and exit. Neither may
    // serve.
    second.launch();
    norn_tests::poll::until("a second server to wait or end", TIMEOUT, || {
        let lines = second.lines();
        assert!(!lines.iter().any(|l| l.contains("ready to serve client requests")), "{lines:#?}");
        let waits = lines.iter().any(|l| l.contains("db file") || l.contains(LOCKED));
        (waits || !second.is_running()).then_some(())
    });
    second.kill();
    assert_eq!(norn_tests::http::get(&first.client_address(), "/health").status, 200);
}

#[test]
fn port_in_use_exits_1() {
    let first = Server::start();
    let second = Server::prepare(ServerSetup::single_member());
    let output = run_to_exit(&second, |c| {
        c.arg(format!("--listen-client-urls={}", first.client_url()));
    });
    assert_exits(&output, 1, "address already in use");
}

/// Bytes that no client sends.
fn garbage() -> Vec<Vec<u8>> {
    let mut http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    http2.extend_from_slice(&[0xff; 300]);
    vec![
        vec![0; 64],
        vec![0xff; 100_000],
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        b"GET / HTTP/1.1\r\nHost:".to_vec(),
        b"GET /\r\n\r\n".to_vec(),
        b"POST /raft HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nabcde".to_vec(),
        b"POST /raft HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\n".to_vec(),
        b"GET /raft/stream/message/zz HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x05\x01\x05\x00\x00\x00\x01\xff\xff\xff\xff\xff"
            .to_vec(),
        http2,
        (0..=255).cycle().take(5000).collect(),
    ]
}

fn send_raw(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the port accepts");
    stream.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    // Errors are ignored, because the server may close the connection at any time.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    let _ = stream.read(&mut [0; 1024]);
}

#[tokio::test]
async fn garbage_on_both_ports_causes_no_crash_or_leak() {
    let mut server = Server::start();
    let client = server.client();
    client.put(put("a", "1")).await.unwrap();
    let addresses = [server.client_address(), server.peer_address()];
    let send_all = || {
        for address in &addresses {
            for bytes in garbage() {
                send_raw(address, &bytes);
            }
        }
    };
    send_all();
    let before = server.rss_kib();
    for _ in 0..3 {
        send_all();
    }
    let grown = server.rss_kib().saturating_sub(before);
    assert!(grown < 8 * 1024, "grew by {grown} KiB");
    server.assert_alive();
    assert_eq!(client.range(get("a")).await.unwrap().count, 1);
    client.put(put("a", "2")).await.unwrap();
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    let mut server = Server::start();
    let silent: Vec<TcpStream> = (0..200)
        .map(|_| TcpStream::connect(server.client_address()).expect("the port accepts"))
        .collect();
    server.client().put(put("a", "1")).await.unwrap();
    drop(silent);
    server.assert_alive();
}

#[tokio::test]
async fn oversized_requests_are_rejected_without_leaking() {
    let mut server = Server::start();
    let client = server.client();
    let large = "v".repeat(1_572_864);
    let huge = "v".repeat(2_097_152);
    let text = "etcdserver: request is too large";
    let refuse = async || {
        assert_refused(client.put(put("a", &large)).await, Code::InvalidArgument, text);
        let status = client.put(put("a", &huge)).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
        let start = "grpc: received message larger than max (";
        assert!(status.message().starts_with(start), "{status:?}");
        assert!(status.message().ends_with(" vs. 2097152)"), "{status:?}");
    };
    for _ in 0..5 {
        refuse().await;
    }
    let before = server.rss_kib();
    for _ in 0..20 {
        refuse().await;
    }
    let grown = server.rss_kib().saturating_sub(before);
    // etcd's garbage collector frees memory only later.
    let allowed = if norn_tests::command::server_is_etcd() { 64 } else { 8 };
    assert!(grown < allowed * 1024, "grew by {grown} KiB");
    server.assert_alive();
    let fits = "v".repeat(1_572_864 - 200);
    client.put(put("a", &fits)).await.unwrap();
    assert_eq!(client.range(get("a")).await.unwrap().kvs[0].value.len(), fits.len());
}

#[tokio::test]
async fn max_request_bytes_flag_is_enforced() {
    let server = Server::start_with(ServerSetup::single_member().flag("--max-request-bytes=1000"));
    let client = server.client();
    client.put(put("a", &"v".repeat(900))).await.unwrap();
    let text = "etcdserver: request is too large";
    assert_refused(client.put(put("a", &"v".repeat(1000))).await, Code::InvalidArgument, text);
}

#[tokio::test]
async fn max_txn_ops_flag_is_enforced() {
    let server = Server::start_with(ServerSetup::single_member().flag("--max-txn-ops=3"));
    let client = server.client();
    let puts = |n| (0..n).map(|i| op_put(put(&format!("k{i}"), "v"))).collect::<Vec<_>>();
    client.txn(txn(vec![], puts(3), vec![])).await.unwrap();
    let text = "etcdserver: too many operations in txn request";
    assert_refused(client.txn(txn(vec![], puts(4), vec![])).await, Code::InvalidArgument, text);
}

#[tokio::test]
async fn a_full_quota_refuses_writes_until_the_alarm_is_cleared() {
    let server =
        Server::start_with(ServerSetup::single_member().flag("--quota-backend-bytes=16777216"));
    let client = server.client();
    let value = "v".repeat(1_000_000);
    let text = "etcdserver: mvcc: database space exceeded";
    let mut written = 0;
    let refused = loop {
        match client.put(put(&format!("k{written}"), &value)).await {
            Ok(_) => written += 1,
            Err(status) => break status,
        }
        assert!(written < 100, "16 MiB of quota took {written} MB");
    };
    assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, text));
    assert!(written >= 8, "only {written} MB");
    assert_refused(client.put(put("small", "1")).await, Code::ResourceExhausted, text);
    assert!(
        client.range(RangeRequest { count_only: true, ..all() }).await.unwrap().count >= written
    );
    let alarms = client.alarm(norn_tests::pb::AlarmRequest::default()).await.unwrap().alarms;
    assert_eq!(alarms.len(), 1, "{alarms:?}");
    let deleted = client.delete(del_prefix("k")).await.unwrap();
    client.compact(revision(&deleted.header)).await.unwrap();
    client.defragment().await.unwrap();
    let off = norn_tests::pb::AlarmRequest {
        action: norn_tests::pb::alarm_request::AlarmAction::Deactivate.into(),
        member_id: alarms[0].member_id,
        alarm: alarms[0].alarm,
    };
    client.alarm(off).await.unwrap();
    client.put(put("small", "1")).await.unwrap();
}

#[tokio::test]
async fn unknown_methods_and_services_are_unimplemented() {
    let server = Server::start();
    let client = server.client();
    for path in ["/etcdserverpb.KV/Nothing", "/nothing.Nothing/Nothing"] {
        let mut grpc = tonic::client::Grpc::new(client.channel.clone());
        grpc.ready().await.unwrap();
        let codec =
            tonic_prost::ProstCodec::<RangeRequest, norn_tests::pb::RangeResponse>::default();
        let request = tonic::Request::new(get("a"));
        let response = grpc.unary(request, path.parse().unwrap(), codec).await;
        assert_eq!(response.unwrap_err().code(), Code::Unimplemented, "{path}");
    }
}

/// Sends a request to a peer port with another cluster's ID. Returns the status and the response.
fn request_from_other_cluster(
    address: &str,
    method: &str,
    path: &str,
    member: u64,
) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the peer port accepts");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: 0\r\n\
         X-Etcd-Cluster-ID: abc\r\nX-Server-From: 1\r\nX-Server-Version: 3.7.5\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Raft-To: {member:x}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).expect("the peer port reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let status = response.split(' ').nth(1).and_then(|s| s.parse().ok()).expect("a status");
    (status, response)
}

#[tokio::test]
async fn peer_of_another_cluster_is_rejected() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let before = cluster.assert_same_hash().await;
    let client = cluster.servers[0].client();
    let member = client.status().await.unwrap().header.unwrap().member_id;
    let address = cluster.servers[0].peer_address();
    for (method, path) in
        [("GET", "/raft/stream/message/1"), ("GET", "/raft/stream/msgapp/1"), ("POST", "/raft")]
    {
        let (status, response) = request_from_other_cluster(&address, method, path, member);
        assert!(status == 412 && response.contains("cluster ID mismatch"), "{path}: {response}");
    }
    // This server has the same addresses, but its token makes it part of another cluster. Its
    // messages must be rejected.
    let mut stranger =
        Server::prepare(ServerSetup { name: "n4".to_owned(), ..ServerSetup::default() });
    let members = norn_tests::cluster::initial_cluster(&cluster.servers);
    stranger.setup.initial_cluster = Some(format!("{members},n4={}", stranger.peer_port.url()));
    stranger.setup = stranger.setup.clone().flag("--initial-cluster-token=other");
    stranger.launch();
    // The server requests votes after a second. It may also exit by itself.
    norn_tests::poll::until("the stranger to campaign", TIMEOUT, || {
        let campaigns = |s: &Server| s.lines().iter().any(|l| l.contains("MsgPreVote request to"));
        (!stranger.is_running() || campaigns(&stranger)).then_some(())
    });
    for i in 0..100 {
        client.put(put("a", &i.to_string())).await.unwrap();
    }
    assert!(!stranger.lines().iter().any(|l| l.contains("ready to serve client requests")));
    assert_ne!(cluster.assert_same_hash().await, before);
    assert_eq!(client.member_list().await.unwrap().members.len(), 3);
    for server in &mut cluster.servers {
        server.assert_alive();
    }
}

#[tokio::test]
async fn stream_that_ends_within_a_message_fails() {
    use norn_tests::raw_grpc::{Connection, GrpcStatus, frame_message};

    let server = Server::start();
    let connection = Connection::open(&server.client_address()).await.unwrap();

    for path in ["/etcdserverpb.Lease/LeaseKeepAlive", "/etcdserverpb.Watch/Watch"] {
        let mut call = connection.open_call(path, &[]).await;
        call.send_data(frame_message(0, b"\x08\x07").slice(..6), true);

        assert_eq!(call.next().await, Err(GrpcStatus::new(Code::Internal, "unexpected EOF")));
    }
}
