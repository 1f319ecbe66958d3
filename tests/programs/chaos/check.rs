//! The final check: compares the responses that clients got with the data of every member.

use std::collections::BTreeMap;

use norn_tests::Cluster;
use norn_tests::mvccpb::KeyValue;
use norn_tests::pb::WatchCreateRequest;
use norn_tests::req::{bytes, get};

use crate::clients::{ClientLog, PREFIX};

#[derive(Debug, Default)]
pub(crate) struct HistorySummary {
    pub revisions: usize,
    pub hash: u32,
}

/// Key and value of every revision, as the watch of one member reports them.
pub(crate) type Events = BTreeMap<i64, (String, u64)>;

/// `first` is a revision that is not compacted, and not after any client's first write.
pub(crate) async fn check(
    cluster: &Cluster,
    logs: &[ClientLog],
    first: i64,
) -> (HistorySummary, Vec<String>) {
    let mut problems: Vec<String> = logs.iter().flat_map(|l| l.problems.clone()).collect();
    let mut histories = Vec::new();
    let mut hashes = Vec::new();
    let clients = cluster.clients();
    // After a linearizable read, a member has applied everything that was acknowledged, and no
    // client writes any more.
    let mut last = 0;
    for (client, server) in clients.iter().zip(&cluster.servers) {
        match client.range(get("c0/0")).await {
            Ok(response) => last = last.max(response.header.map_or(0, |h| h.revision)),
            Err(status) => {
                problems.push(format!("{}: the last read: {status:?}", server.setup.name));
            }
        }
    }
    if !problems.is_empty() {
        return (HistorySummary::default(), problems);
    }
    for client in &clients {
        histories.push(read_history(client, first, last).await);
        let hash = client.hash_kv(last).await;
        hashes.push(hash.map(|h| (h.hash, h.compact_revision, h.hash_revision)));
    }
    let hash = match &hashes[0] {
        Ok(hash) => hash.0,
        Err(status) => {
            problems.push(format!("HashKV: {status:?}"));
            0
        }
    };
    let shown: Vec<String> = hashes.iter().map(|h| format!("{h:?}")).collect();
    if shown.iter().any(|h| *h != shown[0]) {
        problems.push(format!("hashes differ at revision {last}: {shown:?}"));
    }
    for (events, server) in histories.iter().zip(&cluster.servers) {
        compare_with_client_logs(events, logs, &server.setup.name, &mut problems);
    }
    (HistorySummary { revisions: histories[0].len(), hash }, problems)
}

/// Reads all events from revision `first` up to `last`.
async fn read_history(client: &norn_tests::Client, first: i64, last: i64) -> Events {
    let mut watch = client.watch(watch_all(first)).await;
    let mut events = Events::new();
    while events.last_key_value().is_none_or(|(revision, _)| *revision < last) {
        for event in watch.next().await.events {
            let kv = event.kv.unwrap_or_default();
            events.insert(kv.mod_revision, key_and_value(&kv));
        }
    }
    events
}

/// A watch on all keys, which therefore reports every revision.
pub(crate) fn watch_all(start_revision: i64) -> WatchCreateRequest {
    let key = bytes("\0");
    let range_end = bytes("\0");
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

/// A value that is not a number becomes `u64::MAX`, which no client writes.
pub(crate) fn key_and_value(kv: &KeyValue) -> (String, u64) {
    let value = std::str::from_utf8(&kv.value).ok().and_then(|v| v.parse().ok());
    (String::from_utf8_lossy(&kv.key).into_owned(), value.unwrap_or(u64::MAX))
}

pub(crate) fn compare_with_client_logs(
    events: &Events,
    logs: &[ClientLog],
    member: &str,
    problems: &mut Vec<String>,
) {
    let mut by_write: BTreeMap<(&str, u64), i64> = BTreeMap::new();
    for (revision, (key, value)) in events.iter().filter(|(_, (key, _))| key.starts_with(PREFIX)) {
        if let Some(before) = by_write.insert((key, *value), *revision) {
            problems.push(format!("{member}: {key}={value} twice, at {before} and {revision}"));
        }
    }
    for (key, writes) in logs.iter().flat_map(|l| &l.writes) {
        for write in writes {
            let found = by_write.remove(&(key.as_str(), write.value));
            if write.revision.is_some() && found != write.revision {
                let value = write.value;
                problems.push(format!(
                    "{member}: {key}={value} acknowledged at {:?}, found at {found:?}",
                    write.revision
                ));
            }
        }
    }
    for ((key, value), revision) in by_write {
        problems.push(format!("{member}: {key}={value} at {revision}: never written"));
    }
}
