//! Malformed messages: every method rejects them with grpc-go's error texts, and they have no
//! effect.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use norn_tests::req::{get, put};
use norn_tests::rng::Rng;
use norn_tests::{Client, Server};
use prost_reflect::DescriptorPool;
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Request, Status};

/// Codec that sends and receives bytes unchanged.
#[derive(Clone, Copy)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

struct RpcMethod {
    path: String,
    is_stream: bool,
}

/// All methods in the proto files.
fn all_methods() -> Vec<RpcMethod> {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("descriptors");
    let methods: Vec<_> = pool.services().flat_map(|s| s.methods().collect::<Vec<_>>()).collect();
    let call = |method: &prost_reflect::MethodDescriptor| {
        let service = method.parent_service().full_name();
        RpcMethod {
            path: format!("/{service}/{}", method.name()),
            is_stream: method.is_client_streaming() || method.is_server_streaming(),
        }
    };
    methods.iter().map(call).collect()
}

/// The first response or error. `None` if there was neither within `limit`, because some calls
/// block.
async fn call_raw(
    client: &Client,
    call: &RpcMethod,
    body: Bytes,
    limit: Duration,
) -> Option<Result<Bytes, Status>> {
    let mut grpc = Grpc::new(client.channel.clone()).max_encoding_message_size(usize::MAX);
    grpc.ready().await.expect("a connection");
    let path = call.path.parse().expect("a path");
    // A unary call looks the same on the wire as a stream with one message.
    let exchange = async {
        let bodies = tokio_stream::iter([body]);
        let responses = grpc.streaming(Request::new(bodies), path, RawCodec).await?;
        match responses.into_inner().next().await {
            Some(response) => response,
            None => Ok(Bytes::new()),
        }
    };
    tokio::time::timeout(limit, exchange).await.ok()
}

const LONG_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn every_method_rejects_undecodable_bytes() {
    let mut server = Server::start();
    let client = server.client();
    let calls = all_methods();
    assert!(calls.len() >= 45, "{}", calls.len());
    for call in &calls {
        for body in [
            // Invalid bytes: an invalid tag, a length past the end, an unterminated varint, and an
            // unterminated group.
            &b"\x07"[..],
            b"\x0a\xff\xff\xff\xff\x07",
            b"\x0a\x05a",
            &[0x80; 11],
            b"\x0b",
        ] {
            let what = format!("{} {body:02x?}", call.path);
            let response =
                call_raw(&client, call, Bytes::copy_from_slice(body), LONG_TIMEOUT).await;
            let status = response.unwrap_or_else(|| panic!("{what}: no response"));
            let status = status.expect_err(&what);
            let prefix = if call.is_stream {
                "grpc: failed to unmarshal the received message: "
            } else {
                "grpc: error unmarshalling request: "
            };
            assert_eq!(status.code(), Code::Internal, "{what}: {status:?}");
            assert!(status.message().starts_with(prefix), "{what}: {status:?}");
        }
    }
    server.assert_alive();
}

#[tokio::test]
async fn every_method_rejects_oversized_messages() {
    let mut server = Server::start();
    let client = server.client();
    let body = Bytes::from(vec![0; (2 << 20) + 1]);
    for call in &all_methods() {
        let response = call_raw(&client, call, body.clone(), LONG_TIMEOUT).await;
        let status = response.unwrap_or_else(|| panic!("{}: no response", call.path));
        let status = status.expect_err(&call.path);
        let text = "grpc: received message larger than max (2097153 vs. 2097152)";
        assert_eq!(
            (status.code(), status.message()),
            (Code::ResourceExhausted, text),
            "{}",
            call.path
        );
    }
    server.assert_alive();
}

#[tokio::test]
async fn random_bytes_cause_no_crash_or_leak() {
    let mut server = Server::start();
    let client = server.client();
    client.put(put("a", "1")).await.unwrap();
    let calls = all_methods();
    let send_random = async |seed: u64| {
        let mut rng = Rng::new(seed);
        let mut all = Vec::new();
        for call in &calls {
            // Small numbers are more often valid tags and lengths.
            let len = rng.below(40);
            let body: Vec<u8> = (0..len).map(|_| (rng.below(256) >> rng.below(6)) as u8).collect();
            // Some calls wait for more input. That is acceptable too.
            all.push(call_raw(&client, call, body.into(), Duration::from_millis(500)));
        }
        for pending in all {
            let _ = pending.await;
        }
    };
    send_random(1).await;
    let before = server.rss_kib();
    for seed in 2..8 {
        send_random(seed).await;
    }
    let grown = server.rss_kib().saturating_sub(before);
    let allowed = if norn_tests::command::server_is_etcd() { 64 } else { 8 };
    assert!(grown < allowed * 1024, "grew by {grown} KiB");
    server.assert_alive();
    assert_eq!(client.range(get("a")).await.unwrap().count, 1);
}
