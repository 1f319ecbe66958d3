//! Members that start without their data, with another member's, or with stale data: which are
//! refused, and how an operator repairs that.

use std::path::Path;
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::poll::{until, until_async};
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::migrating::etcd_data_compat::copy_dir;

const TIMEOUT: Duration = Duration::from_secs(30);
const FATAL: &str = "\"level\":\"fatal\"";

/// Starts a server that must fail, and returns its fatal error.
fn startup_error(server: &mut Server) -> String {
    server.launch();
    let line = server.wait_log(FATAL);
    assert!(!server.wait_exit(TIMEOUT).success());
    line
}

/// A cluster with a write that only the first member still has: the second was down, and the third
/// has lost its disk.
async fn cluster_with_wiped_member() -> Cluster {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    cluster.servers[1].kill();
    let client = cluster.servers[0].client();
    until_async("the write", TIMEOUT, async || client.put(put("precious", "data")).await.ok())
        .await;
    cluster.servers[0].kill();
    cluster.servers[2].kill();
    cluster.servers[2].wipe();
    cluster
}

async fn assert_write_survived(server: &Server) {
    let client = server.client();
    let read = until_async("a read", TIMEOUT, async || client.range(get("precious")).await.ok());
    assert_eq!(read.await.kvs.first().map(|kv| &kv.value[..]), Some(&b"data"[..]));
}

#[tokio::test]
async fn a_member_without_its_disk_is_refused_when_it_joins() {
    let mut cluster = cluster_with_wiped_member().await;
    cluster.servers[1].launch();
    norn_tests::server::wait_listening(&cluster.servers[1].peer_address());
    cluster.servers[2].setup.existing = true;
    let why = startup_error(&mut cluster.servers[2]);
    assert!(why.contains("already been bootstrapped") && why.contains("Start n1"), "{why}");
    cluster.servers[0].launch();
    cluster.servers[0].wait_ready();
    assert_write_survived(&cluster.servers[0]).await;
    assert_write_survived(&cluster.servers[1]).await;
}

/// All members start at once with their original flags, as after a power failure. No member is
/// running yet that could tell the wiped one that it was bootstrapped before.
#[tokio::test]
async fn wiped_initial_member_does_not_vote() {
    let mut cluster = cluster_with_wiped_member().await;
    cluster.servers[2].launch();
    cluster.servers[1].launch();
    let why = cluster.servers[2].wait_log(FATAL);
    assert!(why.contains("already been bootstrapped"), "{why}");
    cluster.servers[2].wait_exit(TIMEOUT);
    // The member also refuses to start on the files that it has just created.
    let why = startup_error(&mut cluster.servers[2]);
    assert!(why.contains("already been bootstrapped"), "{why}");
    cluster.servers[0].launch();
    cluster.servers[0].wait_ready();
    assert_write_survived(&cluster.servers[1]).await;
}

#[tokio::test]
async fn wiped_member_rejoins_after_remove_and_add() {
    let mut cluster = cluster_with_wiped_member().await;
    for server in &mut cluster.servers[..2] {
        server.launch();
    }
    for server in &mut cluster.servers[..2] {
        server.wait_ready();
    }
    let client = cluster.servers[0].client();
    let members = client.member_list().await.unwrap().members;
    let id = members.iter().find(|member| member.name == "n3").unwrap().id;
    until_async("the removal", TIMEOUT, async || client.member_remove(id).await.ok()).await;
    let url = cluster.servers[2].peer_port.url();
    until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok()).await;
    let server = &mut cluster.servers[2];
    server.setup.existing = true;
    server.launch();
    server.wait_ready();
    assert_write_survived(server).await;
    // Once it has data, the member starts whatever its cluster flags are.
    server.crash_and_restart();
    cluster.assert_same_hash().await;
}

#[tokio::test]
async fn the_directory_of_another_member_is_refused() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    cluster.servers[1].kill();
    cluster.servers[0].kill();
    cluster.servers[1].wipe();
    copy_dir(&cluster.servers[0].data_dir(), &cluster.servers[1].data_dir());
    let why = startup_error(&mut cluster.servers[1]);
    assert!(why.contains("belongs to member") && why.contains("(n1)"), "{why}");
    // A member that is renamed keeps its identity.
    cluster.servers[0].setup.name = "renamed".to_owned();
    let members = initial_cluster(&cluster.servers);
    cluster.servers[0].setup.initial_cluster = Some(members);
    cluster.servers[0].launch();
    cluster.servers[0].wait_ready();
}

