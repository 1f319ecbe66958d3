//! Lease keep-alive while members fail.

use std::time::Duration;

use norn_client::Error;

use crate::{in_time, three};

const TIME: Duration = Duration::from_secs(5);

#[tokio::test]
async fn a_kept_lease_outlives_members() {
    let (mut cluster, client) = three();
    let lease = client.grant(TIME).await.expect("all live");
    client.put("a", "").lease(lease).await.expect("all live");
    let mut kept = client.keep_alive(lease);
    for dead in 0..3 {
        cluster.kill(dead);
        for _ in 0..2 {
            in_time("a renewal", kept.renewed()).await.expect("two of three live");
        }
        cluster.restart(dead).expect("it starts again");
    }
    assert!(kept.is_sure());
    assert!(client.get("a").await.expect("all live").is_some());
    client.revoke(lease).await.expect("it lives");
    in_time("the end", kept.in_doubt()).await;
    assert_eq!(kept.renewed().await, Err(Error::SessionLost));
}

#[tokio::test]
async fn a_session_is_told_before_its_lease_ends() {
    let (mut cluster, client) = three();
    let session = client.session(Duration::from_secs(3)).await.expect("all live");
    client.put("a", "").lease(session.lease()).await.expect("all live");
    assert!(session.is_alive());
    cluster.kill(1);
    cluster.kill(2);
    in_time("the loss", session.lost()).await;
    assert!(!session.is_alive());
    let one = client.at(cluster.endpoints()[0].as_str()).expect("an endpoint");
    let found = one.get("a").serializable().await.expect("it may answer such a read");
    assert!(found.is_some(), "the key ends later");
}
