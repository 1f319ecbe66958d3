//! Members that have lost their data, or whose flags list other members than the cluster has, as
//! kubeadm's do.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{nornctl_path, nornutl_path, run};
use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup};

use crate::cluster::failover::id_of;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Grows a cluster to three members, as `kubeadm join` does. It has the key `k`.
async fn grow_cluster() -> Cluster {
    let setup = ServerSetup::default().flag("--strict-reconfig-check=false");
    let prepare = |i| Server::prepare(ServerSetup { name: format!("n{i}"), ..setup.clone() });
    let mut servers: Vec<Server> = (1..=3).map(prepare).collect();
    for index in 0..3 {
        if index > 0 {
            let url = servers[index].peer_port.url();
            servers[0].client().member_add(&url, false).await.unwrap();
            servers[index].setup.initial_cluster = Some(initial_cluster(&servers[..=index]));
            servers[index].setup.existing = true;
        }
        servers[index].launch();
        servers[index].wait_ready();
    }
    servers[0].client().put(put("k", "saved")).await.unwrap();
    Cluster { servers }
}

pub(crate) async fn save_snapshot(server: &Server) -> PathBuf {
    let parts = server.client().snapshot().await.unwrap();
    let backup = server.dir().join("backup.db");
    std::fs::write(&backup, parts.into_iter().flat_map(|part| part.blob).collect::<Vec<_>>())
        .unwrap();
    backup
}

pub(crate) fn restore(server: &mut Server, backup: &Path, members: &str) {
    restore_with(nornutl_path(), server, backup, members);
}

pub(crate) fn restore_with(tool: &Path, server: &mut Server, backup: &Path, members: &str) {
    server.wipe();
    let mut restore = Command::new(tool);
    restore.args(["snapshot", "restore"]).arg(backup);
    restore.args(["--name", &server.setup.name, "--initial-cluster", members]);
    restore.args(["--initial-advertise-peer-urls", &server.peer_port.url()]);
    run(restore.arg("--data-dir").arg(server.data_dir()), TIMEOUT).ok();
}

#[tokio::test]
async fn first_member_stops_for_good_if_it_returns_with_an_empty_disk() {
    let mut cluster = grow_cluster().await;
    let other = cluster.servers[1].client();
    let first = &mut cluster.servers[0];
    first.kill();
    first.wipe();
    first.launch();
    assert!(!first.wait_exit(TIMEOUT).success());
    assert!(first.exit_reason().contains("has already been bootstrapped"), "{}", first.log_tail());
    assert!(first.try_start().unwrap_err().reason.contains("must not vote again"));
    let read = until_async("a read", TIMEOUT, async || other.range(get("k")).await.ok()).await;
    assert_eq!(read.kvs[0].value, "saved");
}

#[tokio::test]
async fn survivor_stays_apart_from_a_majority_that_has_bootstrapped_again() {
    let mut cluster = Cluster::start(3);
    cluster.servers[0].client().put(put("k", "old")).await.unwrap();
    cluster.servers.iter_mut().for_each(Server::kill);
    let mut survivor = cluster.servers.remove(0);
    cluster.servers.iter_mut().for_each(Server::wipe);
    crate::security::tls::start_all(&mut cluster);
    cluster.servers[0].client().put(put("k", "new")).await.unwrap();
    survivor.launch();
    survivor.wait_log("the sender's log has another origin");
    cluster.servers[0].wait_log("the sender's log has another origin");
    assert_eq!(cluster.servers[1].client().range(get("k")).await.unwrap().kvs[0].value, "new");
    assert!(!survivor.lines().iter().any(|line| line.contains("ready to serve")));
}

#[test]
fn longer_list_does_not_bootstrap_beside_a_running_cluster() {
    let second = Server::prepare(ServerSetup { name: "n2".into(), ..ServerSetup::default() });
    let mut servers = [Server::start(), second];
    servers[1].setup.initial_cluster = Some(initial_cluster(&servers));
    let reason = servers[1].try_start().unwrap_err().reason;
    assert!(reason.contains("already belongs to a cluster"), "{reason}");
}

#[tokio::test]
async fn added_members_that_lose_their_disks_do_not_bootstrap_beside_the_first() {
    let mut cluster = grow_cluster().await;
    let members = initial_cluster(&cluster.servers);
    cluster.servers[1..].iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers[1..] {
        server.wipe();
        server.setup.initial_cluster = Some(members.clone());
        server.setup.existing = false;
        let reason = server.try_start().unwrap_err().reason;
        assert!(reason.contains("already belongs to a cluster"), "{reason}");
    }
}

#[tokio::test]
async fn any_two_restored_members_serve_beside_an_old_one() {
    for survivor in 0..3 {
        let mut cluster = grow_cluster().await;
        let backup = save_snapshot(&cluster.servers[0]).await;
        cluster.servers[0].client().put(put("k", "lost")).await.unwrap();
        cluster.servers.iter_mut().for_each(Server::kill);
        let members = initial_cluster(&cluster.servers);
        let mut old = cluster.servers.remove(survivor);
        old.launch();
        norn_tests::server::wait_listening(&old.peer_address());
        for server in &mut cluster.servers {
            restore(server, &backup, &members);
            server.launch();
        }
        for server in &mut cluster.servers {
            server.wait_ready();
            assert_eq!(server.client().range(get("k")).await.unwrap().kvs[0].value, "saved");
        }
        old.wait_log("cluster ID mismatch");
    }
}

#[tokio::test]
async fn late_restored_member_finds_a_leader_that_has_moved() {
    let mut cluster = grow_cluster().await;
    let backup = save_snapshot(&cluster.servers[0]).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let members = initial_cluster(&cluster.servers);
    cluster.servers.iter_mut().for_each(|server| restore(server, &backup, &members));
    let mut late = cluster.servers.remove(2);
    cluster.servers.iter_mut().for_each(Server::launch);
    cluster.servers.iter_mut().for_each(Server::wait_ready);

    let moved = &mut cluster.servers[0];
    let port = Port::reserve().unwrap();
    let id = id_of(moved).await;
    let mut update = Command::new(nornctl_path());
    update.args(["--endpoints", &moved.client_url(), "member", "update", &format!("{id:x}")]);
    run(update.args(["--peer-urls", &port.url()]), TIMEOUT).ok();
    moved.kill();
    moved.setup.omitted.push("--listen-peer-urls".into());
    moved.setup.flags.push(format!("--listen-peer-urls={}", port.url()));
    moved.launch();
    moved.wait_ready();
    let other = cluster.servers[1].client();
    until_async("the transfer", TIMEOUT, async || {
        let _ = other.move_leader(id).await;
        (other.status().await.unwrap().leader == id).then_some(())
    })
    .await;

    late.launch();
    late.wait_ready();
    assert_eq!(late.client().range(get("k")).await.unwrap().kvs[0].value, "saved");
}
