//! A deterministic test cluster: a few nodes, their disks, and a queue as the network. Nothing
//! happens unless the test drives it. The simulator's small simulations use it too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use norn_node::{
    CallId, Config, Credentials, Error, Host, LargeRange, Member, Method, Node, NodeEvent,
    NodeInput, Ports, RangeStep, Start, StreamId, Time, WatchAssembler, WatchPart,
};
use norn_proto::etcdserverpb as pb;
use norn_raft::{Message, MessageKind};
use norn_storage::{Disk, DiskError, DiskOp, DiskQueue, DiskRead, FileName, MemDisk};
use prost::Message as _;

pub(crate) struct TestCluster {
    pub now: Time,
    pub nodes: BTreeMap<u64, RunningNode>,
    pub disks: BTreeMap<u64, MemDisk>,
    pub configs: BTreeMap<u64, Config>,
    /// Pairs (from, to) of members between which all messages are lost.
    pub blocked_links: BTreeSet<(u64, u64)>,
    /// Members whose appends are lost if they have entries.
    pub black_holes: BTreeSet<u64>,
    /// Pairs (from, to) between which a message of more than 1,000 bytes blocks the link.
    pub narrow_links: BTreeSet<(u64, u64)>,
    /// The most payload bytes that any one turn sent, per (from, to) pair.
    pub max_bytes_per_turn: BTreeMap<(u64, u64), usize>,
    /// Members that cannot store a snapshot, and the number of transfers that have failed.
    pub refuses_snapshots: BTreeSet<u64>,
    pub failed_snapshots: usize,
    /// Whether transfers last until [`TestCluster::finish_transfers`], and those that wait for it.
    pub delays_snapshots: bool,
    delayed_snapshots: Vec<(u64, Message, FileName)>,
    /// Number of transfers that have begun.
    pub snapshot_count: usize,
    /// Whether the next database is removed before its member learns that it was received.
    pub loses_next_database: bool,
    /// Credentials of the next calls and watch streams.
    pub credentials: Credentials,
    pub network: VecDeque<Message>,
    /// The members whose turn is delayed, each with the inputs that wait for it.
    pub delayed_turns: BTreeMap<u64, Vec<NodeInput>>,
    /// Is told what each member does, for the simulator's traces.
    pub observer: Option<Observer>,
    next_call_id: u64,
}

pub(crate) type Observer = Rc<dyn Fn(u64, Observed<'_>)>;

#[allow(dead_code, reason = "only the simulator reads the fields")]
pub(crate) enum Observed<'a> {
    Start,
    Crash,
    /// A turn begins at this time.
    Inputs(Time, &'a [NodeInput]),
    Turn {
        after: &'a Node,
        sent: &'a [Message],
    },
}

pub(crate) struct RunningNode {
    pub host: Host<MemDisk>,
    pub outputs: NodeOutputs,
}

/// Everything that a node has output.
#[derive(Default)]
pub(crate) struct NodeOutputs {
    sent: Vec<Message>,
    pub replies: BTreeMap<CallId, Result<Bytes, Error>>,
    /// Large ranges, which are read when a test finishes the call.
    pub ranges: BTreeMap<CallId, LargeRange>,
    pub watch: Vec<(StreamId, pb::WatchResponse)>,
    /// Every part of a streamed watch response, and the responses that are not complete yet.
    pub watch_parts: Vec<(StreamId, WatchPart)>,
    assemblers: BTreeMap<StreamId, WatchAssembler>,
    pub export_parts: VecDeque<(FileName, norn_node::ExportPart)>,
    pub events: Vec<NodeEvent>,
    /// Why the node failed, if it has. A failure panics unless `may_fail` is set.
    pub failed: Option<String>,
    pub may_fail: bool,
    /// The calls whose deadlines pass in this turn. Only the first response to each counts.
    expired: Vec<CallId>,
}

impl Ports for NodeOutputs {
    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages);
    }

    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        let has_response =
            self.replies.contains_key(&call_id) || self.ranges.contains_key(&call_id);
        if has_response && self.expired.contains(&call_id) {
            return;
        }

        assert!(self.replies.insert(call_id, result).is_none(), "{call_id:?} got two responses");
    }

    fn range(&mut self, call_id: CallId, range: LargeRange) {
        assert!(self.ranges.insert(call_id, range).is_none(), "{call_id:?} got two responses");
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        self.watch.push((stream, pb::WatchResponse::decode(response).unwrap()));
    }

    fn watch_part(&mut self, stream: StreamId, part: WatchPart) {
        self.watch_parts.push((stream, part.clone()));
        if let Some(response) = self.assemblers.entry(stream).or_default().push(part) {
            self.watch(stream, response);
        }
    }

    fn export_part(&mut self, file: FileName, part: norn_node::ExportPart) {
        self.export_parts.push_back((file, part));
    }

    fn event(&mut self, event: NodeEvent) {
        if let NodeEvent::Failed { reason } = &event {
            assert!(self.may_fail, "node failed: {reason}");
            self.failed = Some(reason.clone());
        }
        self.events.push(event);
    }
}

