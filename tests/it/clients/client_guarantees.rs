//! What `norn-client` and `nornctl` promise about locks, errors and the order of results.

use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use norn_client::{Client, Error, EtcdError, ResumedWatch, prefix};
use norn_tests::command::{nornctl_path, run};
use norn_tests::pb::WatchCreateRequest;
use norn_tests::{Server, ServerSetup};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than any of these tests, so that no lease expires.
const TTL: Duration = Duration::from_secs(600);

fn start(setup: ServerSetup) -> (Server, Client) {
    let server = Server::start_with(setup);
    let client = Client::new(server.client_url()).unwrap();
    (server, client)
}

#[tokio::test]
async fn nothing_is_held_after_a_close_a_revocation_or_a_noticed_deletion() {
    let (_server, client) = start(ServerSetup::single_member());
    let session = client.session(TTL).await.unwrap();
    let lock = session.lock("a").await.unwrap();
    let leadership = session.campaign("e", "").await.unwrap();
    assert!(lock.is_held() && leadership.is_held());
    session.clone().close().await.unwrap();
    assert!(!lock.is_held() && !leadership.is_held() && !session.is_alive());

    let session = client.session(TTL).await.unwrap();
    let deleted = session.lock("a").await.unwrap();
    let revoked = session.lock("b").await.unwrap();
    client.delete(deleted.key()).await.unwrap();
    timeout(TIMEOUT, deleted.lost()).await.unwrap();
    assert!(!deleted.is_held() && revoked.is_held());
    client.revoke(session.lease()).await.unwrap();
    assert!(!revoked.is_held());
    assert!(!client.keep_alive(session.lease()).is_alive());
}

#[tokio::test]
async fn lock_dropped_during_an_outage_is_released_afterwards() {
    let (mut server, client) = start(ServerSetup::single_member());
    let session = client.session(TTL).await.unwrap();
    let lock = session.lock("job").await.unwrap();
    server.kill();
    drop(lock);
    // The outage lasts longer than a cleanup request.
    client.with_timeout(Duration::from_millis(5_500)).get("job").await.unwrap_err();
    server.launch();
    server.wait_ready();
    timeout(TIMEOUT, session.lock("job")).await.expect("the old key is gone").unwrap();
}

#[tokio::test]
async fn write_that_is_refused_at_the_quota_is_not_stored() {
    let (_server, client) =
        start(ServerSetup::single_member().flag("--quota-backend-bytes=2000000"));
    for round in 0.. {
        let keys: Vec<String> = (0..64).map(|number| format!("{round}/{number}")).collect();
        let puts = keys.iter().map(|key| client.put(key, vec![7; 100_000]).into_future());
        let results = join_all(puts).await;
        for (key, result) in keys.iter().zip(&results) {
            let Err(error) = result else { continue };
            assert_eq!(error.etcd_error(), Some(EtcdError::NoSpace));
            assert!(client.get(key).await.unwrap().is_none());
        }
        if results.iter().any(Result::is_err) {
            break;
        }
    }
}

#[tokio::test]
async fn fragments_of_a_revision_are_delivered_together() {
    let (_server, client) = start(ServerSetup::single_member());
    for number in 0..8 {
        client.put(format!("f/{number}"), vec![7; 900_000]).await.unwrap();
    }
    let key = "f/".into();
    let range_end = "f0".into();
    let request =
        WatchCreateRequest { key, range_end, prev_kv: true, fragment: true, ..Default::default() };
    let mut watch = ResumedWatch::open(&client, request).await.unwrap();
    client.delete(prefix("f/")).await.unwrap();
    let response = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
    assert_eq!((response.events.len(), response.fragment), (8, false));
}

#[tokio::test]
async fn watch_ends_if_the_cluster_has_another_history() {
    // The new history is shorter than the old one, or has passed it.
    for later_writes in [0, 5] {
        let (mut server, client) = start(ServerSetup::single_member());
        let mut watch = client.watch("k").await.unwrap();
        client.put("k", "old").await.unwrap();
        watch.next().await.unwrap().unwrap();

        server.kill();
        server.wipe();
        server.launch();
        server.wait_ready();
        let writer = Client::new(server.client_url()).unwrap();
        for _ in 0..later_writes {
            writer.put("k", "new").await.unwrap();
        }

        let end = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
        assert!(matches!(end, Err(Error::Compacted { .. })), "{end:?}");
    }
}

#[tokio::test]
async fn streamed_range_is_sorted_without_an_explicit_order() {
    let (server, client) = start(ServerSetup::single_member());
    for key in ["c", "b", "a"] {
        client.put(key, key).await.unwrap();
    }
    let mut command = Command::new(nornctl_path());
    command.arg(format!("--endpoints={}", server.client_address()));
    command.args(["get", "", "--prefix", "--stream", "--sort-by=CREATE", "--print-value-only"]);
    assert_eq!(run(&mut command, TIMEOUT).ok(), "c\nb\na\n");
}
