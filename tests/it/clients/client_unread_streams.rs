//! Streams that a user of `norn-client` does not read delay no other stream or call.

use std::time::Duration;

use norn_client::method::{Idempotency, WATCH};
use norn_client::{Client, RelayedCall, Watch};
use norn_tests::pb::WatchRequest;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::{Server, ServerSetup, req};
use prost::Message as _;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Together, the values exceed the largest flow-control window of a stream.
const VALUES: usize = 6;
const VALUE_BYTES: usize = 1 << 20;

fn start() -> (Server, Client) {
    let server = Server::start_with(ServerSetup::single_member().flag("--unsafe-no-fsync"));
    let client = Client::new(server.client_url()).unwrap();
    (server, client)
}

async fn expect_events(watch: &mut Watch, count: usize) {
    let mut versions = Vec::new();
    while versions.len() < count {
        let changes = tokio::time::timeout(TIMEOUT, watch.next()).await.expect("an event in time");
        versions.extend(changes.unwrap().unwrap().events.iter().map(|event| event.kv.version));
    }
    assert_eq!(versions, (1..=count as i64).collect::<Vec<_>>());
}

/// Writes the key `big`, and checks that a watch of it and a call complete.
async fn write_and_read(client: &Client) {
    let mut read = client.watch("big").await.unwrap();
    for _ in 0..VALUES {
        client.put("big", vec![7; VALUE_BYTES]).await.unwrap();
    }
    expect_events(&mut read, VALUES).await;
    assert_eq!(client.get("big").await.unwrap().unwrap().value.len(), VALUE_BYTES);
}

#[tokio::test]
async fn unread_watches_delay_nothing_and_lose_nothing() {
    let (_server, client) = start();
    // More than the first connection takes, and opened concurrently.
    let opening = (0..24).map(|_| client.watch("big").into_future());
    let mut unread = futures_util::future::try_join_all(opening).await.unwrap();
    write_and_read(&client).await;
    for watch in unread.iter_mut().rev() {
        expect_events(watch, VALUES).await;
    }
}

#[tokio::test]
async fn unread_relayed_streams_delay_nothing() {
    let (_server, client) = start();
    let call = RelayedCall {
        path: WATCH.path().parse().unwrap(),
        headers: http::HeaderMap::new(),
        idempotency: Idempotency::ReadOnly,
    };
    let create =
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(req::watch("big"))) };
    let mut unread = Vec::new();
    for _ in 0..6 {
        let mut stream = client.relay_stream(call.clone());
        stream.send(&create.encode_to_vec(), false);
        stream.next().await.unwrap().expect("the watch is created");
        unread.push(stream);
    }
    write_and_read(&client).await;
}
