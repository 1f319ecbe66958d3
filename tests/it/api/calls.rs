//! gRPC features beyond simple calls: cancellation and compression.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use norn_tests::Server;
use norn_tests::raw_grpc::{GrpcStatus, call_with};
use norn_tests::req::{all, get, put, watch};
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
