//! Members that bootstrap, join and replace themselves: `--initial-cluster-state=auto` and `join`.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::cluster::initial_cluster;
use norn_tests::command::{find_tool, nornctl_path, nornutl_path, run};
use norn_tests::page::Page;
use norn_tests::poll::{until, until_async};
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup, http};

use crate::cluster::failover::id_of;
use crate::cluster::identity::{restore, save_snapshot};
use crate::security::tls::{prepare_tls_peers, start_all};

const TIMEOUT: Duration = Duration::from_secs(30);
const REPLACED: &str = "replacing a member that has started with an empty data directory";

fn set_state(server: &mut Server, state: &str) {
    server.setup.flags.push(format!("--initial-cluster-state={state}"));
}

/// Servers whose URLs follow from the list.
pub(crate) fn prepare(count: usize) -> Cluster {
    let derived =
        ["--advertise-client-urls", "--listen-peer-urls", "--initial-advertise-peer-urls"];
    let setup = ServerSetup { omitted: derived.map(str::to_owned).into(), ..Default::default() };
    let server = |n| Server::prepare(ServerSetup { name: format!("n{n}"), ..setup.clone() });
    let mut servers: Vec<_> = (1..=count).map(server).collect();
    servers.iter_mut().for_each(|server| set_state(server, "auto"));
    set_list(&mut servers);
    Cluster { servers }
}

pub(crate) fn set_list(servers: &mut [Server]) {
    let list = initial_cluster(servers);
    servers.iter_mut().for_each(|server| server.setup.initial_cluster = Some(list.clone()));
}

/// A running cluster that has the key `k`.
pub(crate) async fn start(count: usize) -> Cluster {
    let mut cluster = prepare(count);
    start_all(&mut cluster);
    cluster.servers[0].client().put(put("k", "saved")).await.unwrap();
    cluster
}

pub(crate) fn wipe_and_launch(server: &mut Server) {
    server.kill();
    server.wipe();
    server.launch();
}

/// Waits until `/readyz` gives this reason, and checks that the member is live.
pub(crate) fn wait_for_reason(server: &Server, reason: &str) {
    let address = server.client_address();
    until(reason, TIMEOUT, || {
        let page = http::try_exchange(&address, "GET", "/readyz?verbose", &[], TIMEOUT).ok()?;
        (page.status == 503 && page.text().contains(reason)).then_some(())
    });
    assert_eq!(http::get(&address, "/livez").status, 200);
    assert!(http::get(&address, "/metrics").text().contains("\nnorn_member_waiting 1\n"));
}

async fn assert_all_vote(cluster: &Cluster) {
    for client in cluster.clients() {
        assert_eq!(client.range(get("k")).await.unwrap().kvs[0].value, "saved");
        let members = client.member_list().await.unwrap().members;
        let voters = members.iter().filter(|member| !member.is_learner).count();
        assert_eq!((members.len(), voters), (cluster.servers.len(), cluster.servers.len()));
    }
    cluster.assert_same_hash().await;
}

async fn cluster_id(server: &Server) -> u64 {
    server.client().status().await.unwrap().header.unwrap().cluster_id
}

#[tokio::test]
async fn bootstrap_waits_for_all_members_and_names_the_missing() {
    let mut cluster = prepare(3);
    let missing = format!("n3 at {}", cluster.servers[2].peer_port.url());
    cluster.servers[..2].iter_mut().for_each(Server::launch);
    cluster.servers[..2].iter().for_each(|server| wait_for_reason(server, &missing));
    cluster.servers[1].wait_log(&missing);
    assert!(cluster.servers[0].client().put(put("k", "early")).await.is_err());

    cluster.servers[2].setup.flags.push("--initial-cluster-token=typo".into());
    cluster.servers[2].launch();
    wait_for_reason(&cluster.servers[0], "it has another --initial-cluster-token");
    cluster.servers[2].kill();
    cluster.servers[2].setup.flags.pop();
    cluster.servers[2].launch();
    cluster.servers.iter_mut().for_each(Server::wait_ready);
    cluster.servers[0].client().put(put("k", "saved")).await.unwrap();
    assert_all_vote(&cluster).await;
    assert_eq!(cluster.servers[0].count_lines(REPLACED), 0);
}

#[tokio::test]
async fn name_and_urls_follow_from_the_host_name() {
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let mut server = prepare(1).servers.remove(0);
    server.setup.omitted.push("--name".into());
    let other = format!("other-host={}", server.peer_port.url());
    server.setup.initial_cluster = Some(other.clone());
    assert!(server.try_start().unwrap_err().reason.contains("or --name one of its names"));
    server.setup.initial_cluster = Some(format!("{}={}", host_name.trim(), server.peer_port.url()));
    server.try_start().unwrap();
    let member = server.client().member_list().await.unwrap().members.remove(0);
    assert_eq!((&*member.name, member.client_ur_ls), (host_name.trim(), vec![server.client_url()]));
    // With data, it no longer needs its entry.
    server.setup.initial_cluster = Some(other);
    server.crash_and_restart();
}

