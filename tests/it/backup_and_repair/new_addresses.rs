//! A cluster whose members all have new addresses, recovered as the manual describes.

use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{nornctl_path, run};
use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::req::{get, put};
use norn_tests::{Cluster, ServerSetup};

use crate::cluster::failover::id_of;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn cluster_is_rebuilt_at_new_addresses_with_its_data() {
    let mut cluster =
        Cluster::start_with(3, &ServerSetup::default().flag("--election-timeout=500"));
    let client = cluster.servers[0].client();
    let before = client.put(put("k", "v")).await.unwrap().header.unwrap();
    // The old ports stay reserved, so that no other test gets the members' requests.
    let mut old_ports = Vec::new();
    for server in &mut cluster.servers {
        server.kill();
        old_ports.push(std::mem::replace(&mut server.peer_port, Port::reserve().unwrap()));
    }

    let first = &mut cluster.servers[0];
    first.setup.initial_cluster = None;
    first.setup.flags.push("--force-new-cluster".into());
    first.launch();
    first.wait_ready();
    let client = first.client();
    let mut update = std::process::Command::new(nornctl_path());
    update.args(["--endpoints", &first.client_url(), "member", "update"]);
    update.args([
        format!("{:x}", id_of(first).await),
        format!("--peer-urls={}", first.peer_port.url()),
    ]);
    run(&mut update, TIMEOUT).ok();

    let url = cluster.servers[1].peer_port.url();
    until_async("the addition", TIMEOUT, async || client.member_add(&url, false).await.ok()).await;
    let members = initial_cluster(&cluster.servers[..2]);
    let second = &mut cluster.servers[1];
    second.wipe();
    second.setup.initial_cluster = Some(members);
    second.setup.existing = true;
    second.launch();
    second.wait_ready();
    let reply = second.client().range(get("k")).await.unwrap();
    let after = reply.header.unwrap();
    assert_eq!((after.cluster_id, after.revision), (before.cluster_id, before.revision));
    assert_eq!(reply.kvs[0].value, "v");
}
