//! `--memory-budget`: clients that ask for more than it get backpressure, and others are served.

mod mix;

use std::time::Duration;

use futures_util::future::join_all;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, OpenCall, frame_message};
use norn_tests::req::*;
use norn_tests::{Client, Server, ServerSetup, http};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::connections::keepalive::RawH2Connection;

const BUDGET_MB: u64 = 32;
const TIMEOUT: Duration = Duration::from_secs(60);
const LONGER_THAN_A_STALL: Duration = Duration::from_secs(12);
const RANGE: &str = "/etcdserverpb.KV/Range";

fn start() -> (Server, Client) {
    let setup = ServerSetup::single_member().flag("--unsafe-no-fsync").flag("--bcrypt-cost=4");
    let server = Server::start_with(setup.flag(format!("--memory-budget={BUDGET_MB}MB")));
    let client = Client::with_timeout(&server.client_url(), TIMEOUT);
    (server, client)
}

async fn fill(client: &Client, keys: usize, value_bytes: usize) {
    for i in 0..keys {
        client.put(put(&format!("k{i:04}"), &"v".repeat(value_bytes))).await.unwrap();
    }
}

/// The sum of the samples whose line begins like this.
fn metric(server: &Server, start: &str) -> f64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    let samples = page.lines().filter(|line| line.starts_with(start));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

fn actions(server: &Server, action: &str) -> f64 {
    metric(server, &format!("norn_memory_budget_backpressure_total{{action=\"{action}\"}}"))
}

async fn wait_for_backpressure(server: &Server) {
    until_async("backpressure", TIMEOUT, async || (actions(server, "wait") > 0.0).then_some(()))
        .await;
}

async fn wait_until_all_is_released(server: &Server) {
    let is_released =
        async || (metric(server, "norn_memory_budget_used_bytes") == 0.0).then_some(());
    until_async("no memory held for clients", TIMEOUT, is_released).await;
}

/// The peak resident memory from now on.
struct Peak<'a> {
    server: &'a Server,
    before_kib: u64,
}

impl Peak<'_> {
    fn reset(server: &Server) -> Peak<'_> {
        std::fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").unwrap();
        Peak { server, before_kib: server.rss_kib() }
    }

    fn grown_mb(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.server.pid())).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let peak_kib: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
        peak_kib.saturating_sub(self.before_kib) / 1_000
    }

    /// `stored_mb` is what the store's own caches and the Raft log may keep of the data.
    #[track_caller]
    fn assert_within_budget(&self, stored_mb: u64) {
        let grown_mb = self.grown_mb();
        // The allocator keeps freed memory for a while, which matters with so small a budget.
        assert!(
            grown_mb <= 3 * BUDGET_MB + stored_mb,
            "resident memory has grown by {grown_mb} MB"
        );
    }
}

async fn send_call(connection: &Connection, path: &str, request: &impl prost::Message) -> OpenCall {
    let mut call = connection.open_call(path, &[]).await;
    call.send(request, true);
    call
}

async fn open_watch(server: &Server, start_revision: i64) -> (Connection, OpenCall) {
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let mut call = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
    let create = WatchCreateRequest { prev_kv: true, start_revision, ..watch_prefix("k") };
    call.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, false);
    assert!(WatchResponse::decode(call.next().await.unwrap()).unwrap().created);
    (connection, call)
}

async fn read_events(call: &mut OpenCall, count: usize) -> Vec<norn_proto::mvccpb::Event> {
    let mut events = Vec::new();
    while events.len() < count {
        events.extend(WatchResponse::decode(call.next().await.unwrap()).unwrap().events);
    }
    events
}

#[tokio::test]
async fn many_large_responses_at_once_all_arrive() {
    let (server, client) = start();
    fill(&client, 1, 700_000).await;
    let peak = Peak::reset(&server);
    let read = async || client.range(get("k0000")).await.unwrap().kvs[0].value.len();
    assert_eq!(join_all((0..600).map(|_| read())).await, [700_000; 600]);
    peak.assert_within_budget(0);
    wait_until_all_is_released(&server).await;
}