#[tokio::test]
async fn wiped_leader_is_replaced_and_reported_with_mtls_and_authentication() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "peers");
    let pair = ca.issue("member");
    let setup = ServerSetup::default()
        .flag("--initial-cluster-state=auto")
        .flag(format!("--peer-cert-file={}", pair.cert))
        .flag(format!("--peer-key-file={}", pair.key))
        .flag(format!("--peer-trusted-ca-file={}", ca.file))
        .flag("--peer-client-cert-auth");
    let mut cluster = prepare_tls_peers(3, &setup);
    for server in &mut cluster.servers {
        server.setup.flags.push(format!("--audit-log={}", server.dir().join("audit").display()));
    }
    start_all(&mut cluster);
    let leader = cluster.leader().await;
    let old = id_of(&cluster.servers[leader]).await;
    let url = cluster.servers[leader].client_url();
    let ctl = |args: &str| {
        run(Command::new(nornctl_path()).args(["--endpoints", &url]).args(args.split(' ')), TIMEOUT)
    };
    for args in ["put k saved", "user add root:pw", "user grant-role root root", "auth enable"] {
        ctl(args).ok();
    }

    wipe_and_launch(&mut cluster.servers[leader]);
    cluster.servers[leader].wait_ready();
    assert_eq!(ctl("--user root:pw get k --print-value-only").ok(), "saved\n");
    assert!(!ctl("get k").status.success());
    let witness = &mut cluster.servers[(leader + 1) % 3];
    assert!(witness.wait_log(REPLACED).contains(&format!("\"member-id\":\"{old:x}\"")));
    let metrics = http::get(&witness.client_address(), "/metrics").text();
    assert!(metrics.contains("\nnorn_member_replacements_total 1\n"));
    until("the audit record", TIMEOUT, || {
        let audit = std::fs::read_to_string(witness.dir().join("audit")).unwrap();
        audit.contains(&format!("\"operation\":\"MemberReplace\",\"id\":\"{old:x}\"")).then_some(())
    });
}

#[tokio::test]
async fn longer_lists_grow_one_member_to_five_without_a_failed_write() {
    let mut cluster = prepare(5);
    set_list(&mut cluster.servers[..1]);
    cluster.servers[0].try_start().unwrap();
    let client = cluster.servers[0].client();
    let stop = Arc::new(AtomicBool::new(false));
    let is_stopped = Arc::clone(&stop);
    let writer = tokio::spawn(async move {
        while !is_stopped.load(Ordering::Relaxed) {
            client.put(put("k", "saved")).await.unwrap();
        }
    });
    let cluster = tokio::task::spawn_blocking(move || {
        for count in [3, 5] {
            set_list(&mut cluster.servers[..count]);
            cluster.servers[count - 2..count].iter_mut().for_each(Server::launch);
            cluster.servers[..count].iter_mut().for_each(Server::wait_ready);
        }
        cluster
    });
    let cluster = cluster.await.unwrap();
    stop.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    assert_all_vote(&cluster).await;
}

#[tokio::test]
async fn after_losing_all_volumes_join_serves_nothing_and_auto_starts_another_cluster() {
    let mut cluster = start(3).await;
    let old_id = cluster_id(&cluster.servers[0]).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let kept = cluster.servers[2].dir().join("old");
    std::fs::rename(cluster.servers[2].data_dir(), &kept).unwrap();
    cluster.servers[..2].iter_mut().for_each(Server::wipe);
    for server in &mut cluster.servers {
        set_state(server, "join");
        server.launch();
    }
    wait_for_reason(
        &cluster.servers[0],
        "no listed member reports data (n2 is empty; n3 is empty)",
    );

    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.servers.iter_mut().for_each(|server| set_state(server, "auto"));
    start_all(&mut cluster);
    assert_ne!(cluster_id(&cluster.servers[0]).await, old_id);
    assert_eq!(cluster.servers[0].client().range(get("k")).await.unwrap().count, 0);

    let old = &mut cluster.servers[2];
    old.kill();
    old.wipe();
    std::fs::rename(kept, old.data_dir()).unwrap();
    old.launch();
    old.wait_log("cluster ID mismatch");
    wait_for_reason(old, "other members have a leader (n1 is in cluster");
}

