//! An apiserver's watch cache: it lists a resource and then watches all changes. Readers wait until
//! the cache is fresh enough.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use norn_tests::mvccpb::event::EventType;
use norn_tests::mvccpb::{Event, KeyValue};
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::{
    RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use norn_tests::req::{bytes, prefix, watch_prefix};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status, Streaming};

use crate::chaos::clients::{FailoverClient, LoadState};

/// The page size of a list, as in the client libraries.
const PAGE_SIZE: i64 = 500;
/// Interval between readers. `PROGRESS_RETRY` is how long a reader waits before the cache requests
/// progress again.
const READER_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_RETRY: Duration = Duration::from_millis(100);
/// Time between two comparisons of the cache with lists.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the first response on a watch stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Error for a compacted revision. kube-apiserver searches for this text.
const COMPACTED: &str = "mvcc: required revision has been compacted";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ObservedEvent {
    Put(String),
    Delete,
}

pub(crate) struct CacheLog {
    pub name: String,
    pub resource: &'static str,
    pub events: BTreeMap<(i64, String), ObservedEvent>,
    /// Revisions that were covered by a list, so that the cache received no events for them.
    listed: Vec<RangeInclusive<i64>>,
    pub problems: Vec<String>,
    /// Waiting times of readers, without those during faults.
    pub waits: Vec<Duration>,
    /// Number of watch streams that broke.
    pub breaks: usize,
    /// Number of lists that were compared with the cache.
    pub compared: usize,
}

impl CacheLog {
    pub(crate) fn is_covered_by_list(&self, revision: i64) -> bool {
        self.listed.iter().any(|range| range.contains(&revision))
    }
}

struct Cacher {
    prefix: String,
    state: Arc<LoadState>,
    /// The revision of the last write, once all writes have ended.
    last_revision: Arc<OnceLock<i64>>,
    endpoint: FailoverClient,
    cache: BTreeMap<String, KeyValue>,
    /// Revision of the cache: it has all changes up to here.
    revision: i64,
    /// Revision in the last progress response. No older event may follow.
    progress_revision: i64,
    lists: usize,
    log: CacheLog,
}

/// Reason why a watch ended.
enum WatchEnd {
    /// All writes have ended, and the cache has all of them.
    Finished,
    Broken,
    Compacted,
}

struct WaitingReader {
    wanted_revision: i64,
    since: Instant,
    progress_requested_at: Instant,
}

pub(crate) async fn run(
    apiserver: usize,
    resource: &'static str,
    state: Arc<LoadState>,
    last_revision: Arc<OnceLock<i64>>,
) -> CacheLog {
    let mut cacher = Cacher::new(apiserver, resource, state, last_revision);
    cacher.list_until_success().await;

    loop {
        match cacher.watch().await {
            WatchEnd::Finished => {
                cacher.compare(cacher.revision).await;
                return cacher.log;
            }
            WatchEnd::Broken => {
                cacher.log.breaks += 1;
                cacher.endpoint.fail_over().await;
            }
            WatchEnd::Compacted => cacher.list_until_success().await,
        }
    }
}

impl Cacher {
    fn new(
        apiserver: usize,
        resource: &'static str,
        state: Arc<LoadState>,
        last_revision: Arc<OnceLock<i64>>,
    ) -> Cacher {
        Cacher {
            prefix: format!("/registry/{resource}/"),
            endpoint: FailoverClient::new(&state, apiserver + 1),
            state,
            last_revision,
            cache: BTreeMap::new(),
            revision: 0,
            progress_revision: 0,
            lists: apiserver,
            log: CacheLog {
                name: format!("cache {apiserver} of {resource}"),
                resource,
                events: BTreeMap::new(),
                listed: Vec::new(),
                problems: Vec::new(),
                waits: Vec::new(),
                breaks: 0,
                compared: 0,
            },
        }
    }

    async fn list_until_success(&mut self) {
        while !self.list().await {
            self.endpoint.fail_over().await;
        }
    }

    /// Fills the cache from a list, streamed or in pages. False: the list failed.
    async fn list(&mut self) -> bool {
        self.lists += 1;
        let found = match self.lists % 2 {
            0 => self.list_streamed(0).await,
            _ => self.list_paginated(0).await,
        };
        let Ok((revision, kvs)) = found else { return false };

        if revision < self.revision {
            // A client refuses lists that are older than what it knows.
            self.record_problem(format!("a list at {revision}, after {}", self.revision));
            return true;
        }

        self.log.listed.push(self.revision + 1..=revision);
        self.cache = kvs.into_iter().map(|kv| (text(&kv.key), kv)).collect();
        self.revision = revision;
        true
    }

