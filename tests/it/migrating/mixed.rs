//! Interoperation with etcd's own server: Norn takes over its data directory, and members of both
//! form one cluster. The tests are skipped if etcd is missing.

use std::path::PathBuf;
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{find_tool, server_path};
use norn_tests::mvccpb::KeyValue;
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, frame_message};
use norn_tests::req::*;
use norn_tests::{Client, Cluster, Server, ServerSetup};
use prost::Message as _;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Text in the log of both programs after a snapshot has replaced their state.
const APPLIED_SNAPSHOT_LOG: &str = "\"applied snapshot\"";

fn etcd_binary() -> Option<PathBuf> {
    find_tool("NORN_TEST_ETCD", "etcd")
}

/// Writes keys several times, with a lease and a compaction.
async fn fill(client: &Client, count: usize) {
    client.lease_grant(7, 3600).await.unwrap();
    for i in 0..count {
        let mut request = put(
            &format!("k{:03}", i % 100),
            &format!("{i}-{}", "v".repeat(if i % 3 == 0 { 2000 } else { 300 })),
        );
        request.lease = if i % 20 == 0 { 7 } else { 0 };
        client.put(request).await.unwrap();
        if i % 50 == 49 {
            client.delete(del(&format!("k{:03}", i % 100))).await.unwrap();
        }
    }
}

/// State of a server as clients see it: hash, compacted revision, keys, and number of leased keys.
async fn visible_state(client: &Client) -> (u32, i64, Vec<KeyValue>, usize) {
    let hash = client.hash_kv(0).await.unwrap();
    let kvs = client.range(all()).await.unwrap().kvs;
    let leased = client.lease_ttl(7, true).await.unwrap().keys.len();
    (hash.hash, hash.compact_revision, kvs, leased)
}

/// Norn takes over data of an etcd that was killed or stopped, with snapshots and without. The data
/// survives a later crash, too.
#[tokio::test]
async fn an_etcd_data_directory_is_taken_over() {
    let Some(etcd) = etcd_binary() else { return };
    for (snapshot_count, is_killed) in [(100_000, true), (100_000, false), (70, true), (70, false)]
    {
        let setup = ServerSetup::with_binary(etcd.clone()).with_short_timeouts();
        let mut server =
            Server::start_with(setup.flag(format!("--snapshot-count={snapshot_count}")));
        let client = server.client();
        fill(&client, 250).await;
        client.compact(200).await.unwrap();
        client.put(put("last", "1")).await.unwrap();
        let before = visible_state(&client).await;
        let members = client.member_list().await.unwrap().members;
        if is_killed {
            server.kill();
        } else {
            server.terminate();
        }
        server.setup.binary = server_path().to_owned();
        server.launch();
        server.wait_ready();
        for _ in 0..2 {
            let client = server.client();
            assert_eq!(visible_state(&client).await, before, "every {snapshot_count}, {is_killed}");
            assert_eq!(client.member_list().await.unwrap().members, members);
            server.crash_and_restart();
        }
        let client = server.client();
        client.put(put("after", "1")).await.unwrap();
        client.lease_revoke(7).await.unwrap();
        let after = client.hash_kv(0).await.unwrap().hash;
        server.crash_and_restart();
        assert_eq!(server.client().hash_kv(0).await.unwrap().hash, after);
    }
}

/// An encoded transaction with a put at this depth. As a tree, it would overflow the test's stack.
fn nested_put(depth: usize) -> Vec<u8> {
    let embed = |field, message: Vec<u8>| {
        let mut outer = Vec::new();
        prost::encoding::bytes::encode(field, &message, &mut outer);
        outer
    };
    let innermost = txn(vec![], vec![op_put(put("deep", "v"))], vec![]).encode_to_vec();

    (0..depth).fold(innermost, |inner, _| embed(2, embed(4, inner)))
}

#[tokio::test]
async fn the_deepest_transaction_that_etcd_commits_is_applied_and_replayed() {
    let Some(etcd) = etcd_binary() else { return };
    let named = |name: &str, setup| Server::prepare(ServerSetup { name: name.into(), ..setup });
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::bootstrap(vec![
        named("n1", ServerSetup::with_binary(etcd).flag("--max-txn-ops=10000")),
        // The host's limit on the stack must not matter.
        named("n2", ServerSetup::with_limits(dir.path(), &["-s 1024"])),
    ]);
    cluster.leader().await;

    let connection = Connection::open(&cluster.servers[0].client_address()).await.unwrap();
    let mut call = connection.open_call("/etcdserverpb.KV/Txn", &[]).await;
    call.send_data(frame_message(0, &nested_put(4_998)), true);

    // etcd needs seconds of CPU time for it, so on a busy machine it commits after the timeout.
    if let Err(status) = call.next().await {
        assert_eq!(status.message, "etcdserver: request timed out");
    }

    for _ in 0..2 {
        let client = cluster.servers[1].client();
        let find_key = async || client.range(get("deep")).await.ok()?.kvs.pop();
        until_async("the transaction's key", TIMEOUT, find_key).await;

        cluster.servers[1].crash_and_restart();
    }
    cluster.assert_same_hash().await;
}

