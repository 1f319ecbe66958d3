//! Rollbacks from Norn to etcd 3.5 and 3.6.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{
    Output, find_old_tool, find_tool, nornctl_path, nornutl_path, run, server_path,
};
use norn_tests::http::get;
use norn_tests::poll::until;
use norn_tests::{Cluster, Server, ServerSetup, req};

const TIMEOUT: Duration = Duration::from_secs(60);
const WILL_RISE: &str = "the cluster version will rise";

fn etcd(version: &str) -> Option<PathBuf> {
    match version {
        "3.7" => find_tool("NORN_TEST_ETCD", "etcd"),
        "3.6" => find_old_tool("NORN_TEST_ETCD_3_6", "etcd-3.6"),
        "3.5" => find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5"),
        _ => panic!("there is no etcd {version} among the tools"),
    }
}

fn wait_version(server: &Server, version: &str) {
    until(version, TIMEOUT, || {
        let found = get(&server.client_address(), "/version").json();
        (found["etcdcluster"] == format!("{version}.0")).then_some(())
    });
}

fn export(server: &Server, flags: &[&str]) -> Output {
    let mut command = Command::new(nornutl_path());
    command.arg("export").arg("--data-dir").arg(server.data_dir());
    run(command.arg("--to").arg(server.dir().join("export")).args(flags), TIMEOUT)
}

/// Replaces the data of a stopped member with its export, and its program with `etcd`.
fn switch_to_etcd(server: &mut Server, etcd: &Path, flags: &[&str]) -> Output {
    let output = export(server, flags);
    assert!(output.status.success(), "{output:#?}");

    let member = server.data_dir().join("member");
    std::fs::remove_dir_all(&member).unwrap();
    std::fs::rename(server.dir().join("export/member"), member).unwrap();
    std::fs::remove_dir(server.dir().join("export")).unwrap();

    // A directory that was restored and has never run has no such file.
    _ = std::fs::remove_file(server.data_dir().join("proxy"));

    server.setup.binary = etcd.to_owned();
    server.setup.flags.retain(|flag| !flag.starts_with("--max-cluster-version"));
    output
}

fn switch_to_norn(server: &mut Server, flags: &[&str]) {
    server.terminate();
    server.setup.binary = server_path().to_owned();
    server.setup.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    server.launch();
    server.wait_ready();
}

async fn start_etcd(etcd: &Path, version: &str, members: usize) -> Cluster {
    let cluster = Cluster::start_with(members, &ServerSetup::with_binary(etcd));
    cluster.servers.iter().for_each(|server| wait_version(server, version));
    write(&cluster, "etcd").await;
    cluster
}

/// Writes a key with a lease. A put can be lost while a leader stops, and repeating it is harmless.
async fn write(cluster: &Cluster, key: &str) {
    let client = cluster.servers[0].client();
    norn_tests::poll::until_async("a put", TIMEOUT, async || {
        let lease = client.lease_grant(0, 600).await.ok()?.id;
        client.put(norn_tests::pb::PutRequest { lease, ..req::put(key, "v") }).await.ok()
    })
    .await;
}

async fn assert_keys(cluster: &Cluster, count: i64) {
    for client in cluster.clients() {
        let read = async || client.range(req::all()).await.ok();
        let all = norn_tests::poll::until_async("a read", TIMEOUT, read).await;
        assert_eq!(all.count, count);
        assert!(client.lease_ttl(all.kvs[0].lease, false).await.unwrap().ttl > 0);
    }
}

async fn export_leads_back_to(version: &str) {
    let Some(etcd) = etcd(version) else { return };
    let mut cluster = start_etcd(&etcd, version, 3).await;
    cluster.servers.iter_mut().for_each(|server| switch_to_norn(server, &[]));
    for server in &mut cluster.servers {
        assert!(server.wait_log(WILL_RISE).contains(&format!("--max-cluster-version={version}")));
        wait_version(server, "3.7");
    }
    write(&cluster, "norn").await;
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        let output = switch_to_etcd(server, &etcd, &[]);
        assert!(output.stdout.contains(&format!("for etcd {version}.0")), "{output:#?}");
        assert!(output.stderr.contains("stop and export all of them"), "{output:#?}");
    }
    crate::security::tls::start_all(&mut cluster);
    write(&cluster, "etcd again").await;
    assert_keys(&cluster, 3).await;
}

#[tokio::test]
async fn export_leads_back_to_etcd_3_5() {
    export_leads_back_to("3.5").await;
}

#[tokio::test]
async fn export_leads_back_to_etcd_3_6() {
    export_leads_back_to("3.6").await;
}

