//! Request limits, quotas, and call metadata.

use std::time::Duration;

use norn_tests::http::get as page;
use norn_tests::pb::alarm_request::AlarmAction;
use norn_tests::pb::*;
use norn_tests::poll::until;
use norn_tests::raw_grpc::{Connection, GrpcStatus, call};
use norn_tests::req::*;
use norn_tests::{Client, Server, ServerSetup};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::{Code, Request, Status};

use crate::assert_refused;

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

#[track_caller]
fn assert_no_space<T: std::fmt::Debug>(response: Result<T, Status>) {
    assert_refused(response, Code::ResourceExhausted, NO_SPACE);
}

async fn alarms(client: &Client) -> Vec<AlarmMember> {
    client.alarm(AlarmRequest::default()).await.unwrap().alarms
}

async fn change_alarm(client: &Client, action: AlarmAction, alarm: &AlarmMember) {
    let request =
        AlarmRequest { action: action.into(), member_id: alarm.member_id, alarm: alarm.alarm };
    let changed = client.alarm(request).await.unwrap().alarms;
    assert_eq!(changed, std::slice::from_ref(alarm));
}

fn puts(count: usize) -> Vec<RequestOp> {
    (0..count).map(|i| op_put(put(&format!("k{i}"), "v"))).collect()
}

/// Checks that the server rejects all writes that need space, because it is full or has a NOSPACE
/// alarm.
async fn assert_writes_refused(client: &Client) {
    assert_no_space(client.put(put("a", "1")).await);
    assert_no_space(client.txn(txn(vec![], puts(1), vec![])).await);
    assert_no_space(client.txn(txn(vec![], vec![], puts(1))).await);
    let nested = op_txn(txn(vec![], vec![], puts(1)));
    assert_no_space(client.txn(txn(vec![], vec![op_get(get("a")), nested], vec![])).await);
    assert_no_space(client.lease_grant(9, 60).await);
}

#[tokio::test]
async fn quota_is_checked_before_validation() {
    let server = Server::start_with(ServerSetup::single_member().flag("--quota-backend-bytes=1"));
    let client = server.client();
    let me = client.status().await.unwrap().header.unwrap().member_id;
    assert_eq!(alarms(&client).await, []);
    // These calls need no space, and work with any quota.
    client.range(get("a")).await.unwrap();
    client.delete(del("a")).await.unwrap();
    let deletes = vec![op_del(del("a")), op_get(get("a"))];
    client.txn(txn(vec![], deletes, vec![])).await.unwrap();
    let lost = client.lease_revoke(7).await;
    assert_refused(lost, Code::NotFound, "etcdserver: requested lease not found");
    let empty = client.txn(txn(vec![], vec![op_get(get(""))], vec![])).await;
    assert_refused(empty, Code::InvalidArgument, "etcdserver: key is not provided");
    assert_eq!(alarms(&client).await, []);
    // These requests are invalid, too, but the quota is checked first.
    assert_no_space(client.put(put("", "1")).await);
    let full = AlarmMember { member_id: me, alarm: AlarmType::Nospace.into() };
    assert_eq!(alarms(&client).await, [full], "raised before the response");
    assert_no_space(client.txn(txn(vec![], puts(200), vec![])).await);
    assert_no_space(client.txn(txn(vec![], vec![op_put(put("", ""))], vec![])).await);
    assert_no_space(client.lease_grant(7, i64::MAX).await);
    assert_writes_refused(&client).await;
    // After the alarm was disarmed, the next write raises it again.
    change_alarm(&client, AlarmAction::Deactivate, &full).await;
    assert_eq!(alarms(&client).await, []);
    assert_no_space(client.lease_grant(7, 60).await);
    assert_eq!(alarms(&client).await, [full]);
}

