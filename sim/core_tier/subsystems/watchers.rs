//! Watchers with slow clients, compactions and snapshots.
//!
//! The model keeps every event for good. A case begins with some history, and aims each compaction
//! at the revision that a watcher needs next.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::{Credentials, Method, NodeInput, StreamId, WatchLimits, WatchPart};
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::{Event, KeyValue};
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::Steps;
use super::faults::FaultyCluster;
use crate::rng::Rng;

const STEPS: usize = 70;
const KEYS: u64 = 8;
const STREAMS: u64 = 3;
/// The ID in a progress response for a whole stream.
const WHOLE_STREAM: i64 = -1;
/// Ticks in which a client that reads everything must get all its events.
const DRAIN_TICKS_MAX: usize = 2_000;

#[derive(Debug)]
struct Watcher {
    request: pb::WatchCreateRequest,
    stream: StreamId,
    /// It has got all events before this revision.
    next: i64,
    has_ended: bool,
}

struct Case<'a> {
    faulty: FaultyCluster<'a>,
    leader: u64,
    /// The member that serves the watchers. Unless it leads, it is cut off at times.
    member: u64,
    keys: BTreeMap<Bytes, KeyValue>,
    events: Vec<Event>,
    revision: i64,
    compacted: i64,
    /// Their IDs are their positions plus one.
    watchers: Vec<Watcher>,
}

pub(super) fn run(mut rng: Rng, steps: &mut Steps) {
    let size = *rng.pick(&[1, 1, 3]);
    let limits = WatchLimits {
        responses_in_flight: *rng.pick(&[1, 3, 128]),
        bytes_in_flight: *rng.pick(&[200, 2_000, 1 << 20]),
        catch_up_revisions: *rng.pick(&[1, 8, 1_000]),
        catch_up_bytes: *rng.pick(&[100, 1 << 20]),
    };

    let faulty = FaultyCluster::start(rng, steps, size, |config| {
        config.watch_limits = limits;
        config.watch_progress_interval_ms = 300;
        config.compact_records = 2;
        // A member that returns must not depose the leader, or a write might fail.
        config.pre_vote = true;
    });

    let mut case = Case::new(faulty);
    for _ in 0..10 {
        case.write();
    }
    for _ in 0..STEPS {
        case.step();
    }
    case.drain();
}

impl<'a> Case<'a> {
    fn new(mut faulty: FaultyCluster<'a>) -> Case<'a> {
        let leader = faulty.leader().expect("the cluster is settled");
        let member = faulty.running().find(|id| *id != leader).unwrap_or(leader);

        faulty.cluster.disks[&member].miss_page_cache(*faulty.rng.pick(&[0, 1, 3]));
        for stream in (1..=STREAMS).map(StreamId) {
            let open = NodeInput::WatchOpen { stream, credentials: Credentials::None };
            faulty.cluster.input(member, open);
        }

        Case {
            faulty,
            leader,
            member,
            keys: BTreeMap::new(),
            events: Vec::new(),
            revision: 1,
            compacted: 0,
            watchers: Vec::new(),
        }
    }

    fn step(&mut self) {
        let stream = StreamId(self.faulty.rng.between(1, STREAMS));

        match self.faulty.rng.below(20) {
            0..6 => self.write(),
            6..9 => self.create(stream),
            9..13 => {
                let count = *self.faulty.rng.pick(&[1, 2, usize::MAX]);
                self.input(NodeInput::WatchDrained { stream, count });
            }
            13..15 => self.compact(),
            15 => self.request(stream, RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
            16 if self.member != self.leader => self.faulty.isolate(self.member),
            17 => self.faulty.heal(),
            _ => {
                self.faulty.tick();
                self.faulty.cluster.deliver_all();
            }
        }
        self.check_responses();
    }

    fn input(&mut self, input: NodeInput) {
        self.faulty.cluster.input(self.member, input);
    }

    fn request(&mut self, stream: StreamId, request: RequestUnion) {
        let body = pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into();
        self.input(NodeInput::WatchRequest { stream, body });
    }

    /// The first and the end key of a range that is not empty.
    fn draw_range(&mut self) -> (Bytes, Bytes) {
        let first = self.faulty.rng.below(KEYS);
        (key(first), key(self.faulty.rng.between(first + 1, KEYS)))
    }

    /// Puts or deletes the keys of a range in one revision, in the cluster and in the model.
    fn write(&mut self) {
        let (first, end) = self.draw_range();
        let in_range = (0..KEYS).map(key).filter(|key| (&first..&end).contains(&key));
        let event_count = self.events.len();

        let mut requests = Vec::new();
        if self.faulty.rng.chance_permille(250) {
            for key in in_range {
                self.delete_in_model(key);
            }

            let delete = pb::DeleteRangeRequest { key: first, range_end: end, prev_kv: false };
            requests.push(Request::RequestDeleteRange(delete));
        } else {
            for key in in_range {
                let value =
                    Bytes::from(vec![self.revision as u8; *self.faulty.rng.pick(&[1, 200])]);
                self.put_in_model(key.clone(), value.clone());

                let put = pb::PutRequest { key, value, ..Default::default() };
                requests.push(Request::RequestPut(put));
            }
        }
        self.revision += i64::from(self.events.len() > event_count);

        let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) });
        let txn = pb::TxnRequest { success: success.collect(), ..Default::default() };
        let response: pb::TxnResponse = self.faulty.call_and_wait(self.leader, Method::Txn, &txn);

