//! `nornd grpc-proxy` when members lose their leader.

use std::process::Command;
use std::time::Duration;

use norn_testing::Cluster;
use norn_tests::Client;
use norn_tests::command::{server_is_etcd, server_path};
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchRequest};
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, GrpcStatus};
use norn_tests::req::{put, watch};
use prost::Message;
use tonic::Code;

const TIMEOUT: Duration = Duration::from_secs(30);
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

pub(crate) async fn start_with_proxy() -> (Cluster, Forwarder) {
    let mut cluster = Cluster::start(3).expect("a cluster");
    cluster.wait_for("a leader", async |cluster| cluster.leader().await).await;
    let mut command = Command::new(server_path());
    command.args(["grpc-proxy", "start", "--endpoints", &cluster.endpoints().join(",")]);
    (cluster, Forwarder::start(&mut command))
}

/// The index of the member to which the proxy sends calls.
pub(crate) async fn member_behind(proxy: &Client, cluster: &Cluster) -> usize {
    let id = async |client: &Client| client.status().await.unwrap().header.unwrap().member_id;
    for (at, url) in cluster.endpoints().iter().enumerate() {
        if id(&Client::new(url)).await == id(proxy).await {
            return at;
        }
    }
    panic!("the proxy has changed its member");
}

async fn assert_proxy_leaves_member(fault: fn(&mut Cluster, usize)) {
    if server_is_etcd() {
        return; // The watches of etcd's proxy stay with their member.
    }
    let (mut cluster, proxy) = start_with_proxy().await;
    let client = Client::new(&proxy.port.url());
    let mut events = client.watch(watch("k")).await;
    client.lease_grant(7, 600).await.unwrap();
    let connection = Connection::open(&proxy.port.address()).await.unwrap();
    let mut renewals = connection.open_call(KEEP_ALIVE, &[]).await;
    renewals.send(&LeaseKeepAliveRequest { id: 7 }, false);
    renewals.next().await.unwrap();

    let member = member_behind(&client, &cluster).await;
    fault(&mut cluster, member);
    // Each call is cancelled before the member would report a timeout.
    let impatient = Client::with_timeout(&proxy.port.url(), Duration::from_secs(1));
    until_async("a put", TIMEOUT, async || impatient.put(put("k", "v")).await.ok()).await;
    assert_eq!(events.events(1).await[0], "PUT k=v@2");
    renewals.send(&LeaseKeepAliveRequest { id: 7 }, false);
    assert_eq!(LeaseKeepAliveResponse::decode(renewals.next().await.unwrap()).unwrap().ttl, 600);
    // A graceful shutdown would wait for its calls to time out.
    cluster.kill(member);
}

#[tokio::test]
async fn proxy_leaves_a_partitioned_member() {
    assert_proxy_leaves_member(Cluster::isolate).await;
}

#[tokio::test]
async fn proxy_leaves_a_paused_member() {
    assert_proxy_leaves_member(Cluster::pause).await;
}

#[tokio::test]
async fn proxy_reports_a_missing_leader_only_to_clients_that_require_one() {
    if server_is_etcd() {
        return; // etcd's proxy retries until the deadline.
    }
    let (mut cluster, proxy) = start_with_proxy().await;
    cluster.isolate(0);
    cluster.isolate(1);
    for url in cluster.endpoints() {
        let member = Client::new(&url);
        let is_leaderless = async || (member.status().await.ok()?.leader == 0).then_some(());
        until_async("no leader", TIMEOUT, is_leaderless).await;
    }
    let connection = Connection::open(&proxy.port.address()).await.unwrap();
    let open = async |path| connection.open_call(path, &[("hasleader", "true")]).await;
    let mut calls = [
        open("/etcdserverpb.KV/Put").await,
        open("/etcdserverpb.Watch/Watch").await,
        open(KEEP_ALIVE).await,
    ];
    calls[0].send(&put("k", "v"), true);
    let request_union = Some(RequestUnion::CreateRequest(watch("k")));
    calls[1].send(&WatchRequest { request_union }, false);
    calls[2].send(&LeaseKeepAliveRequest { id: 7 }, false);
    for mut call in calls {
        let no_leader = GrpcStatus::new(Code::Unavailable, "etcdserver: no leader");
        assert_eq!(call.next().await, Err(no_leader));
    }
    Client::new(&proxy.port.url()).watch(watch("k")).await;
}
