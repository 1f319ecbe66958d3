//! Leaders that still send heartbeats but are degraded, and links that are only slow.

use std::process::Command;
use std::time::Duration;

use norn_faults::relay::{Link, Relay};
use norn_tests::cluster::initial_cluster;
use norn_tests::command::{etcdctl, nornctl_path, run};
use norn_tests::pb::LeaseKeepAliveRequest;
use norn_tests::poll::{until, until_async};
use norn_tests::req::{get, put, watch};
use norn_tests::{Cluster, Server, ServerSetup, http};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::api::recipes::{grant_leases, lock, wait_for_queue_len};
use crate::cluster::failover::{id_of, metric, term_of, wait_for_streams};
use crate::support::disk_faults::{hang_disk, has_strace, inject};
use crate::support::peer_relay::{start_behind, start_with_relays};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Three election timeouts.
const HUNG_AFTER_SECONDS: f64 = 3.0;

#[tokio::test]
async fn leader_whose_large_packets_are_lost_steps_down() {
    let (mut cluster, relays) = start_with_relays(&ServerSetup::default());
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let client = cluster.servers[(leader + 1) % 3].client();
    let lease = client.lease_grant(0, 3).await.unwrap().id;
    relays[leader].lose_large_packets();
    let large = "v".repeat(5_000);
    let write = client.put(put("k", &large));
    let renew = async {
        loop {
            assert_eq!(client.keep_alive(lease).await.unwrap().ttl, 3);
        }
    };
    tokio::select! {
        reply = write => drop(reply.unwrap()),
        _ = renew => {}
    }
    assert_eq!(client.range(get("k")).await.unwrap().kvs[0].version, 1);
    assert_eq!(client.keep_alive(lease).await.unwrap().ttl, 3);
    cluster.servers[leader].wait_log("heartbeats arrive but appends do not");
}

#[tokio::test]
async fn follower_that_cannot_apply_ends_watches_and_refuses_writes() {
    if !has_strace() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let healthy = cluster.servers[leader].client();
    let stalled = &cluster.servers[(leader + 1) % 3];
    let mut stream = stalled.client().watch(watch("other")).await;
    grant_leases(&healthy, &[1, 2]).await;
    lock(&healthy, "l", 1).await.unwrap();
    let waiter = stalled.client();
    let waiter = tokio::spawn(async move { lock(&waiter, "l", 2).await });
    wait_for_queue_len(&stalled.client(), "l", 2).await;
    let fault = inject(stalled, "fdatasync", "delay_enter=60s");
    let ended = until_async("the end of the watch", TIMEOUT, async || {
        healthy.put(put("k", "v")).await.unwrap();
        stream.next_within(Duration::from_millis(100)).await
    });
    let ended = ended.await.unwrap_err();
    assert!(ended.code() == Code::Unavailable && !ended.message().contains("no leader"), "{ended}");
    let nornctl = |args: &[&str]| {
        let mut command = Command::new(nornctl_path());
        run(
            command.args(["--command-timeout=1h", "--endpoints", &stalled.client_url()]).args(args),
            TIMEOUT,
        )
    };
    assert!(nornctl(&["get", "k"]).stderr.contains("waiting for the applied index"));
    let refused = stalled.client().put(put("refused", "v")).await.unwrap_err();
    assert!(format!("{refused:?}").contains("REFUSED_STREAM"), "{refused:?}");
    assert_eq!(http::get(&stalled.client_address(), "/readyz").status, 503);
    assert_eq!(http::get(&stalled.client_address(), "/livez").status, 200);
    drop(fault);
    let read =
        until_async("a read", TIMEOUT, async || stalled.client().range(get("refused")).await.ok());
    assert_eq!(read.await.count, 0);
    // A waiter cannot resume elsewhere, so it has kept its place.
    healthy.lease_revoke(1).await.unwrap();
    waiter.await.unwrap().unwrap();
}

