//! Responses that are too large for a turn, or whose values are not in the page cache.

use norn_node::{Credentials, Method, NodeInput, StreamId, WatchOutput, WatchPart};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message as _;

use crate::world::{TestCluster, bytes, put_request, watch_request};

/// A single member with `keys` values of `value_bytes` under "k", and no block cache.
fn filled(
    keys: usize,
    value_bytes: usize,
    tune: impl Fn(&mut norn_node::Config),
) -> (TestCluster, u64) {
    let mut world = TestCluster::new(1, |config| {
        config.cache_bytes = 0;
        tune(config);
    });
    let id = world.run_until_serving();

    for i in 0..keys {
        world.put(id, &format!("k{i:05}"), &format!("{i:0value_bytes$}"));
    }
    // Until the values are written, they are read from memory.
    world.run(200);
    (world, id)
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() }
}

fn delete(key: &str, end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), range_end: bytes(end), prev_kv }
}

fn txn(requests: Vec<Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) });
    pb::TxnRequest { success: success.collect(), ..Default::default() }
}

/// Each range sees the operations before it, and none of those after it.
#[test]
fn deferred_txn_response_equals_the_one_read_in_its_turn() {
    let replace =
        |key| Request::RequestPut(pb::PutRequest { prev_kv: true, ..put_request(key, "new") });
    let descending = pb::RangeRequest { sort_order: 2, sort_target: 4, limit: 3, ..all() };
    let request = txn(vec![
        Request::RequestRange(all()),
        replace("k00001"),
        Request::RequestRange(all()),
        Request::RequestTxn(txn(vec![
            Request::RequestDeleteRange(delete("k00002", "k00005", true)),
            Request::RequestRange(descending),
            replace("k9"),
        ])),
        Request::RequestPut(put_request("k00000", "last")),
        Request::RequestDeleteRange(delete("k00004", "k00007", true)),
        Request::RequestRange(pb::RangeRequest { count_only: true, ..all() }),
    ]);

    let run = |records, miss_one_in| {
        let (mut world, id) = filled(10, 20, |config| config.compact_records = records);
        world.disks[&id].miss_page_cache(miss_one_in);
        let call_id = world.start_call(id, Method::Txn, &request);
        world.run(20);
        let is_large = world.is_large(id, call_id);

        // Neither later writes nor a compaction may show in the response.
        world
            .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
            .unwrap();
        let revision = world.node(id).store().current();
        let compaction = pb::CompactionRequest { revision, physical: false };
        world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();
        world.run(500);

        (is_large, world.wait_for_response::<pb::TxnResponse>(id, call_id).unwrap())
    };

    let (is_large, expected) = run(1_000, 0);
    assert!(!is_large);

    let values = |i: usize| match &expected.responses[i].response {
        Some(pb::response_op::Response::ResponseRange(range)) => {
            range.kvs.iter().map(|kv| kv.value.len()).collect::<Vec<_>>()
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(values(0), [20; 10]);
    assert_eq!(values(2), [20, 3, 20, 20, 20, 20, 20, 20, 20, 20]);

    assert_eq!(run(2, 0), (true, expected.clone()));
    assert_eq!(run(1_000, 1), (true, expected));
}

#[test]
fn large_comparison_is_evaluated_between_turns_in_the_state_of_its_call() {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};

    let compare = |key: &str, result: CompareResult, target: CompareTarget, operand| pb::Compare {
        key: bytes(key),
        range_end: bytes("l"),
        result: result as i32,
        target: target as i32,
        target_union: Some(operand),
    };
    let values_below = |key, limit: usize| {
        let operand = TargetUnion::Value(bytes(&format!("{limit:020}")));
        compare(key, CompareResult::Less, CompareTarget::Value, operand)
    };
    let revisions_below = |limit| {
        compare("k", CompareResult::Less, CompareTarget::Mod, TargetUnion::ModRevision(limit))
    };
    let future = pb::RangeRequest { revision: 1_000, ..all() };

    // The last of the 30 keys has the value 29 and the revision 31.
    for (comparisons, failure, expected) in [
        (vec![values_below("k", 30), revisions_below(32)], future.clone(), Ok(true)),
        (vec![values_below("k", 29)], all(), Ok(false)),
        (vec![values_below("k", 30), revisions_below(31)], all(), Ok(false)),
        (vec![revisions_below(32), values_below("kk", 30)], all(), Ok(false)),
        (vec![values_below("k", 29)], future, Err(norn_node::Error::FutureRevision)),
    ] {
        let request = pb::TxnRequest {
            compare: comparisons,
            failure: txn(vec![Request::RequestRange(failure)]).success,
            ..txn(vec![Request::RequestRange(pb::RangeRequest { count_only: true, ..all() })])
        };

        let run = |records, miss_one_in| {
            let (mut world, id) = filled(30, 20, |config| config.compact_records = records);
            world.disks[&id].miss_page_cache(miss_one_in);
            let call_id = world.start_call(id, Method::Txn, &request);
            world.run(20);
            let is_large = world.is_large(id, call_id);

            let revision = world.put(id, "k00029", "changed");
            let compaction = pb::CompactionRequest { revision, physical: false };
            world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();
            world.run(500);

            (is_large, world.wait_for_response::<pb::TxnResponse>(id, call_id))
        };

        let (is_large, in_turn) = run(1_000, 0);
        assert!(!is_large);
        assert_eq!(in_turn.clone().map(|response| response.succeeded), expected);
        assert_eq!(run(2, 0), (true, in_turn.clone()));
        assert_eq!(run(2, 3), (true, in_turn));
    }
}

#[test]
fn turn_reads_a_bounded_amount_however_many_reads_it_serves() {
    let (mut world, id) = filled(1, 60_000, |_| {});
    let body: bytes::Bytes =
        pb::RangeRequest { key: bytes("k00000"), ..Default::default() }.encode_to_vec().into();

    let calls = (1_000..2_000).map(|call_id| NodeInput::Call {
        id: norn_node::CallId(call_id),
        method: Method::Range,
        body: body.clone(),
        credentials: Credentials::None,
    });

    let running = world.nodes.get_mut(&id).unwrap();
    running.host.run_turn(world.now, calls, &mut running.outputs);

    let read = running.outputs.replies.len();
    let unread = running.outputs.ranges.len();
    assert!(read + unread == 1_000 && (1..=70).contains(&read), "{read} and {unread}");
}

#[test]
fn comparison_of_an_uncached_value_waits_without_delaying_other_writes() {
    let (mut world, id) = filled(3, 10_000, |_| {});
    world.disks[&id].miss_page_cache(1);

    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Value.into(),
        key: bytes("k00000"),
        target_union: Some(pb::compare::TargetUnion::Value(bytes(&"0".repeat(10_000)))),
        ..Default::default()
    };
    let request = pb::TxnRequest {
        compare: vec![compare],
        ..txn(vec![Request::RequestPut(put_request("a", ""))])
    };

    let before = world.node(id).store().current();
    let call_id = world.start_call(id, Method::Txn, &request);

    assert_eq!(
        world.node(id).raft().last_index().0,
        world.node(id).applied(),
        "it is not proposed"
    );
    assert_eq!(
        (world.node(id).store().current(), world.node(id).deadline()),
        (before, world.now + 1)
    );

    assert!(world.wait_for_response::<pb::TxnResponse>(id, call_id).unwrap().succeeded);
}