#[tokio::test]
async fn unread_responses_hold_back_only_their_connection() {
    let (server, client) = start();
    fill(&client, 1, 700_000).await;
    let peak = Peak::reset(&server);
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let request = get("k0000");
    let calls = join_all((0..1_000).map(|_| send_call(&connection, RANGE, &request))).await;
    wait_for_backpressure(&server).await;
    client.put(put("other", "")).await.unwrap();
    assert_eq!(client.range(get("k0000")).await.unwrap().kvs.len(), 1);
    peak.assert_within_budget(0);
    drop((calls, connection));
    wait_until_all_is_released(&server).await;
}

#[tokio::test]
async fn many_lists_of_one_client_do_not_get_another_rejected() {
    let (server, client) = start();
    fill(&client, 80, 64 << 10).await;
    let peak = Peak::reset(&server);
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let request = prefix("k");
    let _calls = join_all((0..700).map(|_| send_call(&connection, RANGE, &request))).await;
    wait_for_backpressure(&server).await;
    assert_eq!(client.range(prefix("k")).await.unwrap().kvs.len(), 80);
    peak.assert_within_budget(0);
}

#[tokio::test]
async fn concurrent_large_requests_are_throttled_and_all_succeed() {
    let (server, client) = start();
    let peak = Peak::reset(&server);
    // The comparison fails, and without writes nothing stays in the log.
    let with = compare::TargetUnion::Value(bytes("v".repeat(1_000_000)));
    let request = txn(vec![compare("k", compare::CompareResult::Equal, with)], vec![], vec![]);
    let send = async || client.txn(request.clone()).await.unwrap().succeeded;
    assert_eq!(join_all((0..150).map(|_| send())).await, [false; 150]);
    assert!(actions(&server, "throttle") > 0.0);
    peak.assert_within_budget(0);
    wait_until_all_is_released(&server).await;
}

#[tokio::test]
async fn writing_transaction_with_many_large_ranges_is_streamed() {
    let (server, client) = start();
    fill(&client, 40, 100_000).await;
    let peak = Peak::reset(&server);
    let ranges = vec![op_get(prefix("k")); 60];
    let ops = [vec![op_put(put("k-first", ""))], ranges, vec![op_put(put("k-last", ""))]].concat();
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let mut call = send_call(&connection, "/etcdserverpb.KV/Txn", &txn(vec![], ops, vec![])).await;
    let response = TxnResponse::decode(call.next().await.unwrap()).unwrap();
    for op in &response.responses[1..=60] {
        let Some(response_op::Response::ResponseRange(range)) = &op.response else {
            panic!("no range")
        };
        assert_eq!(
            (range.count, range.kvs.len(), &range.kvs[0].key[..]),
            (41, 41, &b"k-first"[..])
        );
    }
    peak.assert_within_budget(0);
}

#[tokio::test]
async fn large_delete_under_stalled_watchers_is_streamed() {
    const KEYS: usize = 200;
    let (server, client) = start();
    fill(&client, KEYS, 100_000).await;
    let mut watches = join_all((0..30).map(|_| open_watch(&server, 0))).await;
    let peak = Peak::reset(&server);
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let request = DeleteRangeRequest { prev_kv: true, ..del_prefix("k") };
    let mut call = send_call(&connection, "/etcdserverpb.KV/DeleteRange", &request).await;
    assert_eq!(
        DeleteRangeResponse::decode(call.next().await.unwrap()).unwrap().prev_kvs.len(),
        KEYS
    );
    let events = read_events(&mut watches[7].1, KEYS).await;
    assert!(events.iter().all(|event| event.prev_kv.as_ref().unwrap().value.len() == 100_000));
    peak.assert_within_budget(0);
}

/// docs/internals/overload.md counts on this. It includes each watcher's share of its stream.
#[tokio::test]
async fn idle_watchers_hold_little() {
    const STREAMS: u64 = 100;
    const WATCHERS_PER_STREAM: u64 = 100;
    const BYTES_PER_WATCHER_MAX: u64 = 2_048;
    let server = Server::start_with(ServerSetup::single_member());
    let clients: Vec<Client> = (0..10).map(|_| server.client()).collect();
    // The memory of the connections is not measured.
    let mut streams = join_all(clients.iter().map(|client| client.watch(watch("first")))).await;
    let before = server.rss_kib();
    for (n, client) in (0..STREAMS).zip(clients.iter().cycle()) {
        let mut stream = client.open_watch();
        for w in 0..WATCHERS_PER_STREAM {
            stream.create(watch(&format!("/registry/pods/namespace-{n}/name-{w}"))).await;
        }
        streams.push(stream);
    }
    let each = server.rss_kib().saturating_sub(before) * 1024 / (STREAMS * WATCHERS_PER_STREAM);
    assert!(each <= BYTES_PER_WATCHER_MAX, "an idle watcher costs {each} bytes");
}

