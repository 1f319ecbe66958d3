//! Clients that each write their own keys, each value only once, and log the responses. A client
//! must never see the revision go backwards, and must read its own writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_tests::Client;
use norn_tests::mvccpb::KeyValue;
use norn_tests::req::{get, put};
use norn_tests::rng::Rng;
use tokio::time::timeout;

use super::{CALL_TIMEOUT, FailoverClient, LoadState};

/// Every write of a key with this prefix is in a [`ClientLog`].
pub(crate) const PREFIX: &str = "c";
const KEYS_PER_CLIENT: u64 = 4;
/// Percentage of the calls that are reads.
const READ_PERCENT: u64 = 10;

/// A write. Its value is the key's counter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Write {
    pub value: u64,
    /// Revision in the acknowledgement, or `None` if there was no response.
    pub revision: Option<i64>,
}

#[derive(Debug, Default)]
pub(crate) struct ClientLog {
    pub writes: BTreeMap<String, Vec<Write>>,
    pub reads: usize,
    /// Invariant violations that the client noticed during the run.
    pub problems: Vec<String>,
}

impl ClientLog {
    fn acknowledged(&self) -> usize {
        self.writes.values().flatten().filter(|write| write.revision.is_some()).count()
    }

    fn unknown(&self) -> usize {
        self.writes.values().flatten().filter(|write| write.revision.is_none()).count()
    }
}

pub(super) fn summary(logs: &[ClientLog], elapsed: Duration) -> String {
    let acknowledged: usize = logs.iter().map(ClientLog::acknowledged).sum();
    let unknown: usize = logs.iter().map(ClientLog::unknown).sum();
    let reads: usize = logs.iter().map(|log| log.reads).sum();

    let rate = acknowledged as f64 / elapsed.as_secs_f64();
    format!("{acknowledged} acknowledged ({rate:.0}/s), {unknown} without response, {reads} reads")
}

/// Runs one client until the load is stopped, with `pause` between requests.
pub(super) async fn run(number: usize, pause: Duration, state: Arc<LoadState>) -> ClientLog {
    let mut endpoint = FailoverClient::new(&state, number);
    let mut rng = Rng::new(number as u64);
    let mut log = ClientLog::default();
    let mut last_revision = 0;

    while !state.is_stopped() {
        let key = format!("{PREFIX}{number}/{}", rng.below(KEYS_PER_CLIENT));
        let has_failed = if rng.chance(READ_PERCENT) {
            read(&endpoint.client(), &key, &mut last_revision, &mut log).await
        } else {
            write(&endpoint.client(), &key, &mut last_revision, &mut log).await
        };

        if has_failed {
            endpoint.fail_over().await;
        } else if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    log
}

/// Makes a write. Returns true if the call failed.
async fn write(client: &Client, key: &str, last_revision: &mut i64, log: &mut ClientLog) -> bool {
    let writes = log.writes.entry(key.to_owned()).or_default();
    let value = writes.len() as u64 + 1;
    let response = timeout(CALL_TIMEOUT, client.put(put(key, &value.to_string()))).await;
    let revision = match response {
        Ok(Ok(response)) => Some(response.header.map_or(0, |header| header.revision)),
        _ => None,
    };
    writes.push(Write { value, revision });

    let Some(revision) = revision else { return true };
    if revision <= *last_revision {
        log.problems.push(format!("put {key}={value}: revision {revision} after {last_revision}"));
    }
    *last_revision = revision;
    false
}

async fn read(client: &Client, key: &str, last_revision: &mut i64, log: &mut ClientLog) -> bool {
    let Ok(Ok(response)) = timeout(CALL_TIMEOUT, client.range(get(key))).await else { return true };
    log.reads += 1;

    let revision = response.header.map_or(0, |header| header.revision);
    if revision < *last_revision {
        log.problems.push(format!("get {key}: revision {revision} after {last_revision}"));
    }
    *last_revision = revision;

    let writes = log.writes.get(key).map_or(&[][..], Vec::as_slice);
    if let Some(problem) = check_read(writes, response.kvs.first()) {
        log.problems.push(format!("get {key}: {problem}"));
    }
    false
}

/// Compares what a read has found with all earlier writes of its key.
fn check_read(writes: &[Write], found: Option<&KeyValue>) -> Option<String> {
    let value = found.map_or(0, parse_value);
    let mod_revision = found.map_or(0, |kv| kv.mod_revision);
    let source = writes.iter().find(|write| write.value == value);
    let acknowledged = writes.iter().rfind(|write| write.revision.is_some());

    let problem = match (source, acknowledged) {
        (None, None) => (value != 0).then_some("a value that was never written"),
        (None, Some(_)) => Some("lost, or a value that was never written"),
        (Some(_), None) => None,
        (Some(source), Some(last)) if source.value == last.value => {
            (last.revision != Some(mod_revision)).then_some("another revision than acknowledged")
        }
        // The value is not the last acknowledged one. It must come from a later write that got no
        // response.
        (Some(source), Some(last)) => {
            let is_older = source.revision.is_some() || Some(mod_revision) < last.revision;
            is_older.then_some("older than the last acknowledged write")
        }
    };
    problem.map(|problem| format!("{value}@{mod_revision}: {problem}: {acknowledged:?}"))
}

/// A value that is not a number becomes `u64::MAX`, which no client writes.
pub(crate) fn parse_value(kv: &KeyValue) -> u64 {
    let text = std::str::from_utf8(&kv.value).ok();
    text.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}
