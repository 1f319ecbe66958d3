//! Values that are not in the page cache are read by other threads than the node's.

use std::fs::File;
use std::io::IoSliceMut;

use norn_tests::pb::*;
use norn_tests::req::*;
use norn_tests::{Server, ServerSetup};
use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

const KEYS: usize = 30;

fn value(key: usize) -> String {
    // Larger than the records that the member's own cache holds.
    format!("{key:02}").repeat(40_000)
}

/// Drops the store's files from the page cache. Returns whether the file system does that.
fn evict(server: &Server) -> bool {
    let mut is_evicted = false;
    for entry in std::fs::read_dir(server.data_dir().join("member/rev")).unwrap() {
        let file = File::open(entry.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        // The end, because the probe starts a readahead.
        let last = file.metadata().unwrap().len().saturating_sub(1);
        let probe = preadv2(&file, &mut [IoSliceMut::new(&mut [0])], last, ReadWriteFlags::NOWAIT);
        is_evicted |= probe == Err(Errno::AGAIN);
    }
    is_evicted
}

fn has_prefetched(server: &Server) -> bool {
    let mut threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    threads.any(|thread| {
        let name = std::fs::read_to_string(thread.unwrap().path().join("comm"));
        name.is_ok_and(|name| name.trim() == "norn-prefetch")
    })
}

#[tokio::test]
async fn every_kind_of_read_returns_evicted_values() {
    let server = Server::start_with(ServerSetup::single_member());
    let client = server.client();
    for key in 0..KEYS {
        client.put(put(&format!("k{key:02}"), &value(key))).await.unwrap();
    }
    let hash = client.hash_kv(0).await.unwrap().hash;
    let mut watch = client.watch(WatchCreateRequest { prev_kv: true, ..watch_prefix("k") }).await;
    let can_evict = evict(&server);
    assert_eq!(client.range(get("k01")).await.unwrap().kvs[0].value, value(1));
    evict(&server);
    let all = client.range(prefix("k")).await.unwrap().kvs;
    assert!(all.into_iter().map(|kv| kv.value).eq((0..KEYS).map(value)));
    evict(&server);
    assert_eq!(client.hash_kv(0).await.unwrap().hash, hash);
    evict(&server);
    let is_same =
        compare("k02", compare::CompareResult::Equal, compare::TargetUnion::Value(bytes(value(2))));
    assert!(
        client
            .txn(txn(vec![is_same], vec![op_put(put("other", ""))], vec![]))
            .await
            .unwrap()
            .succeeded
    );
    evict(&server);
    let replaced = client.put(PutRequest { prev_kv: true, ..put("k03", "new") }).await.unwrap();
    assert_eq!(replaced.prev_kv.unwrap().value, value(3));
    assert_eq!(watch.next().await.events[0].prev_kv.as_ref().unwrap().value, value(3));
    evict(&server);
    let mut past =
        client.watch(WatchCreateRequest { start_revision: 1, ..watch_prefix("k") }).await;
    assert_eq!(past.events(KEYS + 1).await.len(), KEYS + 1);
    // On tmpfs no read ever blocks.
    assert!(has_prefetched(&server) || !can_evict);
}
