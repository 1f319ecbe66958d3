//! The Watch service: history and new events, options, cancellation, and progress.

use norn_tests::pb::watch_create_request::FilterType;
use norn_tests::pb::*;
use norn_tests::req::*;
use norn_tests::{Client, Server, WatchStream};

use crate::revision;

async fn server_with(pairs: &[(&str, &str)]) -> (Server, Client) {
    let server = Server::start();
    let client = server.client();
    for (key, value) in pairs {
        client.put(put(key, value)).await.expect("put");
    }
    (server, client)
}

fn from_revision(start_revision: i64, create: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..create }
}

#[tokio::test]
async fn historical_events_precede_live_events() {
    let (_server, client) = server_with(&[("a", "1"), ("b", "2"), ("a", "3")]).await;
    let mut watch = client.watch(from_revision(1, watch_prefix(""))).await;
    assert_eq!(watch.events(3).await, ["PUT a=1@2", "PUT b=2@3", "PUT a=3@4"]);
    client.delete(del("a")).await.unwrap();
    client.put(put("c", "4")).await.unwrap();
    assert_eq!(watch.events(2).await, ["DELETE a@5", "PUT c=4@6"]);
}

#[tokio::test]
async fn watch_without_revision_starts_at_next_revision() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let mut stream = client.open_watch();
    let created = stream.create(watch("a")).await;
    assert_eq!((created.created, created.watch_id, revision(&created.header)), (true, 0, 2));
    client.put(put("b", "no")).await.unwrap();
    client.put(put("a", "2")).await.unwrap();
    assert_eq!(stream.events(1).await, ["PUT a=2@4"]);
}

#[tokio::test]
async fn a_deletion_shows_only_key_and_revision() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let mut watch = client.watch(watch("a")).await;
    client.delete(del("a")).await.unwrap();
    let event = watch.next().await.events.remove(0);
    let kv = event.kv.unwrap();
    assert_eq!((event.r#type, kv.mod_revision), (1, 3));
    assert_eq!((kv.create_revision, kv.version, kv.lease, kv.value.len()), (0, 0, 0, 0));
    assert!(event.prev_kv.is_none());
}

#[tokio::test]
async fn events_include_prev_kv_when_requested() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let with_prev_kv = WatchCreateRequest { prev_kv: true, ..watch("a") };
    let mut live = client.watch(with_prev_kv.clone()).await;
    client.put(put("a", "2")).await.unwrap();
    client.delete(del("a")).await.unwrap();
    client.put(put("a", "3")).await.unwrap();
    let mut past = client.watch(from_revision(3, with_prev_kv)).await;
    for watch in [&mut live, &mut past] {
        let mut previous = Vec::new();
        while previous.len() < 3 {
            let events = watch.next().await.events;
            previous.extend(events.into_iter().map(|e| e.prev_kv.map(|kv| kv.value)));
        }
        assert_eq!(previous, [Some(bytes("1")), Some(bytes("2")), None]);
    }
}

#[tokio::test]
async fn prev_kv_at_compact_revision_is_available() {
    let (_server, client) = server_with(&[("a", "1"), ("a", "2"), ("a", "3")]).await;
    client.compact(3).await.unwrap();
    let create = WatchCreateRequest { prev_kv: true, ..from_revision(4, watch("a")) };
    let mut watch = client.watch(create).await;
    let event = watch.next().await.events.remove(0);
    assert_eq!(event.prev_kv.unwrap().value, bytes("2"));
    // For an event at the compacted revision itself, the previous value is gone.
    let create =
        WatchCreateRequest { prev_kv: true, ..from_revision(3, norn_tests::req::watch("a")) };
    let mut watch = client.watch(create).await;
    let event = watch.next().await.events.remove(0);
    assert_eq!((event.kv.unwrap().value, event.prev_kv), (bytes("2"), None));
}

#[tokio::test]
async fn filters_leave_events_out() {
    let (_server, client) = server_with(&[]).await;
    let filter = |f: FilterType| WatchCreateRequest { filters: vec![f.into()], ..watch("a") };
    let mut no_puts = client.watch(filter(FilterType::Noput)).await;
    let mut no_deletes = client.watch(filter(FilterType::Nodelete)).await;
    client.put(put("a", "1")).await.unwrap();
    client.delete(del("a")).await.unwrap();
    client.put(put("a", "2")).await.unwrap();
    assert_eq!(no_puts.events(1).await, ["DELETE a@3"]);
    assert_eq!(no_deletes.events(2).await, ["PUT a=1@2", "PUT a=2@4"]);
}