#[tokio::test]
async fn lost_majority_waits_until_the_survivor_is_recovered() {
    let mut cluster = start(3).await;
    assert_all_vote(&cluster).await;
    cluster.servers[..2].iter_mut().for_each(Server::kill);
    cluster.servers[..2].iter_mut().for_each(wipe_and_launch);
    wait_for_reason(&cluster.servers[0], "run nornutl recover");
    cluster.servers[2].terminate();
    let mut recover = Command::new(nornutl_path());
    run(recover.args(["recover", "--yes"]).arg(cluster.servers[2].data_dir()), TIMEOUT).ok();
    cluster.servers[2].launch();
    cluster.servers.iter_mut().for_each(Server::wait_ready);
    assert_all_vote(&cluster).await;
}

#[tokio::test]
async fn restored_member_is_joined_by_the_others() {
    let mut cluster = start(3).await;
    let backup = save_snapshot(&cluster.servers[0]).await;
    cluster.servers.iter_mut().for_each(Server::kill);
    let alone = initial_cluster(&cluster.servers[1..2]);
    restore(&mut cluster.servers[1], &backup, &alone);
    [0, 2].into_iter().for_each(|index| cluster.servers[index].wipe());
    start_all(&mut cluster);
    assert_all_vote(&cluster).await;
}

#[tokio::test]
async fn removed_member_stays_idle_and_a_shorter_list_removes_nobody() {
    let mut cluster = start(3).await;
    cluster.servers[2].terminate();
    set_list(&mut cluster.servers[..2]);
    cluster.servers[..2].iter_mut().for_each(Server::crash_and_restart);
    cluster.servers[2].try_start().unwrap();
    assert_all_vote(&cluster).await;

    let client = cluster.servers[0].client();
    let id = id_of(&cluster.servers[2]).await;
    until_async("the removal", TIMEOUT, async || client.member_remove(id).await.ok()).await;
    let removed = &mut cluster.servers[2];
    for _ in 0..2 {
        wait_for_reason(removed, "this member was removed from the cluster");
        removed.terminate();
        removed.launch();
    }
    wipe_and_launch(removed);
    removed.wait_ready();
    assert_all_vote(&cluster).await;
}

#[tokio::test]
async fn existing_cluster_adopts_auto_and_keeps_its_etcd_member_and_its_learner() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut cluster = prepare(4);
    for server in &mut cluster.servers {
        server.setup = ServerSetup { name: server.setup.name.clone(), ..Default::default() };
        server.setup.flags.push("--max-learners=2".into());
    }
    let mut learner = cluster.servers.remove(3);
    cluster.servers[0].setup.binary = etcd;
    let mut cluster = Cluster::bootstrap(cluster.servers);
    let client = cluster.servers[0].client();
    let url = learner.peer_port.url();
    client.put(put("k", "saved")).await.unwrap();
    until_async("a learner", TIMEOUT, async || client.member_add(&url, true).await.ok()).await;
    learner.setup.initial_cluster = Some(format!("{},n4={url}", initial_cluster(&cluster.servers)));
    learner.setup.existing = true;
    learner.try_start().unwrap();
    for server in cluster.servers[1..].iter_mut().chain([&mut learner]) {
        set_state(server, "auto");
        server.crash_and_restart();
    }

    let lead = async |cluster: &mut Cluster, index: usize| {
        let id = id_of(&cluster.servers[index]).await;
        until_async("the transfer", TIMEOUT, async || {
            let leader = cluster.leader().await;
            let _ = cluster.servers[leader].client().move_leader(id).await;
            (leader == index).then_some(())
        })
        .await;
    };
    lead(&mut cluster, 0).await;
    wipe_and_launch(&mut cluster.servers[2]);
    wait_for_reason(&cluster.servers[2], "it runs etcd or Norn 0.2");
    client.move_leader(id_of(&cluster.servers[1]).await).await.unwrap();
    cluster.servers[2].wait_ready();
    cluster.assert_same_hash().await;
    let members = client.member_list().await.unwrap().members;
    let learners: Vec<_> =
        members.iter().filter(|member| member.is_learner).map(|member| &member.name).collect();
    assert_eq!((members.len(), learners), (4, vec![&learner.setup.name]));
}

#[test]
fn cluster_page() {
    if !norn_tests::skip::require_program("curl") {
        return;
    }

    let mut page = Page::open("getting-started/local-cluster.md");
    for port in ["12379", "22379", "32379", "14379"] {
        let address = page.replace_address(&format!("127.0.0.1:{port}"));
        page.replace(&format!(" {port}"), &format!(" {}", address.rsplit_once(':').unwrap().1));
        page.replace_address(&format!("127.0.0.1:{}", port.replace("379", "380")));
    }
    // Only the member of this test.
    page.replace("pkill -9 -f 'nornd .*cluster/n3 '", "kill -9 %3; wait %3 || true");

    let script = [
        page.take("mkdir -p cluster"),
        page.take("pkill"),
        page.take("members=$members"),
        page.take("id="),
        "echo 'the page is done'; wait".to_owned(),
    ];
    page.spawn(&script.concat()).wait_for("the page is done");
}