/// A cluster of two members that run `initial`. A member that runs `late` is added after so many
/// writes that it needs a snapshot.
async fn grow_mixed_cluster(initial: PathBuf, late: PathBuf) -> Cluster {
    let setup = ServerSetup { binary: initial, ..ServerSetup::default() }
        .flag("--snapshot-count=50")
        .flag("--snapshot-catchup-entries=10");
    let mut cluster = Cluster::start_with(2, &setup);
    cluster.leader().await;
    let client = cluster.servers[0].client();
    fill(&client, 250).await;
    client.compact(100).await.unwrap();
    let mut third = Server::prepare(ServerSetup {
        name: "n3".into(),
        existing: true,
        binary: late,
        ..setup.clone()
    });
    until_async("the new member to be accepted", TIMEOUT, async || {
        client.member_add(&third.peer_port.url(), false).await.ok()
    })
    .await;
    let url = third.peer_port.url();
    third.setup.initial_cluster = Some(format!("{},n3={url}", initial_cluster(&cluster.servers)));
    third.launch();
    third.wait_ready();
    third.wait_log(APPLIED_SNAPSHOT_LOG);
    cluster.servers.push(third);
    cluster
}

/// Transfers leadership to each member in turn. Each accepts writes as leader and as follower.
async fn rotate_leadership(cluster: &mut Cluster) {
    for target in [2, 0, 2, 1] {
        let leader = cluster.leader().await;
        if leader != target {
            let id =
                cluster.servers[target].client().status().await.unwrap().header.unwrap().member_id;
            let client = cluster.servers[leader].client();
            until_async("the transfer", TIMEOUT, async || client.move_leader(id).await.ok()).await;
        }
        assert_eq!(cluster.leader().await, target);
        for (i, client) in cluster.clients().into_iter().enumerate() {
            client.put(put(&format!("round{target}"), &i.to_string())).await.unwrap();

            // A follower passes on its leader's refusal, whichever program that runs.
            let id = client.status().await.unwrap().header.unwrap().member_id;
            let refusal = client.member_promote(id).await.unwrap_err();
            assert_eq!(refusal.message(), "etcdserver: can only promote a learner member");
        }
        cluster.assert_same_hash().await;
    }
}

/// Stops a member until the leader's log does not reach back far enough, and checks that it gets a
/// snapshot. A leader that has just sent one keeps its log for a while, and then needs none.
async fn lag_and_catch_up(cluster: &mut Cluster, lagging: usize, leader: usize, by_snapshot: bool) {
    let at = cluster.leader().await;
    if at != leader {
        let id = cluster.servers[leader].client().status().await.unwrap().header.unwrap().member_id;
        let client = cluster.servers[at].client();
        until_async("the transfer", TIMEOUT, async || client.move_leader(id).await.ok()).await;
    }
    cluster.servers[lagging].kill();
    let client = cluster.servers[leader].client();
    for i in 0..200 {
        until_async("a write by two", TIMEOUT, async || {
            client.put(put(&format!("while{i}"), "v")).await.ok()
        })
        .await;
    }
    cluster.servers[lagging].launch();
    cluster.servers[lagging].wait_ready();
    cluster.leader().await;
    cluster.assert_same_hash().await;
    if by_snapshot {
        cluster.servers[lagging].wait_log(APPLIED_SNAPSHOT_LOG);
    }
    let read = cluster.servers[lagging].client().range(prefix("while")).await.unwrap();
    assert_eq!(read.count, 200);
    assert_eq!(
        cluster.servers[lagging].client().lease_ttl(7, true).await.unwrap().granted_ttl,
        3600
    );
}

/// Checks that each member leads, falls behind and catches up.
async fn assert_interoperates(mut cluster: Cluster) {
    cluster.leader().await;
    cluster.assert_same_hash().await;
    rotate_leadership(&mut cluster).await;
    lag_and_catch_up(&mut cluster, 2, 0, false).await;
    lag_and_catch_up(&mut cluster, 1, 2, true).await;
    cluster.servers.iter_mut().for_each(Server::assert_alive);
}

#[tokio::test]
async fn a_norn_member_joins_two_of_etcd() {
    let Some(etcd) = etcd_binary() else { return };
    assert_interoperates(grow_mixed_cluster(etcd, server_path().to_owned()).await).await;
}

#[tokio::test]
async fn an_etcd_member_joins_two_of_norn() {
    let Some(etcd) = etcd_binary() else { return };
    assert_interoperates(grow_mixed_cluster(server_path().to_owned(), etcd).await).await;
}