fn open_watch(world: &mut TestCluster, id: u64, stream: u64, start: i64) {
    let stream = StreamId(stream);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", start) });
}

/// Bytes of all responses and parts that the node has sent.
fn sent_bytes(world: &TestCluster, id: u64) -> usize {
    let outputs = &world.nodes[&id].outputs;
    let parts =
        outputs.watch_parts.iter().map(|(_, part)| WatchOutput::Part(part.clone()).bytes().len());
    outputs.watch.iter().map(|(_, response)| response.encoded_len()).chain(parts).sum()
}

/// Consumes one stream until it has had `count` events. Returns its responses.
fn read_events(
    world: &mut TestCluster,
    id: u64,
    stream: u64,
    count: usize,
) -> Vec<pb::WatchResponse> {
    for _ in 0..10_000 {
        let responses = world.nodes[&id].outputs.watch.iter().filter(|(of, _)| of.0 == stream);
        if responses.clone().map(|(_, response)| response.events.len()).sum::<usize>() >= count {
            return responses.map(|(_, response)| response.clone()).collect();
        }
        world.now = world.now + 1;
        world.input(id, NodeInput::WatchDrained { stream: StreamId(stream), count: usize::MAX });
    }
    panic!("stream {stream} never gets {count} events");
}

#[test]
fn stalled_streams_share_a_pool_and_delay_no_other() {
    const KEYS: usize = 200;
    const STREAM_BYTES: usize = 100_000;
    let (mut world, id) =
        filled(KEYS, 10_000, |config| config.watch_limits.bytes_in_flight = STREAM_BYTES);
    for stream in 1..=100 {
        open_watch(&mut world, id, stream, 0);
    }

    world.disks[&id].miss_page_cache(3);
    world
        .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
        .unwrap();
    world.put(id, "k", "later");
    world.run(5_000);

    let held = sent_bytes(&world, id);
    assert!(held < 8 * STREAM_BYTES + 100 * 2 * (16 << 10), "{held} of {}", 100 * KEYS * 10_000);
    assert!(world.node(id).deadline() > world.now, "stalled streams cause no turns");

    let [_, deleted, later] = &read_events(&mut world, id, 50, KEYS + 1)[..] else {
        panic!("not three")
    };
    let previous = deleted.events.iter().map(|event| event.prev_kv.clone().unwrap().value);
    assert!(previous.eq((0..KEYS).map(|i| format!("{i:010000}"))));
    assert_eq!(later.events[0].kv.as_ref().unwrap().value, "later");
}

