//! Locks and elections.

use std::time::Duration;

use norn_client::{Error, prefix};

use crate::{three_member_cluster, with_timeout};

const TTL: Duration = Duration::from_secs(10);

#[tokio::test]
async fn lock_passes_to_the_next_waiter() {
    let (mut cluster, client) = three_member_cluster();
    let one = client.session(TTL).await;
    let other = client.session(TTL).await;
    let one = one.expect("all live");
    let other = other.expect("all live");
    let first = one.lock("a").await.expect("the lock is free");
    let mut second = Box::pin(other.lock("a"));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut second).await.is_err());
    cluster.kill(0);
    first.unlock().await.expect("two of three live");
    let second = with_timeout("the second holder", second).await.expect("it is free");
    // The same session cannot get the lock twice.
    let third = tokio::time::timeout(Duration::from_millis(300), other.lock("a")).await;
    assert!(third.is_err());
    // A client that gave up waiting leaves no key behind.
    with_timeout("the removal of the third waiter", async {
        while client.range(prefix("a/")).await.expect("two of three live").count > 1 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    assert!(second.is_held());
    client.delete(second.key()).await.expect("two of three live");
    with_timeout("the loss", second.lost()).await;
}

#[tokio::test]
async fn lock_wait_fails_when_the_session_is_lost() {
    let (_cluster, client) = three_member_cluster();
    let one = client.session(TTL).await;
    let other = client.session(TTL).await;
    let one = one.expect("all live");
    let other = other.expect("all live");
    let _first = one.lock("a").await.expect("the lock is free");
    let (waited, revoked) = tokio::join!(other.lock("a"), async {
        while client.range(prefix("a/")).await.expect("all live").count < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        client.revoke(other.lease()).await
    });
    revoked.expect("it lives");
    assert_eq!(waited.map(drop), Err(Error::SessionLost));
}

#[tokio::test]
async fn observer_sees_every_election_leader() {
    let (mut cluster, client) = three_member_cluster();
    let one = client.session(TTL).await;
    let other = client.session(TTL).await;
    let one = one.expect("all live");
    let other = other.expect("all live");
    let mut leaders = client.observe("e");
    let mut next = async |value: &str| {
        let leader = with_timeout("a leader", leaders.next()).await.expect("two of three live");
        assert_eq!(leader.value_text(), value);
    };
    let first = one.campaign("e", "one").await.expect("the election has no leader");
    next("one").await;
    cluster.kill(0);
    first.proclaim("still one").await.expect("it leads");
    next("still one").await;
    let (second, resigned) = tokio::join!(other.campaign("e", "other"), first.resign());
    resigned.expect("two of three live");
    let second = second.expect("the first has gone");
    next("other").await;
    second.resign().await.expect("two of three live");
    assert_eq!(client.leader("e").await.expect("two of three live"), None);
}
