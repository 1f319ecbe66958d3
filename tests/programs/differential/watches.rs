//! Watch streams of one server, with everything that their watchers have received.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use norn_tests::client::format_event;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::{WatchStream, req};
use tokio::sync::mpsc;

use crate::differential::normal::Normalize;

/// Received responses by watch ID, in order. Responses that violate a rule of the stream are
/// recorded under [`BROKEN`].
pub(crate) type Received = BTreeMap<i64, Vec<String>>;

pub(crate) const CANCELED: &str = "canceled";
pub(crate) const BROKEN: i64 = i64::MIN;

#[derive(Debug)]
pub(crate) struct RecordedWatchStream {
    requests: mpsc::Sender<RequestUnion>,
    pub received: Arc<Mutex<Received>>,
    created: mpsc::Receiver<WatchResponse>,
}

impl RecordedWatchStream {
    pub(crate) fn new(stream: WatchStream) -> Self {
        let (requests, wanted) = mpsc::channel(64);
        let (created_to, created) = mpsc::channel(64);
        let received = Arc::new(Mutex::new(Received::new()));
        let collector = Collector {
            stream,
            received: Arc::clone(&received),
            created: created_to,
            last_event: BTreeMap::new(),
        };
        tokio::spawn(collector.run(wanted));
        Self { requests, received, created }
    }

    /// Creates a watcher, and renders the response.
    pub(crate) async fn create(&mut self, request: WatchCreateRequest) -> String {
        match self.try_create(request).await {
            Ok(mut response) => {
                response.header.normal();
                format!("{response:?}")
            }
            Err(problem) => problem.to_owned(),
        }
    }

    /// Creates a watcher and waits for the response.
    pub(crate) async fn try_create(
        &mut self,
        request: WatchCreateRequest,
    ) -> Result<WatchResponse, &'static str> {
        self.send(RequestUnion::CreateRequest(request)).await;
        let wait = tokio::time::timeout(norn_tests::client::CALL_TIMEOUT, self.created.recv());
        wait.await.map_err(|_| "no response to a watch create")?.ok_or("the watch stream ended")
    }

    pub(crate) async fn send(&self, request: RequestUnion) {
        // A send error means that the stream has ended, which shows in the received responses.
        drop(self.requests.send(request).await);
    }

    /// Watchers that a compaction has cancelled. They hold back all progress of the stream until
    /// the client cancels them, too.
    pub(crate) fn compacted(received: &Received) -> Vec<i64> {
        let last = |lines: &Vec<String>| {
            lines.last().is_some_and(|l| l.starts_with(CANCELED) && !l.contains("(0,"))
        };
        received.iter().filter(|(_, lines)| last(lines)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn snapshot(&self) -> Received {
        self.received.lock().expect("the mutex is not poisoned").clone()
    }
}

/// The task that owns the gRPC stream and groups its responses by watcher.
struct Collector {
    stream: WatchStream,
    received: Arc<Mutex<Received>>,
    created: mpsc::Sender<WatchResponse>,
    /// Revision of the last event of each watcher.
    last_event: BTreeMap<i64, i64>,
}

impl Collector {
    async fn run(mut self, mut wanted: mpsc::Receiver<RequestUnion>) {
        let step = std::time::Duration::from_secs(3600);
        loop {
            tokio::select! {
                request = wanted.recv() => match request {
                    Some(request) => self.stream.send(request).await,
                    None => return,
                },
                response = self.stream.next_within(step) => match response {
                    None => {}
                    Some(Ok(response)) => self.handle_response(response).await,
                    Some(Err(status)) => {
                        self.record(BROKEN, format!("ended: {:?} {:?}", status.code(), status.message()));
                        return;
                    }
                },
            }
        }
    }

    async fn handle_response(&mut self, response: WatchResponse) {
        let id = response.watch_id;
        let revision = response.header.map_or(-1, |h| h.revision);
        if response.created {
            self.last_event.remove(&id);
            self.record(id, "created".to_owned());
            if !response.events.is_empty() {
                self.record(BROKEN, format!("a created response with events: {response:?}"));
            }
            drop(self.created.send(response).await);
            return;
        }

        if response.canceled {
            let reason = (response.compact_revision, response.cancel_reason);
            self.record(id, format!("{CANCELED} {reason:?} header {revision}"));
            return;
        }

        if response.events.is_empty() {
            self.record(id, format!("progress {revision}"));
        }
        self.record_events(&response, revision);
    }

    fn record_events(&mut self, response: &WatchResponse, header_revision: i64) {
        let id = response.watch_id;
        for (position, event) in response.events.iter().enumerate() {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let previous = self.last_event.insert(id, revision);
            if position == 0 && previous == Some(revision) && !response.fragment {
                let problem = format!("watch {id}: revision {revision} came in two responses");
                self.record(BROKEN, problem);
            }
            if revision > header_revision {
                let problem =
                    format!("watch {id}: header {header_revision} below event {revision}");
                self.record(BROKEN, problem);
            }

            let line = format!("{} {:?} prev {:?}", format_event(event), event.kv, event.prev_kv);
            self.record(id, line);
        }
    }

    fn record(&self, id: i64, line: String) {
        self.received.lock().expect("the mutex is not poisoned").entry(id).or_default().push(line);
    }
}

/// Waits until every existing watcher of the server has caught up with its history. A new watcher
/// with history, on the new `stream`, catches up in the same or a later round, and only then does
/// it get a progress response.
pub(crate) async fn catch_up(mut stream: WatchStream, revision: i64) {
    let create = WatchCreateRequest { start_revision: revision, ..req::watch("no such key") };
    stream.create(create).await;
    let limit = std::time::Duration::from_millis(20);
    for _ in 0..500 {
        stream.request_progress().await;
        match stream.next_within(limit).await {
            Some(Ok(response)) if response.watch_id == -1 => return,
            _ => {}
        }
    }
    panic!("a watcher was never caught up");
}