#[test]
fn preview_has_the_bytes_of_its_response() {
    let (mut world, id) =
        filled(200, 10_000, |config| config.watch_limits.bytes_in_flight = 20_000);
    open_watch(&mut world, id, 1, 0);
    world.input(id, NodeInput::WatchPreviews { stream: StreamId(1) });

    world
        .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
        .unwrap();

    let [_, deleted] = &read_events(&mut world, id, 1, 200)[..] else { panic!("not two") };
    let parts = world.nodes[&id].outputs.watch_parts.iter().map(|(_, part)| part.clone());
    assert!(matches!(parts.clone().next(), Some(WatchPart::Preview { .. })));
    let sent: Vec<u8> = parts.flat_map(|part| WatchOutput::Part(part).bytes().to_vec()).collect();
    let (preview, response) = sent.split_at(sent.len() / 2);
    assert!(preview == response && pb::WatchResponse::decode(response).unwrap() == *deleted);
}

#[test]
fn compaction_waits_for_a_streamed_response_only_while_it_makes_progress() {
    let (mut world, id) =
        filled(200, 10_000, |config| config.watch_limits.bytes_in_flight = 20_000);
    for stream in 1..=2 {
        open_watch(&mut world, id, stream, 0);
    }
    world
        .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
        .unwrap();

    let compaction = pb::CompactionRequest { revision: world.put(id, "a", ""), physical: false };
    world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();
    world.run(5_000);

    assert!(
        read_events(&mut world, id, 1, 200)[1].events.iter().all(|event| event.prev_kv.is_some())
    );
    assert!(world.node(id).store().is_compacting());

    world.run_until("the compaction", |world| !world.node(id).store().is_compacting());
    world.input(id, NodeInput::WatchDrained { stream: StreamId(2), count: usize::MAX });
    assert_eq!(world.nodes[&id].outputs.watch_parts.last(), Some(&(StreamId(2), WatchPart::Abort)));
    assert_eq!(world.node(id).watchers().stream_count(), 1);
}