#[tokio::test]
async fn events_of_one_revision_arrive_in_one_response_in_order() {
    let (_server, client) = server_with(&[("z", "0")]).await;
    let mut live = client.watch(watch_prefix("")).await;
    let ops = vec![op_put(put("b", "1")), op_put(put("a", "1")), op_del(del("z"))];
    client.txn(txn(vec![], ops, vec![])).await.unwrap();
    let mut past = client.watch(from_revision(3, watch_prefix(""))).await;
    for watch in [&mut live, &mut past] {
        let response = watch.next().await;
        let events: Vec<String> =
            response.events.iter().map(norn_tests::client::format_event).collect();
        assert_eq!(events, ["PUT b=1@3", "PUT a=1@3", "DELETE z@3"]);
        assert_eq!(revision(&response.header), 3);
    }
}

#[tokio::test]
async fn many_revisions_arrive_in_order_without_gaps() {
    let (_server, client) = server_with(&[]).await;
    let mut live = client.watch(watch("k")).await;
    for i in 0..300 {
        client.put(put("k", &i.to_string())).await.unwrap();
    }
    let mut past = client.watch(from_revision(2, watch("k"))).await;
    let expected: Vec<String> = (0..300).map(|i| format!("PUT k={i}@{}", i + 2)).collect();
    assert_eq!(live.events(300).await, expected);
    assert_eq!(past.events(300).await, expected);
}

#[tokio::test]
async fn a_future_revision_waits_silently() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let mut watch = client.watch(from_revision(4, watch("a"))).await;
    client.put(put("a", "2")).await.unwrap();
    client.put(put("a", "3")).await.unwrap();
    assert_eq!(watch.events(1).await, ["PUT a=3@4"]);
}

#[tokio::test]
async fn a_compacted_start_is_created_and_then_canceled() {
    let (_server, client) = server_with(&[("a", "1"), ("a", "2"), ("a", "3")]).await;
    client.compact(4).await.unwrap();
    let mut watch = client.watch(from_revision(2, watch("a"))).await;
    let canceled = watch.next().await;
    assert!(canceled.canceled && !canceled.created, "{canceled:?}");
    assert_eq!((canceled.watch_id, canceled.compact_revision), (0, 4));
    assert_eq!((canceled.cancel_reason.as_str(), revision(&canceled.header)), ("", 0));
    let mut watch = client.watch(from_revision(4, norn_tests::req::watch("a"))).await;
    assert_eq!(watch.events(1).await, ["PUT a=3@4"]);
}

/// Checks that a watch was created and cancelled at once, with ID -1.
fn assert_refused_create(response: &WatchResponse, reason: &str) {
    assert!(response.created && response.canceled, "{response:?}");
    assert_eq!((response.watch_id, response.compact_revision), (-1, 0));
    assert_eq!(response.cancel_reason, reason);
}

#[tokio::test]
async fn bad_creates_are_refused_and_the_stream_lives_on() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let mut stream = client.open_watch();
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_refused_create(&stream.create(from_revision(-1, watch("a"))).await, compacted);
    let backwards = WatchCreateRequest { range_end: bytes("a"), ..watch("b") };
    assert_refused_create(&stream.create(backwards).await, "mvcc: watcher range is empty");
    let five = WatchCreateRequest { watch_id: 5, ..watch("a") };
    assert_eq!(stream.create(five.clone()).await.watch_id, 5);
    let twice = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_refused_create(&stream.create(five).await, twice);
    client.put(put("a", "2")).await.unwrap();
    assert_eq!(stream.events(1).await, ["PUT a=2@3"]);
}

