//! The JSON gateway under `--memory-budget`: large messages are converted as the client reads them,
//! and what a client holds is charged to it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use norn_server::client_api::http::json::{self, MethodTypes};
use norn_tests::poll::until;
use norn_tests::req::*;
use norn_tests::websocket::{ServerMessage, WebSocket};
use norn_tests::{Client, Server, ServerSetup, http};
use prost::Message;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The range of the keys that begin with `k`.
const ALL: &str = r#"{"key":"aw==","range_end":"bA=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"aw==","range_end":"bA==","prev_kv":true}}"#;
const UPLOADS: &str = "norn_memory_budget_used_bytes{use=\"uploads\"}";
const RESPONSES: &str = "norn_memory_budget_used_bytes{use=\"responses\"}";

/// A member with the smallest budget, and with keys of this size.
async fn start(keys: usize, value_bytes: usize) -> (Server, Client) {
    let setup = ServerSetup::single_member().flag("--unsafe-no-fsync");
    let server = Server::start_with(setup.flag("--memory-budget=16MB"));
    let client = Client::with_timeout(&server.client_url(), TIMEOUT);
    for i in 0..keys {
        client.put(put(&format!("k{i:04}"), &"v".repeat(value_bytes + i))).await.unwrap();
    }
    (server, client)
}

