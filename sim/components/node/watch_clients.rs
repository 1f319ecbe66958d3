//! Slow clients with watchers, and the check of what they receive.
//!
//! Responses are kept until [`WatchClients::check`], because a case may learn the order of its
//! writes only at its end.

use norn_harness::rng::Rng;
use norn_node::{Config, Credentials, NodeInput, StreamId, WatchLimits, WatchPart};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::{Event, KeyValue};
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::faults::{FaultyCluster, Process};
use super::key_history::{self, KeyHistory, key_and_revision};

const OPEN_STREAMS_MAX: usize = 3;
/// The ID in a progress response for a whole stream.
const WHOLE_STREAM: i64 = -1;
/// Ticks in which a client that reads everything must get all its events.
const DRAIN_TICKS_MAX: usize = 2_000;

/// Limits so small that a watcher lags as soon as its client stops reading.
pub(super) fn draw_limits(rng: &mut Rng, config: &mut Config) {
    config.watch_progress_interval_ms = 300;
    config.watch_limits = WatchLimits {
        responses_in_flight: *rng.pick(&[1, 3, 128]),
        bytes_in_flight: *rng.pick(&[200, 2_000, 1 << 20]),
        catch_up_revisions: *rng.pick(&[1, 8, 1_000]),
        catch_up_bytes: *rng.pick(&[100, 1 << 20]),
    };
}

#[derive(Clone, Copy, Debug)]
struct Stream {
    id: StreamId,
    process: Process,
}

#[derive(Debug)]
struct Watcher {
    request: pb::WatchCreateRequest,
    stream: StreamId,
    /// It has got all events before this revision.
    next: i64,
    is_created: bool,
    is_cancel_requested: bool,
    has_ended: bool,
}

struct Received {
    stream: StreamId,
    /// `None` if the member has aborted the stream.
    response: Option<pb::WatchResponse>,
    /// No later compaction had been requested yet.
    compacted: i64,
}

#[derive(Default)]
pub(super) struct WatchClients {
    open_streams: Vec<Stream>,
    stream_count: u64,
    /// Their IDs are their positions plus one.
    watchers: Vec<Watcher>,
    unchecked: Vec<Received>,
}