#[tokio::test]
async fn ids_are_counted_per_stream_and_may_be_chosen() {
    let (_server, client) = server_with(&[]).await;
    let mut stream = client.open_watch();
    let mut ids = Vec::new();
    for watch_id in [0, 0, -7, 3, 0] {
        ids.push(stream.create(WatchCreateRequest { watch_id, ..watch("a") }).await.watch_id);
    }
    assert_eq!(ids, [0, 1, -7, 3, 2]);
    let mut other = client.open_watch();
    assert_eq!(other.create(watch("a")).await.watch_id, 0);
}

#[tokio::test]
async fn empty_key_with_open_end_watches_all_keys() {
    let (_server, client) = server_with(&[]).await;
    let open = WatchCreateRequest { range_end: bytes("\0"), ..watch("") };
    let mut watch = client.watch(open).await;
    client.put(put("a", "1")).await.unwrap();
    assert_eq!(watch.events(1).await, ["PUT a=1@2"]);
}

#[tokio::test]
async fn cancel_is_acknowledged_and_stops_events() {
    let (_server, client) = server_with(&[]).await;
    let mut stream = client.open_watch();
    stream.create(watch("a")).await;
    stream.create(watch("a")).await;
    stream.cancel(99).await;
    stream.cancel(0).await;
    let canceled = stream.next().await;
    assert!(canceled.canceled && canceled.events.is_empty(), "{canceled:?}");
    assert_eq!((canceled.watch_id, canceled.cancel_reason.as_str()), (0, ""));
    assert_eq!(revision(&canceled.header), 1);
    client.put(put("a", "1")).await.unwrap();
    client.put(put("a", "2")).await.unwrap();
    for _ in 0..2 {
        assert_eq!(stream.next().await.watch_id, 1);
    }
}

#[tokio::test]
async fn progress_request_covers_the_whole_stream() {
    let (_server, client) = server_with(&[("a", "1")]).await;
    let mut stream = client.open_watch();
    stream.create(watch("x")).await;
    stream.create(watch("y")).await;
    client.put(put("a", "2")).await.unwrap();
    stream.request_progress().await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    assert_eq!(revision(&progress.header), 3);
}

/// A watcher that starts at a future revision delays the response to a progress request until that
/// revision.
#[tokio::test]
async fn future_revision_watcher_delays_progress() {
    let (_server, client) = server_with(&[]).await;
    let mut stream = client.open_watch();
    stream.create(from_revision(3, watch("x"))).await;
    client.put(put("elsewhere", "1")).await.unwrap();
    stream.request_progress().await;
    // Requests on a stream are handled in order, so the progress request was handled before this
    // response.
    let refused = stream.create(from_revision(-1, watch("x"))).await;
    assert!(refused.created && refused.canceled, "{refused:?}");
    client.put(put("elsewhere", "2")).await.unwrap();
    stream.request_progress().await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, revision(&progress.header)), (-1, 3));
}

#[tokio::test]
async fn progress_notify_uses_configured_interval() {
    let setup =
        norn_tests::ServerSetup::single_member().flag("--watch-progress-notify-interval=100ms");
    let server = Server::start_with(setup);
    let client = server.client();
    client.put(put("a", "1")).await.unwrap();
    let mut stream = client.open_watch();
    stream.create(WatchCreateRequest { progress_notify: true, ..watch("x") }).await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, progress.events.len(), progress.created), (0, 0, false));
    assert_eq!(revision(&progress.header), 2);
}

#[tokio::test]
async fn large_response_is_fragmented_when_requested() {
    let server = Server::start_with(norn_tests::ServerSetup::single_member());
    let client = server.client();
    let value = "v".repeat(400_000);
    let mut stream = client.open_watch();
    for i in 0..8 {
        client.put(put(&format!("k{i}"), &value)).await.unwrap();
    }
    // One revision: history may be split between revisions, for example at a cold read.
    let deleted = revision(&client.delete(del_prefix("k")).await.unwrap().header);
    let deletes = WatchCreateRequest { prev_kv: true, ..from_revision(deleted, watch_prefix("k")) };
    let create = WatchCreateRequest { fragment: true, ..deletes.clone() };
    assert!(stream.create(create).await.created);
    let mut events = 0;
    let mut fragments = 0;
    while events < 8 {
        let response = stream.next().await;
        events += response.events.len();
        fragments += usize::from(response.fragment);
        assert_eq!(response.fragment, events < 8, "after {events} events");
    }
    assert!(fragments > 0);
    let whole = client.watch(deletes).await.next().await;
    assert_eq!((whole.events.len(), whole.fragment), (8, false));
}

