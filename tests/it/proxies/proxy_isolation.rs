//! A client of `nornd grpc-proxy` neither waits for another nor sees more than its own keys.

use std::process::Command;
use std::time::Duration;

use norn_faults::relay::{Link, Relay};
use norn_tests::command::{server_is_etcd, server_path};
use norn_tests::forwarder::Forwarder;
use norn_tests::lockpb::{LockRequest, UnlockRequest};
use norn_tests::pb::compare::{CompareResult, TargetUnion};
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, OpenCall};
use norn_tests::req::*;
use norn_tests::{Client, Cluster, ServerSetup};
use prost::Message;
use tonic::Code;

use crate::api::auth::{authenticate, enable_auth, with_metadata};
use crate::assert_refused;

const TIMEOUT: Duration = Duration::from_secs(20);
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// A member with a client, and a proxy with a client.
struct Setup {
    _cluster: Cluster,
    member: Client,
    proxy: Forwarder,
    client: Client,
}

impl Setup {
    fn start(flags: &[&str]) -> Setup {
        let setup = ServerSetup::single_member().flag("--bcrypt-cost=4").flag("--unsafe-no-fsync");
        let cluster = Cluster::start_with(1, &setup);
        let proxy = Forwarder::proxy(&cluster, flags);
        let member = cluster.servers[0].client();
        let client = Client::new(&proxy.port.url());
        Setup { _cluster: cluster, member, proxy, client }
    }

    async fn connect(&self) -> Connection {
        Connection::open(&self.proxy.port.address()).await.unwrap()
    }

    async fn wait_for_shared_watches(&self, count: usize) {
        let line = format!("\netcd_grpc_proxy_watchers_coalescing_total {count}\n");
        until_async(&line, TIMEOUT, async || {
            let metrics = norn_tests::http::get(&self.proxy.port.address(), "/proxy/metrics");
            metrics.text().contains(&line).then_some(())
        })
        .await;
    }
}

async fn open_watches(on: &Connection, headers: &[(&str, &str)], keys: &[&str]) -> OpenCall {
    let mut call = on.open_call("/etcdserverpb.Watch/Watch", headers).await;
    for key in keys {
        let request_union = Some(RequestUnion::CreateRequest(watch(key)));
        call.send(&WatchRequest { request_union }, false);
        assert!(!WatchResponse::decode(call.next().await.unwrap()).unwrap().canceled);
    }
    call
}

#[tokio::test]
async fn stalled_reader_of_the_proxy_delays_nobody_and_loses_nothing() {
    if server_is_etcd() {
        return; // etcd's proxy ends the stream of a slow reader.
    }
    const ROUNDS: i64 = 6;
    let setup = Setup::start(&[]);
    let keys = ["0", "1", "2", "3", "4", "5"];
    let connection = setup.connect().await;
    let mut stalled = open_watches(&connection, &[], &keys).await;
    let mut reader = setup.client.watch(watch("0")).await;
    setup.wait_for_shared_watches(1).await;
    let value = "v".repeat(1 << 20);
    for _ in 0..ROUNDS {
        for key in keys {
            setup.member.put(put(key, &value)).await.unwrap();
        }
        assert_eq!(reader.next().await.events.len(), 1);
    }
    // The proxy buffers only some of the events. The stalled watch has left the shared one.
    setup.wait_for_shared_watches(0).await;
    setup.client.range(get("other")).await.unwrap();
    setup.client.watch(watch("other")).await;

    let mut versions = [0; 6];
    while versions != [ROUNDS; 6] {
        let response = WatchResponse::decode(stalled.next().await.unwrap()).unwrap();
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            versions[response.watch_id as usize] += 1;
            assert_eq!(kv.version, versions[response.watch_id as usize]);
        }
    }
    setup.wait_for_shared_watches(1).await;
}

/// Clients resume their watches after `Unavailable`, but not after a cancellation.
#[tokio::test]
async fn readers_of_a_shared_watch_must_reconnect_after_a_change_of_their_password() {
    if server_is_etcd() {
        return; // As above.
    }
    let setup = Setup::start(&[]);
    enable_auth(&setup.member).await;
    let root = authenticate(&setup.member, "root", "secret").await.unwrap();
    let alice = authenticate(&setup.member, "alice", "wonder").await.unwrap();
    let one = setup.connect().await;
    let other = setup.connect().await;
    let mut first = open_watches(&one, &[("token", &alice)], &["a"]).await;
    let mut second = open_watches(&other, &[("token", &alice)], &["a"]).await;
    let name = "alice".to_owned();
    let password = "new".to_owned();
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let mut member = setup.member.clone();
    member.auth.user_change_password(with_metadata("token", &root, change)).await.unwrap();
    member.kv.put(with_metadata("token", &root, put("a", "secret"))).await.unwrap();

    for stream in [&mut first, &mut second] {
        assert_eq!(stream.next().await.unwrap_err().code, Code::Unavailable as i32);
    }
}