    /// Reads a list in pages, all at the same revision. 0: that of the first page.
    async fn list_paginated(&mut self, revision: i64) -> Result<(i64, Vec<KeyValue>), Status> {
        let mut all = Vec::new();
        let mut request = RangeRequest { limit: PAGE_SIZE, revision, ..prefix(&self.prefix) };
        let mut list_revision = revision;

        loop {
            let response = self.endpoint.client().range(request.clone()).await?;
            if list_revision == 0 {
                list_revision = response.header.map_or(0, |header| header.revision);
            }

            let has_more = (response.kvs.len() as i64) < response.count;
            if has_more != response.more {
                self.record_problem(format!(
                    "a page of {} of {} has more: {}",
                    response.kvs.len(),
                    response.count,
                    response.more
                ));
            }

            all.extend(response.kvs);
            let Some(last) = all.last().filter(|_| has_more) else {
                return Ok((list_revision, all));
            };
            request.key = bytes([&last.key[..], b"\0"].concat());
            request.revision = list_revision;
        }
    }

    async fn list_streamed(&mut self, revision: i64) -> Result<(i64, Vec<KeyValue>), Status> {
        let request = RangeRequest { revision, ..prefix(&self.prefix) };
        let (chunks, status) = self.endpoint.client().range_stream(request).await;
        if let Some(status) = status {
            return Err(status);
        }

        let count = chunks.len();
        let mut all = Vec::new();
        let mut header_revision = 0;
        let mut reported_count = 0;

        for (position, chunk) in chunks.into_iter().enumerate() {
            let Some(part) = chunk.range_response else { continue };
            if position + 1 == count {
                header_revision = part.header.map_or(0, |header| header.revision);
                reported_count = part.count;
            } else if part.header.is_some() || part.count != 0 {
                self.record_problem("a header before the last chunk".to_owned());
            }
            all.extend(part.kvs);
        }

        if reported_count != all.len() as i64 {
            self.record_problem(format!(
                "a stream of {} keys reports a count of {}",
                all.len(),
                reported_count
            ));
        }
        // With an explicit revision, the header has the revision at which the response began.
        Ok((if revision == 0 { header_revision } else { revision }, all))
    }