#[test]
fn compaction_whose_space_is_needed_does_not_wait_for_a_watcher() {
    let (mut world, id) =
        filled(200, 10_000, |config| config.watch_limits.bytes_in_flight = 20_000);
    open_watch(&mut world, id, 1, 0);
    world
        .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
        .unwrap();

    let compaction = pb::CompactionRequest { revision: world.put(id, "a", ""), physical: false };
    let raise = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: id,
        alarm: pb::AlarmType::Nospace.into(),
    };

    world.call::<pb::AlarmResponse>(id, Method::Alarm, &raise).unwrap();
    world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();
    world.run(2_000);
    assert!(world.node(id).store().is_compacting());

    world.run(2_000);
    assert!(!world.node(id).store().is_compacting());
}

/// The index of watchers would yield a pair for each watcher and event.
#[test]
fn revision_with_many_events_reaches_many_watchers() {
    let (mut world, id) = filled(5_000, 1, |_| {});
    for stream in 1..=20 {
        open_watch(&mut world, id, stream, 0);
    }

    let deleted: pb::DeleteRangeResponse =
        world.call(id, Method::DeleteRange, &delete("k", "l", false)).unwrap();
    open_watch(&mut world, id, 21, deleted.header.unwrap().revision - 1);

    for (stream, count) in [(1, 5_000), (20, 5_000), (21, 5_001)] {
        let responses = read_events(&mut world, id, stream, count);
        let events = &responses.last().unwrap().events;
        let keys = events.iter().map(|event| event.prev_kv.clone().unwrap().key);
        assert!(keys.eq((0..5_000).map(|i| format!("k{i:05}"))), "stream {stream}");
    }
}

#[test]
fn turns_to_catch_up_grow_linearly_with_the_watchers_of_a_stream() {
    let turns = |watchers: usize| {
        let (mut world, id) = filled(10_000, 1, |_| {});

        let stream = StreamId(1);
        let create = |i| NodeInput::WatchRequest {
            stream,
            body: watch_request(&format!("k{:05}", i * 7_919 % 10_000), "", 1),
        };
        let open = NodeInput::WatchOpen { stream, credentials: Credentials::None };
        let running = world.nodes.get_mut(&id).unwrap();
        running.host.run_turn(
            world.now,
            std::iter::once(open).chain((0..watchers).map(create)),
            &mut running.outputs,
        );

        let mut turns = 0;
        while world.node(id).watchers().catching_up_count() > 0 {
            world.input(id, NodeInput::WatchDrained { stream, count: usize::MAX });
            world.now = world.now + 1;
            turns += 1;
        }
        assert_eq!(world.node(id).watchers().event_count(), watchers as u64);
        turns
    };

    let few = turns(2_500);
    let many = turns(10_000);
    assert!(many <= 5 * few, "{few} and {many} turns");
}

#[test]
fn watchers_of_a_full_stream_advance_together() {
    const WATCHERS: usize = 600;
    let (mut world, id) = filled(0, 0, |config| config.watch_limits.responses_in_flight = 16);
    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    for _ in 0..WATCHERS {
        world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", 0) });
    }

    // The client reads 16 responses for each write, which would be 600.
    for _ in 0..200 {
        world.put(id, "k", "v");
        world.input(id, NodeInput::WatchDrained { stream, count: usize::MAX });
        world.run(2);
    }

    let mut events = [0; WATCHERS];
    for response in world.take_watch_responses(id) {
        events[response.watch_id as usize] += response.events.len();
    }
    let least = events.iter().min().unwrap();
    let most = events.iter().max().unwrap();
    assert!(2 * least >= *most && *least > 0, "between {least} and {most} events");
}