impl TestCluster {
    /// Starts a cluster of `count` initial members.
    pub(crate) fn new(count: u64, tune: impl Fn(&mut Config)) -> TestCluster {
        let members: Vec<Member> = (1..=count)
            .map(|i| Member::new(&format!("n{i}"), vec![format!("http://n{i}:2380")], "t", None))
            .collect();
        let mut world = TestCluster {
            now: Time::from_ms(1),
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            configs: BTreeMap::new(),
            blocked_links: BTreeSet::new(),
            black_holes: BTreeSet::new(),
            narrow_links: BTreeSet::new(),
            max_bytes_per_turn: BTreeMap::new(),
            refuses_snapshots: BTreeSet::new(),
            loses_next_database: false,
            failed_snapshots: 0,
            delays_snapshots: false,
            delayed_snapshots: Vec::new(),
            snapshot_count: 0,
            credentials: Credentials::None,
            network: VecDeque::new(),
            delayed_turns: BTreeMap::new(),
            observer: None,
            next_call_id: 0,
        };

        for member in &members {
            let mut config = Config::new(&member.name, &member.peer_urls[0]);
            config.start = Start::New { members: members.clone(), token: "t".into() };
            config.seed = member.id;
            config.unix_ms_at_zero = 1_700_000_000_000;
            tune(&mut config);
            world.add(member.id, config);
        }

        world
    }

    pub(crate) fn add(&mut self, id: u64, config: Config) {
        self.disks.insert(id, MemDisk::new());
        self.configs.insert(id, config);
        self.start(id);
    }

    fn observe(&self, id: u64, event: Observed<'_>) {
        if let Some(observer) = &self.observer {
            observer(id, event);
        }
    }

    pub(crate) fn start(&mut self, id: u64) {
        self.observe(id, Observed::Start);

        let mut disk = self.disks[&id].clone();
        let config = self.configs.get_mut(&id).unwrap();
        config.seed += 1 << 32;
        let config = config.clone();

        let node = Node::open(&mut disk, self.disks[&id].reader(), config, self.now).unwrap();
        assert_eq!(node.id(), id);
        let running = RunningNode { host: Host::new(node, disk), outputs: NodeOutputs::default() };
        self.nodes.insert(id, running);
    }

    /// Simulates a power loss. `seed` decides how much unsynced data survives.
    pub(crate) fn crash(&mut self, id: u64, seed: u64) {
        self.observe(id, Observed::Crash);
        self.nodes.remove(&id);
        self.disks.get_mut(&id).unwrap().crash(seed);
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        self.nodes[&id].host.node()
    }

    pub(crate) fn input(&mut self, id: u64, input: NodeInput) {
        match self.delayed_turns.get_mut(&id) {
            Some(waiting) => waiting.push(input),
            None => self.run_turn(id, vec![input]),
        }
    }

    pub(crate) fn run_turn(&mut self, id: u64, inputs: Vec<NodeInput>) {
        let expired_call = |input: &NodeInput| match input {
            NodeInput::DeadlineExceeded { id } => Some(*id),
            _ => None,
        };

        self.observe(id, Observed::Inputs(self.now, &inputs));

        let running = self.nodes.get_mut(&id).unwrap();
        running.outputs.expired = inputs.iter().filter_map(expired_call).collect();
        running.host.run_turn(self.now, inputs, &mut running.outputs);

        let sent = &self.nodes[&id].outputs.sent;
        self.observe(id, Observed::Turn { after: self.node(id), sent });
        self.collect_outputs(id);
    }

    fn collect_outputs(&mut self, id: u64) {
        let outputs = &mut self.nodes.get_mut(&id).unwrap().outputs;

        let mut sent: BTreeMap<_, usize> = BTreeMap::new();
        for message in &outputs.sent {
            let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
            *sent.entry((id, message.to.0)).or_default() += bytes;
        }
        for (pair, bytes) in sent {
            let most = self.max_bytes_per_turn.entry(pair).or_default();
            *most = bytes.max(*most);
        }

        self.network.extend(outputs.sent.drain(..));
        let snapshots: Vec<(Message, FileName)> = outputs
            .events
            .extract_if(.., |event| matches!(event, NodeEvent::SendSnapshot { .. }))
            .map(|event| match event {
                NodeEvent::SendSnapshot { message, file } => (message, file),
                _ => unreachable!(),
            })
            .collect();
        for (message, file) in snapshots {
            self.snapshot_count += 1;
            if self.delays_snapshots {
                self.delayed_snapshots.push((id, message, file));
            } else {
                self.transfer_snapshot(id, message, file);
            }
        }
    }

