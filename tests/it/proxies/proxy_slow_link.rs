//! On a slow link from `nornd grpc-proxy` to a member, a quiet watch does not wait for another.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use norn_faults::relay::{Link, Relay, Verdict};
use norn_tests::client::WatchStream;
use norn_tests::command::{server_is_etcd, server_path};
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::WatchCreateRequest;
use norn_tests::poll::until_async;
use norn_tests::req::{put, watch, watch_prefix};
use norn_tests::{Client, Server, ServerSetup, http};

const TIMEOUT: Duration = Duration::from_secs(30);
const VALUE_BYTES: usize = 200_000;
const LARGE_KEYS: usize = 100;
/// More than the sockets buffer, and less than the proxy queues before it pauses an unread watch.
const BYTES_AHEAD_MAX: usize = 6_000_000;

struct Setup {
    server: Server,
    relay: Relay,
    relayed_bytes: Arc<AtomicUsize>,
    _proxy: Forwarder,
    client: Client,
}

impl Setup {
    fn start() -> Setup {
        let server = Server::start_with(ServerSetup::single_member().flag("--unsafe-no-fsync"));
        let link = Link { bytes_per_second: Some(1_000_000), ..Link::default() };
        let relay = Relay::start(&server.client_address(), link).expect("a free port");

        let relayed_bytes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&relayed_bytes);
        relay.set_rule(move |chunk| {
            counter.fetch_add(chunk.len, Ordering::Relaxed);
            Verdict::Forward
        });

        let mut command = Command::new(server_path());
        command.args(["grpc-proxy", "start", "--endpoints", &relay.address()]);
        let proxy = Forwarder::start(&mut command);
        let client = Client::new(&proxy.port.url());

        Setup { server, relay, relayed_bytes, _proxy: proxy, client }
    }

    async fn put_large(&self, indexes: std::ops::Range<usize>) {
        let member = self.server.client();
        for index in indexes {
            member.put(put(&format!("large{index}"), &"v".repeat(VALUE_BYTES))).await.unwrap();
        }
    }

    async fn wait_for_member_streams(&self, count: usize) {
        let line = format!("\netcd_debugging_mvcc_watch_stream_total {count}\n");
        until_async(&line, TIMEOUT, async || {
            let metrics = http::get(&self.server.client_address(), "/metrics");
            metrics.text().contains(&line).then_some(())
        })
        .await;
    }

    /// The quiet watch must get an event and its progress before the large events have passed.
    async fn assert_overtakes(&self, quiet: &mut WatchStream) {
        self.relayed_bytes.store(0, Ordering::Relaxed);

        self.server.client().put(put("quiet", "v")).await.unwrap();
        assert_eq!(quiet.next().await.events.len(), 1);

        quiet.request_progress().await;
        assert!(quiet.next().await.events.is_empty());

        let relayed_bytes = self.relayed_bytes.load(Ordering::Relaxed);
        assert!(relayed_bytes < BYTES_AHEAD_MAX, "{relayed_bytes}");
    }

    /// The large watch must get each event once, and then continue on the shared stream.
    async fn assert_catches_up_and_shares(&self, large: &mut WatchStream) {
        self.relay.set_link(Link::default());

        let mut revisions = Vec::new();
        while revisions.len() < LARGE_KEYS {
            let events = large.next().await.events;
            revisions.extend(events.into_iter().map(|event| event.kv.unwrap().mod_revision));
        }
        assert_eq!(revisions, Vec::from_iter((2..).take(LARGE_KEYS)));

        self.wait_for_member_streams(1).await;
        self.server.client().put(put("large", "v")).await.unwrap();
        assert_eq!(large.events(1).await, [format!("PUT large=v@{}", LARGE_KEYS + 3)]);
    }
}

#[tokio::test]
async fn a_watch_has_its_own_stream_while_it_reads_the_history() {
    if server_is_etcd() {
        return; // etcd's proxy never shares a stream.
    }
    let setup = Setup::start();
    setup.put_large(0..LARGE_KEYS).await;

    let mut quiet = setup.client.watch(watch("quiet")).await;
    let request = WatchCreateRequest { start_revision: 1, ..watch_prefix("large") };
    let mut large = setup.client.watch(request).await;

    setup.assert_overtakes(&mut quiet).await;
    setup.assert_catches_up_and_shares(&mut large).await;
}

#[tokio::test]
async fn a_watch_has_its_own_stream_while_it_is_busy() {
    if server_is_etcd() {
        return; // As above.
    }
    let setup = Setup::start();
    let mut quiet = setup.client.watch(watch("quiet")).await;
    let mut large = setup.client.watch(watch_prefix("large")).await;

    setup.put_large(0..1).await;
    setup.wait_for_member_streams(2).await;
    setup.put_large(1..LARGE_KEYS).await;

    setup.assert_overtakes(&mut quiet).await;
    setup.assert_catches_up_and_shares(&mut large).await;
}

#[tokio::test]
async fn a_watch_that_becomes_busy_survives_a_compaction() {
    let setup = Setup::start();
    let mut large = setup.client.watch(watch("large")).await;
    setup.relay.set_link(Link { delay: Duration::from_millis(300), bytes_per_second: None });

    // The history is gone before the proxy has seen the first event.
    let member = setup.server.client();
    for _ in 0..5 {
        member.put(put("large", &"v".repeat(70_000))).await.unwrap();
    }
    member.compact(6).await.unwrap();
    member.put(put("large", "v")).await.unwrap();

    let mut revisions = Vec::new();
    while revisions.len() < 6 {
        let response = large.next().await;
        assert!(!response.canceled, "after the revisions {revisions:?}");
        revisions.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(revisions, [2, 3, 4, 5, 6, 7]);
}