#[tokio::test]
async fn idle_watch_streams_hold_little() {
    const STREAMS: u64 = 5_000;
    const BYTES_PER_STREAM_MAX: u64 = 11_000;
    let server = Server::start_with(ServerSetup::single_member());
    let (connection, _first) = open_watch(&server, 0).await;
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch("k"))) };
    let before = server.rss_kib();
    let mut calls = Vec::new();
    for _ in 0..STREAMS {
        let mut call = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
        call.send(&create, false);
        call.next().await.unwrap();
        calls.push(call);
    }
    let each = server.rss_kib().saturating_sub(before) * 1024 / STREAMS;
    assert!(each <= BYTES_PER_STREAM_MAX, "an idle stream costs {each} bytes");
}

#[tokio::test]
async fn many_stalled_watch_streams_hold_two_responses_each() {
    const STREAMS: u64 = 3_000;
    const BYTES_PER_STREAM_MAX: u64 = 32_000;
    let (server, client) = start();
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch("k"))) };
    let mut connections = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..STREAMS / 500 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        for _ in 0..500 {
            let mut call = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
            call.send(&create, false);
            call.next().await.unwrap();
            calls.push(call);
        }
        connections.push(connection);
    }
    let peak = Peak::reset(&server);
    for _ in 0..20 {
        client.put(put("k", &"v".repeat(10_000))).await.unwrap();
    }
    let each = peak.grown_mb() * 1_000_000 / STREAMS;
    assert!(each <= BYTES_PER_STREAM_MAX, "a stalled stream costs {each} bytes");
}

#[test]
fn repeated_headers_are_not_copied() {
    let server = Server::start();
    let peak = Peak::reset(&server);
    let mut wire = RawH2Connection::connect(&server);
    (1..40).step_by(2).for_each(|stream| wire.open_with_repeated_header(stream, 1_000));
    wire.get_with_header_names(41, 0);
    assert!(wire.gets_response(41));
    assert!(peak.grown_mb() < 20, "{} MB, where a copy takes 80", peak.grown_mb());
}

#[tokio::test]
async fn paused_watcher_keeps_its_events_across_a_compaction_while_memory_is_free() {
    const PUTS: usize = 22;
    let (server, client) = start();
    let (_connection, mut call) = open_watch(&server, 0).await;
    fill(&client, PUTS, 100_000).await;
    let revision = PUTS as i64 + 1;
    client.compact_with(CompactionRequest { revision, physical: true }).await.unwrap();
    let mut events = 0;
    while events < PUTS {
        let response = WatchResponse::decode(call.next().await.unwrap()).unwrap();
        assert!(!response.canceled, "cancelled after {events} events");
        events += response.events.len();
    }
}

#[tokio::test]
async fn large_delete_takes_little_memory_for_each_key() {
    const KEYS: u64 = 200_000;
    let (server, client) = start();
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|i| op_put(put(&format!("d{i:020}"), "")));
        client.txn(TxnRequest { success: puts.collect(), ..Default::default() }).await.unwrap();
    }
    let _other_keys = open_watch(&server, 0).await;
    let peak = Peak::reset(&server);
    assert_eq!(client.delete(del_prefix("d")).await.unwrap().deleted, KEYS as i64);
    let each = peak.grown_mb() * 1_000_000 / KEYS;
    assert!(each <= 550, "a deleted key takes {each} bytes");
}

#[tokio::test]
async fn stalled_watchers_hold_little_and_lose_nothing() {
    const PUTS: usize = 1_000;
    let (server, client) = start();
    let mut live = join_all((0..200).map(|_| open_watch(&server, 0))).await;
    let peak = Peak::reset(&server);
    for i in 0..PUTS {
        client.put(put(&format!("k{}", i % 50), &"v".repeat(20_000))).await.unwrap();
    }
    let mut past = join_all((2..22).map(|revision| open_watch(&server, revision))).await;
    for (_, call) in [&mut live[0], &mut past[0]] {
        let events = read_events(call, PUTS).await;
        let revisions = events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision);
        assert!(revisions.eq(2..PUTS as i64 + 2));
    }
    peak.assert_within_budget(40);
    drop((live, past));
    wait_until_all_is_released(&server).await;
}

