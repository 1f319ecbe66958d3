//! One or three whole nodes under arbitrary sequences of calls, watches, faults and time, checked
//! against the node's invariants.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{CallId, Credentials, Method, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskQueue, FileName};
use prost::Message;

use crate::choices::FuzzInput;
use crate::grpc_convert::small_config;
use crate::world::{TestCluster, bytes, put_request, watch_request};

const STEPS_MAX: usize = 80;

/// The stream that watches the keys of all puts. No other stream is checked.
const STREAM: StreamId = StreamId(7);
/// Time in which every call must get a response once the faults have ended.
const RESPONSE_TIMEOUT_SECONDS: usize = 9;

pub fn body(input: &[u8]) {
    let mut choices = FuzzInput::new(input);
    let member_count = if choices.bool() { 3 } else { 1 };
    let switches = choices.byte();
    let mut scenario = Scenario::new(member_count, switches);

    let mut steps = 0;
    while !choices.is_done() && steps < STEPS_MAX {
        steps += 1;
        scenario.step(&mut choices);
    }

    scenario.finish();
}

struct Scenario {
    world: TestCluster,
    /// All members, up or down.
    ids: Vec<u64>,
    pending: BTreeMap<CallId, PendingCall>,
    /// Number of puts started. Each has a key of its own.
    put_count: usize,
    /// Keys of the puts that have succeeded.
    acknowledged: BTreeSet<String>,
    /// Highest revision in a put response.
    revision: i64,
    /// The node that serves the watch. `None` after it crashed.
    watch_node: Option<u64>,
    /// Revision and key of each event on [`STREAM`].
    watched: Vec<(i64, String)>,
    /// Number of lease grants started. Their IDs count from 1.
    lease_count: i64,
}

/// A call in flight.
#[derive(Debug)]
struct PendingCall {
    node: u64,
    /// The key, if the call is a put that must be durable once it is acknowledged.
    put_key: Option<String>,
}

impl Scenario {
    fn new(member_count: u64, switches: u8) -> Scenario {
        let mut world = TestCluster::new(member_count, |config| {
            small_config(config);
            config.lease_checkpoint = switches & 1 != 0;
            config.pre_vote = switches & 2 != 0;
        });
        let leader = world.run_until_serving();
        let ids: Vec<u64> = world.nodes.keys().copied().collect();

        let open = NodeInput::WatchOpen { stream: STREAM, credentials: Credentials::None };
        world.input(leader, open);
        let body = watch_request("a", "b", 1);
        world.input(leader, NodeInput::WatchRequest { stream: STREAM, body });

        let mut scenario = Scenario {
            world,
            ids,
            pending: BTreeMap::new(),
            put_count: 0,
            acknowledged: BTreeSet::new(),
            revision: 0,
            watch_node: Some(leader),
            watched: Vec::new(),
            lease_count: 0,
        };
        scenario.collect_outputs();
        scenario
    }

    /// Does one operation. One that needs a running member wakes all members if its own is down.
    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let kind = choices.byte() % 32;
        let id = self.pick_member(choices);
        let peer = self.pick_member(choices);
        let is_up = self.is_up(id);

        match kind {
            0..=6 if is_up => self.put(id),
            7..=11 if is_up => self.call(id, choices),
            12..=15 => self.world.run(u64::from(choices.byte()) * 4),
            16 => self.world.deliver_all(),
            17 if is_up => self.world.input(id, NodeInput::Wake),
            18 if is_up => self.cancel_oldest_call(id),
            19 if is_up => self.world.input(id, NodeInput::PeerUnreachable { peer }),
            20 if is_up => {
                let is_active = choices.bool();
                self.world.input(id, NodeInput::PeerActive { peer, is_active });
            }
            21 if is_up => {
                let is_known = choices.bool();
                let minor = u64::from(choices.byte() % 9);
                let version = is_known.then_some((3, minor));
                self.world.input(id, NodeInput::PeerVersion { peer, version });
            }
            22 if is_up => {
                let is_ok = choices.bool();
                self.world.input(id, NodeInput::SnapshotSent { peer, is_ok });
            }
            23 if is_up => {
                let file = FileName::new("member/snap/nobody-asked.db");
                self.world.input(id, NodeInput::ExportDone { file });
            }
            24 if is_up => self.world.input(id, NodeInput::TransferLeadership),
            25 if is_up => self.world.input(id, generate_watch_input(choices)),
            26 => self.toggle_link(id, peer),
            27 | 28 if is_up => self.crash(id, choices),
            27 | 28 => self.world.start(id),
            29 if is_up => self.world.disks[&id].defer(choices.bool()),
            30 if is_up => self.complete_disk_batch(id, choices),
            _ => self.wake_all_and_deliver(),
        }