/// Creates a watcher on stream 1.
fn add_watcher(world: &mut TestCluster, id: u64, key: &str, end: &str, start: i64) {
    let body = watch_request(key, end, start);
    world.input(id, NodeInput::WatchRequest { stream: StreamId(1), body });
}

#[test]
fn long_replay_delays_neither_a_live_watcher_nor_a_short_replay() {
    const KEYS: usize = 2_000;
    let (mut world, id) = filled(KEYS, 10_000, |_| {});
    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });

    let recent = world.put(id, "recent", "");
    add_watcher(&mut world, id, "live", "", 0);
    add_watcher(&mut world, id, "k", "l", 1);

    world.run(1_000);
    world.put(id, "live", "");
    add_watcher(&mut world, id, "recent", "", recent);

    let responses = read_events(&mut world, id, 1, KEYS + 2);
    let keys = responses.iter().flat_map(|response| &response.events);
    let keys: Vec<_> = keys.map(|event| event.kv.clone().unwrap().key).collect();
    for key in ["live", "recent"] {
        let before = keys.iter().position(|other| other == key).unwrap();
        assert!(before < KEYS / 4, "{key} comes after {before} events of the replay");
    }
}

#[test]
fn large_delete_reaches_wide_and_narrow_watchers() {
    const KEYS: usize = 70_000;
    let (mut world, id) = filled(0, 0, |_| {});
    let key = |i| format!("k{i:05}");
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|i| Request::RequestPut(put_request(&key(i), "")));
        world.call::<pb::TxnResponse>(id, Method::Txn, &txn(puts.collect())).unwrap();
    }

    world.input(id, NodeInput::WatchOpen { stream: StreamId(1), credentials: Credentials::None });
    let ranges = [0..KEYS, 4_000..4_200, 60_000..60_001, KEYS..KEYS + 1];
    for range in &ranges {
        add_watcher(&mut world, id, &key(range.start), &key(range.end), 0);
    }

    world
        .call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &delete("k", "l", false))
        .unwrap();

    let responses = read_events(&mut world, id, 1, KEYS + 201);
    for (watcher, range) in (0..).zip(ranges) {
        let events = responses
            .iter()
            .filter(|response| response.watch_id == watcher)
            .flat_map(|response| &response.events);
        let keys = events.map(|event| event.kv.clone().unwrap().key);
        assert!(keys.eq(range.filter(|i| *i < KEYS).map(key)), "watcher {watcher}");
    }
}

#[test]
fn large_event_reaches_each_stream_that_gets_it_in_parts() {
    let (mut world, id) = filled(1, 60_000, |config| config.watch_limits.bytes_in_flight = 250_000);
    for stream in 1..=20 {
        open_watch(&mut world, id, stream, 0);
    }

    let value = "v".repeat(100_000);
    world.put(id, "k00000", &value);
    world.run(1_000);
    assert!(world.nodes[&id].outputs.watch_parts.len() >= 10, "few streams get it in parts");

    for stream in 1..=20 {
        let event = read_events(&mut world, id, stream, 1).pop().unwrap().events.remove(0);
        assert!(event.kv.unwrap().value == value && event.prev_kv.unwrap().value.len() == 60_000);
    }
}

#[test]
fn compaction_does_not_cancel_a_paced_replay_that_fits_into_its_stream() {
    const KEYS: usize = 800;
    let (mut world, id) = filled(KEYS, 10_000, |_| {});
    world.input(id, NodeInput::WatchOpen { stream: StreamId(1), credentials: Credentials::None });
    add_watcher(&mut world, id, "live", "", 0);
    add_watcher(&mut world, id, "k", "l", 1);

    world.run(1_000);
    assert!(sent_bytes(&world, id) < 3 << 20, "the replay is not paced");

    let compaction = pb::CompactionRequest { revision: world.put(id, "a", ""), physical: true };
    world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();

    add_watcher(&mut world, id, "k", "l", 1);
    world.run(1_000);
    let responses = read_events(&mut world, id, 1, KEYS);
    let cancelled = responses.iter().filter(|response| response.canceled);
    assert!(cancelled.map(|response| response.watch_id).eq([2]));
}

