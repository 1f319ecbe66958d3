//! The final check: compares the responses that clients got with the data of every member.
//!
//! - Every acknowledged write is in the history of every member, at its revision, with its value.
//! - The history has only values that were written, and each of them only once.
//! - The members have the same hash at the same revision.

use std::collections::BTreeMap;

use norn_tests::Cluster;
use norn_tests::mvccpb::KeyValue;
use norn_tests::pb::WatchCreateRequest;
use norn_tests::req::{bytes, get};

use crate::chaos::clients::counters::{ClientLog, PREFIX, parse_value};

/// Key and value of every revision, as the watch of one member reports them.
pub(crate) type Events = BTreeMap<i64, (String, u64)>;

/// `first` is a revision that is not compacted, and not after any client's first write.
pub(crate) async fn check(cluster: &Cluster, logs: &[ClientLog], first: i64) -> Vec<String> {
    let mut problems: Vec<String> = logs.iter().flat_map(|log| log.problems.clone()).collect();
    let clients = cluster.clients();

    // After a linearizable read, a member has applied everything that was acknowledged, and no
    // client writes any more.
    let mut last = 0;
    for (client, server) in clients.iter().zip(&cluster.servers) {
        match client.range(get("c0/0")).await {
            Ok(response) => last = last.max(response.header.map_or(0, |header| header.revision)),
            Err(status) => {
                problems.push(format!("{}: the last read: {status:?}", server.setup.name));
            }
        }
    }
    if !problems.is_empty() {
        return problems;
    }

    let mut hashes = Vec::new();
    for (client, server) in clients.iter().zip(&cluster.servers) {
        let name = &server.setup.name;
        let events = read_history(client, first, last).await;
        compare_with_client_logs(&events, logs, name, &mut problems);

        match client.hash_kv(last).await {
            Ok(hash) => hashes.push((hash.hash, hash.compact_revision, hash.hash_revision)),
            Err(status) => problems.push(format!("{name}: HashKV: {status:?}")),
        }
    }
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        problems.push(format!("hashes differ at revision {last}: {hashes:?}"));
    }
    problems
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

pub(crate) fn key_and_value(kv: &KeyValue) -> (String, u64) {
    (String::from_utf8_lossy(&kv.key).into_owned(), parse_value(kv))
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

    for (key, writes) in logs.iter().flat_map(|log| &log.writes) {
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
