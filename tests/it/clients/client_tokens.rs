//! `norn-client` replaces an expired auth token on every kind of call, with Norn and with etcd.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use norn_client::method::{Idempotency, PUT};
use norn_client::{Client, EtcdError, Options, RelayedCall, prefix};
use norn_faults::relay::{Link, Relay};
use norn_tests::command::{find_tool, server_path};
use norn_tests::poll::until_async;
use norn_tests::{Server, ServerSetup};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::api::auth::enable_auth;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test]
async fn expired_tokens_are_replaced_with_norn() {
    replaces_expired_tokens(server_path().to_owned()).await;
}

#[tokio::test]
async fn expired_tokens_are_replaced_with_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    replaces_expired_tokens(etcd).await;
}

#[tokio::test]
async fn expired_tokens_are_replaced_with_etcd_3_5() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    replaces_expired_tokens(etcd).await;
}

/// Starts a server with authentication. Its tokens are JWTs, which expire even while in use. It
/// reads their key from `dir`.
async fn start_with_short_tokens(program: PathBuf, dir: &Path) -> Server {
    let key = dir.join("jwt.key");
    std::fs::write(&key, "a secret for this test server only").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=2s", key.display());
    let setup = ServerSetup::with_binary(program).with_short_timeouts();
    let server = Server::start_with(setup.flag(tokens).flag("--bcrypt-cost=4"));
    enable_auth(&server.client()).await;
    server
}

async fn replaces_expired_tokens(program: PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let server = start_with_short_tokens(program, dir.path()).await;
    let link = Relay::start(&server.client_address(), Link::default()).expect("a free port");

    // Each kind of call gets its own client, so that none profits from another's new token.
    let root = async |address: String| {
        let client = Options::new(address).user("root", "secret").client().unwrap();
        client.authenticate().await.unwrap();
        client
    };
    let mut resumed = root(link.address()).await.watch("k").await.unwrap();
    let mut clients = Vec::new();
    for _ in 0..9 {
        clients.push(root(server.client_address()).await);
    }
    let lease = clients[0].grant(TIMEOUT).await.unwrap();
    wait_for_expiry(&server).await;

    let mut next = || clients.pop().expect("enough clients");
    let mut opened = next().watch("k").await.unwrap();
    link.close_connections();
    next().put("k", "v").await.unwrap();
    for watch in [&mut opened, &mut resumed] {
        let changes = timeout(TIMEOUT, watch.next()).await.expect("an event in time");
        assert_eq!(changes.unwrap().unwrap().events[0].kv.value, "v");
    }
    assert_eq!(next().range(prefix("k")).await.unwrap().count, 1);
    assert_eq!(next().renew(lease).await, Ok(Some(TIMEOUT)));
    next().defragment().await.unwrap();
    next().status().await.unwrap();
    next().members().await.unwrap();
    let mut snapshot = next().snapshot().await.unwrap();
    while snapshot.next().await.unwrap().is_some() {}
    let session = next().session(TIMEOUT).await.unwrap();
    session.lock("job").await.unwrap().unlock().await.unwrap();
    session.close().await.unwrap();

    let alice = Options::new(server.client_address()).user("alice", "wonder").client().unwrap();
    let denied = alice.watch("k").await.err().expect("alice may only read `a`");
    assert_eq!(denied.etcd_error(), Some(EtcdError::PermissionDenied));
}

#[tokio::test]
async fn lock_and_unread_watch_survive_a_reset_of_a_slow_link_after_the_token_has_expired() {
    /// Together, the values exceed the largest flow-control window of a stream.
    const VALUES: i64 = 5;
    const VALUE_BYTES: usize = 1 << 20;
    const SESSION_TTL: Duration = Duration::from_secs(10);

    let dir = tempfile::tempdir().unwrap();
    let server = start_with_short_tokens(server_path().to_owned(), dir.path()).await;
    let root = |address: String| Options::new(address).user("root", "secret").client().unwrap();

    let writer = root(server.client_address());
    for _ in 0..VALUES {
        writer.put("bulk", vec![7; VALUE_BYTES]).await.unwrap();
    }

    let slow = Link { delay: Duration::from_millis(50), ..Link::default() };
    let link = Relay::start(&server.client_address(), slow).expect("a free port");
    let client = root(link.address());
    let session = client.session(SESSION_TTL).await.unwrap();
    let lock = session.lock("job").await.unwrap();
    let mut unread = client.watch("bulk").start_revision(1).await.unwrap();

    wait_for_expiry(&server).await;
    link.close_connections();

    // The margin tells a renewal from the jitter between the two readings of the clock.
    let session_end = || Instant::now() + session.time_left();
    let renewed_end = session_end() + Duration::from_secs(1);
    until_async("a renewal beside the unread watch", TIMEOUT, async || {
        assert!(lock.is_held(), "the lock is lost");
        (session_end() > renewed_end).then_some(())
    })
    .await;

    let mut versions = Vec::new();
    while versions.last() != Some(&VALUES) {
        let changes = timeout(TIMEOUT, unread.next()).await.expect("an event in time");
        versions.extend(changes.unwrap().unwrap().events.iter().map(|event| event.kv.version));
    }
    assert_eq!(versions, Vec::from_iter(1..=VALUES));
}

/// Waits until all tokens issued so far have expired.
async fn wait_for_expiry(server: &Server) {
    let newest = crate::api::auth::authenticate(&server.client(), "root", "secret").await.unwrap();
    let client = Options::new(server.client_address()).token(newest).client().unwrap();
    until_async("the token expires", TIMEOUT, async || client.get("k").await.err()).await;
}

/// Starts a server that rejects every call because the auth store has changed. Returns its address
/// and the number of calls.
async fn start_rejecting_server() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&calls);
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let mut connection = h2::server::handshake(socket).await.unwrap();
        // A request is kept, because dropping it would reset its stream.
        let mut requests = Vec::new();
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            counter.fetch_add(1, SeqCst);
            requests.push(request);
            let response = http::Response::builder()
                .header("grpc-status", "3")
                .header("grpc-message", "etcdserver: revision of auth store is old");
            drop(respond.send_response(response.body(()).unwrap(), true));
        }
    });
    (address.to_string(), calls)
}

#[tokio::test]
async fn client_without_a_token_retries_an_old_auth_revision_with_backoff() {
    let (address, calls) = start_rejecting_server().await;
    let client = Client::new(address).unwrap();
    let began = Instant::now();
    tokio::select! {
        result = client.put("k", "v").into_future() => panic!("not retried: {result:?}"),
        () = until_async("retries", TIMEOUT, async || (calls.load(SeqCst) >= 6).then_some(())) => {}
    }
    assert!(began.elapsed() >= Duration::from_millis(300), "no backoff: {:?}", began.elapsed());
}

#[tokio::test]
async fn token_that_cannot_be_replaced_is_not_retried() {
    let (address, calls) = start_rejecting_server().await;
    let client = Options::new(address).token("old").client().unwrap();
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!((error.etcd_error(), calls.load(SeqCst)), (Some(EtcdError::AuthOldRevision), 1));

    let (address, calls) = start_rejecting_server().await;
    let headers = [("token".parse().unwrap(), "old".parse().unwrap())].into_iter().collect();
    let call = RelayedCall {
        path: PUT.path().parse().unwrap(),
        headers,
        idempotency: Idempotency::NonIdempotent,
    };
    let error = Client::new(address).unwrap().relay(&call, &[]).await.unwrap_err();
    assert_eq!((error.etcd_error(), calls.load(SeqCst)), (Some(EtcdError::AuthOldRevision), 1));
}