impl WatchClients {
    /// Takes a random step of a client. A new watcher begins near one of the `revisions`.
    pub(super) fn step(&mut self, faulty: &mut FaultyCluster, member: u64, revisions: [i64; 2]) {
        let Some(stream) = self.draw_stream(faulty, member) else { return };

        match faulty.rng.below(20) {
            0..6 => self.create(faulty, stream, revisions),
            6..10 => {
                stream.send(faulty, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
            10 | 11 => self.cancel(faulty, stream),
            12 => self.close(faulty, stream.id),
            _ => {
                let count = *faulty.rng.pick(&[1, 1, 2, usize::MAX]);
                stream.read(faulty, count);
            }
        }
    }

    /// A stream whose member runs. It may be a new one to `member`.
    fn draw_stream(&mut self, faulty: &mut FaultyCluster, member: u64) -> Option<Stream> {
        let is_served = !faulty.cluster.node(member).is_learner();

        if self.open_streams.len() < OPEN_STREAMS_MAX && is_served {
            self.stream_count += 1;
            let id = StreamId(self.stream_count);

            let open = NodeInput::WatchOpen { stream: id, credentials: Credentials::None };
            faulty.cluster.input(member, open);
            self.open_streams.push(Stream { id, process: faulty.process(member) });
        }

        let mut usable = self.open_streams.clone();
        usable.retain(|stream| faulty.is_running(stream.process));
        (!usable.is_empty()).then(|| *faulty.rng.pick(&usable))
    }

    fn create(&mut self, faulty: &mut FaultyCluster, stream: Stream, revisions: [i64; 2]) {
        let rng = &mut faulty.rng;
        let range = key_history::draw_range(rng);
        let start_revision = (rng.pick(&revisions) + rng.below(5).cast_signed() - 2).max(1);

        let request = pb::WatchCreateRequest {
            key: range.start,
            range_end: range.end,
            start_revision,
            watch_id: self.watchers.len() as i64 + 1,
            prev_kv: rng.chance_permille(500),
            progress_notify: rng.chance_permille(500),
            filters: (0..2).filter(|_| rng.chance_permille(100)).collect(),
            ..Default::default()
        };
        faulty.steps.record("watch from", start_revision.cast_unsigned());

        stream.send(faulty, RequestUnion::CreateRequest(request.clone()));
        self.watchers.push(Watcher {
            request,
            stream: stream.id,
            next: start_revision,
            is_created: false,
            is_cancel_requested: false,
            has_ended: false,
        });
    }

    /// Cancels the oldest watcher of a stream.
    fn cancel(&mut self, faulty: &mut FaultyCluster, stream: Stream) {
        let mut own = self.watchers.iter_mut().filter(|watcher| watcher.stream == stream.id);
        let Some(watcher) = own.find(|watcher| !watcher.is_cancel_requested) else { return };

        watcher.is_cancel_requested = true;
        let watch_id = watcher.request.watch_id;

        faulty.steps.record("cancel watcher", watch_id.cast_unsigned());
        stream.send(faulty, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }

    fn close(&mut self, faulty: &mut FaultyCluster, id: StreamId) {
        for stream in self.open_streams.extract_if(.., |open| open.id == id) {
            faulty.steps.record("close stream", id.0);
            faulty.cluster.input(stream.process.member, NodeInput::WatchClose { stream: id });
        }
    }

    /// The revisions that the watchers need next, as of the last check.
    pub(super) fn next_revisions(&self) -> impl Iterator<Item = i64> {
        self.watchers.iter().filter(|watcher| !watcher.has_ended).map(|watcher| watcher.next)
    }

    /// Takes the responses of all members. `compacted` is the latest compaction that was requested.
    pub(super) fn collect(&mut self, faulty: &mut FaultyCluster, compacted: i64) {
        self.open_streams.retain(|stream| !faulty.has_exited(stream.process));

        let mut aborted = Vec::new();
        for running in faulty.cluster.nodes.values_mut() {
            for (stream, response) in running.outputs.watch.drain(..) {
                faulty.steps.record("events", response.events.len() as u64);
                self.unchecked.push(Received { stream, response: Some(response), compacted });
            }

            let parts = running.outputs.watch_parts.drain(..);
            for (stream, _) in parts.filter(|(_, part)| *part == WatchPart::Abort) {
                self.unchecked.push(Received { stream, response: None, compacted });
                aborted.push(stream);
            }
        }

        for stream in aborted {
            self.close(faulty, stream);
        }
    }

    /// Compares the responses since the last check with the history.
    pub(super) fn check(&mut self, history: &KeyHistory) {
        for Received { stream, response, compacted } in self.unchecked.drain(..) {
            let mut own = self.watchers.iter_mut().filter(|watcher| watcher.stream == stream);

            // A stream is aborted if a compaction overtakes a response that is partly sent.
            let Some(response) = response else {
                let is_overtaken =
                    own.any(|watcher| !watcher.has_ended && watcher.next <= compacted);
                assert!(is_overtaken, "{stream:?} is aborted, and needs nothing that is compacted");
                continue;
            };

            for watcher in own {
                let is_in_stream = response.watch_id == WHOLE_STREAM && watcher.is_created;

                if is_in_stream || response.watch_id == watcher.request.watch_id {
                    watcher.receive(&response, history, compacted);
                }
            }
        }
    }

    /// Reads from a healed cluster until each watcher has all its events, or has ended. Then closes
    /// all streams.
    pub(super) fn drain(
        &mut self,
        faulty: &mut FaultyCluster,
        history: &KeyHistory,
        compacted: i64,
    ) {
        for _ in 0..DRAIN_TICKS_MAX {
            self.collect(faulty, compacted);
            self.check(history);
            if self.find_waiting(history).is_none() {
                while let Some(stream) = self.open_streams.last() {
                    self.close(faulty, stream.id);
                }
                return;
            }

            for stream in &self.open_streams {
                stream.read(faulty, usize::MAX);
            }
            faulty.tick();
            faulty.cluster.deliver_all();
        }

        panic!("{:?} lacks events", self.find_waiting(history));
    }

    fn find_waiting(&self, history: &KeyHistory) -> Option<&Watcher> {
        self.watchers.iter().find(|watcher| {
            let is_open = self.open_streams.iter().any(|stream| stream.id == watcher.stream);
            is_open && !watcher.has_ended && !watcher.wanted(history, i64::MAX).is_empty()
        })
    }
}

impl Stream {
    fn send(self, faulty: &mut FaultyCluster, request: RequestUnion) {
        let body = pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into();
        faulty
            .cluster
            .input(self.process.member, NodeInput::WatchRequest { stream: self.id, body });
    }

    /// Tells the member that the client has read up to `count` responses.
    fn read(self, faulty: &mut FaultyCluster, count: usize) {
        let drained = NodeInput::WatchDrained { stream: self.id, count };
        faulty.cluster.input(self.process.member, drained);
    }
}

impl Watcher {
    /// The events that it must still get, up to a revision.
    fn wanted<'a>(&self, history: &'a KeyHistory, last: i64) -> Vec<&'a Event> {
        let is_wanted = |event: &&Event| {
            let KeyValue { key, mod_revision, .. } = event.kv.as_ref().unwrap();
            let is_in_range = (&self.request.key..&self.request.range_end).contains(&key);

            // Each filter has the number of the type that it removes.
            let is_filtered = self.request.filters.contains(&event.r#type);
            let is_due = (self.next..=last).contains(mod_revision);

            is_in_range && is_due && !is_filtered && !history.is_undone(event)
        };
        history.events.iter().filter(is_wanted).collect()
    }

    fn receive(&mut self, response: &pb::WatchResponse, history: &KeyHistory, compacted: i64) {
        let id = self.request.watch_id;
        if self.has_ended {
            return assert!(response.events.is_empty(), "watcher {id} gets events after its end");
        }

        if response.compact_revision != 0 {
            let is_overtaken = (self.next + 1..=compacted).contains(&response.compact_revision);
            assert!(is_overtaken, "watcher {id} needs {}, and gets {response:?}", self.next);

            self.has_ended = true;
        } else if response.canceled {
            assert!(self.is_cancel_requested, "watcher {id} gets {response:?}");
            self.has_ended = true;
        } else if response.created {
            self.is_created = true;
        } else {
            self.receive_events(response, history, compacted);
        }
    }

    fn receive_events(
        &mut self,
        response: &pb::WatchResponse,
        history: &KeyHistory,
        compacted: i64,
    ) {
        let id = self.request.watch_id;

        // A response without events promises that there are none up to its revision.
        let last = match response.events.last() {
            Some(event) => event.kv.as_ref().unwrap().mod_revision,
            None => response.header.as_ref().unwrap().revision,
        };
        let wanted = self.wanted(history, last);
        let events = response.events.iter().filter(|event| !history.is_undone(event));

        let received: Vec<_> = events.clone().map(key_and_revision).collect();
        let expected: Vec<_> = wanted.iter().copied().map(key_and_revision).collect();
        assert_eq!(received, expected, "watcher {id} at {}", self.next);

        for (event, wanted) in events.zip(wanted) {
            // A compaction may have removed the previous value.
            let is_compacted = wanted.kv.as_ref().unwrap().mod_revision <= compacted;
            let has_previous = self.request.prev_kv && !(is_compacted && event.prev_kv.is_none());
            let prev_kv = wanted.prev_kv.clone().filter(|_| has_previous);

            assert_eq!(*event, Event { prev_kv, ..wanted.clone() }, "watcher {id}");
        }
        self.next = self.next.max(last + 1);
    }
}
