//! A member whose data differs from the majority's stops serving, and repairs itself.

use std::path::Path;
use std::time::Duration;

use norn_tests::command::{find_tool, server_path};
use norn_tests::pb::{AuthRoleAddRequest, AuthRoleListRequest, RangeRequest};
use norn_tests::poll::{until, until_async};
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup, http};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONTRADICTED: &str = "a majority contradicts this member's data";

/// Values that make the store larger than one that is hashed in a moment.
const LARGE_BYTES: usize = 400_000;

/// Three stopped members of etcd. In the last one's database, which has no checksums, `1000` has
/// become `9000` in the text `changed`.
async fn diverged_cluster(etcd: &Path, changed: &str, value_bytes: usize) -> Cluster {
    let setup = ServerSetup::with_binary(etcd).flag("--snapshot-count=5");
    let mut cluster = Cluster::start_with(3, &setup);

    let client = cluster.servers[0].client();
    client.put(put("balance", "amount-1000")).await.unwrap();
    client.auth.clone().role_add(AuthRoleAddRequest { name: "role-1000".into() }).await.unwrap();
    for number in 0..12 {
        client.put(put(&format!("large-{number}"), &"v".repeat(value_bytes))).await.unwrap();
    }
    cluster.assert_same_hash().await;

    // A graceful stop would transfer the leadership, and leave the members with different logs.
    cluster.servers[..2].iter_mut().for_each(Server::kill);
    cluster.servers[2].terminate();

    let file = cluster.servers[2].data_dir().join("member/snap/db");
    let pattern = regex::bytes::Regex::new(changed).unwrap();
    let wrong = changed.replace("1000", "9000");
    let database = std::fs::read(&file).unwrap();
    std::fs::write(&file, pattern.replace_all(&database, wrong.as_bytes())).unwrap();

    cluster
}

fn launch_as_norn(server: &mut Server) {
    server.setup.binary = server_path().to_owned();
    server.setup.flags.push(format!("--audit-log={}", server.dir().join("audit").display()));
    server.launch();
}

/// Starts the wrong member as a follower of etcd, and waits until it has been contradicted. As the
/// first leader, it could send its store to a slow member before the first comparison.
async fn launch_beside_etcd(cluster: &mut Cluster) {
    cluster.servers[..2].iter_mut().for_each(Server::launch);

    let client = cluster.servers[0].client();
    until_async("a write", TIMEOUT, async || client.put(put("k", "v")).await.ok()).await;

    launch_as_norn(&mut cluster.servers[2]);
    cluster.servers[2].wait_log("the contradicted store is not replaced");
}

/// Whether a member has recorded that it has sent a whole snapshot.
fn has_recorded_download(server: &Server) -> bool {
    let audit = std::fs::read_to_string(server.dir().join("audit")).unwrap();
    audit.lines().any(|line| line.contains("PeerSnapshot") && line.contains(r#""result":"ok""#))
}

async fn local_balance(server: &Server) -> Option<String> {
    let read = server.client().range(RangeRequest { serializable: true, ..get("balance") }).await;
    Some(String::from_utf8_lossy(&read.ok()?.kvs[0].value).into_owned())
}

#[tokio::test]
async fn wrong_value_or_role_is_replaced_by_the_majoritys() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };

    for changed in ["amount-1000", "role-1000"] {
        let mut cluster = diverged_cluster(&etcd, changed, LARGE_BYTES).await;
        cluster.servers.iter_mut().for_each(launch_as_norn);

        let wrong = &mut cluster.servers[2];
        wrong.wait_log(CONTRADICTED);
        wrong.wait_log("rebuilt the revision log from a peer's snapshot");

        let balance = until_async("a read", TIMEOUT, async || local_balance(wrong).await).await;
        assert_eq!(balance, "amount-1000");
        let roles = wrong.client().auth.role_list(AuthRoleListRequest {}).await.unwrap();
        assert_eq!(roles.into_inner().roles, ["role-1000"]);

        let quarantine = wrong.data_dir().join("member/quarantine");
        assert_eq!(std::fs::read_dir(quarantine).unwrap().count(), 1);
        for healthy in &cluster.servers[..2] {
            assert_eq!(healthy.count_lines(CONTRADICTED), 0);
        }

        let is_recorded = || cluster.servers.iter().any(has_recorded_download).then_some(());
        until("the download in an audit log", TIMEOUT, is_recorded);
    }
}

/// etcd provides no snapshot for a repair.
#[tokio::test]
async fn member_that_cannot_repair_itself_votes_but_serves_nobody() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut cluster = diverged_cluster(&etcd, "amount-1000", 1).await;
    launch_beside_etcd(&mut cluster).await;

    let metrics = http::get(&cluster.servers[2].client_address(), "/metrics").text();
    assert!(metrics.contains("\nnorn_hash_mismatches 2\n"), "{metrics}");

    // No majority is left to repeat the verdict, so the member must have stored it.
    cluster.servers[1].kill();
    cluster.servers[2].terminate();
    cluster.servers[2].launch();

    let client = cluster.servers[0].client();
    until_async("a write", TIMEOUT, async || client.put(put("k", "v")).await.ok()).await;

    let wrong = &mut cluster.servers[2];
    wrong.wait_log("ready to serve client requests");
    assert_eq!(local_balance(wrong).await, None);
    assert!(http::get(&wrong.client_address(), "/health").text().contains("holds other data"));
    assert_eq!(http::get(&wrong.client_address(), "/readyz").status, 503);
    assert_eq!(http::get(&wrong.client_address(), "/livez").status, 200);
}

/// With one healthy member down and the other behind, only the contradicted one can be elected.
#[tokio::test]
async fn contradicted_leader_spreads_no_data_and_resigns() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut cluster = diverged_cluster(&etcd, "amount-1000", 1).await;

    cluster.servers[2].setup.flags.push("--snapshot-catchup-entries=1".to_owned());
    launch_beside_etcd(&mut cluster).await;

    cluster.servers[1].kill();
    let client = cluster.servers[0].client();
    // These outweigh the store, so the member that is down will need a snapshot.
    for _ in 0..100 {
        until_async("a write", TIMEOUT, async || client.put(put("k", "v")).await.ok()).await;
    }
    cluster.servers[0].kill();
    cluster.servers[1].launch();

    let wrong = cluster.servers[2].client();
    let is_leader = async || {
        let status = wrong.status().await.ok()?;
        Some(status.leader == status.header?.member_id)
    };
    until_async("its election", TIMEOUT, async || is_leader().await.filter(|is| *is)).await;

    cluster.servers[0].launch();
    until_async("its resignation", TIMEOUT, async || is_leader().await.filter(|is| !is)).await;

    let lagging = cluster.servers[1].client();
    let read = until_async("a read", TIMEOUT, async || lagging.range(get("balance")).await.ok());
    assert_eq!(read.await.kvs[0].value, "amount-1000");
    assert_eq!(cluster.servers[2].count_lines("sending database snapshot"), 0);
}