    /// Watches until the stream breaks, or all writes are known.
    async fn watch(&mut self) -> WatchEnd {
        let (requests, receiver) = mpsc::channel(16);
        let create = WatchCreateRequest {
            start_revision: self.revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..watch_prefix(&self.prefix)
        };
        let create = RequestUnion::CreateRequest(create);
        let _ = requests.send(WatchRequest { request_union: Some(create) }).await;

        let mut request = Request::new(ReceiverStream::new(receiver));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));

        let mut watch = self.endpoint.client().watch;
        let opened = tokio::time::timeout(OPEN_TIMEOUT, watch.watch(request)).await;
        let Ok(Ok(opened)) = opened else { return WatchEnd::Broken };
        self.follow(opened.into_inner(), &requests).await
    }

    async fn follow(
        &mut self,
        mut responses: Streaming<WatchResponse>,
        requests: &mpsc::Sender<WatchRequest>,
    ) -> WatchEnd {
        let mut reader: Option<WaitingReader> = None;
        let mut next_reader = Instant::now();
        let mut next_compare = Instant::now() + COMPARE_INTERVAL;

        loop {
            let wake = match &reader {
                Some(reader) => reader.progress_requested_at + PROGRESS_RETRY,
                None => next_reader,
            };
            tokio::select! {
                response = responses.message() => {
                    let Ok(Some(response)) = response else { return WatchEnd::Broken };
                    if response.canceled {
                        return self.handle_cancellation(&response);
                    }
                    self.handle_response(response);
                }
                () = tokio::time::sleep_until(wake.into()) => match &mut reader {
                    Some(reader) => {
                        reader.progress_requested_at = Instant::now();
                        if !request_progress(requests).await {
                            return WatchEnd::Broken;
                        }
                    }
                    None => {
                        reader = self.new_reader().await;
                        if reader.is_none() || !request_progress(requests).await {
                            return WatchEnd::Broken;
                        }
                    }
                },
            }

            if let Some(done) = reader.take_if(|reader| reader.wanted_revision <= self.revision) {
                if self.state.is_healthy_since(done.since) {
                    self.log.waits.push(done.since.elapsed());
                }

                next_reader = Instant::now() + READER_INTERVAL;
                if self.last_revision.get().is_some_and(|last| self.revision >= *last) {
                    return WatchEnd::Finished;
                }
            }

            if next_compare < Instant::now() {
                self.compare(self.revision).await;
                next_compare = Instant::now() + COMPARE_INTERVAL;
            }
        }
    }

    fn handle_cancellation(&mut self, response: &WatchResponse) -> WatchEnd {
        if response.compact_revision <= 0 {
            return WatchEnd::Broken;
        }

        if response.cancel_reason != COMPACTED {
            self.record_problem(format!("compacted, but with an unexpected reason: {response:?}"));
        }
        WatchEnd::Compacted
    }

    /// Creates a reader that needs the latest state. Like kube-apiserver, it first asks the store
    /// for the current revision.
    async fn new_reader(&self) -> Option<WaitingReader> {
        let request = RangeRequest { limit: 1, ..norn_tests::req::get(&self.prefix) };
        let response = self.endpoint.client().range(request).await.ok()?;
        let now = Instant::now();
        Some(WaitingReader {
            wanted_revision: response.header?.revision,
            since: now,
            progress_requested_at: now,
        })
    }

    fn handle_response(&mut self, response: WatchResponse) {
        let header_revision = response.header.map_or(0, |header| header.revision);

        // The `created` response does not count as progress, because it may come from a lagging
        // member.
        let is_progress = response.events.is_empty() && !response.created;
        for event in response.events {
            self.handle_event(event);
        }

        if !response.created && header_revision < self.revision {
            self.record_problem(format!(
                "a response at {header_revision}, after {}",
                self.revision
            ));
        }

        // A response with events does not guarantee that no more events of its header's revision
        // follow.
        if is_progress {
            self.progress_revision = header_revision;
            self.revision = self.revision.max(header_revision);
        }
    }

    fn handle_event(&mut self, event: Event) {
        let is_put = event.r#type() == EventType::Put;
        let Some(kv) = event.kv else {
            return self.record_problem("an event of nothing".to_owned());
        };
        let key = text(&kv.key);
        let revision = kv.mod_revision;

        let before = self.cache.get(&key);
        if is_put && kv.create_revision == kv.mod_revision {
            if before.is_some() || event.prev_kv.is_some() {
                let text = format!("{key} was created at {revision}, and was there: {before:?}");
                self.record_problem(text);
            }
        } else if event.prev_kv.as_ref() != before {
            let text = format!("{key} at {revision}: {:?} before, not {before:?}", event.prev_kv);
            self.record_problem(text);
        }

        let observed =
            if is_put { ObservedEvent::Put(text(&kv.value)) } else { ObservedEvent::Delete };
        self.check_event_order(&key, revision);
        if self.log.events.insert((revision, key.clone()), observed).is_some() {
            self.record_problem(format!("{key} at {revision} came twice"));
        }

        if is_put {
            self.cache.insert(key, kv);
        } else {
            self.cache.remove(&key);
        }
        self.revision = self.revision.max(revision);
    }

    /// Checks that no progress response, later event or list has covered an event's revision.
    fn check_event_order(&mut self, key: &str, revision: i64) {
        if revision <= self.progress_revision {
            self.record_problem(format!(
                "{key} at {revision}, after progress of {}",
                self.progress_revision
            ));
        }

        let has_later_event =
            self.log.events.range((revision + 1, String::new())..).next().is_some();
        if has_later_event {
            self.record_problem(format!("{key} at {revision}, after a later one"));
        }

        if self.log.is_covered_by_list(revision) {
            self.record_problem(format!("{key} at {revision} was known by the list already"));
        }
    }

    /// Compares the cache with the store's own lists at a revision, in pages and streamed.
    async fn compare(&mut self, revision: i64) {
        let cached: Vec<KeyValue> = self.cache.values().cloned().collect();
        for found in [self.list_paginated(revision).await, self.list_streamed(revision).await] {
            match found {
                Ok((_, kvs)) if kvs == cached => self.log.compared += 1,
                Ok((_, kvs)) => {
                    let other = kvs.iter().find(|kv| !cached.contains(kv));
                    let missing = cached.iter().find(|kv| !kvs.contains(kv));
                    let text = format!(
                        "at {revision} the store has {} keys, the cache {}: {other:?} {missing:?}",
                        kvs.len(),
                        cached.len()
                    );
                    self.record_problem(text);
                }
                // A member has failed, or the revision was compacted.
                Err(_) => {}
            }
        }
    }

    fn record_problem(&mut self, text: String) {
        // One bug causes many follow-up problems, so keep only the first few.
        if self.log.problems.len() < 5 {
            self.log.problems.push(text.chars().take(600).collect());
        }
    }
}

