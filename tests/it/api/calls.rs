//! gRPC features beyond simple calls: cancellation and compression.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::{RangeResponse, WatchRequest, WatchResponse};
use norn_tests::raw_grpc::{Connection, GrpcStatus, OpenCall, call_with};
use norn_tests::req::{all, get, put, range, watch};
use norn_tests::{Client, Cluster, Server, ServerSetup};
use prost::Message;
use tonic::Code;

use crate::connections::keepalive::RawH2Connection;

/// Number of calls: more than fit in a single read by the server.
const MANY: u32 = 1_000;

/// Go's client does this when a context with many calls is cancelled. The usual defence against
/// "rapid reset" would mistake it for an attack.
#[test]
fn mass_cancellation_keeps_connection_open() {
    let server = Server::start();
    let paths = [
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/no.such/Method",
    ];
    let mut wire = RawH2Connection::connect(&server);
    wire.open_stream(1, "/etcdserverpb.Watch/Watch", false);
    for (round, path) in (0..).zip(paths) {
        wire.open_and_cancel_streams(3 + round * 2 * MANY, MANY, path);
    }
    wire.assert_still_serving();
}

#[tokio::test]
async fn watch_survives_cancellation_of_other_calls() {
    let server = Server::start();
    let client = server.client();
    let mut watch = client.watch(watch("a")).await;
    for round in 0..5 {
        let calls: Vec<_> = (0..200)
            .map(|_| {
                let mut kv = client.kv.clone();
                tokio::spawn(async move { kv.range(all()).await })
            })
            .collect();
        client.put(put("a", &round.to_string())).await.expect("a concurrent write");
        calls.iter().for_each(tokio::task::JoinHandle::abort);
        assert_eq!(watch.events(1).await, [format!("PUT a={round}@{}", round + 2)]);
    }
}

pub(crate) fn gzip(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(message).expect("a buffer takes everything");
    encoder.finish().expect("a buffer takes everything")
}

#[tokio::test]
async fn gzip_compressed_requests_are_accepted() {
    let server = Server::start();
    let address = server.client_address();
    let encoded = async |encoding: &str, flag: u8, message: &[u8]| {
        let headers = [("grpc-encoding", encoding.as_bytes())];
        call_with(&address, "/etcdserverpb.KV/Put", &headers, flag, message).await
    };
    let value = "v".repeat(100_000);
    let request = put("packed", &value).encode_to_vec();
    assert!(gzip(&request).len() < 1_000);
    let fine = Ok(GrpcStatus::new(Code::Ok, ""));
    assert_eq!(encoded("gzip", 1, &gzip(&request)).await, fine);
    let read = server.client().range(get("packed")).await.unwrap();
    assert_eq!(read.kvs[0].value.len(), value.len());
    // Clients often send small messages uncompressed, with the compression flag unset.
    assert_eq!(encoded("gzip", 0, &put("plain", "1").encode_to_vec()).await, fine);
    assert_eq!(encoded("identity", 0, &put("plain", "2").encode_to_vec()).await, fine);

    let text = "grpc: Decompressor is not installed for grpc-encoding \"snappy\"";
    let refused = Ok(GrpcStatus::new(Code::Unimplemented, text));
    assert_eq!(encoded("snappy", 1, &request).await, refused);
    // A few bytes that expand to more than the limit for requests.
    let bomb = encoded("gzip", 1, &gzip(&vec![0; 64 << 20])).await.expect("a refusal");
    assert_eq!(bomb.code, Code::ResourceExhausted as i32, "{bomb:?}");
}

/// The next response of a call, which must be compressed to less than a tenth.
async fn next_compressed<M: Message + Default>(call: &mut OpenCall) -> M {
    let compressed = call.next().await.expect("a response");
    assert_eq!(call.headers["grpc-encoding"], "gzip");

    let mut plain = Vec::new();
    GzDecoder::new(&compressed[..]).read_to_end(&mut plain).expect("gzip");
    assert!(compressed.len() < plain.len() / 10, "{} of {}", compressed.len(), plain.len());
    M::decode(&plain[..]).expect("a valid response")
}

#[tokio::test]
async fn responses_are_compressed_like_their_requests_by_members_and_proxies() {
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let proxy = Forwarder::proxy(&cluster, &[]);
    let client = Client::new(&proxy.port.url());

    // Together they are a large response, which a member reads in chunks.
    let value = "v".repeat(900_000);
    for key in ["a", "b", "c", "d"] {
        client.put(put(key, &value)).await.unwrap();
    }

    for address in [cluster.servers[0].client_address(), proxy.port.address()] {
        let connection = Connection::open(&address).await.unwrap();
        let headers = [("grpc-encoding", "gzip")];

        for (request, count) in [(get("a"), 1), (range("a", "e"), 4)] {
            let mut call = connection.open_call("/etcdserverpb.KV/Range", &headers).await;
            call.send(&request, true);

            let response: RangeResponse = next_compressed(&mut call).await;
            assert_eq!(response.kvs.iter().filter(|kv| kv.value == value).count(), count);
            assert_eq!(call.next().await, Err(GrpcStatus::new(Code::Ok, "")));
        }

        let mut stream = connection.open_call("/etcdserverpb.Watch/Watch", &headers).await;
        let create = RequestUnion::CreateRequest(watch("e"));
        stream.send(&WatchRequest { request_union: Some(create) }, false);
        stream.next().await.expect("the created response");

        for _ in 0..2 {
            client.put(put("e", &value)).await.unwrap();
            let response: WatchResponse = next_compressed(&mut stream).await;
            assert_eq!(response.events[0].kv.as_ref().unwrap().value, value);
        }
    }
}
