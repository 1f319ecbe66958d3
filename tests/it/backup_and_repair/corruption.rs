//! Members with divergent data are detected at startup, by periodic checks, and by compaction
//! hashes.

use std::time::Duration;

use norn_membership::Lineage;
use norn_tests::cluster::initial_cluster;
use norn_tests::command::server_is_etcd;
use norn_tests::pb::alarm_request::AlarmAction;
use norn_tests::pb::{AlarmRequest, AlarmType};
use norn_tests::poll::until_async;
use norn_tests::req::*;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::backup_and_repair::offline::nornutl;
use crate::support::load::BackgroundWriter;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Three stopped members. The last was restored from a different snapshot: it has the same keys and
/// revisions, but other values.
async fn cluster_with_divergent_member(flag: &str) -> Cluster {
    let mut cluster = Cluster::start_with(3, &ServerSetup::default().flag(flag));
    for server in &mut cluster.servers {
        server.kill();
        server.wipe();
    }
    let members = initial_cluster(&cluster.servers);
    for (server, value) in cluster.servers.iter().zip(["good", "good", "evil"]) {
        let source = Server::start_with(ServerSetup::single_member());
        for key in ["a", "b", "c"] {
            source.client().put(put(key, value)).await.unwrap();
        }
        let snapshot: Vec<u8> = source
            .client()
            .snapshot()
            .await
            .unwrap()
            .into_iter()
            .flat_map(|part| part.blob.to_vec())
            .collect();
        let file = server.dir().join("snapshot");
        std::fs::write(&file, snapshot).unwrap();
        nornutl(&[
            "snapshot",
            "restore",
            file.to_str().unwrap(),
            &format!("--data-dir={}", server.data_dir().display()),
            &format!("--name={}", server.setup.name),
            &format!("--initial-cluster={members}"),
            &format!("--initial-advertise-peer-urls={}", server.peer_port.url()),
        ])
        .ok();

        // Members refuse a peer that began with other data. These record the same beginning, as if
        // the difference had arisen later.
        let file = server.data_dir().join("member/lineage.json");
        let mut lineage = Lineage::from_json(&std::fs::read(&file).unwrap()).unwrap();
        lineage.initial_state = Some(1);
        std::fs::write(file, lineage.to_json()).unwrap();
    }
    cluster
}

async fn start_members(cluster: &mut Cluster, count: usize) {
    for server in &mut cluster.servers[..count] {
        server.launch();
    }
    for server in &mut cluster.servers[..count] {
        server.wait_ready();
    }
}

/// ID of the member that a CORRUPT alarm names.
async fn wait_for_corrupt_alarm(cluster: &Cluster) -> u64 {
    let client = cluster.servers[0].client();
    let alarm = until_async("an alarm", TIMEOUT, async || {
        let alarms = client.alarm(AlarmRequest::default()).await.ok()?.alarms;
        alarms.into_iter().find(|alarm| alarm.alarm == AlarmType::Corrupt as i32)
    });
    alarm.await.member_id
}

async fn member_id(server: &Server) -> u64 {
    server.client().status().await.unwrap().header.unwrap().member_id
}

#[tokio::test]
async fn initial_corrupt_check_stops_divergent_member() {
    let mut cluster =
        cluster_with_divergent_member("--feature-gates=InitialCorruptCheck=true").await;
    start_members(&mut cluster, 2).await;
    let wrong = &mut cluster.servers[2];
    wrong.launch();
    wrong.wait_log("found data inconsistency with peers");
    assert!(!wrong.wait_exit(TIMEOUT).success());
    // The other members have the same data, and start again.
    cluster.servers[1].kill();
    cluster.servers[1].launch();
    cluster.servers[1].wait_log("initial corruption checking passed; no corruption");
    cluster.servers[1].wait_ready();
}

