//! Lease keep-alive while members fail.

use std::time::Duration;

use norn_client::Error;

use crate::{three_member_cluster, with_timeout};

const TTL: Duration = Duration::from_secs(5);

#[tokio::test]
async fn kept_alive_lease_survives_member_failures() {
    let (mut cluster, client) = three_member_cluster();
    let lease = client.grant(TTL).await.expect("all live");
    client.put("a", "").lease(lease).await.expect("all live");
    let mut kept = client.keep_alive(lease);
    for dead in 0..3 {
        cluster.kill(dead);
        for _ in 0..2 {
            with_timeout("a renewal", kept.renewed()).await.expect("two of three live");
        }
        cluster.restart(dead).expect("it starts again");
    }
    assert!(kept.is_alive());
    assert!(client.get("a").await.expect("all live").is_some());
    client.revoke(lease).await.expect("it lives");
    with_timeout("the end", kept.lost()).await;
    assert_eq!(kept.renewed().await, Err(Error::SessionLost));
}

#[tokio::test]
async fn session_reports_loss_before_its_lease_expires() {
    let (mut cluster, client) = three_member_cluster();
    let session = client.session(Duration::from_secs(3)).await.expect("all live");
    client.put("a", "").lease(session.lease()).await.expect("all live");
    assert!(session.is_alive());
    cluster.kill(1);
    cluster.kill(2);
    with_timeout("the loss", session.lost()).await;
    assert!(!session.is_alive());
    let one = client.with_endpoints(cluster.endpoints()[0].as_str()).expect("an endpoint");
    let found = one.get("a").serializable().await.expect("a serializable read needs no quorum");
    assert!(found.is_some(), "the key ends later");
}
