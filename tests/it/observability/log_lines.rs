//! Log lines that scripts and operators search for.

use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup, http};
use serde_json::Value;

const ESTABLISHED: &str = "established TCP streaming connection with remote peer";

/// Bitnami's start script runs a member on trial, and decides by its log whether to keep its data.
#[tokio::test]
async fn log_tells_whether_a_member_belongs_to_its_cluster() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let is_established =
        |server: &Server| server.lines().iter().any(|line| line.contains(ESTABLISHED));
    let mut third = cluster.servers.pop().unwrap();
    third.crash_and_restart();
    third.wait_log(ESTABLISHED);
    third.kill();
    cluster.servers[0].wait_log("lost TCP streaming connection with remote peer");

    for server in &mut cluster.servers {
        server.kill();
        server.wipe();
        server.setup.flags.push("--initial-cluster-token=another".to_owned());
    }
    crate::security::tls::start_all(&mut cluster);
    third.launch();
    third.wait_log("\"error\":\"cluster ID mismatch\"");
    assert!(!is_established(&third));
}

#[test]
fn password_in_a_url_is_not_logged() {
    let url = "http://root:secret@norn.invalid:2379";
    let setup = ServerSetup::single_member().flag(format!("--advertise-client-urls={url}"));
    let log = Server::start_with(setup).lines().join("\n");

    assert!(log.contains("http://***@norn.invalid:2379"), "{log}");
    assert!(!log.contains("root:secret"), "{log}");
}

#[test]
fn caller_is_the_place_that_logs() {
    let mut server = Server::start();
    let line: Value = serde_json::from_str(&server.wait_log("configuring peer listeners")).unwrap();
    let (file, number) = line["caller"].as_str().unwrap().split_once(':').unwrap();
    let source = format!("{}/../src/server/{file}", env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(source).unwrap();
    let statement = source.lines().nth(number.parse::<usize>().unwrap() - 1).unwrap();
    assert!(statement.contains("configuring peer listeners"), "{line}: {statement}");
}

#[tokio::test]
async fn small_snapshot_count_causes_a_logged_snapshot() {
    let setup =
        ServerSetup::default().flag("--snapshot-count=8").flag("--snapshot-catchup-entries=2");
    let mut cluster = Cluster::start_with(3, &setup);
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let lagging = &mut cluster.servers[(leader + 1) % 3];
    lagging.kill();
    for i in 0..30 {
        client.put(put(&format!("k{i}"), "v")).await.unwrap();
    }
    lagging.launch();
    lagging.wait_log("receiving database snapshot");
    let line: Value =
        serde_json::from_str(&lagging.wait_log("received and saved database snapshot")).unwrap();
    assert!(line["incoming-snapshot-size-bytes"].as_i64() > Some(0), "{line}");
}

#[tokio::test]
async fn slow_request_names_its_client_and_its_response() {
    let mut server = Server::start_with(
        ServerSetup::single_member().flag("--warning-unary-request-duration=1ns"),
    );
    let client = server.client();
    // Together they make a large range, which is read after its turn.
    for key in ["a/1", "a/2", "a/3"] {
        client.put(put(key, &"v".repeat(1 << 20))).await.unwrap();
    }
    client.range(prefix("a/")).await.unwrap();
    client.delete(del_prefix("a/")).await.unwrap();
    http::post(
        &server.client_address(),
        "/v3/kv/txn",
        br#"{"success":[{"requestPut":{"key":"YQ=="}}]}"#,
    );
    client.lease_ttl(1, false).await.unwrap();
    for (method, request_count, response_count, size_min) in [
        ("KV/Put", 1, 0, 1),
        ("KV/Range", 0, 3, 3 << 20),
        ("KV/DeleteRange", 0, 3, 1),
        ("KV/Txn", 1, 0, 1),
        ("Lease/LeaseTimeToLive", 0, 0, 1),
    ] {
        let line = server.wait_log(&format!("\"/etcdserverpb.{method}\""));
        let line: Value = serde_json::from_str(&line).unwrap();
        assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        assert_eq!(line["request count"], request_count, "{line}");
        assert_eq!(line["response count"], response_count, "{line}");
        assert!(line["response size"].as_i64() >= Some(size_min), "{line}");
    }
}
