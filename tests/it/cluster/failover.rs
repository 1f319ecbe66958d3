//! Elections that start when the leader's connections break, with true and false evidence.

use std::time::Duration;

use norn_raft::{Message, MessageKind, NodeId, codec};
use norn_tests::command::find_tool;
use norn_tests::poll::until;
use norn_tests::req::{get, put};
use norn_tests::{Cluster, Server, ServerSetup, http};
use rustix::process::Signal;

use crate::support::peer_relay::start_with_relays;

const TIMEOUT: Duration = Duration::from_secs(30);
const PRE_VOTE_LINE: &str = "starting a pre-vote";

pub(crate) async fn id_of(server: &Server) -> u64 {
    server.client().status().await.unwrap().header.unwrap().member_id
}

pub(crate) async fn term_of(server: &Server) -> u64 {
    server.client().status().await.unwrap().raft_term
}

/// The value of a metric, whose name includes its labels.
pub(crate) fn metric(server: &Server, name: &str) -> f64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0.0)
}

/// Waits until the streams that the member reads are open.
pub(crate) fn wait_for_streams(server: &Server) {
    until("two streams from each peer", TIMEOUT, || {
        let is_open =
            |line: &&String| line.contains("established") && line.contains("stream-reader");
        (server.lines().iter().filter(is_open).count() >= 4).then_some(())
    });
}

fn has_logged(server: &Server, text: &str) -> bool {
    server.lines().iter().any(|line| line.contains(text))
}

#[tokio::test]
async fn writes_in_flight_succeed_after_an_early_election() {
    let mut cluster =
        Cluster::start_with(3, &ServerSetup::default().flag("--election-timeout=3000"));
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let follower = (leader + 1) % 3;
    let client = cluster.servers[follower].client();
    // The paused leader receives the write, and loses it when it is killed.
    cluster.servers[leader].signal(Signal::STOP);
    let writer = client.clone();
    let write = tokio::spawn(async move { writer.put(put("k", "v")).await });
    norn_tests::poll::until_async("the proposal", TIMEOUT, async || {
        (metric(&cluster.servers[follower], "etcd_server_proposals_pending") > 0.0).then_some(())
    })
    .await;
    cluster.servers[leader].kill();
    write.await.unwrap().unwrap();
    assert_eq!(client.range(get("k")).await.unwrap().kvs[0].version, 1);
    let follower = &mut cluster.servers[follower];
    follower.wait_log("leader-down");
    assert_eq!(metric(follower, "norn_leader_changes_total{reason=\"leader-down\"}"), 1.0);
    assert!(cluster.servers.iter().any(|server| has_logged(server, PRE_VOTE_LINE)));
}

#[tokio::test]
async fn follower_that_alone_is_rejected_does_not_depose_the_leader() {
    let (mut cluster, relays) = start_with_relays(&ServerSetup::default());
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let rejected = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let term = term_of(&cluster.servers[leader]).await;
    // The leader cannot reach the follower by POST either.
    relays[rejected].reject(Some(id_of(&cluster.servers[leader]).await));
    relays[leader].reject(Some(id_of(&cluster.servers[rejected]).await));
    cluster.servers[rejected].wait_log(PRE_VOTE_LINE);
    cluster.servers[other].wait_log("ignored MsgPreVote");
    let reply = cluster.servers[other].client().put(put("k", "v")).await.unwrap();
    assert_eq!(reply.header.unwrap().raft_term, term);
}

#[tokio::test]
async fn leader_stays_while_the_proxy_before_it_is_down() {
    let (mut cluster, relays) = start_with_relays(&ServerSetup::default());
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let term = term_of(&cluster.servers[leader]).await;
    relays[leader].reject(None);
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.servers[follower].wait_log("peer became inactive");
    }
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        let reply = cluster.servers[follower].client().put(put("k", "v")).await.unwrap();
        assert_eq!(reply.header.unwrap().raft_term, term);
    }
    assert!(!cluster.servers.iter().any(|server| has_logged(server, PRE_VOTE_LINE)));
}

#[tokio::test]
async fn rejected_leader_serves_no_stale_read_or_lease() {
    let (mut cluster, relays) = start_with_relays(&ServerSetup::default());
    let leader = cluster.leader().await;
    cluster.servers.iter().for_each(wait_for_streams);
    let old = norn_tests::client::Client::with_timeout(
        &cluster.servers[leader].client_url(),
        Duration::from_millis(500),
    );
    let id = id_of(&cluster.servers[leader]).await;
    relays.iter().for_each(|relay| relay.reject(Some(id)));
    relays[leader].reject(None);
    let new = cluster.servers[(leader + 1) % 3].client();
    let lease = new.lease_grant(0, 60).await.unwrap().id;
    let (read, ttl, renewal) =
        tokio::join!(old.range(get("k")), old.lease_ttl(lease, false), old.keep_alive(lease));
    assert!(read.is_err(), "{read:?}");
    // It may still reach its successor, to which it forwards lease calls.
    assert!(ttl.as_ref().map_or(true, |reply| reply.ttl > 0), "{ttl:?}");
    assert!(renewal.as_ref().map_or(true, |reply| reply.ttl > 0), "{renewal:?}");
}

#[tokio::test]
async fn evidence_is_not_accepted_from_the_network() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let follower = &cluster.servers[(leader + 1) % 3];
    let from = id_of(&cluster.servers[leader]).await;
    let to = id_of(follower).await;
    let message =
        Message { from: NodeId(from), ..Message::new(MessageKind::Unreachable, NodeId(to)) };
    let mut body = Vec::new();
    codec::encode_message_into(&message, &mut body);
    let headers = [("X-Server-Version", "3.7.0")];
    let response = http::exchange_with(&follower.peer_address(), "POST", "/raft", &headers, &body);
    assert_eq!(response.status, 204);
    follower.client().put(put("k", "v")).await.unwrap();
    let follower = &mut cluster.servers[(leader + 1) % 3];
    follower.terminate();
    assert!(!has_logged(follower, PRE_VOTE_LINE) && has_logged(follower, "dropped a raft message"));
}

/// etcd renews leases without a quorum, so its followers wait for the election timeout. It accepts
/// writes that are bound to its term, and never passes them on.
#[tokio::test]
async fn etcd_leader_is_not_replaced_early() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let setups = [ServerSetup::with_binary(etcd), ServerSetup::default(), ServerSetup::default()];
    let prepare = |(setup, i)| Server::prepare(ServerSetup { name: format!("n{i}"), ..setup });
    let mut cluster = Cluster::bootstrap(setups.into_iter().zip(1..=3).map(prepare).collect());
    let leader = cluster.leader().await;
    let id = id_of(&cluster.servers[0]).await;
    cluster.servers[leader].client().move_leader(id).await.unwrap();
    cluster.servers[1..].iter().for_each(wait_for_streams);
    let client = cluster.servers[1].client();
    client.put(put("k", "1")).await.unwrap();
    cluster.servers[0].kill();
    client.put(put("k", "2")).await.unwrap();
    assert_eq!(client.range(get("k")).await.unwrap().kvs[0].version, 2);
    assert!(!cluster.servers[1..].iter().any(|server| has_logged(server, PRE_VOTE_LINE)));
}
