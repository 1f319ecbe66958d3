//! Clusters without a reachable leader: which calls wait, for how long, and with which error they
//! fail.

use std::time::{Duration, Instant};

use norn_tests::command::server_is_etcd;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::req::*;
use norn_tests::{Client, Cluster, ServerSetup};
use rustix::process::Signal;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::{Code, Request, Status};

use crate::assert_refused;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The server's request timeout: five seconds plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// A call that times out takes at least this long. The server's clock may be a tick behind.
const TIMED_OUT_AFTER: Duration = REQUEST_TIMEOUT.saturating_sub(Duration::from_millis(100));

const NO_LEADER: &str = "etcdserver: no leader";
const TIMED_OUT: &str = "etcdserver: request timed out";

fn three_members() -> Cluster {
    three_members_with_election_timeout(ELECTION_TIMEOUT)
}

fn three_members_with_election_timeout(within: Duration) -> Cluster {
    let election = format!("--election-timeout={}", within.as_millis());
    Cluster::start_with(3, &ServerSetup::default().flag("--heartbeat-interval=50").flag(election))
}

/// A request with these values of `hasleader` in its metadata.
fn with_hasleader<T>(message: T, values: &[&'static str]) -> Request<T> {
    let mut request = Request::new(message);
    for value in values {
        request.metadata_mut().append("hasleader", value.parse().unwrap());
    }
    request
}

/// Kills two of three members, and waits until the last one knows no leader.
async fn kill_all_but(cluster: &mut Cluster, last: usize) {
    for i in 1..3 {
        cluster.servers[(last + i) % 3].kill();
    }
    let client = cluster.servers[last].client();
    until_async("no leader", WAIT_TIMEOUT, async || {
        (client.status().await.unwrap().leader == 0).then_some(())
    })
    .await;
}

/// Result of a call, and its duration.
async fn timed<T>(call: impl Future<Output = Result<T, Status>>) -> (Result<(), Status>, Duration) {
    let began = Instant::now();
    (call.await.map(|_| ()), began.elapsed())
}

#[track_caller]
fn assert_timed_out((response, took): (Result<(), Status>, Duration), code: Code, text: &str) {
    assert_refused(response, code, text);
    assert!(took >= TIMED_OUT_AFTER, "{text} after {took:?}");
}

#[tokio::test]
async fn writes_and_linearizable_reads_time_out_without_leader() {
    let mut cluster = three_members();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    client.put(put("a", "1")).await.unwrap();
    client.lease_grant(7, 600).await.unwrap();
    kill_all_but(&mut cluster, leader).await;

    let deadline = "context deadline exceeded";
    let writes = async {
        let puts = txn(vec![], vec![op_put(put("a", "2"))], vec![]);
        let alarms = AlarmRequest::default();
        let responses = tokio::join!(
            timed(client.put(put("a", "2"))),
            timed(client.delete(del("a"))),
            timed(client.txn(puts)),
            timed(client.compact(2)),
            timed(client.lease_grant(8, 600)),
            timed(client.lease_revoke(7)),
            timed(client.alarm(alarms)),
        );
        for response in [
            responses.0,
            responses.1,
            responses.2,
            responses.3,
            responses.4,
            responses.5,
            responses.6,
        ] {
            assert_timed_out(response, Code::DeadlineExceeded, deadline);
        }
    };
    let reads = async {
        let gets = txn(vec![], vec![op_get(get("a"))], vec![]);
        let responses = tokio::join!(
            timed(client.range(get("a"))),
            timed(client.txn(gets)),
            timed(client.member_list()),
            timed(async {
                let (chunks, error) = client.range_stream(get("a")).await;
                assert_eq!(chunks, []);
                error.map_or(Ok(()), Err)
            }),
        );
        for response in [responses.0, responses.1, responses.2, responses.3] {
            assert_timed_out(response, Code::Unavailable, TIMED_OUT);
        }
    };
    // These calls need the leader.
    let leases = async {
        let responses = tokio::join!(timed(client.lease_ttl(7, true)), timed(client.keep_alive(7)));
        for response in [responses.0, responses.1] {
            assert_timed_out(response, Code::Unavailable, NO_LEADER);
        }
    };
    // etcd saves its old state, which may lack acknowledged writes.
    let snapshot = async {
        let refusal = client.snapshot().await.err();
        let names_remedy = |status: Status| {
            status.code() == Code::FailedPrecondition
                && status.message().contains("nornutl recover")
        };
        assert_eq!(refusal.is_some_and(names_remedy), !server_is_etcd());
    };
    tokio::join!(writes, reads, leases, snapshot, assert_local_calls_succeed(&client));
    let read = client.range(RangeRequest { serializable: true, ..get("a") }).await.unwrap();
    assert_eq!(read.kvs[0].value, bytes("1"), "none of the writes was applied");
}

/// Checks the calls that a member serves locally and at once.
async fn assert_local_calls_succeed(client: &Client) {
    let began = Instant::now();
    let read = RangeRequest { serializable: true, ..get("a") };
    assert_eq!(client.range(read.clone()).await.unwrap().count, 1);
    let read_txn = txn(vec![], vec![op_get(read.clone())], vec![]);
    assert_eq!(client.txn(read_txn).await.unwrap().responses.len(), 1);
    let (chunks, error) = client.range_stream(read).await;
    assert!(chunks.len() == 1 && error.is_none(), "{error:?}");
    assert_eq!(client.leases().await.unwrap().leases[0].id, 7);
    assert!(client.status().await.unwrap().errors.contains(&NO_LEADER.to_owned()));
    client.hash_kv(0).await.unwrap();
    let list = MemberListRequest { linearizable: false };
    let list = client.cluster.clone().member_list(list).await.unwrap().into_inner();
    assert_eq!(list.members.len(), 3);
    let moved = client.move_leader(1).await;
    assert_refused(moved, Code::FailedPrecondition, "etcdserver: not leader");
    assert!(began.elapsed() < TIMED_OUT_AFTER, "{:?}", began.elapsed());
}

#[tokio::test]
async fn require_leader_fails_fast_without_leader() {
    let mut cluster = three_members();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    let local = || RangeRequest { serializable: true, ..get("a") };
    let mut kv = client.kv.clone();
    kv.range(with_hasleader(get("a"), &["true"])).await.unwrap();
    kill_all_but(&mut cluster, leader).await;

    let began = Instant::now();
    let refused = |status: Status| {
        assert_eq!((status.code(), status.message()), (Code::Unavailable, NO_LEADER));
    };
    refused(kv.put(with_hasleader(put("a", "1"), &["true"])).await.unwrap_err());
    refused(kv.range(with_hasleader(get("a"), &["true"])).await.unwrap_err());
    refused(kv.range(with_hasleader(local(), &["true"])).await.unwrap_err());
    // The leader is checked before the request.
    refused(kv.put(with_hasleader(put("", "1"), &["true"])).await.unwrap_err());
    let mut maintenance = client.maintenance.clone();
    refused(maintenance.status(with_hasleader(StatusRequest {}, &["true"])).await.unwrap_err());
    let mut lease = client.lease.clone();
    refused(
        lease.lease_leases(with_hasleader(LeaseLeasesRequest {}, &["true"])).await.unwrap_err(),
    );
    // Only the first value counts, and only `true` requires a leader.
    refused(kv.range(with_hasleader(local(), &["true", "false"])).await.unwrap_err());
    for values in [&["false", "true"][..], &["TRUE"], &["1"], &[""], &[]] {
        kv.range(with_hasleader(local(), values)).await.unwrap();
    }
    // Streams are refused, too.
    let none = tokio_stream::pending::<WatchRequest>();
    refused(client.watch.clone().watch(with_hasleader(none, &["true"])).await.unwrap_err());
    let none = tokio_stream::pending::<LeaseKeepAliveRequest>();
    refused(lease.lease_keep_alive(with_hasleader(none, &["true"])).await.unwrap_err());
    refused(maintenance.snapshot(with_hasleader(SnapshotRequest {}, &["true"])).await.unwrap_err());
    refused(kv.range_stream(with_hasleader(local(), &["true"])).await.unwrap_err());
    assert!(began.elapsed() < TIMED_OUT_AFTER, "{:?}", began.elapsed());
}

#[tokio::test]
async fn require_leader_streams_are_closed_without_leader() {
    let mut cluster = three_members();
    let leader = cluster.leader().await;
    let last = (leader + 1) % 3;
    let client = cluster.servers[last].client();
    client.lease_grant(7, 600).await.unwrap();

    let create = || WatchRequest {
        request_union: Some(watch_request::RequestUnion::CreateRequest(watch("a"))),
    };
    let renew = || LeaseKeepAliveRequest { id: 7 };
    let mut watch = client.watch.clone();
    let mut lease = client.lease.clone();
    let once_then_silent = |values: &'static [&'static str]| {
        with_hasleader(tokio_stream::once(create()).chain(tokio_stream::pending()), values)
    };
    let mut strict = watch.watch(once_then_silent(&["true"])).await.unwrap().into_inner();
    let mut lenient = watch.watch(once_then_silent(&[])).await.unwrap().into_inner();
    for stream in [&mut strict, &mut lenient] {
        assert!(stream.message().await.unwrap().unwrap().created);
    }
    let renewing = |values: &'static [&'static str]| {
        with_hasleader(tokio_stream::once(renew()).chain(tokio_stream::pending()), values)
    };
    let renewed = lease.lease_keep_alive(renewing(&["true"])).await.unwrap();
    let mut strict_lease = renewed.into_inner();
    let mut lenient_lease = lease.lease_keep_alive(renewing(&[])).await.unwrap().into_inner();
    for stream in [&mut strict_lease, &mut lenient_lease] {
        assert_eq!(stream.message().await.unwrap().unwrap().ttl, 600);
    }

    // The server closes streams only after its third check without a leader. An election takes less
    // time.
    cluster.servers[leader].kill();
    let other = cluster.leader().await;
    cluster.servers[other].client().put(put("a", "1")).await.unwrap();
    for stream in [&mut strict, &mut lenient] {
        assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
    }

    kill_all_but(&mut cluster, last).await;
    let began = Instant::now();
    let ended = timeout(WAIT_TIMEOUT, strict.message()).await.expect("the watch stream ends");
    assert_refused(ended, Code::Unavailable, NO_LEADER);
    assert!(began.elapsed() > ELECTION_TIMEOUT, "three checks after {:?}", began.elapsed());
    let ended =
        timeout(WAIT_TIMEOUT, strict_lease.message()).await.expect("the keepalive stream ends");
    assert_refused(ended, Code::Unavailable, NO_LEADER);
    let nothing = Duration::from_millis(50);
    assert!(timeout(nothing, lenient.message()).await.is_err(), "open, and silent");
    assert!(timeout(nothing, lenient_lease.message()).await.is_err(), "open, and silent");
    // The other streams continue once there is a leader again.
    for i in 1..3 {
        cluster.servers[(last + i) % 3].launch();
    }
    cluster.leader().await;
    client.put(put("a", "2")).await.unwrap();
    assert_eq!(
        timeout(WAIT_TIMEOUT, lenient.message()).await.unwrap().unwrap().unwrap().events.len(),
        1
    );
}