/// The first member returns to a majority that has lost a committed write, because one of them runs
/// on an old copy of its directory. The terms of the first member's log show that, or their first
/// requests do if both sides went through the same terms.
#[tokio::test]
async fn majority_that_lost_a_committed_write_is_detected() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    for server in &mut cluster.servers {
        server.kill();
    }
    let kept = cluster.servers[2].dir().join("kept");
    copy_dir(&cluster.servers[2].data_dir(), &kept);
    cluster.servers[0].launch();
    cluster.servers[2].launch();
    cluster.servers[0].wait_ready();
    let client = cluster.servers[0].client();
    until_async("the write", TIMEOUT, async || client.put(put("precious", "data")).await.ok())
        .await;
    cluster.servers[0].kill();
    cluster.servers[2].kill();
    cluster.servers[2].wipe();
    copy_dir(&kept, &cluster.servers[2].data_dir());
    cluster.servers[1].launch();
    cluster.servers[2].launch();
    cluster.servers[1].wait_ready();
    let client = cluster.servers[1].client();
    until_async("the write", TIMEOUT, async || client.put(put("other", "data")).await.ok()).await;
    cluster.servers[0].launch();
    let texts = [
        "is committed here with term",
        "has another entry at index",
        "members hold different data",
    ];
    let is_reported = |line: &String| texts.iter().any(|text| line.contains(text));
    until("a member to report it", TIMEOUT, || {
        cluster.servers.iter().flat_map(Server::lines).find(is_reported).map(drop)
    });
}

/// Both members have entries with the same origin, terms and indexes, but different values. Only
/// the first request of the last term shows the divergence.
#[tokio::test]
async fn divergent_data_at_same_revision_is_reported() {
    let mut cluster = Cluster::start(2);
    for server in &mut cluster.servers {
        server.kill();
        copy_dir(&server.data_dir(), &server.dir().join("common"));
    }
    let kept = cluster.servers[1].dir().join("kept");
    let mut shapes = Vec::new();
    // Repeat until two runs end with the same term and index, which vary with the elections.
    for value in ["one", "two", "three", "four", "five", "six", "seven", "eight"] {
        for server in &mut cluster.servers {
            server.launch();
        }
        for server in &mut cluster.servers {
            server.wait_ready();
        }
        let client = cluster.servers[0].client();
        client.put(put("k", value)).await.unwrap();
        let status = until_async("both to have it", TIMEOUT, async || {
            let statuses =
                [client.status().await.ok()?, cluster.servers[1].client().status().await.ok()?];
            let [a, b] = statuses;
            let is_same = a.raft_applied_index == b.raft_applied_index;
            (is_same && a.version == b.version).then_some((a.raft_term, a.raft_applied_index))
        })
        .await;
        for server in &mut cluster.servers {
            server.kill();
        }
        let slot = format!("{}-{}", status.0, status.1);
        if shapes.contains(&slot) {
            cluster.servers[1].wipe();
            copy_dir(&kept.join(&slot), &cluster.servers[1].data_dir());
            for server in &mut cluster.servers {
                server.launch();
            }

            let is_report = |line: &String| line.contains("has another entry at index");
            until("the report", TIMEOUT, || {
                cluster.servers.iter().flat_map(Server::lines).find(is_report)
            });
            return;
        }
        copy_dir(&cluster.servers[1].data_dir(), &kept.join(&slot));
        shapes.push(slot);
        for server in &mut cluster.servers {
            server.wipe();
            copy_dir(&server.dir().join("common"), &server.data_dir());
        }
    }
    panic!("no two of these logs have the same term and index: {shapes:?}");
}

/// A new cluster with the same URLs, another token and empty directories. A member of the old
/// cluster that still runs must not prevent its start.
#[tokio::test]
async fn a_new_cluster_starts_in_place_of_an_old_one() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    for server in &mut cluster.servers[..2] {
        server.kill();
        server.wipe();
        server.setup.flags.push("--initial-cluster-token=another".to_owned());
        server.launch();
    }
    for server in &mut cluster.servers[..2] {
        server.wait_ready();
    }
    let client = cluster.servers[0].client();
    until_async("a write", TIMEOUT, async || client.put(put("a", "1")).await.ok()).await;
}

/// `tests/data/norn-1` was written by the first released version, with a checkpoint, a compaction
/// and a lease, and the server was then killed.
#[tokio::test]
async fn first_data_format_opens_with_all_data() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/norn-1");
    copy_dir(&data, &server.data_dir());
    server.launch();
    server.wait_ready();
    let client = server.client();
    assert_eq!(client.hash_kv(55).await.unwrap().hash, 719_906_507, "as that version had it");
    assert_eq!(client.range(prefix("tail/")).await.unwrap().count, 12);
    let last = client.range(get("key/6")).await.unwrap();
    assert_eq!(&last.kvs[0].value[..], b"v38");
    let lease = client.range(get("leased")).await.unwrap().kvs[0].lease;
    assert_eq!(client.lease_ttl(lease, true).await.unwrap().keys, ["leased"]);
    client.put(put("tail/13", "13")).await.unwrap();
    server.crash_and_restart();
    assert_eq!(server.client().range(prefix("tail/")).await.unwrap().count, 13);
}
