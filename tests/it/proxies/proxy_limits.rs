//! `nornd grpc-proxy` with large responses, many watches and flags of zero.

use std::time::Duration;

use norn_tests::command::server_is_etcd;
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::raw_grpc::Connection;
use norn_tests::req::{del_prefix, put, watch, watch_prefix};
use norn_tests::{Client, Cluster, ServerSetup};
use prost::Message;

fn start(flags: &[&str]) -> (Cluster, Forwarder, Client) {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member().flag("--unsafe-no-fsync"));
    let proxy = Forwarder::proxy(&cluster, flags);
    let client = Client::new(&proxy.port.url());
    (cluster, proxy, client)
}

#[tokio::test]
async fn proxy_splits_history_between_revisions_and_fragments_on_request() {
    if server_is_etcd() {
        return; // etcd's proxy splits nothing.
    }
    let (_cluster, _proxy, client) = start(&[]);
    for key in ["k1", "k2", "k3"] {
        client.put(put(key, &"v".repeat(900_000))).await.unwrap();
    }
    client.delete(del_prefix("k")).await.unwrap();
    let cases: [(bool, &[(usize, bool)]); 2] =
        [(false, &[(3, false)]), (true, &[(1, true), (1, true), (1, false)])];
    for (fragment, deletions) in cases {
        let request =
            WatchCreateRequest { start_revision: 1, prev_kv: true, fragment, ..watch_prefix("k") };
        let mut events = client.watch(request).await;
        for expected in [(1, false); 3].iter().chain(deletions) {
            let response = events.next().await;
            assert_eq!((response.events.len(), response.fragment), *expected);
        }
    }
}

/// Watches that start in the future, each before the last, cannot be merged.
#[tokio::test]
async fn progress_requests_and_cancellations_take_linear_time_in_the_proxy() {
    if server_is_etcd() {
        return; // etcd's proxy responds in any order.
    }
    const COUNT: i64 = 5_000;
    let (_cluster, proxy, _) = start(&[]);
    let connection = Connection::open(&proxy.port.address()).await.unwrap();
    let mut call = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
    let create = |at| WatchCreateRequest { start_revision: 1_000_000 - at, ..watch("k") };
    let requests = (0..COUNT)
        .map(|at| RequestUnion::CreateRequest(create(at)))
        .chain((0..200).map(|_| RequestUnion::ProgressRequest(WatchProgressRequest {})))
        .chain(
            (0..COUNT).map(|id| RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })),
        );
    requests.for_each(|request| call.send(&WatchRequest { request_union: Some(request) }, false));
    let responses = async {
        for at in 0..2 * COUNT {
            let response = WatchResponse::decode(call.next().await.unwrap()).unwrap();
            assert_eq!((response.watch_id, response.canceled), (at % COUNT, at >= COUNT));
        }
    };
    tokio::time::timeout(Duration::from_secs(40), responses).await.expect("all responses in time");
}

#[tokio::test]
async fn keepalive_timeout_of_zero_selects_the_default() {
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=0"];
    let (_cluster, _proxy, client) = start(&flags);
    let mut events = client.watch(watch("k")).await;
    let ended = events.next_within(Duration::from_millis(2_500)).await;
    assert!(ended.is_none(), "{ended:?}");
}