#[tokio::test]
async fn quota_cost_of_puts_and_txns_is_exact() {
    const QUOTA: usize = 4 << 20;
    let flag = format!("--quota-backend-bytes={QUOTA}");
    let server = Server::start_with(ServerSetup::single_member().flag(flag));
    let client = server.client();
    // The cluster version is the last entry that the server writes by itself.
    until("the cluster version", Duration::from_secs(20), || {
        let version = page(&server.client_address(), "/version").json();
        (version["etcdcluster"] == "3.7.0").then_some(())
    });
    let me = client.status().await.unwrap().header.unwrap().member_id;
    let full = AlarmMember { member_id: me, alarm: AlarmType::Nospace.into() };
    // Three puts that together cost this much. Each costs at least 1,000 bytes, and less than the
    // limit for requests.
    let ops = |cost: usize| {
        let each = cost / 3;
        let sizes = [each, each, cost - 2 * each];
        let op =
            |(i, size): (usize, usize)| op_put(put(&format!("k{i}"), &"v".repeat(size - 256 - 2)));
        sizes.into_iter().enumerate().map(op).collect::<Vec<_>>()
    };
    // Fill the database until one request can use all that is left.
    let mut i = 0;
    while remaining_quota(&client, QUOTA).await > 1_400_000 {
        client.put(put(&format!("f{i}"), &"v".repeat(200_000))).await.unwrap();
        i += 1;
    }
    let left = remaining_quota(&client, QUOTA).await;
    assert!(left > 3_000, "{left} bytes are left");
    let exact = [
        txn(vec![], ops(left), vec![]),
        txn(vec![], vec![], ops(left)),
        txn(vec![], vec![op_txn(txn(vec![], ops(left / 2), vec![])), op_get(get("a"))], ops(left)),
        txn(
            vec![],
            vec![op_put(put("a", "")), op_txn(txn(vec![], puts(1), ops(left - 257)))],
            vec![],
        ),
    ];
    for request in exact {
        assert_no_space(client.txn(request).await);
        change_alarm(&client, AlarmAction::Deactivate, &full).await;
    }
    let largest = "v".repeat(left - 256 - 1);
    assert_no_space(client.put(put("k", &largest)).await);
    change_alarm(&client, AlarmAction::Deactivate, &full).await;
    // One byte less fits. Only the larger branch of a transaction counts.
    let left = remaining_quota(&client, QUOTA).await;
    client.txn(txn(vec![], vec![], ops(left - 1))).await.unwrap();
    assert_eq!(alarms(&client).await, []);
}

/// Bytes left of the quota. etcd counts the size of its file, to which a snapshot first writes all
/// pending data.
async fn remaining_quota(client: &Client, quota: usize) -> usize {
    client.snapshot().await.unwrap();
    quota - client.status().await.unwrap().db_size as usize
}

#[tokio::test]
async fn alarms_reject_only_the_affected_requests() {
    let server = Server::start();
    let client = server.client();
    client.put(put("a", "1")).await.unwrap();
    client.lease_grant(7, 600).await.unwrap();
    // An alarm of any member makes all members refuse writes.
    let full = AlarmMember { member_id: 4711, alarm: AlarmType::Nospace.into() };
    change_alarm(&client, AlarmAction::Activate, &full).await;
    assert_writes_refused(&client).await;
    client.range(get("a")).await.unwrap();
    let deletes = vec![op_del(del("b")), op_get(get("a"))];
    client.txn(txn(vec![], deletes, vec![])).await.unwrap();
    client.keep_alive(7).await.unwrap();
    client.lease_revoke(7).await.unwrap();
    client.delete(del("a")).await.unwrap();
    client.compact(3).await.unwrap();
    // Member ID 0 does not mean all members.
    let unknown_member = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: 0,
        alarm: AlarmType::Nospace.into(),
    };
    assert_eq!(client.alarm(unknown_member).await.unwrap().alarms, []);
    change_alarm(&client, AlarmAction::Deactivate, &full).await;
    client.put(put("a", "1")).await.unwrap();
    client.lease_grant(7, 600).await.unwrap();

    let corrupt = AlarmMember { member_id: 4711, alarm: AlarmType::Corrupt.into() };
    change_alarm(&client, AlarmAction::Activate, &corrupt).await;
    let text = "etcdserver: corrupt cluster";
    assert_refused(client.put(put("a", "1")).await, Code::DataLoss, text);
    assert_refused(client.delete(del("a")).await, Code::DataLoss, text);
    assert_refused(client.txn(txn(vec![], puts(1), vec![])).await, Code::DataLoss, text);
    assert_refused(client.compact(3).await, Code::DataLoss, text);
    assert_refused(client.lease_grant(8, 60).await, Code::DataLoss, text);
    assert_refused(client.lease_revoke(7).await, Code::DataLoss, text);
    client.range(get("a")).await.unwrap();
    client.keep_alive(7).await.unwrap();
    client.lease_ttl(7, true).await.unwrap();
    change_alarm(&client, AlarmAction::Deactivate, &corrupt).await;
    client.put(put("a", "1")).await.unwrap();
}

