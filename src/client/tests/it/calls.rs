//! Calls while members are dead, unresponsive or partitioned.

use std::time::{Duration, Instant};

use norn_client::{Client, Error};
use norn_testing::Cluster;

use crate::three_member_cluster;

#[tokio::test]
async fn call_fails_over_to_a_live_member() {
    let (mut cluster, client) = three_member_cluster();
    client.put("a", "1").await.expect("all live");
    for dead in 0..3 {
        cluster.kill(dead);
        let found = client.get("a").await.expect("two of three live").expect("it was written");
        assert_eq!(found.value_text(), "1");
        client.put("a", "1").await.expect("nothing had been sent to the dead member");
        cluster.restart(dead).expect("it starts again");
    }
}

#[tokio::test]
async fn unresponsive_member_is_skipped() {
    let (mut cluster, client) = three_member_cluster();
    // A paused leader may delay a write, whichever member receives it.
    cluster.move_leader(1).await.expect("all live");
    cluster.pause(0);
    let began = Instant::now();
    client.put("a", "1").await.expect("the second member responds");
    assert!(began.elapsed() < Duration::from_secs(10), "it took {:?}", began.elapsed());
    cluster.resume(0);
    // The member stops responding while a request is in flight.
    let client = client.with_endpoints(cluster.endpoints()).expect("the same options");
    client.get("a").await.expect("all live");
    cluster.pause(0);
    let found = client.get("a").await.expect("another member responds");
    assert_eq!(found.expect("it was written").value_text(), "1");
}

#[tokio::test]
async fn member_without_a_leader_is_skipped() {
    let (mut cluster, client) = three_member_cluster();
    client.put("a", "1").await.expect("all live");
    cluster.isolate(0);
    // A write could reach the member before it notices that it is isolated, and the client must not
    // resend such a write.
    let alone = client.with_endpoints(cluster.endpoints()[0].as_str()).expect("an endpoint");
    cluster
        .wait_for("a member that is alone", async |_| {
            let status = alone.status().await.expect("the member responds");
            (status.leader == 0).then_some(())
        })
        .await;
    client.put("a", "2").await.expect("the others have a leader");
    let error =
        alone.with_timeout(Duration::from_secs(1)).put("a", "3").await.expect_err("it is alone");
    assert!(matches!(error, Error::NotSent(_)), "{error:?}");
    let old = alone.get("a").serializable().await.expect("a serializable read needs no quorum");
    assert_eq!(old.expect("it was written").value_text(), "1");
}

#[tokio::test]
async fn error_reports_whether_the_call_may_have_happened() {
    let (mut cluster, client) = three_member_cluster();
    let client = client.with_endpoints(cluster.endpoints()[0].as_str()).expect("an endpoint");
    client.put("a", "1").await.expect("all live");
    cluster.pause(0);
    let quick = client.with_timeout(Duration::from_millis(500));
    let error = quick.put("a", "2").await.expect_err("the member does not respond");
    assert!(error.may_have_happened(), "{error:?}");
    cluster.kill(0);
    let error = quick.put("a", "3").await.expect_err("no member is reachable");
    assert!(!error.may_have_happened(), "{error:?}");
    cluster.restart(0).expect("it starts again");
    let error = client.put("", "").await.expect_err("there is no empty key");
    assert!(matches!(error, Error::Refused(_)), "{error:?}");
    let error = client.put("a", vec![0; 3 << 20]).await.expect_err("it is too long");
    assert!(error.to_string().starts_with("trying to send message larger than max"), "{error}");
}

#[test]
fn dropping_the_client_stops_all_tasks() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let (cluster, client) = three_member_cluster();
        let session = client.session(Duration::from_secs(10)).await.expect("a session");
        let lock = session.lock("a").await.expect("the lock is free");
        let watch = client.watch("b").await.expect("a watch");
        drop((watch, lock, session, client));
        let metrics = tokio::runtime::Handle::current().metrics();
        crate::with_timeout("all tasks end", async {
            while metrics.num_alive_tasks() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
        // The lock and the lease are free.
        let client = Client::new(cluster.endpoints()).expect("a client");
        let left = client.range(norn_client::Keys::all()).await.expect("all live");
        assert_eq!((left.count, client.leases().await.expect("all live")), (0, vec![]));
    });
}

/// The member exports all its data before it sends the first chunk.
#[tokio::test]
async fn snapshot_is_not_limited_by_the_call_timeout() {
    let cluster = Cluster::start(1).expect("a member");
    let client = Client::new(cluster.endpoints()).expect("an endpoint");
    let value = "v".repeat(1_000);
    for batch in 0..1_000 {
        let puts = (0..100).map(|n| client.put(format!("{batch}/{n}"), value.as_str()));
        puts.fold(client.txn(), |txn, put| txn.then(put)).await.expect("all live");
    }
    // The export takes nearly twice this timeout, and a status call a thousandth of it.
    let hasty = client.with_timeout(Duration::from_secs(1));
    let mut snapshot = hasty.snapshot().await.expect("the first chunk arrives");
    let mut bytes = 0;
    while let Some(chunk) = snapshot.next().await.expect("the others follow") {
        bytes += chunk.len();
    }
    assert!(bytes > 1_000 * 100 * value.len(), "{bytes}");
}