#[tokio::test]
async fn lost_proposal_is_retried_or_its_error_names_the_cause() {
    // The old leader must be back within two election timeouts, also on a busy machine.
    let mut cluster = three_members_with_election_timeout(ELECTION_TIMEOUT * 4);
    let old = cluster.leader().await;
    cluster.servers[old].client().put(put("a", "1")).await.unwrap();
    let ids = member_ids(&cluster).await;
    cluster.servers[old].signal(Signal::STOP);
    // Until another leader is elected, followers forward their proposals to the old one, which does
    // not respond.
    let followers = [(old + 1) % 3, (old + 2) % 3];
    let clients = followers.map(|f| cluster.servers[f].client());
    let mut calls = [Vec::new(), Vec::new()];
    let new = until_async("another leader", WAIT_TIMEOUT, async || {
        for (client, calls) in clients.iter().zip(&mut calls) {
            let client = client.clone();
            calls.push(tokio::spawn(async move { client.put(put("a", "2")).await }));
        }
        let leader = clients[0].status().await.unwrap().leader;
        (0..2).find(|f| ids[followers[*f]] == leader)
    })
    .await;
    let [first, second] = calls;
    let (to_leader, to_other) = if new == 0 { (first, second) } else { (second, first) };
    // The old leader restarts and is elected again. The follower was not continuously connected to
    // it.
    cluster.servers[old].kill();
    cluster.servers[old].launch();
    cluster.servers[old].wait_ready();
    let moved = async || clients[new].move_leader(ids[old]).await.ok();
    until_async("the old leader to lead again", WAIT_TIMEOUT, moved).await;
    if !server_is_etcd() {
        // Norn knows after the election that these requests are lost, and retries them.
        for call in to_leader.into_iter().chain(to_other) {
            call.await.unwrap().unwrap();
        }
        return;
    }
    let fail = "etcdserver: request timed out, possibly due to previous leader failure";
    let texts = error_messages(to_leader).await;
    assert!(texts.contains(&fail.to_owned()), "{texts:?}");
    // As in etcd, an election is given as the cause only for requests that started at most two
    // election timeouts before it. For older ones, the cause depends on the current leader. That is
    // the old one, which was not continuously connected.
    let lost = "etcdserver: request timed out, possibly due to connection lost";
    assert!(texts.iter().all(|text| [fail, lost, TIMED_OUT].contains(&text.as_str())), "{texts:?}");
    let texts = self::error_messages(to_other).await;
    assert!(!texts.is_empty() && texts.iter().all(|text| text == lost), "{texts:?}");
}

