//! Authentication with passwords, as clients see it. Permissions are tested in norn-node, and
//! compared with etcd's in `ctldiff/auth.txt`.

use std::time::{Duration, Instant};

use norn_proto::authpb::{Permission, permission};
use norn_tests::authority::OpensslCerts;
use norn_tests::command::server_is_etcd;
use norn_tests::http::exchange_with;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::req::{get, put, watch};
use norn_tests::{Client, Server, ServerSetup};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use crate::assert_refused;

/// Adds the users root and alice, who may read and write `a`, and enables authentication.
pub(crate) async fn enable_auth(client: &Client) {
    let mut auth = client.auth.clone();
    for (name, password) in [("root", "secret"), ("alice", "wonder")] {
        let name = name.to_owned();
        let password = password.to_owned();
        let user = AuthUserAddRequest { name, password, ..Default::default() };
        auth.user_add(user).await.expect("a user");
    }
    auth.role_add(AuthRoleAddRequest { name: "a".to_owned() }).await.expect("a role");
    let perm_type = permission::Type::Readwrite.into();
    let perm = Some(Permission { perm_type, key: "a".into(), range_end: "".into() });
    let grant = AuthRoleGrantPermissionRequest { name: "a".to_owned(), perm };
    auth.role_grant_permission(grant).await.expect("a permission");
    for (user, role) in [("root", "root"), ("alice", "a")] {
        let grant = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        auth.user_grant_role(grant).await.expect("a role for a user");
    }
    auth.auth_enable(AuthEnableRequest {}).await.expect("authentication");
}

pub(crate) async fn authenticate(
    client: &Client,
    name: &str,
    password: &str,
) -> Result<String, Status> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    Ok(client.auth.clone().authenticate(request).await?.into_inner().token)
}

/// A request with the token in its metadata, under this name.
pub(crate) fn with_metadata<T>(name: &'static str, token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, token.parse().expect("a token is ASCII"));
    request
}

