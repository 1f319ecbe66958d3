//! What becomes of the open calls of `nornd grpc-proxy` when a member fails.

use std::time::Duration;

use norn_testing::Cluster;
use norn_tests::Client;
use norn_tests::command::server_is_etcd;
use norn_tests::electionpb::{CampaignRequest, LeaderRequest};
use norn_tests::forwarder::Forwarder;
use norn_tests::lockpb::LockRequest;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::{LeaseKeepAliveRequest, WatchRequest, WatchResponse};
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, OpenCall};
use norn_tests::req::{get, prefix, put, watch};
use prost::Message;
use tonic::Code;

use crate::proxies::proxy_failover::{member_behind, start_with_proxy};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Setup {
    cluster: Cluster,
    _proxy: Forwarder,
    client: Client,
    connection: Connection,
    /// The member that the proxy uses at first.
    used: usize,
    /// A direct client of the next member.
    direct: Client,
}

impl Setup {
    async fn start() -> Setup {
        let (cluster, proxy) = start_with_proxy().await;
        let client = Client::new(&proxy.port.url());
        let connection = Connection::open(&proxy.port.address()).await.unwrap();
        let used = member_behind(&client, &cluster).await;
        let direct = Client::new(&cluster.endpoints()[(used + 1) % 3]);
        Setup { cluster, _proxy: proxy, client, connection, used, direct }
    }

    async fn call(&self, path: &str, request: &impl Message) -> OpenCall {
        let mut call = self.connection.open_call(path, &[]).await;
        call.send(request, true);
        call
    }

    async fn observe(&self) -> OpenCall {
        self.call("/v3electionpb.Election/Observe", &LeaderRequest { name: "e".into() }).await
    }

    async fn elect(&self) {
        let campaign = CampaignRequest { name: "e".into(), ..Default::default() };
        let won = async || self.direct.election.clone().campaign(campaign.clone()).await.ok();
        until_async("an election", TIMEOUT, won).await;
    }

    async fn compact_other_keys(&self) {
        for _ in 0..3 {
            self.client.put(put("other", "")).await.unwrap();
        }
        self.client.compact(4).await.unwrap();
    }

    async fn put_through_proxy(&self, key: &str) {
        until_async("a put", TIMEOUT, async || self.client.put(put(key, "v")).await.ok()).await;
    }
}

#[tokio::test]
async fn quiet_watch_survives_a_compaction_and_a_pause_of_its_member() {
    if server_is_etcd() {
        return; // The calls of etcd's proxy stay with their member.
    }
    let mut setup = Setup::start().await;
    let mut events = setup.client.watch(watch("k")).await;
    setup.compact_other_keys().await;
    setup.cluster.pause(setup.used);
    setup.put_through_proxy("k").await;
    setup.cluster.resume(setup.used);
    assert!(!events.next().await.events.is_empty());
}

#[tokio::test]
async fn quiet_watch_survives_a_compaction_and_a_crash_of_its_member() {
    if server_is_etcd() {
        return; // etcd's proxy does not request progress.
    }
    let mut setup = Setup::start().await;
    let mut events = setup.client.watch(watch("k")).await;
    setup.compact_other_keys().await;
    let address = setup.cluster.endpoints()[setup.used].replace("http://", "");
    let responses_sent = || {
        let metrics = norn_tests::http::get(&address, "/metrics");
        let name = r#"grpc_server_msg_sent_total{grpc_method="Watch",grpc_service="etcdserverpb"#;
        metrics.text().lines().find(|line| line.starts_with(name)).expect("a count").to_owned()
    };
    let before = responses_sent();
    until_async("progress", TIMEOUT, async || (responses_sent() != before).then_some(())).await;
    // This response follows the progress response on the proxy's connection.
    setup.client.range(get("k")).await.unwrap();
    setup.cluster.kill(setup.used);
    setup.put_through_proxy("k").await;
    assert!(!events.next().await.events.is_empty());
}

