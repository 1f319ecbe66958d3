//! What the headers of a gRPC request decide, at a member and at the proxy: whether it is a call at
//! all, and when it ends.

use norn_tests::command::server_is_etcd;
use norn_tests::electionpb::LeaderRequest;
use norn_tests::forwarder::Forwarder;
use norn_tests::http::JsonLines;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::{LeaseKeepAliveRequest, WatchRequest};
use norn_tests::raw_grpc::Connection;
use norn_tests::req::{all, put, watch};
use norn_tests::{Cluster, ServerSetup};
use tonic::Code;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const DEADLINE: [(&str, &str); 1] = [("grpc-timeout", "300m")];

fn start_with_proxy() -> (Cluster, Forwarder, [String; 2]) {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let addresses = [cluster.servers[0].client_address(), proxy.port.address()];
    (cluster, proxy, addresses)
}

fn create(key: &str) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch(key))) }
}

#[tokio::test]
async fn only_a_post_of_grpc_content_is_a_call() {
    let (cluster, _proxy, addresses) = start_with_proxy();
    let cases = [
        ((":method", "GET"), 405, Code::Internal),
        ((":method", "PUT"), 405, Code::Internal),
        (("content-type", "application/grpc-web"), 415, Code::InvalidArgument),
        (("content-type", "application/grpcx"), 415, Code::InvalidArgument),
        (("content-type", "Application/GRPC"), 415, Code::InvalidArgument),
        (("grpc-timeout", "1x"), 400, Code::Internal),
        (("content-type", "application/grpc+proto"), 200, Code::Ok),
        (("content-type", "application/grpc;a=b"), 200, Code::Ok),
    ];
    for address in addresses {
        let connection = Connection::open(&address).await.unwrap();
        for (header, http_status, code) in cases {
            let mut call = connection.open_call("/etcdserverpb.KV/Put", &[header]).await;
            call.send(&put(&http_status.to_string(), ""), true);
            let ended = call.next().await.map_or_else(|status| status.code, |_| 0);
            assert_eq!((call.http_status, ended), (http_status, code as i32), "{header:?}");
        }
    }
    let written = cluster.servers[0].client().range(all()).await.unwrap().kvs;
    assert_eq!(written.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"200"]);
}

#[tokio::test]
async fn deadline_ends_streams_and_calls_without_a_request() {
    let (_cluster, _proxy, addresses) = start_with_proxy();
    for address in addresses {
        let connection = Connection::open(&address).await.unwrap();
        let open = async |path| connection.open_call(path, &DEADLINE).await;
        let mut calls = [
            open(WATCH).await,
            open("/etcdserverpb.Lease/LeaseKeepAlive").await,
            open("/v3electionpb.Election/Observe").await,
            open("/grpc.health.v1.Health/Watch").await,
            // These get no request.
            open(WATCH).await,
            open("/etcdserverpb.KV/Range").await,
            open("/etcdserverpb.Maintenance/Snapshot").await,
            open("/nornpb.Maintenance/Scrub").await,
        ];
        calls[0].send(&create("k"), false);
        calls[1].send(&LeaseKeepAliveRequest { id: 7 }, false);
        calls[2].send(&LeaderRequest { name: "e".into() }, true);
        calls[3].send(&(), true);
        for (at, call) in calls.iter_mut().enumerate() {
            let status = loop {
                if let Err(status) = call.next().await {
                    break status;
                }
            };
            // A reset counts as `Cancelled`. Only a Norn member implements Scrub.
            let expected = [Code::DeadlineExceeded, Code::Cancelled, Code::Unimplemented];
            assert!(expected.contains(&status.code.into()), "call {at}: {status:?}");
        }
    }
}

#[tokio::test]
async fn deadline_ends_a_stream_that_is_not_read() {
    let (cluster, _proxy, addresses) = start_with_proxy();
    let client = cluster.servers[0].client();
    for address in addresses {
        let connection = Connection::open(&address).await.unwrap();
        let mut call = connection.open_call(WATCH, &[("grpc-timeout", "1S")]).await;
        call.send(&create("k"), false);
        call.next().await.expect("a watch");
        // Each event is larger than the client's window.
        for _ in 0..3 {
            client.put(put("k", &"v".repeat(100_000))).await.unwrap();
        }
        call.wait_reset().await;
    }
}

#[test]
fn deadline_ends_a_stream_of_the_gateway() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let address = cluster.servers[0].client_address();
    let create = br#"{"create_request":{"key":"aw=="}}"#;
    let lines = JsonLines::post_with(&address, "/v3/watch", &[("Grpc-Timeout", "1S")], create);
    let last = lines.unwrap().unwrap().last().expect("a line");
    assert!(last["error"]["code"] == Code::DeadlineExceeded as i32 || server_is_etcd(), "{last}");
}
