//! Startup errors name a remedy. An operator who follows it gets a running member.

use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::poll::until_async;
use norn_tests::{Cluster, Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a server that must fail, and returns its fatal error.
fn startup_error(server: &mut Server) -> String {
    server.launch();
    let line = server.wait_log("\"level\":\"fatal\"");
    assert!(!server.wait_exit(TIMEOUT).success());
    line
}

/// Starts a server on an empty directory, with the flags that its startup error suggests.
fn follow_remedy(server: &mut Server, refusal: &str) {
    let flags = "--initial-cluster-state=existing --initial-cluster=";
    let (_, list) = refusal.split_once(flags).unwrap_or_else(|| panic!("no {flags} in {refusal}"));
    let end = list.find(|c: char| c == '"' || c.is_whitespace()).expect("the line goes on");
    server.setup.initial_cluster = Some(list[..end].to_owned());
    server.setup.existing = true;
    server.wipe();
    server.launch();
    server.wait_ready();
}

/// With the flags of its first start, the server would come back as the removed member, forever.
#[tokio::test]
async fn readded_member_error_suggests_existing_state() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let client = cluster.servers[0].client();
    let members = client.member_list().await.unwrap().members;
    let id = members.iter().find(|member| member.name == "n3").unwrap().id;
    until_async("the removal", TIMEOUT, async || client.member_remove(id).await.ok()).await;
    let removed = &mut cluster.servers[2];
    removed.wait_log("must be added (nornctl member add)");
    removed.wait_exit(TIMEOUT);
    removed.wipe();
    let url = removed.peer_port.url();
    until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok()).await;
    let why = startup_error(removed);
    assert!(why.contains("the cluster is already running"), "{why}");
    follow_remedy(removed, &why);
    cluster.assert_same_hash().await;
}

#[tokio::test]
async fn wrong_initial_cluster_error_lists_actual_members() {
    let mut cluster = Cluster::start(3);
    cluster.leader().await;
    let mut new = Server::prepare(ServerSetup {
        name: "n4".to_owned(),
        existing: true,
        initial_cluster: Some(initial_cluster(&cluster.servers)),
        ..ServerSetup::default()
    });
    let own = format!("n4={}", new.peer_port.url());
    let why = startup_error(&mut new);
    assert!(why.contains(&format!("needs an entry {own}")), "{why}");

    let members = initial_cluster(&cluster.servers);
    new.setup.initial_cluster = Some(format!("{members},{own}"));
    let why = startup_error(&mut new);
    let url = new.peer_port.url();
    let client = cluster.servers[0].client();
    let add = format!("nornctl member add n4 --peer-urls={url}");
    assert!(why.contains("member count is unequal") && why.contains(&add), "{why}");

    until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok()).await;
    new.setup.initial_cluster = Some(format!("n1={},{own}", cluster.servers[0].peer_port.url()));
    let why = startup_error(&mut new);
    assert!(why.contains("member count is unequal"), "{why}");
    follow_remedy(&mut new, &why);
    cluster.servers.push(new);
    cluster.assert_same_hash().await;
}