#[tokio::test]
async fn clients_are_counted_by_their_version() {
    let server = Server::start();
    let client = server.client();
    let with_version = |value: &[u8]| {
        let mut metadata = MetadataMap::new();
        let value = AsciiMetadataValue::try_from(value).unwrap();
        metadata.insert("client-api-version", value);
        Request::from_parts(metadata, tonic::Extensions::default(), get("a"))
    };
    let mut kv = client.kv.clone();
    kv.range(with_version(b"3.6")).await.unwrap();
    kv.range(with_version(b"3.6")).await.unwrap();
    kv.range(with_version("\u{e9}".as_bytes())).await.unwrap();
    kv.range(with_version(b"")).await.unwrap();
    client.range(get("a")).await.unwrap();
    let mut watching = Request::new(tokio_stream::pending::<WatchRequest>());
    watching.metadata_mut().insert("client-api-version", "3.6".parse().unwrap());
    let mut watch = client.watch.clone();
    let watching = tokio::spawn(async move { watch.watch(watching).await });
    let refused = kv.range(with_version(b"3.6\xff")).await;
    let text = "etcdserver: invalid client api version";
    assert_refused(refused, Code::InvalidArgument, text);
    let counts = until("the stream is counted", Duration::from_secs(30), || {
        let text = page(&server.client_address(), "/metrics").text();
        let name = "etcd_server_client_requests_total{client_api_version=";
        let mut counts: Vec<String> =
            text.lines().filter_map(|line| line.strip_prefix(name)).map(str::to_owned).collect();
        counts.sort();
        counts.iter().any(|line| line.contains("\"stream\"")).then_some(counts)
    });
    watching.abort();
    let expected = [
        "\"\",type=\"unary\"} 1",
        "\"3.6\",type=\"stream\"} 1",
        "\"3.6\",type=\"unary\"} 2",
        "\"unknown\",type=\"unary\"} 1",
        "\"\u{e9}\",type=\"unary\"} 1",
    ];
    assert_eq!(counts, expected);
}

#[tokio::test]
async fn grpc_timeout_header_is_validated() {
    let server = Server::start();
    let address = server.client_address();
    let path = "/etcdserverpb.KV/Range";
    let ask = async |value: &str| {
        let headers = [("grpc-timeout", value.as_bytes())];
        call(&address, path, &headers, &get("a")).await.unwrap()
    };
    let fine = GrpcStatus::new(Code::Ok, "");
    assert_eq!(call(&address, path, &[], &get("a")).await.unwrap(), fine);
    for value in ["20S", "99999999H", "00000005M"] {
        assert_eq!(ask(value).await, fine, "{value}");
    }
    for value in ["0S", "00000000n"] {
        let ended = GrpcStatus::new(Code::DeadlineExceeded, "context deadline exceeded");
        assert_eq!(ask(value).await, ended, "{value}");
    }
    for (value, what) in [
        ("S", "transport: timeout string is too short: \"S\""),
        ("999999999S", "transport: timeout string is too long: \"999999999S\""),
        ("55", "transport: timeout unit is not recognized: \"55\""),
        ("+5S", "strconv.ParseUint: parsing \"+5\": invalid syntax"),
    ] {
        let ended = GrpcStatus::new(Code::Internal, &format!("malformed grpc-timeout: {what}"));
        assert_eq!(ask(value).await, ended, "{value}");
    }
}

