//! `nornd grpc-proxy` with large responses, many watches and flags of zero.

use std::time::Duration;

use norn_tests::command::server_is_etcd;
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::Connection;
use norn_tests::req::{del_prefix, get, op_put, op_txn, put, txn, watch, watch_prefix};
use norn_tests::{Client, Cluster, ServerSetup, http};
use prost::Message;
use tonic::Code;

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

#[tokio::test]
async fn watches_of_different_keys_and_clients_share_a_stream_to_the_member() {
    if server_is_etcd() {
        return; // The number of streams is not part of etcd's behaviour.
    }
    let (cluster, proxy, client) = start(&[]);

    let mut watches = Vec::new();
    for number in 0..20 {
        // The watches start now, in the history, and in the future.
        let request = watch(&format!("k{number}"));
        let request = WatchCreateRequest { start_revision: number % 3, ..request };
        watches.push(Client::new(&proxy.port.url()).watch(request).await);
    }

    // A progress request in flight makes the proxy open another stream, but few can be.
    until_async("few streams", Duration::from_secs(20), async || {
        let metrics = http::get(&cluster.servers[0].client_address(), "/metrics").text();
        let gauge = "etcd_debugging_mvcc_watch_stream_total ";
        let streams = metrics.lines().find_map(|line| line.strip_prefix(gauge)).unwrap();
        (streams.parse::<usize>().unwrap() < 5).then_some(())
    })
    .await;

    for (number, watch) in watches.iter_mut().enumerate() {
        client.put(put(&format!("k{number}"), "v")).await.unwrap();
        assert_eq!(watch.events(1).await, [format!("PUT k{number}=v@{}", number + 2)]);
    }
}

#[tokio::test]
async fn oversized_event_ends_only_its_own_watch() {
    if server_is_etcd() {
        return; // etcd's proxy does not promise this.
    }
    let (_cluster, proxy, client) = start(&["--max-recv-bytes=10000"]);
    let mut small = client.watch(watch("small")).await;

    let connection = Connection::open(&proxy.port.address()).await.unwrap();
    let mut large = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
    let create = RequestUnion::CreateRequest(watch("large"));
    large.send(&WatchRequest { request_union: Some(create) }, false);
    large.next().await.unwrap();

    client.put(put("large", &"v".repeat(20_000))).await.unwrap();
    client.put(put("small", "v")).await.unwrap();

    assert_eq!(large.next().await.unwrap_err().code, Code::ResourceExhausted as i32);
    assert_eq!(small.events(1).await, ["PUT small=v@3"]);
}

#[tokio::test]
async fn deep_and_huge_transactions_meet_the_members_limits_through_the_proxy() {
    let nested = |depth| {
        let innermost = txn(vec![], vec![op_put(put("deep", "v"))], vec![]);
        (0..depth).fold(innermost, |inner, _| txn(vec![], vec![op_txn(inner)], vec![]))
    };
    let huge = txn(vec![], vec![RequestOp::default(); 700_000], vec![]);

    for flags in [&[][..], &["--namespace=team/"]] {
        let (_cluster, proxy, client) = start(flags);
        let connection = Connection::open(&proxy.port.address()).await.unwrap();
        let call = async |request| connection.call("/etcdserverpb.KV/Txn", &request).await.unwrap();

        assert_eq!(call(nested(127)).await.code, Code::Ok as i32);
        assert_eq!(client.range(get("deep")).await.unwrap().count, 1);

        for request in [nested(128), nested(200), huge.clone()] {
            let refusal = call(request).await;
            assert_eq!(refusal.message, "etcdserver: too many operations in txn request");
        }

        // Decoded, the huge one would take more than 100 MB.
        let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.pid())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let peak_kib: usize = peak.trim().trim_end_matches(" kB").parse().unwrap();
        assert!(peak_kib < 80 << 10 || server_is_etcd(), "{peak_kib} KiB");
    }
}