/// A divergent member is detected, named and replaced, while a client writes whenever it can.
#[tokio::test]
async fn periodic_corrupt_check_names_divergent_member() {
    let mut cluster = cluster_with_divergent_member("--corrupt-check-time=1s").await;
    start_members(&mut cluster, 2).await;
    let load = BackgroundWriter::start(&cluster.servers[0]);
    load.wait_for_writes(20).await;
    cluster.servers[2].launch();
    cluster.servers[2].wait_ready();
    let wrong = member_id(&cluster.servers[2]).await;
    let named = wait_for_corrupt_alarm(&cluster).await;
    // The leader assumes that its own data is correct. If the divergent member has been elected, it
    // names another one.
    assert!(named == wrong || cluster.leader().await == 2, "{named:x} instead of {wrong:x}");
    let client = cluster.servers[0].client();
    let refused = client.put(put("x", "y")).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: corrupt cluster");

    cluster.servers[2].kill();
    cluster.servers[2].wipe();
    until_async("the removal", TIMEOUT, async || client.member_remove(wrong).await.ok()).await;
    let url = cluster.servers[2].peer_port.url();
    until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok()).await;
    let members = initial_cluster(&cluster.servers);
    let server = &mut cluster.servers[2];
    server.setup.existing = true;
    server.setup.initial_cluster = Some(members);
    server.launch();
    server.wait_ready();
    let ended = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: named,
        alarm: AlarmType::Corrupt.into(),
    };
    client.alarm(ended).await.unwrap();
    load.wait_for_writes(20).await;
    cluster.assert_same_hash().await;
    load.assert_no_write_lost(&cluster.servers[2]).await;
}

#[tokio::test]
async fn compact_hash_check_names_divergent_member() {
    let flag = "--feature-gates=CompactHashCheck=true";
    let mut cluster = cluster_with_divergent_member(flag).await;
    for server in &mut cluster.servers {
        server.setup.flags.push("--compact-hash-check-time=1s".to_owned());
    }
    start_members(&mut cluster, 3).await;
    let wrong = member_id(&cluster.servers[2]).await;
    cluster.servers[0].client().compact(3).await.unwrap();
    assert_eq!(wait_for_corrupt_alarm(&cluster).await, wrong);
}

/// Two members of a new cluster find the last member of an old one at the address of their third
/// member.
#[tokio::test]
async fn corrupt_check_ignores_member_of_another_cluster() {
    let mut cluster = Cluster::start(3);
    cluster.servers[0].client().put(put("old", "data")).await.unwrap();
    for server in &mut cluster.servers[..2] {
        server.kill();
        server.wipe();
        server.setup.flags.push("--initial-cluster-token=next".to_owned());
        server.setup.flags.push("--corrupt-check-time=500ms".to_owned());
    }
    start_members(&mut cluster, 2).await;
    let client = cluster.servers[0].client();
    client.put(put("new", "data")).await.unwrap();
    let leader = client.status().await.unwrap().leader;
    let at = usize::from(member_id(&cluster.servers[0]).await != leader);
    cluster.servers[at].wait_log("finished peer corruption check");
    assert!(client.alarm(AlarmRequest::default()).await.unwrap().alarms.is_empty());
    client.put(put("new", "more")).await.unwrap();
}

#[tokio::test]
async fn initial_corrupt_check_runs_on_learner_restart() {
    let server = Server::start_with(ServerSetup::default());
    server.client().put(put("a", "1")).await.unwrap();
    let flag = "--feature-gates=InitialCorruptCheck=true";
    let mut learner = Server::prepare(
        ServerSetup { name: "n2".into(), existing: true, ..ServerSetup::default() }.flag(flag),
    );
    server.client().member_add(&learner.peer_port.url(), true).await.unwrap();
    let servers = initial_cluster(std::slice::from_ref(&server));
    let members = format!("{servers},n2={}", learner.peer_port.url());
    learner.setup.initial_cluster = Some(members);
    learner.launch();
    learner.wait_ready();
    learner.kill();
    learner.launch();
    learner.wait_log("initial corruption checking passed; no corruption");
    learner.wait_ready();
}

#[tokio::test]
async fn initial_corrupt_check_passes_after_missed_compaction_of_empty_store() {
    if server_is_etcd() {
        return; // etcd refuses to start.
    }
    let setup = ServerSetup::default().flag("--feature-gates=InitialCorruptCheck=true");
    let mut cluster = Cluster::start_with(3, &setup);
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    client.put(put("a", "1")).await.unwrap();
    client.compact(2).await.unwrap();
    client.delete(del("a")).await.unwrap();
    cluster.assert_same_hash().await;
    let absent = &mut cluster.servers[(leader + 1) % 3];
    absent.terminate();
    client.compact(3).await.unwrap();
    absent.launch();
    absent.wait_ready();
    assert_eq!(absent.client().range(all()).await.unwrap().count, 0);
}