#[tokio::test]
async fn messages_and_chunks_follow_the_request_limit() {
    let server = Server::start_with(ServerSetup::single_member().flag("--max-request-bytes=1000"));
    let client = server.client();
    for i in 0..21 {
        client.put(put(&format!("k{i}"), &"v".repeat(800))).await.unwrap();
    }
    let text = "etcdserver: request is too large";
    let large = client.put(put("k", &"v".repeat(500_000))).await;
    assert_refused(large, Code::InvalidArgument, text);
    let larger = client.put(put("k", &"v".repeat(526_000))).await.unwrap_err();
    assert_eq!(larger.code(), Code::ResourceExhausted);
    assert!(larger.message().ends_with(" vs. 525288)"), "{larger:?}");
    let (chunks, ended) = client.range_stream(prefix("k")).await;
    assert!(ended.is_none(), "{ended:?}");
    // The first chunk has ten keys. The next ones have half as many as the last, while a chunk is
    // larger than twice the limit.
    let counts: Vec<usize> =
        chunks.iter().map(|chunk| chunk.range_response.as_ref().unwrap().kvs.len()).collect();
    assert_eq!(counts, [10, 5, 2, 2, 2]);
}

#[tokio::test]
async fn quota_defaults_to_two_gibibytes() {
    for (flag, shown) in [("0", 2 << 30), ("-1", -1), ("1048576", 1 << 20)] {
        let setup = ServerSetup::single_member().flag(format!("--quota-backend-bytes={flag}"));
        let server = Server::start_with(setup);
        let client = server.client();
        assert_eq!(client.status().await.unwrap().db_size_quota, shown);
        client.put(put("a", "1")).await.unwrap();
    }
}

#[tokio::test]
async fn max_learners_flag_is_enforced() {
    let server = Server::start_with(ServerSetup::single_member().flag("--max-learners=2"));
    let client = server.client();
    for port in 1..3 {
        client.member_add(&format!("http://127.0.0.1:{port}"), true).await.unwrap();
    }
    let third = client.member_add("http://127.0.0.1:3", true).await;
    let text = "etcdserver: too many learner members in cluster";
    assert_refused(third, Code::FailedPrecondition, text);
    assert_eq!(client.member_list().await.unwrap().members.len(), 3);
}

/// A range response may have any size. The part that a slow client has not read must not fill the
/// server's memory.
#[tokio::test]
async fn large_ranges_for_slow_clients_use_bounded_memory() {
    const VALUES: usize = 1_000;
    const VALUE_BYTES: usize = 64 << 10;
    let server = Server::start();
    let client = server.client();
    for i in 0..VALUES {
        client.put(put(&format!("k{i:04}"), &"v".repeat(VALUE_BYTES))).await.unwrap();
    }
    let before = server.rss_kib();
    let path = "/etcdserverpb.KV/Range";
    let mut lists = Vec::new();
    for _ in 0..10 {
        let connection = Connection::open(&server.client_address()).await.unwrap();
        let list = connection.start_call(path, &range("k", "l")).await.unwrap();
        lists.push((connection, list));
    }
    client.put(put("k0999", "changed")).await.unwrap();
    let grown = server.rss_kib().saturating_sub(before);
    assert!(grown < 40 << 10, "ten unread lists of 64 MB took {grown} KiB");
    let (_connection, mut list) = lists.remove(0);
    let mut length = 0;
    while let Some(data) = list.data().await {
        let data = data.unwrap();
        list.flow_control().release_capacity(data.len()).unwrap();
        length += data.len();
    }
    assert!(length > VALUES * VALUE_BYTES, "{length}");
    assert_eq!(list.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}