/// The sum of the samples whose line begins like this.
fn metric(server: &Server, start: &str) -> f64 {
    let page = http::get(&server.client_address(), "/metrics").text();
    let samples = page.lines().filter(|line| line.starts_with(start));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

fn wait_for_metric(server: &Server, start: &str, is_expected: impl Fn(f64) -> bool) {
    until(start, TIMEOUT, || is_expected(metric(server, start)).then_some(()));
}

/// Runs `work`, and checks the peak resident memory of the member meanwhile.
#[track_caller]
fn assert_memory_is_bounded(server: &Server, work: impl FnOnce()) {
    std::fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").unwrap();
    let before_kib = server.rss_kib();
    work();
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak_kib: u64 = peak.trim_end_matches("kB").trim().parse().unwrap();
    let grown_mb = peak_kib.saturating_sub(before_kib) / 1_000;
    assert!(grown_mb <= 32, "resident memory has grown by {grown_mb} MB");
}

/// The text of a response that is converted as a whole.
fn whole_text(method: &str, response: &impl Message) -> String {
    let types = MethodTypes::lookup("etcdserverpb.KV", method).unwrap();
    json::from_protobuf(&types.response, response.encode_to_vec().into()).unwrap()
}

/// Sends the head of a request, and the start of its body.
fn begin_post(server: &Server, path: &str, length: usize, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.client_address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all((head + body).as_bytes()).unwrap();
    stream
}

fn txn_of_ranges(count: usize) -> String {
    let range = format!(r#"{{"request_range":{ALL}}}"#);
    format!(r#"{{"success":[{}]}}"#, vec![range; count].join(","))
}

#[tokio::test]
async fn response_larger_than_the_budget_is_sent_in_chunks() {
    let (server, client) = start(5, 600_000).await;
    let ranges = vec![op_get(prefix("k")); 8];
    let expected = whole_text("Txn", &client.txn(txn(vec![], ranges, vec![])).await.unwrap());
    let address = server.client_address();
    assert_memory_is_bounded(&server, || {
        let response = http::post(&address, "/v3/kv/txn", txn_of_ranges(8).as_bytes());
        assert!(response.status == 200 && response.body == expected.as_bytes());
    });
    let small = http::post(&address, "/v3/kv/range", br#"{"key":"eg=="}"#);
    assert_eq!(small.header("content-length"), Some(&*small.body.len().to_string()));
    wait_for_metric(&server, "norn_memory_budget_used_bytes", |bytes| bytes == 0.0);
}

#[tokio::test]
async fn large_responses_have_the_same_text_over_http2() {
    let (server, client) = start(30, 10_000).await;
    let stream = tokio::net::TcpStream::connect(server.client_address()).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut post = async |path: &str, body: String| {
        let request = ::http::Request::post(format!("http://localhost{path}")).body(()).unwrap();
        let (response, mut request) = sender.send_request(request, false).unwrap();
        request.send_data(Bytes::from(body), true).unwrap();
        let mut body = response.await.unwrap().into_body();
        let mut text = Vec::new();
        while let Some(data) = body.data().await {
            let data = data.unwrap();
            body.flow_control().release_capacity(data.len()).unwrap();
            text.extend_from_slice(&data);
        }
        String::from_utf8(text).unwrap()
    };
    let value = BASE64_STANDARD.encode("w".repeat(1_000_000));
    post("/v3/kv/put", json!({ "key": "a3o=", "value": value }).to_string()).await;
    let range = client.range(prefix("k")).await.unwrap();
    assert_eq!(range.kvs[30].value.len(), 1_000_000);
    assert!(post("/v3/kv/range", ALL.to_owned()).await == whole_text("Range", &range));
    let delete = r#"{"success":[{"request_delete_range":
        {"key":"aw==","range_end":"bA==","prev_kv":true}}]}"#;
    let deleted: Value =
        serde_json::from_str(&post("/v3/kv/txn", delete.to_owned()).await).unwrap();
    assert!(deleted["responses"][0]["response_delete_range"]["prev_kvs"][30]["value"] == value);
}

#[tokio::test]
async fn watchers_of_a_large_revision_hold_little_until_they_read() {
    let (server, _) = start(10, 600_000).await;
    let address = server.client_address();
    let open = |_| {
        let (mut socket, _) = WebSocket::open(&address, "/v3/watch", &[]);
        socket.send_text(WATCH);
        assert!(matches!(socket.receive(), ServerMessage::Text(text) if text.contains("created")));
        socket
    };
    let mut sockets: Vec<_> = (0..6).map(open).collect();
    let open_http = |_| {
        let mut lines = http::JsonLines::post(&address, "/v3/watch", WATCH.as_bytes()).unwrap();
        assert_eq!(lines.next().unwrap()["result"]["created"], true);
        lines
    };
    let mut streams: Vec<_> = (0..7).map(open_http).collect();
    assert_memory_is_bounded(&server, || {
        assert_eq!(http::post(&address, "/v3/kv/deleterange", ALL.as_bytes()).status, 200);
        wait_for_metric(&server, RESPONSES, |bytes| bytes > 0.0);
        let line = streams[0].next().unwrap();
        let value = &line["result"]["events"][9]["prev_kv"]["value"];
        assert!(*value == BASE64_STANDARD.encode("v".repeat(600_009)));
        for socket in &mut sockets[..2] {
            let ServerMessage::Text(text) = socket.receive() else { panic!("no text") };
            assert!(serde_json::from_str::<Value>(&text).unwrap() == line);
        }
    });
    drop((sockets, streams));
    wait_for_metric(&server, "norn_memory_budget_used_bytes", |bytes| bytes == 0.0);
}

/// With this budget, the responses cover all forms: batched, converted in pieces, and previewed.
#[tokio::test]
async fn each_response_of_a_stream_is_one_chunk() {
    let (server, client) = start(0, 0).await;
    let address = server.client_address();
    let open = |body: &str| http::JsonLines::post(&address, "/v3/watch", body.as_bytes()).unwrap();
    let live = open(WATCH);
    let fragments = open(&WATCH.replace("true", r#"true,"fragment":true"#));
    let sizes = [1, 2_000, 5_000, 30_000, 100_000, 1_000_000, 1_000_001, 1_000_002];
    let mut writers = tokio::task::JoinSet::new();
    for (n, size) in [10; 200].into_iter().chain(sizes).enumerate() {
        let client = client.clone();
        writers.spawn(async move { client.put(put(&format!("k{n}"), &"v".repeat(size))).await });
    }
    let keys = writers.join_all().await.into_iter().map(Result::unwrap).count();
    client.delete(del_prefix("k")).await.unwrap();
    let resumed = open(&WATCH.replace("true", r#"true,"start_revision":1"#));
    for mut lines in [live, fragments, resumed] {
        let mut events = 0;
        while events < 2 * keys {
            events += lines.next().unwrap()["result"]["events"].as_array().map_or(0, Vec::len);
        }
        assert_eq!(events, 2 * keys);
    }
    let snapshot = http::JsonLines::post(&address, "/v3/maintenance/snapshot", b"{}").unwrap();
    assert!(snapshot.inspect(|line| assert!(line["result"]["blob"].is_string())).count() > 90);
}

#[tokio::test]
async fn large_request_is_admitted_before_it_is_read() {
    let (server, _) = start(0, 0).await;
    let stream = begin_post(&server, "/v3/kv/put", 1_000_000, "{");
    wait_for_metric(&server, UPLOADS, |bytes| bytes == 1e6);
    drop(stream);
    wait_for_metric(&server, UPLOADS, |bytes| bytes == 0.0);

    let (mut socket, _) = WebSocket::open(&server.client_address(), "/v3/watch", &[]);
    socket.send_frame(1, format!("{}{WATCH}", " ".repeat(60_000)).as_bytes());
    wait_for_metric(&server, UPLOADS, |bytes| bytes > 60_000.0);
    socket.send_frame(0x80, b" ");
    assert!(matches!(socket.receive(), ServerMessage::Text(text) if text.contains("created")));
    wait_for_metric(&server, UPLOADS, |bytes| bytes == 0.0);
}

#[tokio::test]
async fn stalled_requests_lose_the_memory_that_others_wait_for() {
    let (server, _) = start(0, 0).await;
    let _stalled: Vec<_> =
        (0..4).map(|_| begin_post(&server, "/v3/kv/put", 3_500_000, "{")).collect();
    wait_for_metric(&server, "norn_memory_budget_backpressure_total", |waits| waits > 0.0);
    let value = BASE64_STANDARD.encode("w".repeat(1_000_000));
    // Its share is too small, because JSON may be padded.
    let body = json!({ "key": "aw==", "value": value }).to_string() + &" ".repeat(2_000_000);
    let mut status = [0; 12];
    begin_post(&server, "/v3/kv/put", body.len(), &body).read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    assert!(metric(&server, "norn_memory_budget_backpressure_total{action=\"close\"}") > 0.0);
}

#[tokio::test]
async fn response_that_fails_after_its_start_is_aborted() {
    let (server, _) = start(5, 600_000).await;
    let mut stream = TcpStream::connect(server.client_address()).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // The response has 500 MB, so it takes longer than its timeout.
    let body = txn_of_ranges(128);
    let head = "POST /v3/kv/txn HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 1S\r\nContent-Length";
    write!(stream, "{head}: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut buffer = vec![0; 64 << 10];
    let mut tail = Vec::new();
    while let count @ 1.. = stream.read(&mut buffer).unwrap() {
        tail = buffer[..count].to_vec();
        // Limits the client to 60 MB/s.
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(!tail.ends_with(b"\r\n0\r\n\r\n"), "the response has its final chunk");
}

#[tokio::test]
async fn client_can_send_all_of_an_oversized_request_and_read_the_error() {
    let (server, _) = start(0, 0).await;
    let body = format!(r#"{{"key":"aw==","value":"{}"}}"#, "v".repeat(40_000_000));
    let mut response = String::new();
    begin_post(&server, "/v3/kv/put", body.len(), &body).read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 4") && response.contains("large"), "{response}");
}

#[tokio::test]
async fn transaction_of_tiny_operations_is_refused_within_the_budget() {
    let (server, _client) = start(0, 0).await;
    let operations = vec![r#"{"requestPut":{}}"#; 150_000].join(",");
    let body = format!(r#"{{"success":[{operations}]}}"#);

    assert_memory_is_bounded(&server, || {
        let response = http::post(&server.client_address(), "/v3/kv/txn", body.as_bytes());
        assert_eq!(response.json()["message"], "etcdserver: too many operations in txn request");
    });
}

#[tokio::test]
async fn deeply_nested_transaction_is_run_and_replayed() {
    let (mut server, _client) = start(0, 0).await;
    let innermost = r#"{"success":[{"requestPut":{"key":"aw=="}}]}"#.to_owned();
    let nest = |inner, _| format!(r#"{{"success":[{{"requestTxn":{inner}}}]}}"#);
    let body = (0..127).fold(innermost, nest);

    let response = http::post(&server.client_address(), "/v3/kv/txn", body.as_bytes());
    assert_eq!(response.text().matches("response_txn").count(), 127, "{}", response.text());

    server.crash_and_restart();
    assert_eq!(server.client().range(get("k")).await.unwrap().count, 1);

    let deeper = (0..2).fold(body, nest);
    let refusal = http::post(&server.client_address(), "/v3/kv/txn", deeper.as_bytes());
    assert_eq!(refusal.json()["message"], "etcdserver: too many operations in txn request");
}