        self.collect_outputs();
    }

    fn pick_member(&self, choices: &mut FuzzInput<'_>) -> u64 {
        self.ids[choices.below(self.ids.len())]
    }

    fn is_up(&self, id: u64) -> bool {
        self.world.nodes.contains_key(&id)
    }

    fn put(&mut self, id: u64) {
        let key = format!("a{:04}", self.put_count);
        self.put_count += 1;

        let request = put_request(&key, &value_of(&key));
        let call_id = self.world.start_call(id, Method::Put, &request);
        self.pending.insert(call_id, PendingCall { node: id, put_key: Some(key) });
    }

    /// Starts a call that must get a response, but whose result is not checked.
    fn call(&mut self, id: u64, choices: &mut FuzzInput<'_>) {
        let (method, body) = self.generate_call(choices);
        let call_id = self.world.start_call_bytes(id, method, body.into());
        self.pending.insert(call_id, PendingCall { node: id, put_key: None });
    }

    /// A method and its encoded request. Writes use the key `c`, which is outside the watch.
    fn generate_call(&mut self, choices: &mut FuzzInput<'_>) -> (Method, Vec<u8>) {
        // One number serves as the revision, the TTL or the lease, whichever the request has.
        let number = i64::from(choices.byte()) - 1;
        let lease = number % (self.lease_count + 1);

        match choices.byte() % 12 {
            0 => {
                let key = bytes("a");
                let range_end = bytes("b");
                encode(Method::Range, &pb::RangeRequest { key, range_end, ..Default::default() })
            }
            1 => {
                let physical = choices.bool();
                encode(Method::Compact, &pb::CompactionRequest { revision: number, physical })
            }
            2 => {
                self.lease_count += 1;
                let request = pb::LeaseGrantRequest { ttl: number % 9, id: self.lease_count };
                encode(Method::LeaseGrant, &request)
            }
            3 => encode(Method::LeaseRevoke, &pb::LeaseRevokeRequest { id: lease }),
            4 => encode(Method::LeaseKeepAlive, &pb::LeaseKeepAliveRequest { id: lease }),
            5 => encode(Method::Put, &pb::PutRequest { lease, ..put_request("c", "leased") }),
            6 => encode(Method::HashKv, &pb::HashKvRequest { revision: number }),
            7 => {
                let linearizable = choices.bool();
                encode(Method::MemberList, &pb::MemberListRequest { linearizable })
            }
            8 => {
                let target_id = self.pick_member(choices);
                encode(Method::MoveLeader, &pb::MoveLeaderRequest { target_id })
            }
            9 => (Method::Status, Vec::new()),
            10 => (Method::Barrier, Vec::new()),
            _ => {
                let request = pb::DeleteRangeRequest { key: bytes("c"), ..Default::default() };
                encode(Method::DeleteRange, &request)
            }
        }
    }

    /// Cancels the oldest call in flight, if it was sent to member `id`.
    fn cancel_oldest_call(&mut self, id: u64) {
        let Some((&call_id, call)) = self.pending.first_key_value() else { return };
        if call.node != id {
            return;
        }

        self.world.input(id, NodeInput::Cancel { id: call_id });
        self.pending.remove(&call_id);
    }

    /// Blocks the messages in one direction, or unblocks them.
    fn toggle_link(&mut self, from: u64, to: u64) {
        let was_blocked = self.world.blocked_links.remove(&(from, to));
        if !was_blocked {
            self.world.blocked_links.insert((from, to));
        }
    }

    fn crash(&mut self, id: u64, choices: &mut FuzzInput<'_>) {
        // The outputs are lost with the node.
        self.collect_outputs();

        self.world.disks[&id].defer(choices.bool());
        let seed = choices.u64();
        self.world.crash(id, seed);

        self.pending.retain(|_, call| call.node != id);
        if self.watch_node == Some(id) {
            self.watch_node = None;
        }
    }

    fn complete_disk_batch(&mut self, id: u64, choices: &mut FuzzInput<'_>) {
        let queue = if choices.bool() { DiskQueue::Log } else { DiskQueue::Bulk };
        let _ = self.world.disks[&id].complete_next(queue);
        self.world.input(id, NodeInput::Wake);
    }

    fn wake_all_and_deliver(&mut self) {
        for id in self.ids.clone() {
            if self.is_up(id) {
                self.world.input(id, NodeInput::Wake);
            }
        }
        self.world.deliver_all();
    }

    /// Takes the responses to calls and watches from all running members.
    fn collect_outputs(&mut self) {
        for id in self.ids.clone() {
            let Some(running) = self.world.nodes.get_mut(&id) else { continue };
            let replies = std::mem::take(&mut running.outputs.replies);
            let watch_responses = std::mem::take(&mut running.outputs.watch);

            for (call_id, reply) in replies {
                self.on_reply(id, call_id, reply.ok());
            }
            for (stream, response) in watch_responses {
                if stream == STREAM && !response.canceled {
                    self.on_watch_response(response);
                }
            }
        }

        // The simulated connection sends everything at once.
        if let Some(id) = self.watch_node {
            self.world.input(id, NodeInput::WatchDrained { stream: STREAM, count: 64 });
        }
    }

    /// Completes a call. `reply` is `None` if it has failed.
    fn on_reply(&mut self, id: u64, call_id: CallId, reply: Option<Bytes>) {
        // A cancelled call may already have completed.
        let Some(call) = self.pending.remove(&call_id) else { return };
        assert_eq!(call.node, id, "response from another node");

        let (Some(key), Some(reply)) = (call.put_key, reply) else { return };
        let response = pb::PutResponse::decode(reply).expect("our own encoding");
        let revision = response.header.expect("a header").revision;

        self.revision = self.revision.max(revision);
        self.acknowledged.insert(key);
    }

    /// Records the events of a response. Their revisions must increase.
    fn on_watch_response(&mut self, response: pb::WatchResponse) {
        for event in response.events {
            let kv = event.kv.expect("an event has its key");
            let key = String::from_utf8_lossy(&kv.key).into_owned();

            let last = self.watched.last().map_or(0, |(revision, _)| *revision);
            assert!(kv.mod_revision > last, "{key} at {} after {last}", kv.mod_revision);
            self.watched.push((kv.mod_revision, key));
        }
    }

    /// Ends all faults and checks the outcome.
    fn finish(mut self) {
        self.end_faults();

        self.check_calls_complete();
        self.check_puts_are_durable();
        self.check_members_agree();
        self.check_watch_is_complete();
    }

    fn end_faults(&mut self) {
        self.world.blocked_links.clear();
        for id in self.ids.clone() {
            self.world.disks[&id].defer(false);
            if !self.is_up(id) {
                self.world.start(id);
            }
        }
    }

    fn check_calls_complete(&mut self) {
        for _ in 0..RESPONSE_TIMEOUT_SECONDS {
            self.world.run(1_000);
            self.collect_outputs();
        }
        assert!(self.pending.is_empty(), "no response: {:?}", self.pending);
    }

    /// Checks that the cluster accepts a write, and has every acknowledged put.
    fn check_puts_are_durable(&mut self) {
        self.world.run_until("a leader", |world| world.leader().is_some());
        let leader = self.world.leader().expect("just seen");
        self.world.put(leader, "end", "of the run");

        for key in &self.acknowledged {
            let value = self.world.get(leader, key);
            assert_eq!(value, Some(value_of(key)), "{key} is lost");
        }
    }

    fn check_members_agree(&mut self) {
        self.world.run(1_000);

        let hashes: Vec<_> = self.ids.iter().map(|id| self.world.hash(*id)).collect();
        assert!(hashes.iter().all(|hash| *hash == hashes[0]), "members differ: {hashes:?}");

        let (_, revision) = hashes[0];
        assert!(revision >= self.revision, "revision {revision} after {}", self.revision);
    }

    /// Checks that the watch, unless its node has crashed, has seen each acknowledged put once.
    fn check_watch_is_complete(&mut self) {
        self.collect_outputs();
        if self.watch_node.is_none() {
            return;
        }

        let seen: BTreeSet<&String> = self.watched.iter().map(|(_, key)| key).collect();
        let missed: Vec<_> = self.acknowledged.iter().filter(|key| !seen.contains(key)).collect();
        assert!(missed.is_empty(), "the watch missed {missed:?}");
        assert_eq!(seen.len(), self.watched.len(), "an event came twice");
    }
}

/// An input for a watch stream other than [`STREAM`]. The stream may not be open, and a request is
/// usually invalid.
fn generate_watch_input(choices: &mut FuzzInput<'_>) -> NodeInput {
    let stream = StreamId(STREAM.0 + 1 + u64::from(choices.byte() % 3));
    match choices.byte() % 4 {
        0 => NodeInput::WatchOpen { stream, credentials: Credentials::None },
        1 => NodeInput::WatchClose { stream },
        2 => {
            let body = bytes(&String::from_utf8_lossy(choices.bytes(20)));
            NodeInput::WatchRequest { stream, body }
        }
        _ => NodeInput::WatchDrained { stream, count: 3 },
    }
}

fn encode(method: Method, request: &impl Message) -> (Method, Vec<u8>) {
    (method, request.encode_to_vec())
}

fn value_of(key: &str) -> String {
    format!("value of {key}")
}