#[tokio::test]
async fn stalled_connections_are_closed_when_others_wait_for_their_memory() {
    let (mut server, client) = start();
    fill(&client, 1, 1_400_000).await;
    let mut stalled = Vec::new();
    for _ in 0..26 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        stalled.push((send_call(&connection, RANGE, &get("k0000")).await, connection));
    }
    wait_for_backpressure(&server).await;
    client.put(put("small", "calls never wait")).await.unwrap();
    assert_eq!(actions(&server, "close"), 0.0);
    assert_eq!(client.range(get("k0000")).await.unwrap().kvs.len(), 1);
    server.wait_log("closed a stalled connection because --memory-budget is exhausted");
}

#[tokio::test]
async fn stalled_streams_do_not_stall_their_connection() {
    let (server, client) = start();
    fill(&client, 200, 20_000).await;
    let connection = Connection::open_with_window(&server.client_address(), 1 << 30).await.unwrap();
    let path = "/etcdserverpb.KV/RangeStream";
    let request = prefix("k");
    let mut streams = Vec::new();
    for _ in 0..20 {
        let mut stream = send_call(&connection, path, &request).await;
        stream.next().await.unwrap();
        streams.push(stream);
    }
    let mut get = send_call(&connection, RANGE, &get("k0000")).await;
    assert_eq!(RangeResponse::decode(get.next().await.unwrap()).unwrap().kvs.len(), 1);
    let mut bytes = 0;
    while let Ok(chunk) = streams[19].next().await {
        bytes += chunk.len();
    }
    assert!(bytes > 180 * 20_000, "{bytes}");
}

#[tokio::test]
async fn sorted_ranges_of_a_transaction_take_turns_and_delay_no_upload() {
    let (server, client) = start();
    for batch in 0..400 {
        let puts = (0..100).map(|i| op_put(put(&format!("k{batch:03}{i:02}"), "")));
        client.txn(txn(vec![], puts.collect(), vec![])).await.unwrap();
    }
    let peak = Peak::reset(&server);
    let sorted = RangeRequest { sort_order: 2, sort_target: 3, ..prefix("k") };
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let request = txn(vec![], vec![op_get(sorted); 60], vec![]);
    let _unread = connection.start_call("/etcdserverpb.KV/Txn", &request).await.unwrap();
    client.put(put("large", &"v".repeat(100_000))).await.unwrap();
    assert_eq!(actions(&server, "close"), 0.0);
    peak.assert_within_budget(0);
}

#[tokio::test]
async fn sort_does_not_wait_for_the_memory_of_its_own_request() {
    // The request alone exceeds its connection's share, which is half of what is free.
    let request_bytes = (BUDGET_MB as usize * 2 / 5) << 20;
    let setup = ServerSetup::single_member()
        .flag("--unsafe-no-fsync")
        .flag(format!("--memory-budget={BUDGET_MB}MB"))
        .flag(format!("--max-request-bytes={}", request_bytes + 1_000));
    let server = Server::start_with(setup);
    let client = Client::with_timeout(&server.client_url(), TIMEOUT);
    fill(&client, 30, 100_000).await;

    let absent = op_get(get(&"a".repeat(request_bytes)));
    let sorted = op_get(RangeRequest { sort_order: 2, sort_target: 3, ..prefix("k") });
    let request = txn(vec![], vec![sorted], vec![absent]);

    let connection = Connection::open_with_window(&server.client_address(), 1 << 30).await.unwrap();
    let mut call = send_call(&connection, "/etcdserverpb.KV/Txn", &request).await;
    let response = tokio::time::timeout(TIMEOUT, call.next()).await.unwrap().unwrap();
    assert!(response.len() > 30 * 100_000);
}

