//! A watch on all keys of each member, which is resumed after each break. All must report every
//! revision once, in order, and with the same event.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use norn_tests::Client;
use norn_tests::mvccpb::event::EventType;
use norn_tests::pb::WatchRequest;
use norn_tests::pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::chaos::check::{Events, key_and_value, watch_all};
use crate::chaos::problem::{Problem, TIMEOUT, eventually, member_name};

/// The revision of the first write.
const FIRST_REVISION: i64 = 2;
/// Keeps the watch of a member that is down from busy-looping.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Watches {
    record: Arc<Mutex<Record>>,
    tasks: BTreeMap<usize, JoinHandle<()>>,
}

/// Each revision has one event, because no request and no lease has more than one key.
#[derive(Default)]
struct Record {
    events: Events,
    /// The revision of each key's deletion, and when a watch first reported it.
    deletions: BTreeMap<String, (i64, Instant)>,
    /// The revision that each member's watch must report next.
    next: BTreeMap<usize, i64>,
    problems: Vec<Problem>,
}

impl Record {
    fn next(&self, member: usize) -> i64 {
        self.next.get(&member).copied().unwrap_or(FIRST_REVISION)
    }

    fn add(&mut self, member: usize, revision: i64, event: (String, u64), is_deletion: bool) {
        let expected = self.next(member);
        if revision != expected {
            self.problems.push(Problem::WatchGap { member, expected, revision });
        }
        self.next.insert(member, revision + 1);
        if is_deletion {
            self.deletions.entry(event.0.clone()).or_insert((revision, Instant::now()));
        }
        if *self.events.entry(revision).or_insert_with(|| event.clone()) != event {
            self.problems.push(Problem::WatchConflict { member, revision });
        }
    }
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().expect("no holder of the record panics")
}

impl Watches {
    /// Starts the watch of a member, or resumes it after [`Watches::stop`].
    pub(crate) fn start(&mut self, member: usize, client: &Client) {
        let record = self.record.clone();
        let client = client.clone();
        self.tasks.entry(member).or_insert_with(|| {
            tokio::spawn(async move {
                loop {
                    drop(follow(&client, member, &record).await);
                    tokio::time::sleep(RECONNECT_BACKOFF).await;
                }
            })
        });
    }

    pub(crate) async fn stop(&mut self, member: usize) {
        if let Some(task) = self.tasks.remove(&member) {
            task.abort();
            drop(task.await);
        }
    }

    /// Forgets what a restore may have undone. All watches must be stopped.
    pub(crate) fn rewind(&self, revision: i64) {
        let mut record = lock(&self.record);
        record.events.retain(|at, _| *at <= revision);
        record.deletions.retain(|_, (at, _)| *at <= revision);
        record.next.values_mut().for_each(|next| *next = (*next).min(revision + 1));
    }

    pub(crate) async fn wait_for(&self, revision: i64) -> Result<(), Problem> {
        eventually("all watches to report the last write", TIMEOUT, async || {
            let record = lock(&self.record);
            match self.tasks.keys().find(|member| record.next(**member) <= revision) {
                Some(m) => Err(format!("{} lacks revision {}", member_name(*m), record.next(*m))),
                None => Ok(()),
            }
        })
        .await
    }

    pub(crate) fn deleted_at(&self, key: &str) -> Option<Instant> {
        lock(&self.record).deletions.get(key).map(|(_, at)| *at)
    }

    pub(crate) fn events(&self) -> Events {
        lock(&self.record).events.clone()
    }

    pub(crate) fn take_problems(&self) -> Vec<Problem> {
        std::mem::take(&mut lock(&self.record).problems)
    }
}

/// Records the events of one stream, until it ends.
async fn follow(client: &Client, member: usize, record: &Mutex<Record>) -> Result<(), Status> {
    let create = RequestUnion::CreateRequest(watch_all(lock(record).next(member)));
    // The stream ends when the sender is dropped.
    let (sender, requests) = mpsc::channel(1);
    sender.try_send(WatchRequest { request_union: Some(create) }).expect("the channel is empty");
    let requests = ReceiverStream::new(requests);
    let mut responses = client.watch.clone().watch(requests).await?.into_inner();
    while let Some(response) = responses.message().await?.filter(|response| !response.canceled) {
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let kv = event.kv.unwrap_or_default();
            lock(record).add(member, kv.mod_revision, key_and_value(&kv), is_deletion);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The problems after these events, each with its member, revision and value.
    fn problems(events: &[(usize, i64, u64)]) -> Vec<Problem> {
        let mut record = Record::default();
        for (member, revision, value) in events {
            record.add(*member, *revision, ("key".to_owned(), *value), false);
        }
        record.problems
    }

    #[test]
    fn gaps_duplicates_and_conflicts_are_detected() {
        assert!(problems(&[(0, 2, 1), (0, 3, 2), (1, 2, 1), (1, 3, 2)]).is_empty());
        assert!(matches!(problems(&[(0, 2, 1), (0, 4, 2)])[..], [Problem::WatchGap { .. }]));
        assert!(matches!(problems(&[(0, 2, 1), (0, 2, 1)])[..], [Problem::WatchGap { .. }]));
        assert!(matches!(problems(&[(0, 2, 1), (1, 2, 7)])[..], [Problem::WatchConflict { .. }]));
    }
}