#[tokio::test]
async fn held_version_allows_a_rolling_rollback() {
    let Some(etcd) = etcd("3.5") else { return };
    let mut cluster = start_etcd(&etcd, "3.5", 3).await;
    for (index, server) in cluster.servers.iter_mut().enumerate() {
        // One member is enough, whichever leads.
        switch_to_norn(server, if index == 0 { &["--max-cluster-version=3.5"] } else { &[] });
    }
    assert_eq!(get(&cluster.servers[0].peer_address(), "/version").json()["etcdserver"], "3.5.0");
    assert_eq!(cluster.servers[0].client().status().await.unwrap().version, "3.7.5");
    write(&cluster, "norn").await;
    for index in 0..3 {
        let server = &mut cluster.servers[index];
        server.terminate();
        let output = switch_to_etcd(server, &etcd, &[]);
        assert!(!output.stderr.contains("stop and export all"), "the version rose: {output:#?}");
        server.launch();
        server.wait_ready();
        write(&cluster, &format!("rolled back {index}")).await;
    }
    assert_keys(&cluster, 5).await;
}

/// A sole member decides the version in its first turn as leader.
#[tokio::test]
async fn version_rises_only_when_the_flag_is_removed() {
    let mut server =
        Server::start_with(ServerSetup::single_member().flag("--max-cluster-version=3.5"));
    wait_version(&server, "3.5");
    server.crash_and_restart();
    server.client().put(req::put("k", "v")).await.unwrap();
    assert_eq!(get(&server.client_address(), "/version").json()["etcdcluster"], "3.5.0");
    assert_eq!(server.count_lines(WILL_RISE), 0);
    let flag = server.setup.flags.pop().unwrap();
    server.crash_and_restart();
    assert!(server.wait_log(WILL_RISE).contains(r#""from":"3.5","to":"3.7""#));
    wait_version(&server, "3.7");
    server.setup.flags.push(flag);
    server.crash_and_restart();
    server.client().put(req::put("k", "v")).await.unwrap();
    assert_eq!(get(&server.client_address(), "/version").json()["etcdcluster"], "3.7.0");
    server.wait_log("already above --max-cluster-version");
}

async fn backup_of_norn_reaches(version: &str) {
    let Some(etcd) = etcd(version) else { return };
    let mut cluster = Cluster::start_with(1, &ServerSetup::single_member());
    write(&cluster, "norn").await;
    let server = &cluster.servers[0];
    let backup = server.dir().join("backup.db");
    let mut save = Command::new(nornctl_path());
    run(save.args(["--endpoints", &server.client_url(), "snapshot", "save"]).arg(&backup), TIMEOUT)
        .ok();

    let server = &mut cluster.servers[0];
    server.kill();
    server.wipe();

    let peer = server.peer_port.url();
    let mut restore = Command::new(nornutl_path());
    restore.args(["snapshot", "restore", "--name=n1", "--initial-advertise-peer-urls", &peer]);
    restore.arg(format!("--initial-cluster=n1={peer}")).arg("--data-dir").arg(server.data_dir());
    run(restore.arg(&backup), TIMEOUT).ok();
    for wrong in ["3.4", "3.8", "three"] {
        assert!(!export(server, &["--target-version", wrong]).status.success());
    }
    switch_to_etcd(server, &etcd, &["--target-version", version]);
    crate::security::tls::start_all(&mut cluster);
    assert_keys(&cluster, 1).await;
}

#[tokio::test]
async fn backup_of_norn_reaches_etcd_3_5() {
    backup_of_norn_reaches("3.5").await;
}

#[tokio::test]
async fn backup_of_norn_reaches_etcd_3_6() {
    backup_of_norn_reaches("3.6").await;
}

#[tokio::test]
async fn backup_of_norn_reaches_etcd_3_7() {
    backup_of_norn_reaches("3.7").await;
}

#[tokio::test]
async fn member_with_a_wal_dir_is_exported() {
    let Some(etcd) = etcd("3.5") else { return };
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| dir.path().join(name).display().to_string());
    let mut cluster =
        Cluster::start_with(1, &ServerSetup::single_member().flag(format!("--wal-dir={old}")));
    write(&cluster, "norn").await;
    let server = &mut cluster.servers[0];
    server.kill();
    assert!(export(server, &[]).stderr.contains("--source-wal-dir"));
    switch_to_etcd(
        server,
        &etcd,
        &["--target-version=3.5", "--source-wal-dir", &old, "--wal-dir", &new],
    );
    server.setup.flags.push(format!("--wal-dir={new}"));
    crate::security::tls::start_all(&mut cluster);
    assert_keys(&cluster, 1).await;
}