#[tokio::test]
async fn password_login_yields_token_with_user_permissions() {
    let mut server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let client = server.client();
    enable_auth(&client).await;
    assert_refused(
        client.put(put("a", "1")).await,
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
    let wrong = "etcdserver: authentication failed, invalid user ID or password";
    assert_refused(authenticate(&client, "alice", "Wonder").await, Code::InvalidArgument, wrong);
    assert_refused(authenticate(&client, "nobody", "wonder").await, Code::InvalidArgument, wrong);

    let alice = authenticate(&client, "alice", "wonder").await.expect("the right password");
    let mut kv = client.kv.clone();
    kv.put(with_metadata("token", &alice, put("a", "1"))).await.expect("alice's own key");
    kv.range(with_metadata("authorization", &alice, get("a")))
        .await
        .expect("the other metadata key");
    let denied = kv.put(with_metadata("token", &alice, put("b", "1"))).await;
    assert_refused(denied, Code::PermissionDenied, "etcdserver: permission denied");
    let mut forged = alice.clone();
    forged.replace_range(..1, if alice.starts_with('x') { "y" } else { "x" });
    let refused = kv.range(with_metadata("token", &forged, get("a"))).await;
    assert_refused(refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    let bearer = format!("Bearer {alice}");
    let headers = [("authorization", bearer.as_str())];
    let address = server.client_address();
    let body = br#"{"key":"YQ=="}"#;
    let response = exchange_with(&address, "POST", "/v3/kv/range", &headers, body);
    assert_eq!((response.status, &response.json()["count"]), (200, &"1".into()));

    // Users survive a restart. Tokens do not, unless the log entries that issued them are applied
    // again.
    server.crash_and_restart();
    let client = server.client();
    let refused = client.range(get("a")).await;
    assert_refused(refused, Code::InvalidArgument, "etcdserver: user name is empty");
    let mut kv = client.kv.clone();
    let alice =
        authenticate(&client, "alice", "wonder").await.expect("the password is still right");
    kv.range(with_metadata("token", &alice, get("a"))).await.expect("alice's own key");
}

/// Hashing a password takes a tenth of a second or more, by design. It must not block other
/// clients.
#[tokio::test]
async fn password_hashing_does_not_block_other_requests() {
    let server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=12"));
    let client = server.client();
    enable_auth(&client).await;
    let root = authenticate(&client, "root", "secret").await.expect("the right password");
    let pending = {
        let client = client.clone();
        tokio::spawn(async move { authenticate(&client, "alice", "wonder").await })
    };
    let mut kv = client.kv.clone();
    let mut served = 0;
    while !pending.is_finished() {
        kv.range(with_metadata("token", &root, get("a"))).await.expect("root reads");
        served += 1;
    }
    pending.await.expect("no panic").expect("the right password");
    assert!(served > 5, "{served} responses in the meantime");
}

/// etcd lets such a user in.
#[tokio::test]
async fn empty_password_logs_nobody_in() {
    let server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let client = server.client();
    let user = AuthUserAddRequest { name: "app".to_owned(), ..Default::default() };
    client.auth.clone().user_add(user).await.expect("a user");
    enable_auth(&client).await;

    // bcrypt ends a password with a zero byte, repeats it, and reads only 72 bytes.
    for password in [String::new(), "\0".to_owned(), "\0".repeat(72) + "x"] {
        let is_refused = authenticate(&client, "app", &password).await.is_err();
        assert!(is_refused || server_is_etcd(), "{password:?}");
    }
}

/// A proxy sends these requests by itself.
#[tokio::test]
async fn progress_requests_do_not_renew_a_token() {
    let setup = ServerSetup::single_member().flag("--bcrypt-cost=4").flag("--auth-token-ttl=1");
    let server = Server::start_with(setup);
    let client = server.client();
    enable_auth(&client).await;
    let token = authenticate(&client, "alice", "wonder").await.expect("a token");

    // The response's headers wait for a first message, which the refusal of this watch is too.
    let (requests, stream) = mpsc::channel(1);
    let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let request_union = Some(RequestUnion::CreateRequest(create));
    requests.send(WatchRequest { request_union }).await.expect("an open stream");

    let request = with_metadata("token", &token, ReceiverStream::new(stream));
    let _responses = client.watch.clone().watch(request).await.expect("a stream");

    let start = Instant::now();
    until_async("three TTLs of the token", Duration::from_secs(30), async || {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        requests.send(WatchRequest { request_union }).await.expect("an open stream");
        (start.elapsed() >= Duration::from_secs(3)).then_some(())
    })
    .await;

    assert!(client.kv.clone().range(with_metadata("token", &token, get("a"))).await.is_err());
}

/// 0 selects the default TTL.
#[tokio::test]
async fn simple_tokens_expire_after_auth_token_ttl() {
    for (flag, lives) in [("--auth-token-ttl=0", true), ("--auth-token-ttl=1", false)] {
        let server =
            Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4").flag(flag));
        let client = server.client();
        enable_auth(&client).await;
        let alice = authenticate(&client, "alice", "wonder").await.expect("alice's token");
        let root = authenticate(&client, "root", "secret").await.expect("root's token");
        let read = async |token: &str| {
            client.kv.clone().range(with_metadata("token", token, get("a"))).await
        };
        let start = Instant::now();
        // Every use of a token renews it, so root's stays valid. Alice's is unused for three times
        // its TTL.
        until_async("three TTLs of the token", Duration::from_secs(30), async || {
            read(&root).await.expect("a token that is used all the time");
            (start.elapsed() >= Duration::from_secs(3)).then_some(())
        })
        .await;
        assert_eq!(read(&alice).await.is_ok(), lives, "{flag}");
    }
}

/// A JWT names its user. It survives a restart, every member with the key accepts it, and any auth
/// change invalidates it.
#[tokio::test]
async fn jwt_survives_restart_but_not_auth_change() {
    let mut server = Server::prepare(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let secret = server.dir().join("secret");
    std::fs::write(&secret, "nobody knows this").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1m", secret.display());
    server.setup.flags.push(flag);
    server.launch();
    server.wait_ready();
    let client = server.client();
    enable_auth(&client).await;
    let jwt = authenticate(&client, "alice", "wonder").await.unwrap();
    assert_eq!(jwt.split('.').count(), 3, "{jwt}");
    let mut kv = client.kv.clone();
    kv.put(with_metadata("token", &jwt, put("a", "1"))).await.unwrap();
    let denied = kv.put(with_metadata("token", &jwt, put("b", "1"))).await.map(|_| ());
    assert_refused(denied, Code::PermissionDenied, "etcdserver: permission denied");
    server.crash_and_restart();
    let mut kv = server.client().kv;
    kv.put(with_metadata("token", &jwt, put("a", "2"))).await.unwrap();
    let forged = format!("{jwt}x");
    let refused = kv.put(with_metadata("token", &forged, put("a", "3"))).await.map(|_| ());
    assert_refused(refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    let root = authenticate(&client, "root", "secret").await.unwrap();
    let role = AuthRoleAddRequest { name: "new".to_owned() };
    client.auth.clone().role_add(with_metadata("token", &root, role)).await.unwrap();
    let old = kv.put(with_metadata("token", &jwt, put("a", "4"))).await.map(|_| ());
    assert_refused(old, Code::InvalidArgument, "etcdserver: revision of auth store is old");
    // The server hides other errors of this call.
    let action = downgrade_request::DowngradeAction::Cancel.into();
    let cancel = with_metadata("token", &root, DowngradeRequest { action, version: String::new() });
    let old = server.client().maintenance.downgrade(cancel).await.map(|_| ());
    assert_refused(old, Code::InvalidArgument, "etcdserver: revision of auth store is old");
}

/// A stream may outlive the token with which it was opened.
#[tokio::test]
async fn expired_jwt_is_rejected_on_open_streams() {
    let mut server = Server::prepare(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let secret = server.dir().join("secret");
    std::fs::write(&secret, "nobody knows this").unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=3s", secret.display());
    server.setup.flags.push(flag);
    server.launch();
    server.wait_ready();
    let client = server.client();
    client.lease_grant(7, 600).await.unwrap();
    enable_auth(&client).await;
    let jwt = authenticate(&client, "root", "secret").await.unwrap();
    let (watches, pending) = mpsc::channel(4);
    let (renewals, renewed) = mpsc::channel(4);
    let create = async || {
        let request_union = Some(RequestUnion::CreateRequest(watch("a")));
        watches.send(WatchRequest { request_union }).await.expect("an open stream");
    };
    create().await;
    let pending = with_metadata("token", &jwt, ReceiverStream::new(pending));
    let mut responses = client.watch.clone().watch(pending).await.unwrap().into_inner();
    let created = responses.message().await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    renewals.send(LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    let renewed = with_metadata("token", &jwt, ReceiverStream::new(renewed));
    let mut times = client.lease.clone().lease_keep_alive(renewed).await.unwrap().into_inner();
    assert_eq!(times.message().await.unwrap().unwrap().ttl, 600);

    let refused = async || {
        let read = client.kv.clone().range(with_metadata("token", &jwt, get("a"))).await;
        read.err().filter(|status| status.code() == Code::Unauthenticated)
    };
    until_async("the token to expire", Duration::from_secs(20), refused).await;
    create().await;
    let response = responses.message().await.unwrap().unwrap();
    let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    assert_eq!((response.watch_id, response.created, response.canceled), (-1, true, true));
    assert_eq!(response.cancel_reason, reason);
    renewals.send(LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    let ended = times.message().await;
    assert_refused(ended, Code::Unauthenticated, "etcdserver: invalid auth token");
    // The watch that was created earlier keeps running.
    let root = authenticate(&client, "root", "secret").await.unwrap();
    client.kv.clone().put(with_metadata("token", &root, put("a", "1"))).await.unwrap();
    assert_eq!(responses.message().await.unwrap().unwrap().events.len(), 1);
}

/// Older guides recommend such keys.
#[tokio::test]
async fn jwt_supports_1024_bit_rsa_keys() {
    let dir = tempfile::tempdir().unwrap();
    let Some(guide) = OpensslCerts::in_dir(dir.path()) else { return };
    let private = guide.path("jwt", "key");
    let public = guide.path("jwt", "pub");
    guide.openssl(&["genrsa", "-out", &private, "1024"]);
    guide.openssl(&["rsa", "-in", &private, "-pubout", "-out", &public]);
    for method in ["RS256", "RS384", "RS512", "PS256", "PS384"] {
        let keys = format!("pub-key={public},priv-key={private}");
        let flag = format!("--auth-token=jwt,sign-method={method},{keys}");
        let server =
            Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4").flag(flag));
        let client = server.client();
        enable_auth(&client).await;
        let jwt = authenticate(&client, "root", "secret").await.unwrap();
        client.kv.clone().put(with_metadata("token", &jwt, put("a", "1"))).await.expect(method);

        // Root's claims with the signature of another user's token.
        let alices = authenticate(&client, "alice", "wonder").await.unwrap();
        let (signed, _) = jwt.rsplit_once('.').unwrap();
        let (_, signature) = alices.rsplit_once('.').unwrap();
        let forged = format!("{signed}.{signature}");
        let refused = client.kv.clone().put(with_metadata("token", &forged, put("a", "2"))).await;
        assert_refused(refused, Code::Unauthenticated, "etcdserver: invalid auth token");
    }
}