#[tokio::test]
async fn streams_do_not_disturb_each_other_and_a_slow_reader_misses_nothing() {
    let (_server, client) = server_with(&[]).await;
    let mut slow = client.watch(watch_prefix("k")).await;
    let mut quick = client.watch(watch_prefix("k")).await;
    // These events exceed the buffers between server and client, while the test does not read
    // `slow`.
    let value = "v".repeat(20_000);
    let count = 1000;
    for i in 0..count {
        client.put(put(&format!("k{i:03}"), &value)).await.unwrap();
        if i % 100 == 0 {
            drain(&mut quick, i as usize).await;
        }
    }
    let mut last = 1;
    while last < count + 1 {
        for event in slow.next().await.events {
            let revision = event.kv.unwrap().mod_revision;
            assert_eq!(revision, last + 1, "an event is missing or out of order");
            last = revision;
        }
    }
}

/// Reads events up to the one of revision `index + 2`.
async fn drain(watch: &mut WatchStream, index: usize) {
    let goal = index as i64 + 2;
    loop {
        let response = watch.next().await;
        let last = response.events.last().and_then(|e| e.kv.as_ref()).map(|kv| kv.mod_revision);
        if last.is_some_and(|r| r >= goal) {
            return;
        }
    }
}

#[tokio::test]
async fn half_closed_stream_keeps_receiving_events() {
    let (_server, client) = server_with(&[]).await;
    let mut watch = client.watch(watch("a")).await;
    watch.half_close();
    client.put(put("a", "1")).await.unwrap();
    assert_eq!(watch.events(1).await, ["PUT a=1@2"]);
}

#[tokio::test]
async fn a_restarted_server_serves_the_same_history() {
    let (mut server, client) = server_with(&[("a", "1"), ("b", "2")]).await;
    client.delete(del("a")).await.unwrap();
    let expected = ["PUT a=1@2", "PUT b=2@3", "DELETE a@4"];
    assert_eq!(client.watch(from_revision(1, watch_prefix(""))).await.events(3).await, expected);
    server.crash_and_restart();
    let client = server.client();
    assert_eq!(client.watch(from_revision(1, watch_prefix(""))).await.events(3).await, expected);
}

/// If a client does not read the responses to its create requests, the server stops reading from it
/// instead of using more memory.
// Two threads are needed, because the flood of requests must continue while this one makes others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_create_responses_cause_backpressure() {
    const CREATES: usize = 40_000;
    let (mut server, client) = server_with(&[("a", "1")]).await;
    // With a small window, only a few hundred responses fit in the connection, and the others wait
    // in the server.
    let endpoint = tonic::transport::Endpoint::from_shared(server.client_url()).unwrap();
    let channel = endpoint.initial_stream_window_size(8_192).connect().await.unwrap();
    let mut flood = watch_client::WatchClient::new(channel);
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    let sent = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let counter = sent.clone();
    tokio::spawn(async move {
        for i in 0..CREATES {
            let create = WatchCreateRequest { key: bytes(format!("{i:0>1000}")), ..watch("") };
            let union = watch_request::RequestUnion::CreateRequest(create);
            if requests.send(WatchRequest { request_union: Some(union) }).await.is_err() {
                return;
            }
            counter.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        }
        // The stream must stay open until the responses have been read.
        requests.closed().await;
    });
    let requests = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let mut responses = flood.watch(requests).await.unwrap().into_inner();
    // Time is measured in puts of another client, because those must keep succeeding.
    let mut before = 0;
    loop {
        for _ in 0..300 {
            client.put(put("a", "2")).await.unwrap();
        }
        let now = sent.load(std::sync::atomic::Ordering::Relaxed);
        assert!(now < CREATES, "nothing held the flood back");
        if now > 0 && now == before {
            break;
        }
        before = now;
    }
    server.assert_alive();
    // No response is lost: the client can still read all of them.
    for i in 0..CREATES {
        let response = responses.message().await.unwrap().expect("a response");
        assert!(response.created, "{response:?}");
        assert_eq!(response.watch_id, i as i64);
    }
}