    pub(crate) fn finish_transfers(&mut self) {
        self.delays_snapshots = false;

        for (from, message, file) in std::mem::take(&mut self.delayed_snapshots) {
            self.transfer_snapshot(from, message, file);
        }
    }

    fn transfer_snapshot(&mut self, from: u64, message: Message, file: FileName) {
        let to = message.to.0;
        let index = message.snapshot.as_ref().unwrap().index;
        let received = FileName::new(format!("member/snap/{:016x}.snap.db", index.0));
        let is_reachable = self.nodes.contains_key(&to)
            && !self.blocked_links.contains(&(from, to))
            && !self.refuses_snapshots.contains(&to);

        let is_ok = is_reachable && self.copy_database(from, &file, to, &received).is_ok();
        if is_ok {
            let file = received;
            if std::mem::take(&mut self.loses_next_database) {
                _ = self.disks[&to].clone().execute(&DiskOp::Remove { file: file.clone() });
            }
            self.input(to, NodeInput::SnapshotReceived { message, file });
        } else {
            self.failed_snapshots += 1;
        }

        self.input(from, NodeInput::ExportDone { file });
        self.input(from, NodeInput::SnapshotSent { peer: to, is_ok });
    }

    /// Fails if either disk does. The receiver then keeps no partial file, as a server does not.
    fn copy_database(
        &self,
        from: u64,
        export: &FileName,
        to: u64,
        received: &FileName,
    ) -> Result<(), DiskError> {
        let data = self.disks[&from].read_at(export, 0, usize::MAX)?;
        let mut disk = self.disks[&to].clone();
        complete_writes(&disk);

        let file = received.parent().join("tmp-received-1");
        let ops = [
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 0, data },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Rename { from: file.clone(), to: received.clone() },
            DiskOp::SyncDir { dir: received.parent() },
        ];