#[tokio::test]
async fn etcdctl_uses_the_other_members_while_one_is_full() {
    let Some(etcdctl) = etcdctl().filter(|_| has_strace()) else { return };
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let healthy = cluster.servers[leader].client();
    let full = &cluster.servers[(leader + 1) % 3];
    let mut stream = full.client().watch(watch("other")).await;
    grant_leases(&healthy, &[1, 2]).await;
    lock(&healthy, "l", 1).await.unwrap();
    let waiter = full.client();
    let waiter = tokio::spawn(async move { lock(&waiter, "l", 2).await });
    wait_for_queue_len(&full.client(), "l", 2).await;
    let fault = inject(full, "pwrite64,pwritev", "error=ENOSPC");
    let ended = until_async("the end of the watch", TIMEOUT, async || {
        healthy.put(put("k", "v")).await.unwrap();
        stream.next_within(Duration::from_millis(100)).await
    });
    ended.await.unwrap_err();
    waiter.await.unwrap().unwrap_err();
    // Nothing retries this call, so it fails if it reaches the full member.
    for role in 0..8 {
        let mut command = Command::new(&etcdctl);
        command.args(["--endpoints", &cluster.urls().join(","), "role", "add", &role.to_string()]);
        run(&mut command, TIMEOUT).ok();
    }
    let mut add = Command::new(nornctl_path());
    let full_first = format!("{},{}", full.client_url(), cluster.servers[leader].client_url());
    run(add.args(["--endpoints", &full_first, "role", "add", "r"]), TIMEOUT).ok();
    let mut update = Command::new(nornctl_path());
    let id = format!("{:x}", id_of(&cluster.servers[leader]).await);
    let url = format!("--peer-urls={}", cluster.servers[leader].peer_port.url());
    run(update.args(["--endpoints", &full_first, "member", "update", &id, &url]), TIMEOUT).ok();
    let mut status = Command::new(nornctl_path());
    run(status.args(["--endpoints", &full.client_url(), "endpoint", "status"]), TIMEOUT).ok();
    drop(fault);
    let mut read = Command::new(&etcdctl);
    read.args(["--endpoints", &full.client_url(), "get", "k", "--print-value-only"]);
    assert_eq!(
        until("a read", TIMEOUT, || Some(run(&mut read, TIMEOUT))
            .filter(|read| read.status.success()))
        .stdout,
        "v\n"
    );
    // The waiter may have gone on at another member, so its key stays.
    wait_for_queue_len(&healthy, "l", 2).await;
}

#[tokio::test]
async fn full_member_rejects_renewals_at_once_if_it_does_not_know_the_leader() {
    if !has_strace() {
        return;
    }
    let mut cluster =
        Cluster::start_with(3, &ServerSetup::default().flag("--strict-reconfig-check=false"));
    let leader = cluster.leader().await;
    // A joining member asks the lower peer URLs first, and the full one's list of members is stale.
    let mut followers = [1, 2].map(|after| &cluster.servers[(leader + after) % 3]);
    followers.sort_by_key(|follower| follower.peer_port.url());
    let healthy = cluster.servers[leader].client();
    let [full, follower] = followers;
    grant_leases(&healthy, &[1]).await;
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    let mut client = full.client();
    let opened = client.lease.lease_keep_alive(ReceiverStream::new(receiver));
    requests.send(LeaseKeepAliveRequest { id: 1 }).await.unwrap();
    let mut responses = opened.await.unwrap().into_inner();
    responses.message().await.unwrap();
    let mut stream = full.client().watch(watch("other")).await;
    let fault = inject(full, "pwrite64,pwritev", "error=ENOSPC");
    let ended = until_async("the end of the watch", TIMEOUT, async || {
        healthy.put(put("k", "v")).await.unwrap();
        stream.next_within(Duration::from_millis(100)).await
    });
    ended.await.unwrap_err();
    let mut renew = async || {
        requests.send(LeaseKeepAliveRequest { id: 1 }).await.unwrap();
        responses.message().await
    };
    assert!(renew().await.unwrap().unwrap().ttl > 0, "it still reaches the leader");

    let setup = ServerSetup { name: "new".into(), existing: true, ..ServerSetup::default() };
    let mut new = Server::prepare(setup);
    let added = healthy.member_add(&new.peer_port.url(), false).await.unwrap();
    let members = format!("{},new={}", initial_cluster(&cluster.servers), new.peer_port.url());
    new.setup.initial_cluster = Some(members);
    follower.client().member_list().await.unwrap();
    new.launch();
    new.wait_ready();
    // The transfer is given up if the new member does not catch up within an election timeout.
    new.client().range(get("k")).await.unwrap();
    healthy.move_leader(added.member.unwrap().id).await.unwrap();
    let rejected = until_async("a rejection", TIMEOUT, async || renew().await.err());
    assert!(rejected.await.message().contains("waiting for the applied index"));
    drop(fault);
}

