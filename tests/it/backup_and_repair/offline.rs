//! `nornutl` on real data: a server starts on its output, and read-only commands change nothing.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures_util::future::try_join_all;
use norn_tests::cluster::initial_cluster;
use norn_tests::command::{Output, find_tool, nornutl_path, run};
use norn_tests::poll::until_async;
use norn_tests::req::*;
use norn_tests::{Client, Cluster, Server, ServerSetup};

use crate::support::load::BackgroundWriter;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn nornutl(args: &[&str]) -> Output {
    run(Command::new(nornutl_path()).args(args), TIMEOUT)
}

pub(crate) async fn fill(client: &Client, count: usize) {
    for i in 0..count {
        client.put(put(&format!("k{i:03}"), &format!("value {i}"))).await.expect("a put");
    }
}

pub(crate) async fn assert_has_keys(client: &Client, count: usize) {
    let read = until_async("a read", TIMEOUT, async || client.range(prefix("k")).await.ok()).await;
    let values: Vec<&[u8]> = read.kvs.iter().map(|kv| &kv.value[..]).collect();
    let expected: Vec<String> = (0..count).map(|i| format!("value {i}")).collect();
    assert_eq!(values, expected.iter().map(String::as_bytes).collect::<Vec<_>>());
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

#[tokio::test]
async fn a_directory_is_examined_and_defragmented_in_place() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 40).await;
    client.compact(30).await.unwrap();
    let hash = client.hash_kv(0).await.unwrap();
    let dir = server.data_dir();
    // A server is still running on this directory.
    let busy = nornutl(&["hashkv", path_str(&dir), "--timeout=100ms"]);
    assert!(!busy.status.success() && busy.stderr.contains("a server is running"), "{busy:?}");
    server.kill();
    let expected = format!("{}, {}, {}\n", hash.hash, hash.hash_revision, hash.compact_revision);
    assert_eq!(nornutl(&["hashkv", path_str(&dir)]).ok(), expected);
    assert!(nornutl(&["snapshot", "status", path_str(&dir)]).ok().contains(", 41, 40, "));
    nornutl(&["defrag", "--data-dir", path_str(&dir)]).ok();
    assert_eq!(nornutl(&["hashkv", path_str(&dir)]).ok(), expected);
    server.launch();
    server.wait_ready();
    assert_has_keys(&client, 40).await;
}

/// Two of three members permanently lose their disks while a client writes. The cluster is
/// recovered with all data of the third member, and new members join it.
#[tokio::test]
async fn a_cluster_is_recovered_from_the_one_disk_that_is_left() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    fill(&cluster.servers[0].client(), 50).await;
    let load = BackgroundWriter::start(&cluster.servers[0]);
    load.wait_for_writes(50).await;
    for server in &mut cluster.servers {
        server.kill();
    }
    for server in &mut cluster.servers[1..] {
        server.wipe();
    }
    let dir = cluster.servers[0].data_dir();
    let before = nornutl(&["hashkv", path_str(&dir)]).ok();
    // Without `--yes` or a confirmation, nothing is changed.
    let unconfirmed = nornutl(&["recover", path_str(&dir)]);
    assert!(
        !unconfirmed.status.success() && unconfirmed.stdout.contains("n2 and n3"),
        "{unconfirmed:?}"
    );
    assert_eq!(nornutl(&["hashkv", path_str(&dir)]).ok(), before);

    let done = nornutl(&["recover", path_str(&dir), "--yes"]).ok();
    assert!(done.contains("member.before-recovery-1") && done.contains("member add n2"), "{done}");
    let first = &mut cluster.servers[0];
    first.launch();
    first.wait_ready();
    let client = first.client();
    assert_has_keys(&client, 50).await;
    assert_eq!(client.member_list().await.unwrap().members.len(), 1);
    // Revisions are bumped, so that no client mistakes a new one for one that may have been lost.
    let revision = client.put(put("new", "1")).await.unwrap().header.unwrap().revision;
    assert!(revision > 1_000_000_000, "{revision}");
    for index in 1..3 {
        let url = cluster.servers[index].peer_port.url();
        until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok())
            .await;
        let members = initial_cluster(&cluster.servers[..=index]);
        let flags = ["--initial-cluster-state=existing", &format!("--initial-cluster={members} ")];
        assert!(flags.iter().all(|flag| done.contains(flag)), "{done}");
        let server = &mut cluster.servers[index];
        server.setup.existing = true;
        server.setup.initial_cluster = Some(members);
        server.launch();
        server.wait_ready();
    }
    load.wait_for_writes(20).await;
    cluster.assert_same_hash().await;
    assert_has_keys(&cluster.servers[2].client(), 50).await;
    load.assert_no_write_lost(&cluster.servers[2]).await;
}