/// The watchers outnumber the responses that a stream may have in flight.
#[test]
fn compaction_cancels_watchers_after_a_pause_only_if_their_client_stops_reading() {
    const WATCHERS: usize = 2_000;
    let stream = StreamId(1);

    let read_for = |world: &mut TestCluster, id, ms| {
        let mut responses = Vec::new();
        for _ in 0..ms {
            responses.extend(world.take_watch_responses(id));
            world.input(id, NodeInput::WatchDrained { stream, count: usize::MAX });
            world.run(1);
        }
        responses
    };

    for is_reading in [true, false] {
        let (mut world, id) = filled(0, 0, |_| {});
        world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
        for _ in 0..WATCHERS {
            add_watcher(&mut world, id, "k", "", 0);
            read_for(&mut world, id, 1);
        }

        world.put(id, "k", "1");
        assert_eq!(read_for(&mut world, id, 60).len(), WATCHERS);

        world.put(id, "k", "2");
        let compaction =
            pb::CompactionRequest { revision: world.put(id, "k", "3"), physical: false };
        world.call::<pb::CompactionResponse>(id, Method::Compact, &compaction).unwrap();

        if !is_reading {
            world.run(5_000);
        }

        let responses = read_for(&mut world, id, 1_000);
        let events: usize = responses.iter().map(|response| response.events.len()).sum();

        assert_eq!(responses.iter().any(|response| response.canceled), !is_reading);
        assert_eq!(events == 2 * WATCHERS, is_reading);
    }
}

#[test]
fn previous_values_and_many_short_replays_are_paced_too() {
    let (mut world, id) = filled(200, 50_000, |_| {});
    let first = world.node(id).store().current() + 1;

    for i in 0..200 {
        let one = delete(&format!("k{i:05}"), "", false);
        world.call::<pb::DeleteRangeResponse>(id, Method::DeleteRange, &one).unwrap();
    }

    world.input(id, NodeInput::WatchOpen { stream: StreamId(1), credentials: Credentials::None });
    add_watcher(&mut world, id, "live", "", 0);
    add_watcher(&mut world, id, "k", "l", first);
    for _ in 0..30 {
        add_watcher(&mut world, id, "k", "l", first + 190);
    }

    world.run(1_000);
    assert!(sent_bytes(&world, id) < 4 << 20, "{} bytes", sent_bytes(&world, id));
    read_events(&mut world, id, 1, 200 + 30 * 10);
}

/// The connection takes every response at once, as it does while the client's window is open.
#[test]
fn events_of_many_lagging_watchers_share_responses() {
    const WATCHERS: usize = 1_000;
    const WRITES: usize = 50;
    let (mut world, id) = filled(0, 0, |_| {});
    let stream = StreamId(1);
    let read_for_a_millisecond = |world: &mut TestCluster| {
        world.now = world.now + 1;
        for _ in 0..WATCHERS / 100 {
            world.input(id, NodeInput::WatchDrained { stream, count: usize::MAX });
        }
    };

    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    for _ in 0..WATCHERS {
        world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", 0) });
    }
    read_for_a_millisecond(&mut world);
    world.take_watch_responses(id);

    for _ in 0..WRITES {
        world.put(id, "k", "v");
        for _ in 0..10 {
            read_for_a_millisecond(&mut world);
        }
    }
    for _ in 0..220 {
        read_for_a_millisecond(&mut world);
    }

    let responses = world.take_watch_responses(id);
    let events: usize = responses.iter().map(|response| response.events.len()).sum();
    assert_eq!(events, WATCHERS * WRITES);
    assert!(responses.len() < events / 3, "{} responses", responses.len());
}