/// Begins to read all keys, pauses, deletes them, and compacts. Returns the call and its
/// connection.
async fn compact_under_a_reader(
    server: &Server,
    client: &Client,
    pause: Duration,
) -> (OpenCall, Connection) {
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let unread = send_call(&connection, RANGE, &prefix("k")).await;
    let streaming = "norn_memory_budget_used_bytes{use=\"streaming\"}";
    until_async("a chunk", TIMEOUT, async || (metric(server, streaming) > 0.0).then_some(())).await;
    tokio::time::sleep(pause).await;
    delete_and_compact(client).await;
    (unread, connection)
}

async fn delete_and_compact(client: &Client) {
    let revision = client.delete(del_prefix("k")).await.unwrap().header.unwrap().revision;
    client.compact_with(CompactionRequest { revision, physical: true }).await.unwrap();
    client.defragment().await.unwrap();
}

#[tokio::test]
async fn response_that_a_compaction_waits_for_is_read_into_free_memory() {
    let (server, client) = start();
    fill(&client, 40, 100_000).await;
    let (mut unread, _connection) =
        compact_under_a_reader(&server, &client, LONGER_THAN_A_STALL).await;
    let is_freed = async || (client.status().await.unwrap().db_size < 1_000_000).then_some(());
    until_async("free space", TIMEOUT, is_freed).await;
    assert_eq!(RangeResponse::decode(unread.next().await.unwrap()).unwrap().kvs.len(), 40);
}

#[tokio::test]
async fn reading_ahead_for_a_compaction_leaves_half_of_the_budget() {
    let (server, client) = start();
    fill(&client, 50, 100_000).await;
    let mut readers = Vec::new();
    for _ in 0..16 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        readers.push((send_call(&connection, RANGE, &prefix("k")).await, connection));
    }
    let have_run = async || (metric(&server, "etcd_mvcc_range_total") >= 16.0).then_some(());
    until_async("all ranges", TIMEOUT, have_run).await;
    delete_and_compact(&client).await;
    let held = metric(&server, "norn_memory_budget_used_bytes");
    assert!(held < (BUDGET_MB * 700_000) as f64, "{held} bytes are held");
    for (unread, _) in &mut readers {
        assert_eq!(RangeResponse::decode(unread.next().await.unwrap()).unwrap().kvs.len(), 50);
    }
}

#[tokio::test]
async fn paused_response_that_does_not_fit_survives_and_no_operator_waits_for_it() {
    let (server, client) = start();
    fill(&client, 300, 100_000).await;
    let (mut unread, _connection) = compact_under_a_reader(&server, &client, Duration::ZERO).await;
    tokio::time::sleep(LONGER_THAN_A_STALL).await;
    assert_eq!(RangeResponse::decode(unread.next().await.unwrap()).unwrap().kvs.len(), 300);
    let is_freed = async || (client.status().await.unwrap().db_size < 1_000_000).then_some(());
    until_async("free space", TIMEOUT, is_freed).await;
}

#[tokio::test]
async fn unread_response_is_aborted_when_the_space_of_its_revisions_is_needed() {
    let (mut server, client) = start();
    fill(&client, 300, 100_000).await;
    let (mut unread, _connection) = compact_under_a_reader(&server, &client, Duration::ZERO).await;
    let action = alarm_request::AlarmAction::Activate.into();
    let alarm = AlarmType::Nospace.into();
    client.alarm(AlarmRequest { action, member_id: 1, alarm }).await.unwrap();
    let is_freed = async || (client.status().await.unwrap().db_size < 1_000_000).then_some(());
    until_async("free space", TIMEOUT, is_freed).await;
    server.wait_log("aborting unread responses");
    assert_eq!(unread.next().await.unwrap_err().code, 1, "a status within a message is ignored");
}