        let result = ops.iter().try_for_each(|op| disk.execute(op));
        if result.is_err() {
            _ = disk.execute(&DiskOp::Remove { file });
        }
        result
    }

    /// Delivers messages until there are none.
    pub(crate) fn deliver_all(&mut self) {
        while self.deliver() {}
    }

    /// Delivers one message, or drops it if its link is blocked. Returns `false` if there is none.
    pub(crate) fn deliver(&mut self) -> bool {
        let Some(message) = self.network.pop_front() else { return false };
        let from = message.from.0;
        let to = message.to.0;

        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if bytes + message.context.len() > 1_000 && self.narrow_links.contains(&(from, to)) {
            self.blocked_links.insert((from, to));
        }

        let is_large = message.kind == MessageKind::App && !message.entries.is_empty();
        let is_lost = is_large && self.black_holes.contains(&from);
        if self.nodes.contains_key(&to) && !self.blocked_links.contains(&(from, to)) && !is_lost {
            self.input(to, NodeInput::Message(message));
        }
        true
    }

    /// Advances time in steps of ten milliseconds.
    pub(crate) fn run(&mut self, ms: u64) {
        let until = self.now + ms;
        while self.now < until {
            self.now = self.now + 10;
            let ids: Vec<u64> = self.nodes.keys().copied().collect();
            for id in ids {
                self.input(id, NodeInput::Wake);
            }
            self.deliver_all();
        }
    }

    /// Runs until `done`, for at most a minute.
    pub(crate) fn run_until(&mut self, what: &str, done: impl Fn(&TestCluster) -> bool) {
        for _ in 0..6_000 {
            if done(self) {
                return;
            }
            self.run(10);
        }
        panic!("a minute passed without: {what}");
    }

    /// The fields of each line with this text that a member has logged since its start.
    pub(crate) fn logged(&self, id: u64, text: &str) -> Vec<BTreeMap<&'static str, String>> {
        let lines = self.nodes[&id].outputs.events.iter().filter_map(|event| match event {
            NodeEvent::Log { text: logged, fields, .. } if logged.starts_with(text) => Some(fields),
            _ => None,
        });

        lines.map(|fields| fields.iter().cloned().collect()).collect()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.nodes.keys().copied().find(|id| self.node(*id).is_leader())
    }

    /// Runs until every node has published itself and a leader is ready. Returns the leader.
    pub(crate) fn run_until_serving(&mut self) -> u64 {
        self.run_until("all nodes serve", |world| {
            let is_started =
                |id: &u64| world.node(*id).members().member(*id).is_some_and(Member::is_started);
            let is_primary = |id: u64| world.node(id).lessor().is_primary();
            world.nodes.keys().all(is_started) && world.leader().is_some_and(is_primary)
        });
        self.leader().unwrap()
    }

    pub(crate) fn start_call(
        &mut self,
        id: u64,
        method: Method,
        request: &impl prost::Message,
    ) -> CallId {
        self.start_call_bytes(id, method, request.encode_to_vec().into())
    }

    pub(crate) fn start_call_bytes(&mut self, id: u64, method: Method, body: Bytes) -> CallId {
        self.next_call_id += 1;
        let call_id = CallId(self.next_call_id);
        self.input(
            id,
            NodeInput::Call { id: call_id, method, body, credentials: self.credentials.clone() },
        );
        call_id
    }

    /// Whether the response is a large range.
    pub(crate) fn is_large(&self, id: u64, call_id: CallId) -> bool {
        self.nodes[&id].outputs.ranges.contains_key(&call_id)
    }

    pub(crate) fn has_response(&self, id: u64, call_id: CallId) -> bool {
        self.is_large(id, call_id) || self.nodes[&id].outputs.replies.contains_key(&call_id)
    }

    pub(crate) fn wait_for_response<M: prost::Message + Default>(
        &mut self,
        id: u64,
        call_id: CallId,
    ) -> Result<M, Error> {
        self.run_until("a reply", |world| world.has_response(id, call_id));

        self.take_response(id, call_id).map(|bytes| M::decode(bytes).unwrap())
    }

    /// Takes the response to a call that has one.
    pub(crate) fn take_response(&mut self, id: u64, call_id: CallId) -> Result<Bytes, Error> {
        let running = self.nodes.get_mut(&id).unwrap();

        match running.outputs.ranges.remove(&call_id) {
            Some(range) => read_large_range(running.host.node(), range),
            None => running.outputs.replies.remove(&call_id).unwrap(),
        }
    }

    pub(crate) fn call<M: prost::Message + Default>(
        &mut self,
        id: u64,
        method: Method,
        request: &impl prost::Message,
    ) -> Result<M, Error> {
        let call_id = self.start_call(id, method, request);
        self.wait_for_response(id, call_id)
    }

    pub(crate) fn put(&mut self, id: u64, key: &str, value: &str) -> i64 {
        let reply: pb::PutResponse = self.call(id, Method::Put, &put_request(key, value)).unwrap();
        reply.header.unwrap().revision
    }

    pub(crate) fn get(&mut self, id: u64, key: &str) -> Option<String> {
        let request = pb::RangeRequest { key: bytes(key), ..Default::default() };
        let reply: pb::RangeResponse = self.call(id, Method::Range, &request).unwrap();
        reply.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    }

    /// Hashes the current keys. The request names the current revision, because a compaction at
    /// revision 0 leaves a hash that would be returned for revision 0.
    pub(crate) fn hash(&mut self, id: u64) -> (u32, i64) {
        let revision = self.nodes[&id].host.node().store().current();
        let request = pb::HashKvRequest { revision };
        let reply: pb::HashKvResponse = self.call(id, Method::HashKv, &request).unwrap();
        (reply.hash, reply.hash_revision)
    }

    pub(crate) fn take_watch_responses(&mut self, id: u64) -> Vec<pb::WatchResponse> {
        let outputs = &mut self.nodes.get_mut(&id).unwrap().outputs;
        std::mem::take(&mut outputs.watch).into_iter().map(|(_, response)| response).collect()
    }
}

/// Completes the batches that a deferring disk holds.
pub(crate) fn complete_writes(disk: &MemDisk) {
    for queue in [DiskQueue::Log, DiskQueue::Bulk] {
        while disk.complete_next(queue).is_some() {}
    }
}

pub(crate) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn put_request(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

pub(crate) fn watch_request(key: &str, end: &str, start: i64) -> Bytes {
    let create = pb::WatchCreateRequest {
        key: bytes(key),
        range_end: bytes(end),
        start_revision: start,
        prev_kv: true,
        ..Default::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    request.encode_to_vec().into()
}

/// Reads a large range to its end.
fn read_large_range(node: &Node, mut range: LargeRange) -> Result<Bytes, Error> {
    let mut length = None;
    let mut all = Vec::new();
    loop {
        match range.next(node)? {
            RangeStep::Pending => {}
            RangeStep::Length(bytes) => assert!(length.replace(bytes).is_none() && all.is_empty()),
            RangeStep::Bytes(bytes) => all.extend_from_slice(&bytes),
            RangeStep::Done => {
                assert_eq!(length, Some(all.len() as u64));
                return Ok(all.into());
            }
        }
    }
}
