//! The space of deleted keys is reused, repeatedly, with the documented steps for a full database.

use std::time::Duration;

use norn_tests::pb::alarm_request::AlarmAction;
use norn_tests::pb::*;
use norn_tests::poll::until_async;
use norn_tests::req::*;
use norn_tests::{Client, Cluster, Server, ServerSetup};
use tonic::Code;

const QUOTA: i64 = 4 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

fn with_small_quota(setup: ServerSetup) -> ServerSetup {
    setup.flag(format!("--quota-backend-bytes={QUOTA}"))
}

/// Writes keys until the database is full. Returns their number.
async fn fill_to_quota(client: &Client) -> usize {
    let value = "v".repeat(200_000);
    for i in 0.. {
        if let Err(status) = client.put(put(&format!("fill/{i:03}"), &value)).await {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            return i;
        }
        assert!(i < 100, "the quota is not enforced");
    }
    unreachable!("it returns")
}

async fn compact_all(client: &Client) {
    let revision = client.status().await.unwrap().header.unwrap().revision;
    client.compact(revision).await.unwrap();
}

async fn disarm_alarms(client: &Client) {
    let all = AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
    for raised in client.alarm(all).await.unwrap().alarms {
        let action = AlarmAction::Deactivate.into();
        let off = AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm };
        client.alarm(off).await.unwrap();
    }
}

#[tokio::test]
async fn a_full_database_recovers_ten_times_in_a_row() {
    let server = Server::start_with(with_small_quota(ServerSetup::single_member()));
    let client = server.client();
    let mut fitted = Vec::new();
    for _ in 0..10 {
        fitted.push(fill_to_quota(&client).await);
        client.delete(del_prefix("fill/")).await.unwrap();
        compact_all(&client).await;
        client.defragment().await.unwrap();
        let size = client.status().await.unwrap().db_size;
        assert!(size < QUOTA / 20, "{size} bytes after a defragmentation");
        disarm_alarms(&client).await;
    }
    assert!(fitted.iter().all(|count| *count + 1 >= fitted[0]), "{fitted:?}");
}

#[tokio::test]
async fn defragment_keeps_live_keys_and_frees_the_rest() {
    let server = Server::start_with(with_small_quota(ServerSetup::single_member()));
    let client = server.client();
    let fitted = fill_to_quota(&client).await;
    // Every third key is deleted, so that no part of the database is mostly free.
    for i in (0..fitted).step_by(3) {
        client.delete(del(&format!("fill/{i:03}"))).await.unwrap();
    }
    compact_all(&client).await;
    client.defragment().await.unwrap();
    let status = client.status().await.unwrap();
    let size = status.db_size;
    let used = status.db_size_in_use;
    assert!(size < used + used / 8, "{size} bytes for {used}");
    disarm_alarms(&client).await;
    client.put(put("one more", &"v".repeat(200_000))).await.unwrap();
    let left = client.range(prefix("fill/")).await.unwrap();
    assert_eq!(left.count as usize, fitted - fitted.div_ceil(3));
    assert!(left.kvs.iter().all(|kv| kv.value.len() == 200_000));
}

#[tokio::test]
async fn space_is_reclaimed_without_defragment() {
    let cluster = Cluster::start_with(3, &with_small_quota(ServerSetup::default()));
    let client = cluster.servers[0].client();
    for _ in 0..2 {
        fill_to_quota(&client).await;
        client.delete(del_prefix("fill/")).await.unwrap();
        compact_all(&client).await;
        for server in &cluster.servers {
            let member = server.client();
            until_async("the space to come back", TIMEOUT, async || {
                (member.status().await.ok()?.db_size < QUOTA / 20).then_some(())
            })
            .await;
        }
        disarm_alarms(&client).await;
    }
    client.put(put("a", "1")).await.unwrap();
    cluster.assert_same_hash().await;
}