/// One request per round trip would take 50 s for each stream.
#[tokio::test]
async fn proxy_pipelines_renewals_and_watch_requests_in_order() {
    if server_is_etcd() {
        return; // etcd's proxy responds in any order.
    }
    const COUNT: i64 = 1_000;
    let cluster = Cluster::start_with(1, &ServerSetup::single_member());
    let link = Link { delay: Duration::from_millis(25), ..Link::default() };
    let relay = Relay::start(&cluster.servers[0].client_address(), link).expect("a free port");
    let mut command = Command::new(server_path());
    let proxy =
        Forwarder::start(command.args(["grpc-proxy", "start", "--endpoints", &relay.address()]));
    let connection = Connection::open(&proxy.port.address()).await.unwrap();
    let mut renewals = connection.open_call(KEEP_ALIVE, &[]).await;
    let mut watches = Client::new(&proxy.port.url()).open_watch();
    let pipelined = async {
        (1..=COUNT).for_each(|id| renewals.send(&LeaseKeepAliveRequest { id }, id == COUNT));
        for id in 1..=COUNT {
            assert_eq!(
                LeaseKeepAliveResponse::decode(renewals.next().await.unwrap()).unwrap().id,
                id
            );
        }
        assert_eq!(renewals.next().await.unwrap_err().code, Code::Ok as i32);
        // Every second watch is refused, and takes no ID.
        for at in 0..COUNT {
            watches
                .send_create(WatchCreateRequest { start_revision: -(at % 2), ..watch("k") })
                .await;
        }
        for at in 0..COUNT {
            assert_eq!(watches.next().await.watch_id, if at % 2 == 0 { at / 2 } else { -1 });
        }
    };
    tokio::time::timeout(TIMEOUT, pipelined).await.expect("all responses in time");
}

#[tokio::test]
async fn denied_renewal_does_not_fail_other_clients_of_the_proxy() {
    if server_is_etcd() {
        return; // etcd's proxy renews without the client's token.
    }
    let setup = Setup::start(&[]);
    for (lease, key) in [(1, "a"), (2, "b")] {
        setup.member.lease_grant(lease, 600).await.unwrap();
        setup.member.put(PutRequest { lease, ..put(key, "") }).await.unwrap();
    }
    enable_auth(&setup.member).await;
    let alice = authenticate(&setup.member, "alice", "wonder").await.unwrap();
    let connection = setup.connect().await;
    let token = [("token", &alice[..])];
    let mut allowed = connection.open_call(KEEP_ALIVE, &token).await;
    for _ in 0..20 {
        let mut denied = connection.open_call(KEEP_ALIVE, &token).await;
        denied.send(&LeaseKeepAliveRequest { id: 1 }, false);
        denied.next().await.unwrap();
        denied.send(&LeaseKeepAliveRequest { id: 2 }, false);
        allowed.send(&LeaseKeepAliveRequest { id: 1 }, false);
        assert_eq!(denied.next().await.unwrap_err().code, Code::PermissionDenied as i32);
        allowed.next().await.unwrap();
    }
}

#[tokio::test]
async fn proxy_namespace_hides_other_keys_of_a_lease_and_has_no_empty_key() {
    if server_is_etcd() {
        return; // etcd's proxy has other error codes, and accepts the empty key in a transaction.
    }
    let Setup { member, client, .. } = &Setup::start(&["--namespace=a/"]);
    member.lease_grant(7, 600).await.unwrap();
    for key in ["a", "a/", "a/mine", "b/theirs"] {
        member.put(PutRequest { lease: 7, ..put(key, "") }).await.unwrap();
    }
    assert_eq!(client.lease_ttl(7, true).await.unwrap().keys, ["mine"]);

    let exists = compare("", CompareResult::Greater, TargetUnion::Version(0));
    let nested = op_txn(txn(vec![], vec![op_put(put("", "v"))], vec![]));
    let unlock = UnlockRequest { key: bytes("") };
    for result in [
        client.put(put("", "v")).await.map(drop),
        client.range(get("")).await.map(drop),
        client.range(range("", "\0")).await.map(drop),
        client.delete(del("")).await.map(drop),
        client.txn(txn(vec![exists], vec![], vec![])).await.map(drop),
        client.txn(txn(vec![], vec![nested], vec![])).await.map(drop),
    ] {
        assert_refused(result, Code::InvalidArgument, "etcdserver: key is not provided");
    }
    client.lock.clone().unlock(unlock).await.expect_err("no key");
    // A name may be empty, and stays inside the namespace.
    client.lock.clone().lock(LockRequest { name: bytes(""), lease: 7 }).await.unwrap();
    assert_eq!(member.range(get("a//7")).await.unwrap().count, 1);
    assert_eq!(member.range(get("a/")).await.unwrap().kvs[0].version, 1);
}

#[tokio::test]
async fn proxy_cache_never_serves_what_its_member_would_not() {
    if server_is_etcd() {
        return; // etcd's proxy notices only the writes that go through it.
    }
    let Setup { member, client, .. } = &Setup::start(&[]);
    let read = async |revision| {
        let response =
            client.range(RangeRequest { serializable: true, revision, ..get("k") }).await;
        response.map(|response| response.kvs.first().map(|kv| kv.version))
    };
    assert_eq!(read(0).await.unwrap(), None);

    member.lease_grant(7, 600).await.unwrap();
    member.put(PutRequest { lease: 7, ..put("k", "") }).await.unwrap();
    assert_eq!(read(0).await.unwrap(), Some(1));

    member.lease_revoke(7).await.unwrap();
    assert_eq!(read(0).await.unwrap(), None);
    assert_eq!(read(2).await.unwrap(), Some(1));

    member.kv.clone().compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    assert_eq!(read(2).await.unwrap_err().code(), Code::OutOfRange);
}

#[tokio::test]
async fn proxy_with_a_namespace_refuses_snapshots() {
    if server_is_etcd() {
        return; // etcd's proxy forwards them.
    }
    let Setup { client, .. } = &Setup::start(&["--namespace=a/"]);

    let refusal = client.maintenance.clone().snapshot(SnapshotRequest {}).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
}