#[tokio::test]
async fn kernel_send_buffer_does_not_hide_the_progress_of_a_slow_reader() {
    let (server, client) = start();
    fill(&client, 300, 100_000).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    let mut stream = socket.connect(server.client_address().parse().unwrap()).await.unwrap();
    let body = r#"{"key":"aw==","range_end":"bA=="}"#;
    let head = format!("POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
    stream.read_u8().await.unwrap();
    // 50 kB/s.
    let mut pace = tokio::time::interval(Duration::from_millis(100));
    let read = async {
        loop {
            pace.tick().await;
            stream.read_exact(&mut [0; 5_000]).await.unwrap();
        }
    };
    let compact = async {
        delete_and_compact(&client).await;
        tokio::time::sleep(LONGER_THAN_A_STALL).await;
    };
    tokio::select! {
        () = read => {}
        () = compact => {}
    }
    assert!(client.status().await.unwrap().db_size > 1_000_000, "the compaction still waits");
    assert_eq!(actions(&server, "close"), 0.0);
}

#[tokio::test]
async fn stream_limit_grows_until_memory_is_short_and_then_says_so() {
    let (mut server, client) = start();
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let mut watches = Vec::new();
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch("k"))) };
    let open_one = async || {
        let mut call = connection.open_call("/etcdserverpb.Watch/Watch", &[]).await;
        call.send(&create, false);
        call.next().await.unwrap();
        call
    };
    let open = async {
        loop {
            watches.extend(join_all((0..250).map(|_| open_one())).await);
        }
    };
    let is_limited = async || (actions(&server, "limit_streams") > 0.0).then_some(());
    tokio::select! {
        () = open => {}
        () = until_async("the limit", TIMEOUT, is_limited) => {}
    }
    assert!(watches.len() > 2_500, "{} streams; the first limit is below 2,000", watches.len());
    server.wait_log("a connection cannot open more streams");
    client.put(put("k", "")).await.unwrap();
}

#[tokio::test]
async fn compressed_requests_are_admitted_before_they_are_decompressed() {
    let (server, _) = start();
    let peak = Peak::reset(&server);
    let with = compare::TargetUnion::Value(bytes("v".repeat(1_000_000)));
    let request = txn(vec![compare("k", compare::CompareResult::Equal, with)], vec![], vec![]);
    let frame = frame_message(1, &crate::api::calls::gzip(&request.encode_to_vec()));
    let connection = Connection::open(&server.client_address()).await.unwrap();
    let send = async || {
        let headers = [("grpc-encoding", "gzip")];
        let mut call = connection.open_call("/etcdserverpb.KV/Txn", &headers).await;
        call.send_data(frame.clone(), true);
        call.next().await.unwrap();
    };
    join_all((0..200).map(|_| send())).await;
    peak.assert_within_budget(0);
}

#[tokio::test]
async fn uploads_that_have_sent_only_a_prefix_hold_nothing() {
    let (server, client) = start();
    let mut uploads = Vec::new();
    for _ in 0..30 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        let mut call = connection.open_call("/etcdserverpb.KV/Put", &[]).await;
        call.send_data(frame_message(0, &vec![0; 1_400_000]).slice(..100), false);
        connection.call(RANGE, &get("k")).await.unwrap();
        uploads.push((call, connection));
    }
    client.put(put("large", &"v".repeat(1_400_000))).await.unwrap();
    assert_eq!(metric(&server, "norn_memory_budget_backpressure_total"), 0.0);
}

#[tokio::test]
async fn slow_uploads_do_not_delay_a_smaller_one() {
    let (server, client) = start();
    let mut uploads = Vec::new();
    for _ in 0..30 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        let mut call = connection.open_call("/etcdserverpb.KV/Put", &[]).await;
        call.send_data(frame_message(0, &vec![0; 1_400_000]).slice(..5_000), false);
        uploads.push((call, connection));
    }
    wait_for_backpressure(&server).await;
    client.put(put("k", &"v".repeat(100_000))).await.unwrap();
    assert_eq!(actions(&server, "close"), 0.0);
}

#[tokio::test]
async fn streams_that_fill_the_share_can_be_read_one_after_the_other() {
    let (server, client) = start();
    // Each stream begins with a small chunk.
    for i in 0..10 {
        client.put(put(&format!("k-{i}"), "")).await.unwrap();
    }
    fill(&client, 6, 1_000_000).await;
    let connection = Connection::open_with_window(&server.client_address(), 1 << 30).await.unwrap();
    let request = RangeRequest { serializable: true, ..prefix("k") };
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(send_call(&connection, "/etcdserverpb.KV/RangeStream", &request).await);
    }
    wait_for_backpressure(&server).await;
    for mut stream in streams {
        let mut bytes = 0;
        while let Ok(chunk) = stream.next().await {
            bytes += chunk.len();
        }
        assert!(bytes > 6_000_000);
    }
}