async fn assert_waiters_leave_member(fault: fn(&mut Cluster, usize)) {
    if server_is_etcd() {
        return; // The calls of etcd's proxy stay with their member.
    }
    let mut setup = Setup::start().await;
    for lease in 1..=3 {
        setup.direct.lease_grant(lease, 600).await.unwrap();
    }
    let lock = |lease| LockRequest { name: "q".into(), lease };
    setup.direct.lock.clone().lock(lock(1)).await.unwrap();
    let mut observer = setup.observe().await;
    let campaign = CampaignRequest { name: "q".into(), lease: 3, value: "v".into() };
    let mut waiters = vec![
        setup.call("/v3lockpb.Lock/Lock", &lock(2)).await,
        setup.call("/v3electionpb.Election/Campaign", &campaign).await,
    ];
    let direct = setup.direct.clone();
    let queue = async || direct.range(prefix("q/")).await.unwrap().kvs;
    until_async("waiters", TIMEOUT, async || (queue().await.len() == 3).then_some(())).await;
    // The member completes the waiters' reads before this one.
    setup.client.range(get("q")).await.unwrap();

    fault(&mut setup.cluster, setup.used);
    // The holder keeps its lock, although its call fails too.
    waiters.push(setup.call("/v3lockpb.Lock/Lock", &lock(1)).await);
    for waiter in &mut waiters[..2] {
        assert_eq!(waiter.next().await.unwrap_err().code, Code::Unavailable as i32);
    }
    let _ = waiters[2].next().await;
    assert_eq!(queue().await.iter().map(|kv| kv.lease).collect::<Vec<_>>(), [1]);
    setup.elect().await;
    observer.next().await.expect("a leader");
    setup.cluster.kill(setup.used);
}

#[tokio::test]
async fn waiters_leave_a_partitioned_member() {
    assert_waiters_leave_member(Cluster::isolate).await;
}

#[tokio::test]
async fn waiters_leave_a_paused_member() {
    assert_waiters_leave_member(Cluster::pause).await;
}

#[tokio::test]
async fn streams_that_require_a_leader_move_to_a_member_that_has_one() {
    if server_is_etcd() {
        return; // The calls of etcd's proxy stay with their member.
    }
    let mut setup = Setup::start().await;
    setup.direct.lease_grant(7, 600).await.unwrap();
    let open = async |path| setup.connection.open_call(path, &[("hasleader", "true")]).await;
    let mut events = open("/etcdserverpb.Watch/Watch").await;
    let mut renewals = open("/etcdserverpb.Lease/LeaseKeepAlive").await;
    let request_union = Some(RequestUnion::CreateRequest(watch("k")));
    events.send(&WatchRequest { request_union }, false);
    events.next().await.unwrap();
    renewals.send(&LeaseKeepAliveRequest { id: 7 }, false);
    renewals.next().await.unwrap();

    setup.cluster.isolate(setup.used);
    setup.put_through_proxy("k").await;
    assert!(!WatchResponse::decode(events.next().await.unwrap()).unwrap().events.is_empty());
    renewals.send(&LeaseKeepAliveRequest { id: 7 }, false);
    renewals.next().await.unwrap();
    setup.cluster.kill(setup.used);
}

#[tokio::test]
async fn observer_without_a_response_survives_the_failure_of_another_member() {
    let mut setup = Setup::start().await;
    let mut observer = setup.observe().await;
    // An election would fail the read with which the member starts to observe.
    let leader = setup.cluster.leader().await.expect("a leader");
    setup.cluster.kill((0..3).find(|at| ![setup.used, leader].contains(at)).unwrap());
    setup.direct = Client::new(&setup.cluster.endpoints()[leader]);
    // The proxy avoids a member after at most 2.5 s.
    let early = tokio::time::timeout(Duration::from_secs(4), observer.next()).await;
    assert!(early.is_err(), "{early:?}");
    setup.elect().await;
    observer.next().await.expect("a leader");
}