async fn member_ids(cluster: &Cluster) -> Vec<u64> {
    let mut ids = Vec::new();
    for client in cluster.clients() {
        ids.push(client.status().await.unwrap().header.unwrap().member_id);
    }
    ids
}

/// Error texts of the calls that failed. All must have the code `Unavailable`.
async fn error_messages(
    calls: Vec<tokio::task::JoinHandle<Result<PutResponse, Status>>>,
) -> Vec<String> {
    let mut texts = Vec::new();
    for call in calls {
        if let Err(status) = call.await.unwrap() {
            assert_eq!(status.code(), Code::Unavailable, "{status:?}");
            texts.push(status.message().to_owned());
        }
    }
    texts
}

#[tokio::test]
async fn write_on_isolated_leader_times_out() {
    let mut cluster = three_members();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    client.put(put("a", "1")).await.unwrap();
    for i in 1..3 {
        cluster.servers[(leader + i) % 3].signal(Signal::STOP);
    }
    // The leader accepts this write, but cannot commit it. A later write may find that it has
    // stepped down.
    let response = timed(client.put(put("a", "2"))).await;
    assert_timed_out(response, Code::Unavailable, TIMED_OUT);
}

#[tokio::test]
async fn follower_forwards_lease_requests_to_leader() {
    let mut cluster = three_members();
    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    client.lease_grant(7, 600).await.unwrap();
    client.put(PutRequest { lease: 7, ..put("a", "1") }).await.unwrap();
    for (server, other) in cluster.servers.iter().zip(cluster.clients()) {
        let me = other.status().await.unwrap().header.unwrap().member_id;
        let left = other.lease_ttl(7, true).await.unwrap();
        assert_eq!((left.granted_ttl, &left.keys[..]), (600, &[bytes("a")][..]));
        assert_eq!(left.header.unwrap().member_id, me, "{}", server.setup.name);
        let renewed = other.keep_alive(7).await.unwrap();
        assert_eq!((renewed.id, renewed.ttl), (7, 600));
        assert_eq!(renewed.header.unwrap().member_id, me, "{}", server.setup.name);
        assert_eq!(other.lease_ttl(8, false).await.unwrap().ttl, -1);
        assert_eq!(other.keep_alive(8).await.unwrap().ttl, 0);
    }
}
