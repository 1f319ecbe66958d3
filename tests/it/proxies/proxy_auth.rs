//! `nornd grpc-proxy` serves nothing from shared state that a member would refuse to the client.

use std::process::Command;
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{find_tool, server_is_etcd, server_path};
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::req::{get, put, watch};
use norn_tests::{Client, Cluster, Server, ServerSetup};
use tokio_stream::StreamExt as _;
use tonic::{Code, Streaming};

use crate::api::auth::{authenticate, enable_auth, with_metadata};
use crate::assert_refused;
use crate::proxies::forwarding::Forwarder;
use crate::security::tls::start_with_client_certificates;

const TIMEOUT: Duration = Duration::from_secs(20);
const NO_USER: &str = "etcdserver: user name is empty";

fn start_with_proxy(setup: ServerSetup, flags: &[&str]) -> (Cluster, Forwarder, Client) {
    let server = Server::start_with(setup.with_short_timeouts().flag("--bcrypt-cost=4"));
    let cluster = Cluster { servers: vec![server] };
    let proxy = Forwarder::proxy(&cluster, flags);
    let client = Client::new(&proxy.port.url());
    (cluster, proxy, client)
}

/// Opens a watch of `a`, and returns its first response and its stream.
async fn watch_as(client: &Client, token: &str) -> (WatchResponse, Streaming<WatchResponse>) {
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watch("a"))) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    let opened = async {
        let stream = client.watch.clone().watch(with_metadata("token", token, requests)).await;
        let mut stream = stream.unwrap().into_inner();
        (stream.message().await.unwrap().unwrap(), stream)
    };
    tokio::time::timeout(TIMEOUT, opened).await.expect("a response in time")
}

fn serializable_get() -> RangeRequest {
    RangeRequest { serializable: true, ..get("a") }
}

fn assert_metric(proxy: &Forwarder, line: &str) {
    let metrics = norn_tests::http::get(&proxy.port.address(), "/proxy/metrics").text();
    assert!(metrics.lines().any(|other| other == line), "no {line} in {metrics}");
}

#[tokio::test]
async fn proxy_shared_state_requires_auth_once_enabled() {
    if server_is_etcd() {
        return; // etcd's proxy does not authorize cached reads.
    }
    let (cluster, _proxy, client) =
        start_with_proxy(ServerSetup::default(), &["--advertise-client-url=proxy:1"]);
    let member = cluster.servers[0].client();
    member.put(put("a", "1")).await.unwrap();
    member.lease_grant(7, 600).await.unwrap();
    let _older = client.watch(watch("a")).await;
    client.range(serializable_get()).await.unwrap();
    client.keep_alive(7).await.unwrap();
    client.member_list().await.unwrap();

    enable_auth(&member).await;
    let refused = client.open_watch().create(watch("a")).await;
    let expected = member.open_watch().create(watch("a")).await;
    assert!(refused.canceled, "{refused:?}");
    assert_eq!(refused.cancel_reason, expected.cancel_reason);
    assert_refused(client.range(serializable_get()).await, Code::InvalidArgument, NO_USER);
    assert_refused(client.keep_alive(7).await, Code::InvalidArgument, NO_USER);
    assert_refused(client.member_list().await, Code::InvalidArgument, NO_USER);
}

#[tokio::test]
async fn a_user_shares_watches_and_cached_reads_until_access_is_revoked() {
    if server_is_etcd() {
        return; // As above.
    }
    let members = [Some(server_path().to_owned()), find_tool("NORN_TEST_ETCD", "etcd")];
    for program in members.into_iter().flatten() {
        let (cluster, proxy, client) = start_with_proxy(ServerSetup::with_binary(program), &[]);
        let member = cluster.servers[0].client();
        enable_auth(&member).await;
        let root = authenticate(&member, "root", "secret").await.unwrap();
        let alice = authenticate(&member, "alice", "wonder").await.unwrap();
        let read = async || {
            client.kv.clone().range(with_metadata("token", &alice, serializable_get())).await
        };
        let mut open = Vec::new();
        for _ in 0..2 {
            let (created, stream) = watch_as(&client, &alice).await;
            assert!(created.created && !created.canceled, "{created:?}");
            open.push(stream);
            read().await.unwrap();
        }
        assert_metric(&proxy, "etcd_grpc_proxy_watchers_coalescing_total 1");
        assert_metric(&proxy, "etcd_grpc_proxy_cache_hits_total 1");

        let revoke = AuthUserRevokeRoleRequest { name: "alice".into(), role: "a".into() };
        member.auth.clone().user_revoke_role(with_metadata("token", &root, revoke)).await.unwrap();
        let (refused, _) = watch_as(&client, &alice).await;
        assert!(refused.cancel_reason.contains("permission denied"), "{refused:?}");
        assert_refused(read().await, Code::PermissionDenied, "etcdserver: permission denied");
    }
}

#[tokio::test]
async fn a_watch_may_become_busy_after_its_token_is_outdated() {
    if server_is_etcd() {
        return; // As above.
    }
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(secret.path(), "the secret of the tokens").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());
    let (cluster, _proxy, client) = start_with_proxy(ServerSetup::default().flag(flag), &[]);

    let member = cluster.servers[0].client();
    enable_auth(&member).await;
    let alice = authenticate(&member, "alice", "wonder").await.unwrap();
    let (_, mut stream) = watch_as(&client, &alice).await;

    // Any change to roles outdates all JWTs.
    let root = authenticate(&member, "root", "secret").await.unwrap();
    let role = AuthRoleAddRequest { name: "other".into() };
    member.auth.clone().role_add(with_metadata("token", &root, role)).await.unwrap();
    let root = authenticate(&member, "root", "secret").await.unwrap();

    for _ in 0..5 {
        let large = with_metadata("token", &root, put("a", &"v".repeat(100_000)));
        member.kv.clone().put(large).await.unwrap();
        assert_eq!(stream.message().await.unwrap().unwrap().events.len(), 1);
    }
}

#[tokio::test]
async fn name_in_the_proxys_certificate_gives_its_clients_no_rights() {
    if server_is_etcd() {
        return; // The member needs a flag that only Norn has.
    }
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let password = dir.path().join("password");
    std::fs::write(&password, "secret").unwrap();
    let flag = format!("--initial-root-password-file={}", password.display());
    let mut server = start_with_client_certificates(&ca, flag);

    let own = ca.issue_for("", 2, &["proxy"]);
    let mut command = Command::new(server_path());
    command.args(["grpc-proxy", "start"]).args([
        format!("--endpoints={}", server.client_address()),
        format!("--cacert={}", ca.file),
        format!("--cert={}", own.cert),
        format!("--key={}", own.key),
    ]);
    let proxy = Forwarder::start(&mut command);

    // The proxy refuses a name at its start, but reads the files again for each connection.
    let named = ca.issue("root");
    std::fs::copy(named.cert, own.cert).unwrap();
    std::fs::copy(named.key, own.key).unwrap();
    server.crash_and_restart();

    let client = Client::new(&proxy.port.url());
    let response = norn_tests::poll::until_async("a new connection", TIMEOUT, async || {
        let response = client.range(get("a")).await;
        let is_unavailable =
            response.as_ref().is_err_and(|error| error.code() == Code::Unavailable);
        (!is_unavailable).then_some(response)
    });
    assert_refused(response.await, Code::InvalidArgument, NO_USER);
}
