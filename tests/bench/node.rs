//! Benchmarks of whole turns of a node: all work between an encoded request and its encoded reply,
//! without connections and a real disk.

use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group};
use norn_node::{
    CallId, Config, Credentials, Error, Host, LargeRange, Member, Method, Node, NodeEvent,
    NodeInput, Ports, RangeStep, Start, StreamId, Time,
};
use norn_proto::etcdserverpb as pb;
use norn_raft::Message;
use norn_storage::MemDisk;
use norn_tests::rng::Rng;
use prost::Message as _;

use crate::records::{key, value};

const KEYS: u64 = 10_000;
/// Number of requests in a turn under load.
const BATCH: u64 = 64;
/// Entries between two snapshots. The log is purged up to a snapshot, so this limits the memory of
/// the simulated disk.
const SNAPSHOT_COUNT: u64 = 10_000;

/// A sink that counts replies and drops them.
#[derive(Default)]
struct Sink {
    replies: u64,
    ranges: Vec<LargeRange>,
}

impl Ports for Sink {
    fn send(&mut self, _: Vec<Message>) {}

    fn reply(&mut self, _: CallId, result: Result<Bytes, Error>) {
        result.expect("an accepted request");
        self.replies += 1;
    }

    fn range(&mut self, _: CallId, range: LargeRange) {
        self.ranges.push(range);
    }

    fn watch(&mut self, _: StreamId, _: Bytes) {}

    fn watch_part(&mut self, _: StreamId, _: norn_node::WatchPart) {}

    fn export_part(&mut self, _: norn_storage::FileName, _: norn_node::ExportPart) {}

    fn event(&mut self, event: NodeEvent) {
        assert!(!matches!(event, NodeEvent::Failed { .. }), "{event:?}");
    }
}

struct SingleNode {
    host: Host<MemDisk, MemDisk>,
    sink: Sink,
    now: Time,
    call_id: u64,
}

impl SingleNode {
    /// A single-member cluster with a leader and `KEYS` keys.
    fn new() -> SingleNode {
        let url = "http://n1:2380";
        let member = Member::new("n1", vec![url.into()], "t", None);
        let mut config = Config::new("n1", url);
        config.start = Start::New { members: vec![member], token: "t".into() };
        config.snapshot_count = SNAPSHOT_COUNT;

        let mut disk = MemDisk::new();
        let reader = disk.clone();
        let now = Time::from_ms(1);
        let node = Node::open(&mut disk, reader, config, now).expect("an empty disk");

        let mut single =
            SingleNode { host: Host::new(node, disk), sink: Sink::default(), now, call_id: 0 };

        while !single.host.node().lessor().is_primary() {
            single.now = single.now + 10;
            single.host.run_turn(single.now, [NodeInput::Wake], &mut single.sink);
        }

        for number in 0..KEYS {
            single.run_calls(Method::Put, [put(number)]);
        }
        single
    }

    /// Runs one turn with these requests. All complete within it, because this disk has no latency.
    fn run_calls(&mut self, method: Method, bodies: impl IntoIterator<Item = Bytes>) {
        let call_id = &mut self.call_id;
        let inputs = bodies.into_iter().map(|body| {
            *call_id += 1;
            NodeInput::Call { id: CallId(*call_id), method, body, credentials: Credentials::None }
        });
        self.host.run_turn(self.now, inputs, &mut self.sink);

        for mut range in self.sink.ranges.drain(..) {
            while !matches!(range.next(self.host.node()).expect("a chunk"), RangeStep::Done) {}
            self.sink.replies += 1;
        }
        assert_eq!(self.sink.replies, self.call_id);
    }
}

fn put(number: u64) -> Bytes {
    pb::PutRequest { key: key(number), value: value(), ..Default::default() }.encode_to_vec().into()
}

fn range(start: u64, end: u64) -> Bytes {
    let range_end = if end == 0 { Bytes::new() } else { key(end) };
    let request = pb::RangeRequest { key: key(start), range_end, ..Default::default() };
    request.encode_to_vec().into()
}

fn bench_turns(criterion: &mut Criterion) {
    let mut single = SingleNode::new();
    let mut rng = Rng::new(7);
    let drawn: Vec<u64> = (0..KEYS).map(|_| rng.below(KEYS)).collect();

    let puts: Vec<Bytes> = drawn.iter().map(|number| put(*number)).collect();
    let gets: Vec<Bytes> = drawn.iter().map(|number| range(*number, 0)).collect();
    let lists: Vec<Bytes> =
        (0..100).map(|_| rng.below(KEYS - 1000)).map(|start| range(start, start + 1000)).collect();

    let mut group = criterion.benchmark_group("node");
    for (name, method, bodies, batch) in [
        ("get/1", Method::Range, &gets, 1),
        ("get/64", Method::Range, &gets, BATCH),
        ("range_of_1000", Method::Range, &lists, 1),
        ("put/1", Method::Put, &puts, 1),
        ("put/64", Method::Put, &puts, BATCH),
    ] {
        let mut position = 0;
        group.throughput(Throughput::Elements(batch));
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                let requests = (0..batch).map(|_| {
                    position = (position + 1) % bodies.len();
                    bodies[position].clone()
                });
                single.run_calls(method, requests);
            });
        });
    }

    group.finish();
}

criterion_group! {
    name = benches;
    // The time is short, because there is no compaction, and all that is put stays in memory.
    config = Criterion::default()
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(2));
    targets = bench_turns
}