#[tokio::test]
async fn leader_with_a_slow_disk_transfers_the_leadership() {
    if !has_strace() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let id = id_of(&cluster.servers[leader]).await;
    let fault = inject(&cluster.servers[leader], "fdatasync", "delay_enter=600ms");
    let client = cluster.servers[(leader + 1) % 3].client();
    until_async("another leader", TIMEOUT, async || {
        client.put(put("k", "v")).await.unwrap();
        (![0, id].contains(&client.status().await.unwrap().leader)).then_some(())
    })
    .await;
    cluster.servers[leader].wait_log("transferring the leadership, because the disk is");
    drop(cluster);
    drop(fault);
}

#[tokio::test]
async fn slow_links_cause_neither_an_election_nor_repeated_appends() {
    const VALUE_BYTES: usize = 750_000;
    let setup = Link { bytes_per_second: Some(500_000), ..Link::default() };
    let mut links = Vec::new();
    let mut cluster = start_behind(&ServerSetup::default(), |target| {
        links.push(Relay::start(&target, setup).expect("a free port"));
        links[links.len() - 1].address()
    });
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let term = term_of(&cluster.servers[leader]).await;
    let lagging = (leader + 1) % 3;
    let id = id_of(&cluster.servers[lagging]).await;
    // This takes longer than an election timeout.
    let client = cluster.servers[leader].client();
    let value = "v".repeat(VALUE_BYTES);
    client.put(put("a", &value)).await.unwrap();
    cluster.servers[lagging].kill();
    client.put(put("b", &value)).await.unwrap();
    let name = format!("etcd_network_peer_sent_bytes_total{{To=\"{id:x}\"}}");
    let before = metric(&cluster.servers[leader], &name);
    cluster.servers[lagging].launch();
    cluster.servers[lagging].wait_ready();
    let sent = metric(&cluster.servers[leader], &name) - before;
    assert!(before > 0.0 && sent < 5.0 * VALUE_BYTES as f64, "{sent} bytes after {before}");
    assert_eq!(term_of(&cluster.servers[leader]).await, term);
}

/// The peers are asked in the order of their IDs, so the first one's disk hangs.
#[tokio::test]
async fn repair_does_not_wait_for_a_peer_whose_disk_hangs() {
    if !has_strace() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.servers[0].client().put(put("k", "v")).await.unwrap();
    let mut by_id = Vec::new();
    for server in &mut cluster.servers {
        by_id.push((id_of(server).await, server));
    }
    by_id.sort_by_key(|(id, _)| *id);
    let [(_, hung), (_, sound), (_, damaged)] = &mut by_id[..] else { unreachable!() };
    sound.client().range(get("k")).await.unwrap();
    damaged.kill();
    crate::backup_and_repair::damage::pretend_takeover(damaged);
    std::fs::write(damaged.data_dir().join("member/rev/checkpoint"), "corrupt").unwrap();
    let fault = hang_disk(hung, "pwrite64,pwritev,fsync,fdatasync");
    // A snapshot needs no write, so only a client's write reveals the stall.
    let client = sound.client();
    until_async("a hung disk", TIMEOUT, async || {
        let _ = tokio::time::timeout(Duration::from_secs(1), client.put(put("other", "v"))).await;
        (metric(hung, "norn_disk_stall_seconds") >= HUNG_AFTER_SECONDS).then_some(())
    })
    .await;
    damaged.launch();
    damaged.wait_ready();
    assert!(damaged.wait_log("failed to fetch a snapshot").contains(&hung.peer_port.url()));
    until_async("a write", TIMEOUT, async || client.put(put("k", "w")).await.ok()).await;

    // If the hung member leads, it resigns now that it has a successor. That fails a waiting read.
    let reader = damaged.client();
    let read = until_async("a read", TIMEOUT, async || match reader.range(get("k")).await {
        Err(status) if status.message() == "etcdserver: leader changed" => None,
        result => Some(result.unwrap()),
    })
    .await;
    assert_eq!(read.kvs[0].value, "w");
    until("a failed probe", TIMEOUT, || {
        (http::get(&hung.client_address(), "/readyz").status == 503).then_some(())
    });
    drop(fault);
}