        assert_eq!(response.header.unwrap().revision, self.revision);
        self.faulty.steps.record("write", self.revision.cast_unsigned());
    }

    fn put_in_model(&mut self, key: Bytes, value: Bytes) {
        let mod_revision = self.revision + 1;
        let prev_kv = self.keys.get(&key).cloned();
        let create_revision = prev_kv.as_ref().map_or(mod_revision, |kv| kv.create_revision);
        let version = prev_kv.as_ref().map_or(1, |kv| kv.version + 1);

        let kv = KeyValue { key, value, create_revision, mod_revision, version, lease: 0 };
        self.keys.insert(kv.key.clone(), kv.clone());
        self.events.push(Event { r#type: 0, kv: Some(kv), prev_kv });
    }

    fn delete_in_model(&mut self, key: Bytes) {
        let Some(previous) = self.keys.remove(&key) else { return };

        let kv = KeyValue { key, mod_revision: self.revision + 1, ..Default::default() };
        self.events.push(Event { r#type: 1, kv: Some(kv), prev_kv: Some(previous) });
    }

    /// Creates a watcher that begins near the compacted revision, or near the current one.
    fn create(&mut self, stream: StreamId) {
        let (key, range_end) = self.draw_range();
        let rng = &mut self.faulty.rng;
        let near = *rng.pick(&[self.compacted, self.revision]);
        let start_revision = (near + rng.below(5).cast_signed() - 2).max(1);

        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            watch_id: self.watchers.len() as i64 + 1,
            prev_kv: rng.chance_permille(500),
            progress_notify: rng.chance_permille(300),
            ..Default::default()
        };
        self.faulty.steps.record("watch from", start_revision.cast_unsigned());

        self.request(stream, RequestUnion::CreateRequest(request.clone()));
        self.watchers.push(Watcher { request, stream, next: start_revision, has_ended: false });
    }

    fn compact(&mut self) {
        let waiting = self.watchers.iter().filter(|watcher| !watcher.has_ended);
        let mut targets: Vec<i64> = waiting.map(|watcher| watcher.next).collect();
        targets.push(self.revision);

        let rng = &mut self.faulty.rng;
        let revision = (rng.pick(&targets) + rng.below(3).cast_signed() - 1).min(self.revision);
        if revision <= self.compacted {
            return;
        }

        self.compacted = revision;
        self.faulty.steps.record("compact", revision.cast_unsigned());

        let request = pb::CompactionRequest { revision, physical: false };
        self.faulty.call_and_wait::<pb::CompactionResponse>(self.leader, Method::Compact, &request);
    }

    fn check_responses(&mut self) {
        let outputs = &mut self.faulty.cluster.nodes.get_mut(&self.member).unwrap().outputs;
        let parts = std::mem::take(&mut outputs.watch_parts);

        for (stream, response) in std::mem::take(&mut outputs.watch) {
            self.faulty.steps.record("events", response.events.len() as u64);

            let is_addressed = |watcher: &&mut Watcher| {
                let has_id = [watcher.request.watch_id, WHOLE_STREAM].contains(&response.watch_id);
                watcher.stream == stream && has_id && !response.created
            };
            for watcher in self.watchers.iter_mut().filter(is_addressed) {
                watcher.receive(&response, &self.events, self.compacted);
            }
        }

        for (stream, _) in parts.into_iter().filter(|(_, part)| *part == WatchPart::Abort) {
            self.reopen(stream);
        }
    }

    /// A stream is aborted if a compaction overtakes a response that is partly sent.
    fn reopen(&mut self, stream: StreamId) {
        let mut is_overtaken = false;
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.stream == stream) {
            is_overtaken |= !watcher.has_ended && watcher.next <= self.compacted;
            watcher.has_ended = true;
        }
        assert!(is_overtaken, "{stream:?} is aborted, and needs nothing that is compacted");

        self.input(NodeInput::WatchOpen { stream, credentials: Credentials::None });
    }

    /// Ends the faults, and reads until each watcher has all its events, or has ended.
    fn drain(&mut self) {
        self.faulty.heal();

        for _ in 0..DRAIN_TICKS_MAX {
            if self.find_waiting().is_none() {
                return;
            }

            self.faulty.tick();
            self.faulty.cluster.deliver_all();
            for stream in (1..=STREAMS).map(StreamId) {
                self.input(NodeInput::WatchDrained { stream, count: usize::MAX });
            }
            self.check_responses();
        }

        let node = self.faulty.cluster.node(self.member);
        let revision = node.store().current();
        let lagging = node.watchers().catching_up_count();
        panic!("{:?} lacks events at revision {revision}; {lagging} lag", self.find_waiting());
    }

    fn find_waiting(&self) -> Option<&Watcher> {
        let mut live = self.watchers.iter().filter(|watcher| !watcher.has_ended);
        live.find(|watcher| !watcher.wanted(&self.events, i64::MAX).is_empty())
    }
}

impl Watcher {
    /// The events that it has not got yet, up to a revision.
    fn wanted<'a>(&self, events: &'a [Event], last: i64) -> Vec<&'a Event> {
        let is_wanted = |event: &&Event| {
            let KeyValue { key, mod_revision, .. } = event.kv.as_ref().unwrap();
            let is_in_range = (&self.request.key..&self.request.range_end).contains(&key);

            is_in_range && (self.next..=last).contains(mod_revision)
        };
        events.iter().filter(is_wanted).collect()
    }

    fn receive(&mut self, response: &pb::WatchResponse, events: &[Event], compacted: i64) {
        let id = self.request.watch_id;
        if self.has_ended {
            return assert!(response.events.is_empty(), "watcher {id} gets events after its end");
        }

        if response.compact_revision != 0 {
            let is_overtaken = (self.next + 1..=compacted).contains(&response.compact_revision);
            assert!(is_overtaken, "watcher {id} needs {}, and gets {response:?}", self.next);

            self.has_ended = true;
            return;
        }

        // A response without events promises that there are none up to its revision.
        let last = match response.events.last() {
            Some(event) => event.kv.as_ref().unwrap().mod_revision,
            None => response.header.as_ref().unwrap().revision,
        };
        let wanted = self.wanted(events, last);
        assert_eq!(response.events.len(), wanted.len(), "watcher {id} at {}", self.next);

        for (event, wanted) in response.events.iter().zip(wanted) {
            // A compaction may have removed the previous value.
            let is_compacted = wanted.kv.as_ref().unwrap().mod_revision <= compacted;
            let has_previous = self.request.prev_kv && !(is_compacted && event.prev_kv.is_none());
            let prev_kv = wanted.prev_kv.clone().filter(|_| has_previous);

            assert_eq!(*event, Event { prev_kv, ..wanted.clone() }, "watcher {id}");
        }
        self.next = self.next.max(last + 1);
    }
}

fn key(number: u64) -> Bytes {
    format!("key-{number}").into()
}