async fn request_progress(requests: &mpsc::Sender<WatchRequest>) -> bool {
    let progress_request = RequestUnion::ProgressRequest(WatchProgressRequest {});
    requests.send(WatchRequest { request_union: Some(progress_request) }).await.is_ok()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use norn_tests::pb::ResponseHeader;

    use super::*;
    use crate::chaos::clients::kube::history::{Change, WriteHistory, WriterLog};

    fn key_value(key: &str, value: &str, created: i64, revision: i64) -> KeyValue {
        KeyValue {
            key: bytes(key),
            value: bytes(value),
            create_revision: created,
            mod_revision: revision,
            ..KeyValue::default()
        }
    }

    fn put(kv: KeyValue, prev_kv: Option<KeyValue>) -> Event {
        Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv }
    }

    fn watch_response(revision: i64, events: Vec<Event>) -> WatchResponse {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        WatchResponse { header, events, ..WatchResponse::default() }
    }

    /// The log of a cache that receives these responses.
    async fn log_after(responses: Vec<WatchResponse>) -> CacheLog {
        let state = LoadState::new(vec!["http://127.0.0.1:1".to_owned()]);
        let mut cacher = Cacher::new(0, "pods", Arc::new(state), Arc::default());
        responses.into_iter().for_each(|response| cacher.handle_response(response));
        cacher.log
    }

    fn first() -> KeyValue {
        key_value("a", "1", 2, 2)
    }

    #[tokio::test]
    async fn valid_history_has_no_problems() {
        let second = key_value("a", "2", 2, 3);
        let gone = Event {
            r#type: EventType::Delete.into(),
            kv: Some(key_value("a", "", 0, 4)),
            prev_kv: Some(second.clone()),
        };
        let log = log_after(vec![
            watch_response(2, vec![put(first(), None)]),
            watch_response(4, vec![put(second, Some(first())), gone]),
            watch_response(4, vec![]),
        ])
        .await;
        assert_eq!(log.problems, Vec::<String>::new());
    }

    #[tokio::test]
    async fn invalid_events_are_reported() {
        let begin = || watch_response(2, vec![put(first(), None)]);
        let second = || key_value("a", "2", 2, 3);
        for (what, bad) in [
            ("no previous value", watch_response(3, vec![put(second(), None)])),
            ("twice", begin()),
            ("a wrong previous value", watch_response(3, vec![put(second(), Some(second()))])),
            (
                "a create of what is there",
                watch_response(3, vec![put(key_value("a", "2", 3, 3), None)]),
            ),
            ("late", watch_response(2, vec![put(key_value("b", "1", 1, 1), None)])),
        ] {
            assert!(!log_after(vec![begin(), bad]).await.problems.is_empty(), "{what}");
        }
        let late = watch_response(5, vec![put(second(), Some(first()))]);
        let log = log_after(vec![begin(), watch_response(4, vec![]), late]).await;
        assert!(!log.problems.is_empty(), "after the progress that it belonged before");
    }

    #[tokio::test]
    async fn unobserved_write_is_reported() {
        let problems = |log: CacheLog, revision: i64, change: Change| {
            let mut written = WriterLog::new("pods");
            written.record_acknowledged(revision, "a", change);
            let mut truth = WriteHistory::default();
            truth.merge(written);
            let mut problems = Vec::new();
            truth.check(&[log], &mut problems);
            problems.len()
        };
        let begin = || log_after(vec![watch_response(2, vec![put(first(), None)])]);
        assert_eq!(problems(begin().await, 2, Change::Put("1".to_owned())), 0);
        assert_ne!(problems(begin().await, 2, Change::Put("2".to_owned())), 0);
        assert_ne!(problems(begin().await, 3, Change::Put("1".to_owned())), 0);
        assert_ne!(problems(begin().await, 2, Change::Delete), 0);
    }
}
