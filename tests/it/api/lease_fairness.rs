//! A mass expiry of leases does not delay the expiry of others.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use norn_tests::Server;
use norn_tests::pb::PutRequest;
use norn_tests::req::{put, watch};

#[tokio::test(flavor = "multi_thread")]
async fn lock_expires_on_time_behind_many_expired_leases() {
    let mut server = Server::start();
    let client = server.client();
    for _ in 0..16 {
        try_join_all((0..500).map(|_| client.lease_grant(0, 4))).await.unwrap();
    }
    let lease = client.lease_grant(0, 5).await.unwrap().id;
    client.put(PutRequest { lease, ..put("lock", "me") }).await.unwrap();
    // The restart sets all timers at once, however long the grants took.
    server.crash_and_restart();
    let began = Instant::now();
    let mut events = server.client().watch(watch("lock")).await;
    assert!(events.next_within(Duration::from_secs(30)).await.is_some());
    assert!(began.elapsed() < Duration::from_millis(7_500), "{:?}", began.elapsed());
}