/// etcd's `--force-new-cluster` flag does the same, and the survivor keeps its ID.
#[tokio::test]
async fn force_new_cluster_keeps_data_and_member_id() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let client = cluster.servers[0].client();
    fill(&client, 20).await;
    cluster.assert_same_hash().await;
    let id = client.status().await.unwrap().header.unwrap().member_id;
    for server in &mut cluster.servers {
        server.kill();
    }
    let first = &mut cluster.servers[0];
    first.setup.flags.push("--force-new-cluster".to_owned());
    first.launch();
    first.wait_log("forcing restart member");
    first.wait_ready();
    assert_has_keys(&client, 20).await;
    let members = client.member_list().await.unwrap().members;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [id]);
    // A member that is alone already loses nothing with the flag.
    client.put(put("k020", "value 20")).await.unwrap();
    first.crash_and_restart();
    assert_has_keys(&client, 21).await;
    first.kill();
    first.setup.flags.pop();
    first.launch();
    first.wait_ready();
    assert_has_keys(&client, 21).await;
}

#[tokio::test]
async fn etcd_starts_on_exported_data_dir() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut server = Server::start_with(ServerSetup::single_member().flag("--snapshot-count=50"));
    let client = server.client();
    fill(&client, 200).await;
    client.lease_grant(77, 3600).await.unwrap();
    let id = client.status().await.unwrap().header.unwrap().member_id;
    server.kill();
    let new = server.dir().join("exported");
    nornutl(&["export", "--data-dir", path_str(&server.data_dir()), "--to", path_str(&new)]).ok();
    server.wipe();
    std::fs::rename(&new, server.data_dir()).unwrap();
    server.setup.binary = etcd;
    server.launch();
    server.wait_ready();
    assert_has_keys(&client, 200).await;
    assert_eq!(client.leases().await.unwrap().leases.len(), 1);
    assert_eq!(client.status().await.unwrap().header.unwrap().member_id, id);
    client.put(put("k200", "value 200")).await.unwrap();
    server.crash_and_restart();
    assert_has_keys(&client, 201).await;
}

/// Saves a snapshot, and then deletes the server's data.
async fn save_snapshot_and_wipe(server: &mut Server) {
    let parts = server.client().snapshot().await.unwrap();
    let file = server.dir().join("backup.db");
    std::fs::write(&file, parts.iter().flat_map(|part| part.blob.to_vec()).collect::<Vec<u8>>())
        .unwrap();
    server.kill();
    server.wipe();
}

/// Restores the snapshot of [`save_snapshot_and_wipe`] as the server's data.
fn restore(server: &Server, args: &[&str]) -> Output {
    let url = server.peer_port.url();
    let file = server.dir().join("backup.db");
    let dir = server.data_dir();
    let mut command = Command::new(nornutl_path());
    command.args(["snapshot", "restore"]).arg(file).args(["--name=n1", "--data-dir"]).arg(dir);
    command.arg(format!("--initial-cluster=n1={url}"));
    command.arg(format!("--initial-advertise-peer-urls={url}"));
    run(command.args(args), TIMEOUT)
}

/// Revisions are bumped, so that clients do not mistake new ones for old ones. A bump that brings
/// them near the end of their range is rejected.
#[tokio::test]
async fn restore_bumps_revision_up_to_a_limit() {
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 10).await;
    save_snapshot_and_wipe(&mut server).await;
    let most = (1u64 << 61) - 11;
    let beyond = restore(&server, &[&format!("--bump-revision={}", most + 1), "--mark-compacted"]);
    let args = format!("--bump-revision must be at most {most} ");
    assert!(!beyond.status.success() && beyond.stderr.contains(&args), "{beyond:?}");
    assert!(!server.data_dir().join("member").exists(), "a member is left behind");
    restore(&server, &[&format!("--bump-revision={most}"), "--mark-compacted"]).ok();
    server.launch();
    server.wait_ready();
    assert_has_keys(&client, 10).await;
    let response = client.put(put("k010", "value 10")).await.unwrap();
    assert_eq!(response.header.unwrap().revision, (1 << 61) + 1);
    server.crash_and_restart();
    assert_has_keys(&client, 11).await;
}

/// There are more leases than the server writes to a snapshot in one chunk.
#[tokio::test]
async fn snapshot_preserves_thousands_of_leases() {
    const LEASES: i64 = 2_500;
    let mut server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    fill(&client, 10).await;
    for first in (1..=LEASES).step_by(100) {
        let grants = (first..first + 100).map(|id| client.lease_grant(id, 3600));
        try_join_all(grants).await.unwrap();
    }
    save_snapshot_and_wipe(&mut server).await;
    restore(&server, &[]).ok();
    server.launch();
    server.wait_ready();
    assert_has_keys(&client, 10).await;
    let mut leases: Vec<i64> =
        client.leases().await.unwrap().leases.iter().map(|lease| lease.id).collect();
    leases.sort_unstable();
    assert_eq!(leases, (1..=LEASES).collect::<Vec<_>>());
}
