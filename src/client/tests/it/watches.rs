//! Watches while members fail.

use norn_client::{Compare, Error, EventKind, prefix};

use crate::{three_member_cluster, with_timeout};

#[tokio::test]
async fn watch_delivers_each_event_once_across_member_failures() {
    let (mut cluster, client) = three_member_cluster();
    let mut watch = client.watch(prefix("a/")).await.expect("a watch");
    let mut next = 0;
    let mut written = 0;
    for dead in [0, 1, 2, 0, 1] {
        for round in 0..40 {
            if round == 20 {
                cluster.kill(dead);
            }
            let key = format!("a/{written}");
            let write = client.txn().when(Compare::missing(&key)).then(client.put(&key, ""));
            write.idempotent().await.expect("two of three live");
            written += 1;
        }
        cluster.restart(dead).expect("it starts again");
        while next < written {
            let response = with_timeout("the next event", watch.next()).await;
            for event in response.expect("a watch does not end").expect("no error").events {
                assert_eq!(
                    (event.kind, event.kv.key_text()),
                    (EventKind::Put, format!("a/{next}"))
                );
                next += 1;
            }
        }
    }
}

#[tokio::test]
async fn watch_reports_the_compacted_revision() {
    let (_cluster, client) = three_member_cluster();
    for _ in 0..3 {
        client.put("a", "").await.expect("all live");
    }
    let last = client.put("a", "").await.expect("all live").revision;
    client.compact(last).await.expect("the revision exists");
    let mut watch = client.watch("a").start_revision(1).await.expect("a watch");
    let end = with_timeout("the end", watch.next()).await.expect("an error");
    assert_eq!(end, Err(Error::Compacted { revision: last }));
    assert!(watch.next().await.is_none());
    let mut watch = client.watch("a").start_revision(last).await.expect("a watch");
    let response = with_timeout("an event", watch.next()).await.expect("a watch does not end");
    assert_eq!(response.expect("no error").events[0].kv.mod_revision, last);
}