#[tokio::test]
async fn many_connections_can_read_a_large_leader_at_once() {
    let (server, client) = start();
    client.put(put("e/1", &"v".repeat(100_000))).await.unwrap();
    let request = norn_proto::v3electionpb::LeaderRequest { name: bytes("e") };
    let read = async |method: &str| {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        let path = format!("/v3electionpb.Election/{method}");
        assert!(
            send_call(&connection, &path, &request).await.next().await.unwrap().len() > 100_000
        );
    };
    join_all(["Leader", "Observe"].repeat(40).into_iter().map(read)).await;
}

#[tokio::test]
async fn waiting_candidates_and_unread_observers_delay_no_call() {
    use norn_proto::v3electionpb::{CampaignRequest, LeaderRequest};
    let (server, client) = start();
    let connection = Connection::open_with_window(&server.client_address(), 1 << 30).await.unwrap();
    let mut calls = Vec::new();
    for _ in 0..15 {
        let campaign =
            CampaignRequest { name: bytes("e"), lease: 0, value: vec![0; 1 << 20].into() };
        calls.push(send_call(&connection, "/v3electionpb.Election/Campaign", &campaign).await);
    }
    let count = RangeRequest { count_only: true, ..prefix("e/") };
    let are_queued =
        async || (client.range(count.clone()).await.unwrap().count == 15).then_some(());
    until_async("all candidates", TIMEOUT, are_queued).await;
    let request = LeaderRequest { name: bytes("e") };
    let waits = actions(&server, "wait");
    for _ in 0..30 {
        calls.push(send_call(&connection, "/v3electionpb.Election/Observe", &request).await);
    }
    until_async("a wait", TIMEOUT, async || (actions(&server, "wait") > waits).then_some(())).await;
    let large = put("k", &"v".repeat(1 << 20));
    send_call(&connection, "/etcdserverpb.KV/Put", &large).await.next().await.unwrap();
}

#[tokio::test]
async fn sort_by_value_holds_few_values() {
    const KEYS: usize = 1_200;
    let (server, client) = start();
    // They differ only at their ends.
    let value = |i: usize| format!("{:0>60000}{:04}{:0>60000}", "", i * 7 % (KEYS / 2), "");
    for i in 0..KEYS {
        client.put(put(&format!("k{i:04}"), &value(i))).await.unwrap();
    }
    let peak = Peak::reset(&server);
    let sorted = RangeRequest { sort_order: 1, sort_target: 4, keys_only: true, ..prefix("k") };
    let keys = client.range(sorted).await.unwrap().kvs.into_iter().map(|kv| kv.key);
    let mut expected: Vec<usize> = (0..KEYS).collect();
    expected.sort_by_key(|i| i * 7 % (KEYS / 2));
    assert!(keys.eq(expected.iter().map(|i| format!("k{i:04}"))));
    peak.assert_within_budget(0);
}

#[tokio::test]
async fn watchers_beyond_the_budget_are_rejected_with_a_reason() {
    let (mut server, client) = start();
    let mut stream = client.open_watch();
    let create = watch(&"k".repeat(100_000));
    let mut created = 0;
    let rejection = loop {
        match stream.create(create.clone()).await {
            response if response.canceled => break response.cancel_reason,
            _ => created += 1,
        }
        assert!(created < 200);
    };
    assert!(created > 80 && rejection.contains("too many requests"), "{created}: {rejection}");
    server.wait_log("rejected a stream or a watch");
    assert!(!server.client().open_watch().create(create).await.canceled);
}

#[tokio::test]
async fn bursts_get_backpressure_and_no_errors() {
    let (server, _) = start();
    for (connections, puts, value_bytes) in [(30, 8, 1_000_000), (1, 3_000, 10_000), (1, 20_000, 1)]
    {
        let request = put("k", &"v".repeat(value_bytes));
        let burst = async || {
            let client = Client::with_timeout(&server.client_url(), TIMEOUT);
            // After this the client has the server's settings.
            client.status().await.unwrap();
            for result in join_all((0..puts).map(|_| client.put(request.clone()))).await {
                result.unwrap();
            }
        };
        join_all((0..connections).map(|_| burst())).await;
    }
}

#[test]
fn invalid_budget_is_refused() {
    for (value, remedy) in [("256", "at least 16MB"), ("lots", "a size such as 512MB")] {
        let server =
            Server::prepare(ServerSetup::single_member().flag(format!("--memory-budget={value}")));
        let output = server.command().output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(remedy), "{error}");
    }
}
