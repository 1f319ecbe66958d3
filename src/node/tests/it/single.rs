//! A single node: requests, durability, leases, watches, alarms.

use bytes::Bytes;
use norn_node::{CallId, Credentials, Error, Method, NodeInput, ShortRange, StreamId};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead as _, FileName};
use prost::Message;

use crate::world::{TestCluster, bytes, put_request, watch_request};

fn single_node() -> (TestCluster, u64) {
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();
    (world, id)
}

#[test]
fn put_get_restart() {
    let (mut world, id) = single_node();
    assert_eq!(world.put(id, "foo", "bar"), 2);
    assert_eq!(world.put(id, "foo", "baz"), 3);
    assert_eq!(world.get(id, "foo").as_deref(), Some("baz"));

    let hash = world.hash(id);
    for seed in 0..20 {
        world.crash(id, seed);
        world.start(id);
        world.run_until_serving();
        assert_eq!(world.get(id, "foo").as_deref(), Some("baz"), "seed {seed}");
        assert_eq!(world.hash(id), hash);
    }

    assert_eq!(world.put(id, "a", "1"), 4);
}

#[test]
fn read_between_turns_matches_read_in_a_turn() {
    let (mut world, id) = single_node();
    for number in 0..1_500 {
        world.put(id, &format!("k{number:04}"), &format!("{}", number % 7));
    }

    let delete = pb::DeleteRangeRequest { key: bytes("k0003"), ..Default::default() };
    let _: pb::DeleteRangeResponse = world.call(id, Method::DeleteRange, &delete).unwrap();
    let compaction = pb::CompactionRequest { revision: 1_000, physical: true };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();

    let key = |key: &str| pb::RangeRequest { key: bytes(key), ..Default::default() };
    let all = || pb::RangeRequest { range_end: bytes("l"), ..key("k") };
    let some = || pb::RangeRequest { range_end: bytes("k0500"), ..key("k0") };
    let short = [
        key("k0001"),
        key("k0003"),
        key("nothing"),
        some(),
        pb::RangeRequest { limit: 10, ..all() },
        pb::RangeRequest { limit: 1_000, revision: 1_200, ..all() },
        pb::RangeRequest { count_only: true, ..all() },
        pb::RangeRequest { keys_only: true, serializable: true, ..some() },
        pb::RangeRequest { revision: 999, ..key("k0001") },
        pb::RangeRequest { revision: 9_999, ..key("k0001") },
        pb::RangeRequest { min_mod_revision: 100, max_mod_revision: 200, ..some() },
        // By value, descending.
        pb::RangeRequest { sort_order: 2, sort_target: 4, ..some() },
    ];

    let long = [
        all(),
        pb::RangeRequest { limit: 1_400, ..all() },
        pb::RangeRequest { sort_order: 2, sort_target: 4, limit: 1, ..all() },
    ];

    for (request, is_short) in short
        .iter()
        .map(|request| (request, true))
        .chain(long.iter().map(|request| (request, false)))
    {
        let range = ShortRange::decode(request.encode_to_vec().into()).expect("a valid request");
        assert_eq!(range.is_linearizable(), !request.serializable);
        let direct = range.try_serve(world.node(id));
        assert_eq!(direct.is_some(), is_short, "{request:?}");
        if let Some(direct) = direct {
            let direct = direct.map(|reply| pb::RangeResponse::decode(reply).unwrap());
            assert_eq!(direct, world.call(id, Method::Range, request), "{request:?}");
        }
    }

    for malformed in [key(""), pb::RangeRequest { sort_order: 9, ..key("k") }] {
        assert!(ShortRange::decode(malformed.encode_to_vec().into()).is_none());
    }
}

#[test]
fn acknowledged_writes_survive_any_crash() {
    let mut world = TestCluster::new(1, |config| {
        config.snapshot_count = 20;
        config.checkpoint_interval_ms = 0;
        config.wal_segment_bytes = 4_000;
        config.revlog_segment_bytes = 3_000;
    });
    let id = world.run_until_serving();
    let mut last = 1;

    for round in 0..40u64 {
        for i in 0..7 {
            let key = format!("k{}", (round * 7 + i) % 23);
            last = world.put(id, &key, &format!("{round}.{i}"));
        }
        if round % 5 == 4 {
            let compaction = pb::CompactionRequest { revision: last - 9, physical: round % 2 == 0 };
            let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
        }

        let hash = world.hash(id);
        world.crash(id, round);
        world.start(id);
        world.run_until_serving();
        assert_eq!(world.hash(id), hash, "round {round}");
    }
}

fn put_n_times(world: &mut TestCluster, id: u64, count: usize) {
    for _ in 0..count {
        world.put(id, "key", "a value that is of some length");
    }
}

fn checkpoint_count(world: &TestCluster, id: u64) -> usize {
    let names = world.disks[&id].list(&FileName::new("member/snap")).unwrap();
    names.iter().filter(|name| name.ends_with(".snap")).count()
}

#[test]
fn large_checkpoint_is_deferred_until_amortized() {
    let mut world = TestCluster::new(1, |config| {
        config.snapshot_count = 10;
        config.checkpoint_interval_ms = 0;
        config.snapshots_max = 1000;
    });
    let id = world.run_until_serving();

    for lease in 1..=500 {
        let grant = pb::LeaseGrantRequest { id: lease, ttl: 1000 };
        let _: pb::LeaseGrantResponse = world.call(id, Method::LeaseGrant, &grant).unwrap();
    }

    // Earlier checkpoints do not count: the test begins with one that has all leases.
    let before = checkpoint_count(&world, id);
    while checkpoint_count(&world, id) == before {
        put_n_times(&mut world, id, 1);
    }

    let with_all = checkpoint_count(&world, id);
    put_n_times(&mut world, id, 50);
    assert_eq!(checkpoint_count(&world, id), with_all, "it would write more than was appended");

    put_n_times(&mut world, id, 60);
    assert_eq!(
        checkpoint_count(&world, id),
        with_all + 1,
        "forced at ten times the snapshot count"
    );
}

#[test]
fn checkpoint_interval_is_overridden_by_entry_count() {
    let mut world = TestCluster::new(1, |config| {
        config.snapshot_count = 10;
        config.snapshots_max = 1000;
    });
    let id = world.run_until_serving();

    world.run(1_500);
    put_n_times(&mut world, id, 40);
    let first = checkpoint_count(&world, id);
    assert!(first > 0, "the interval has passed and there are ten entries");

    put_n_times(&mut world, id, 50);
    assert_eq!(checkpoint_count(&world, id), first, "no time has passed");

    put_n_times(&mut world, id, 60);
    assert_eq!(checkpoint_count(&world, id), first + 1, "forced at ten times the snapshot count");

    world.run(1_500);
    put_n_times(&mut world, id, 40);
    assert_eq!(checkpoint_count(&world, id), first + 2, "the interval has passed again");
}

/// `prost::Message` cannot be a trait object.
trait Encode {
    fn encoded(&self) -> Bytes;
}

impl<M: prost::Message> Encode for M {
    fn encoded(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

/// Freeing a million entries at once would stall all clients.
#[test]
fn in_memory_log_is_truncated_incrementally() {
    let entries = 40_000;
    let mut world = TestCluster::new(1, |config| {
        config.memory_entries = entries;
        config.catch_up_entries = 10;
    });
    let id = world.run_until_serving();

    let first = |world: &TestCluster| world.node(id).raft().storage().first_index().0;
    while first(&world) == 1 {
        assert!(world.node(id).applied() <= entries + 1);
        put_n_times(&mut world, id, 1);
    }

    // The put and its completed write were a turn each.
    assert!(first(&world) <= 1 + 2 * 8_192);

    let mut steps = Vec::new();
    while world.node(id).deadline() <= world.now {
        let before = first(&world);
        world.input(id, NodeInput::Wake);
        steps.push(first(&world) - before);
    }
    assert!(steps.len() > 1 && steps.iter().all(|count| *count <= 8_192), "{steps:?}");
    assert_eq!(first(&world) + 9, world.node(id).applied(), "and all of it: {steps:?}");
}

#[test]
fn invalid_requests_return_etcd_errors() {
    let (mut world, id) = single_node();
    let big = "v".repeat(1_572_864 + 1);
    let many = |count: usize| pb::TxnRequest {
        success: (0..count)
            .map(|i| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put_request(
                    &format!("k{i}"),
                    "v",
                ))),
            })
            .collect(),
        ..Default::default()
    };

    let mut refused = |method, request: &dyn Encode| {
        let call_id = world.start_call_bytes(id, method, request.encoded());
        world.wait_for_response::<pb::EmptyResponse>(id, call_id).unwrap_err()
    };

    assert_eq!(refused(Method::Put, &put_request("", "v")), Error::EmptyKey);
    assert_eq!(refused(Method::Put, &put_request("k", &big)), Error::RequestTooLarge);
    assert_eq!(refused(Method::Txn, &many(129)), Error::TooManyOps);
    let future = pb::RangeRequest { key: bytes("k"), revision: 100, ..Default::default() };
    assert_eq!(refused(Method::Range, &future), Error::FutureRevision);
    let lost = pb::PutRequest { lease: 77, ..put_request("k", "v") };
    assert_eq!(refused(Method::Put, &lost), Error::LeaseNotFound);

    let _: pb::TxnResponse = world.call(id, Method::Txn, &many(128)).unwrap();
}

#[test]
fn leases_expire_with_their_keys_in_one_revision() {
    let (mut world, id) = single_node();
    let grant = pb::LeaseGrantRequest { ttl: 3, id: 9 };
    let granted: pb::LeaseGrantResponse = world.call(id, Method::LeaseGrant, &grant).unwrap();
    assert_eq!((granted.id, granted.ttl), (9, 3));
    for key in ["b", "a", "c"] {
        let request = pb::PutRequest { lease: 9, ..put_request(key, "v") };
        let _: pb::PutResponse = world.call(id, Method::Put, &request).unwrap();
    }

    world.input(id, NodeInput::WatchOpen { stream: StreamId(1), credentials: Credentials::None });
    world.input(
        id,
        NodeInput::WatchRequest { stream: StreamId(1), body: watch_request("a", "z", 0) },
    );

    world.run(2_000);
    let renew = pb::LeaseKeepAliveRequest { id: 9 };
    let renewed: pb::LeaseKeepAliveResponse =
        world.call(id, Method::LeaseKeepAlive, &renew).unwrap();
    assert_eq!(renewed.ttl, 3);

    // The remaining time survives a restart in full: nothing expires early.
    world.crash(id, 3);
    world.start(id);
    world.run_until_serving();
    world.input(id, NodeInput::WatchOpen { stream: StreamId(1), credentials: Credentials::None });
    world.input(
        id,
        NodeInput::WatchRequest { stream: StreamId(1), body: watch_request("a", "z", 0) },
    );

    world.run(2_900);
    assert_eq!(world.get(id, "a").as_deref(), Some("v"));
    world.run(2_500);
    assert_eq!(world.get(id, "a"), None);

    let events: Vec<_> =
        world.take_watch_responses(id).into_iter().flat_map(|response| response.events).collect();
    let seen: Vec<_> = events
        .iter()
        .map(|event| {
            let kv = event.kv.as_ref().unwrap();
            (event.r#type, kv.key.clone(), kv.mod_revision)
        })
        .collect();
    let revision = seen[0].2;
    assert_eq!(
        seen,
        ["a", "b", "c"].map(|key| (1, bytes(key), revision)),
        "in byte order, in one revision"
    );
    assert!(events.iter().all(|event| event.prev_kv.is_some()));

    let left: pb::LeaseTimeToLiveResponse = world
        .call(id, Method::LeaseTimeToLive, &pb::LeaseTimeToLiveRequest { id: 9, keys: true })
        .unwrap();
    assert_eq!(left.ttl, -1);
}

#[test]
fn watch_delivers_history_then_live_events() {
    let (mut world, id) = single_node();
    for i in 0..3000 {
        world.put(id, &format!("k{:04}", i % 50), &i.to_string());
    }

    world.input(id, NodeInput::WatchOpen { stream: StreamId(7), credentials: Credentials::None });
    world.input(
        id,
        NodeInput::WatchRequest { stream: StreamId(7), body: watch_request("k", "l", 2) },
    );
    world.put(id, "k9999", "live");
    world.run(100);

    let responses = world.take_watch_responses(id);
    assert!(responses[0].created);
    assert_eq!(revisions(&responses), (2..=3002).collect::<Vec<_>>());
    for event in responses.iter().flat_map(|response| &response.events) {
        let kv = event.kv.as_ref().unwrap();
        assert_eq!(event.prev_kv.is_none(), kv.create_revision == kv.mod_revision);
    }
}

#[test]
fn slow_watcher_has_a_bounded_queue_and_loses_no_events() {
    let (mut world, id) = single_node();
    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", 0) });

    for i in 0..1000 {
        world.put(id, "k", &i.to_string());
    }

    let first = world.take_watch_responses(id);
    assert!(first.len() <= norn_node::RESPONSES_IN_FLIGHT_MAX, "{}", first.len());
    let responses = drain(&mut world, id, stream, first);
    assert_eq!(revisions(&responses), (2..=1001).collect::<Vec<_>>());
}

/// With large values, both the unconsumed bytes and each catch-up step are bounded.
#[test]
fn slow_watcher_of_large_values_uses_bounded_memory() {
    const VALUE: usize = 300_000;
    let (mut world, id) = single_node();
    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "l", 0) });

    for _ in 0..120 {
        world.put(id, "k", &"v".repeat(VALUE));
    }

    let limits = *world.node(id).watchers().limits();
    let first = world.take_watch_responses(id);
    // Each response has the previous value, too.
    let live: usize = first.iter().map(Message::encoded_len).sum();
    assert!(
        live >= limits.bytes_in_flight - 3 * VALUE && live < limits.bytes_in_flight + 3 * VALUE,
        "{live}"
    );

    let responses = drain(&mut world, id, stream, first);
    for response in &responses {
        let len = response.encoded_len();
        assert!(len < 2 * (limits.catch_up_bytes + VALUE), "{len}");
    }
    assert_eq!(revisions(&responses), (2..=121).collect::<Vec<_>>());
}

/// Consumes all responses, including those that consuming others releases.
fn drain(
    world: &mut TestCluster,
    id: u64,
    stream: StreamId,
    first: Vec<pb::WatchResponse>,
) -> Vec<pb::WatchResponse> {
    let mut all = Vec::new();
    let mut next = first;
    while !next.is_empty() {
        // Parts of responses count too.
        world.input(id, NodeInput::WatchDrained { stream, count: usize::MAX });
        all.append(&mut next);
        world.run(20);
        next = world.take_watch_responses(id);
    }
    all
}

fn revisions(responses: &[pb::WatchResponse]) -> Vec<i64> {
    let events = responses.iter().flat_map(|response| &response.events);
    events.map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

#[test]
fn watch_from_compacted_revision_is_canceled() {
    let (mut world, id) = single_node();
    for i in 0..10 {
        world.put(id, "k", &i.to_string());
    }

    let compaction = pb::CompactionRequest { revision: 8, physical: true };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();

    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "", 5) });
    world.run(50);

    let responses = world.take_watch_responses(id);
    assert!(responses[0].created && !responses[0].canceled);
    assert!(responses[1].canceled);
    assert_eq!(responses[1].compact_revision, 8);
    assert_eq!(responses[1].header.as_ref().unwrap().revision, 0);

    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("k", "", 8) });
    world.run(50);
    let events: usize =
        world.take_watch_responses(id).iter().map(|response| response.events.len()).sum();
    assert_eq!(events, 4, "the compacted revision itself can be watched");
}

#[test]
fn full_quota_raises_the_alarm_and_deletes_still_work() {
    let mut world = TestCluster::new(1, |config| config.quota_bytes = 60_000);
    let id = world.run_until_serving();

    let mut refused = None;
    for i in 0..100 {
        let request = put_request(&format!("k{i}"), &"v".repeat(2_000));
        match world.call::<pb::PutResponse>(id, Method::Put, &request) {
            Ok(_) => {}
            Err(error) => {
                refused = Some(error);
                break;
            }
        }
    }
    assert_eq!(refused, Some(Error::NoSpace));

    world.run(200);
    assert_eq!(world.node(id).alarms().count(), 1);
    let small = world.call::<pb::PutResponse>(id, Method::Put, &put_request("a", "b"));
    assert_eq!(small.unwrap_err(), Error::NoSpace);

    let delete =
        pb::DeleteRangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let deleted: pb::DeleteRangeResponse = world.call(id, Method::DeleteRange, &delete).unwrap();
    assert!(deleted.deleted > 10);
}

#[test]
fn compaction_is_throttled_only_under_client_load() {
    let mut world = TestCluster::new(1, |config| {
        config.compact_records = 100;
        config.compact_pause_ms = 60_000;
    });
    let id = world.run_until_serving();

    for i in 0..600 {
        world.put(id, &format!("k{:03}", i % 300), &i.to_string());
    }

    let compaction = pb::CompactionRequest { revision: 601, physical: false };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    for i in 0..20 {
        world.put(id, "other", &i.to_string());
        world.run(10);
    }
    assert!(world.node(id).counters().keys_compacted < 300);

    // Clients are idle from here on.
    world.run(61_000);
    assert_eq!(world.node(id).counters().keys_compacted, 300);
}

#[test]
fn index_image_is_throttled_only_under_client_load() {
    let mut world = TestCluster::new(1, |config| {
        config.snapshot_count = 10;
        config.checkpoint_interval_ms = 0;
        config.image_debt_bytes = 1;
        config.image_step_bytes = 60;
        config.work_pause_ms = 60_000;
    });
    let id = world.run_until_serving();

    let whole = |world: &TestCluster| {
        let names = world.disks[&id].list(&FileName::new("member/rev")).unwrap();
        names.iter().filter(|name| name.ends_with(".idx")).count()
    };

    for i in 0..300 {
        world.put(id, &format!("k{i:03}"), "value");
        world.run(10);
    }
    assert_eq!(whole(&world), 0);

    // Clients are idle from here on.
    world.run(61_000);
    assert_eq!(whole(&world), 1);
}

/// A step limited only by its record count could be gigabytes if the records are large.
#[test]
fn export_is_incremental_and_throttled_under_client_load() {
    let mut world = TestCluster::new(1, |config| config.work_pause_ms = 60_000);
    let id = world.run_until_serving();

    let value = "v".repeat(100_000);
    for i in 0..60 {
        world.put(id, &format!("k{i:02}"), &value);
    }
    world.run(61_000);

    let exported = |world: &TestCluster| {
        let file = FileName::new("member/snap/tmp-export-1");
        world.disks[&id].len(&file).unwrap().unwrap_or(0)
    };
    world.input(
        id,
        NodeInput::Call {
            id: CallId(u64::MAX),
            method: Method::Export,
            body: Bytes::new(),
            credentials: Credentials::None,
        },
    );

    for i in 0..20 {
        world.put(id, "other", &i.to_string());
        world.run(10);
    }
    let first = exported(&world);
    assert!((200_000..700_000).contains(&first), "{first}");

    // Clients are idle from here on.
    world.run(61_000);
    let whole = exported(&world);
    assert!((6_000_000..8_000_000).contains(&whole), "{whole}");
}

/// Hashing a million keys takes a second. Other requests must be served meanwhile, and revisions
/// compacted meanwhile must remain readable for the hash.
#[test]
fn hash_is_incremental_and_delays_compaction() {
    let mut world = TestCluster::new(1, |config| {
        config.compact_records = 10;
        config.compact_pause_ms = 0;
    });
    let id = world.run_until_serving();

    for i in 0..300 {
        world.put(id, &format!("k{:02}", i % 30), &i.to_string());
    }
    let whole = world.hash(id);

    let request = pb::HashKvRequest { revision: whole.1 };
    let hash = world.start_call(id, Method::HashKv, &request);
    let all = world.start_call(id, Method::Hash, &pb::HashRequest {});
    world.run(20);

    let compaction = pb::CompactionRequest { revision: 250, physical: false };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    for i in 0..10 {
        world.put(id, "other", &i.to_string());
    }
    assert_eq!(world.node(id).counters().keys_compacted, 0);

    let reply: pb::HashKvResponse = world.wait_for_response(id, hash).unwrap();
    assert_eq!((reply.hash, reply.hash_revision), whole);
    assert_eq!((reply.compact_revision, reply.header.unwrap().revision), (-1, whole.1));

    // This hash may be computed between two steps of the delayed compaction.
    let _: pb::HashResponse = world.wait_for_response(id, all).unwrap();
    world.run(1_000);
    assert!(world.node(id).counters().keys_compacted > 200);

    let mut hash_all = || world.call::<pb::HashResponse>(id, Method::Hash, &pb::HashRequest {});
    let before = hash_all().unwrap();
    assert_eq!(hash_all().unwrap(), before);

    world.put(id, "other", "changed");
    let after: pb::HashResponse = world.call(id, Method::Hash, &pb::HashRequest {}).unwrap();
    assert_ne!(after.hash, before.hash);
}

/// Listing a million keys takes seconds, or longer for a slow client. Other clients must be served
/// meanwhile, and the keys that they delete must remain readable for the range.
#[test]
fn large_range_reads_one_revision_and_delays_compaction() {
    let mut world = TestCluster::new(1, |config| {
        config.compact_records = 10;
        config.compact_pause_ms = 0;
    });
    let id = world.run_until_serving();

    for i in 0..300 {
        world.put(id, &format!("k{:02}", i % 50), &i.to_string());
    }

    let all = pb::RangeRequest { key: bytes("k"), range_end: bytes("l"), ..Default::default() };
    let by_value = pb::RangeRequest { sort_order: 2, sort_target: 4, ..all.clone() };
    let txn = pb::TxnRequest {
        success: [&all, &by_value]
            .map(|range| pb::RequestOp {
                request: Some(pb::request_op::Request::RequestRange(range.clone())),
            })
            .to_vec(),
        ..Default::default()
    };

    let ranges = [all, by_value].map(|range| world.start_call(id, Method::Range, &range));
    let txn = world.start_call(id, Method::Txn, &txn);
    world.run(20);

    let compaction = pb::CompactionRequest { revision: 301, physical: false };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    for i in 0..50 {
        world.put(id, &format!("k{i:02}"), "new");
    }

    let compaction = pb::CompactionRequest { revision: 351, physical: false };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();
    world.run(1_000);
    // No client reads the revisions that the first compaction removed.
    assert_eq!(world.node(id).counters().keys_compacted, 250);

    let txn: pb::TxnResponse = world.wait_for_response(id, txn).unwrap();
    assert_eq!((txn.header.unwrap().revision, txn.succeeded), (301, true));
    let of_txn = txn.responses.into_iter().map(|op| match op.response {
        Some(pb::response_op::Response::ResponseRange(range)) => range,
        other => panic!("{other:?}"),
    });
    let alone = ranges.map(|call_id| world.wait_for_response(id, call_id).unwrap());
    for (reply, is_sorted) in alone.into_iter().chain(of_txn).zip([false, true, false, true]) {
        assert_eq!((reply.header.unwrap().revision, reply.count, reply.more), (301, 50, false));
        let values: Vec<u32> = reply
            .kvs
            .iter()
            .map(|kv| std::str::from_utf8(&kv.value).unwrap().parse().unwrap())
            .collect();
        let mut expected: Vec<u32> = (250..300).collect();
        if is_sorted {
            expected.reverse();
        }
        assert_eq!(values, expected);
    }

    world.run(1_000);
    assert_eq!(world.node(id).counters().keys_compacted, 300);
}

/// kube-apiserver paginates with this limit. Chunking each page would double its cost.
#[test]
fn page_of_a_thousand_keys_is_read_in_one_pass() {
    let (mut world, id) = single_node();
    for i in 0..1_002 {
        world.put(id, &format!("k{i:04}"), "");
    }

    for (limit, is_short) in [(1_000, true), (0, false)] {
        let part = pb::RangeRequest {
            key: bytes("k"),
            range_end: bytes("l"),
            limit,
            ..Default::default()
        };
        let call_id = world.start_call(id, Method::Range, &part);
        world.run(20);

        let running = world.nodes.get_mut(&id).unwrap();
        let range = running.outputs.ranges.get_mut(&call_id).expect("too many keys for a turn");
        let at_once = range.try_read_all(running.host.node(), 1 << 20).unwrap();
        let reply: pb::RangeResponse = world.wait_for_response(id, call_id).unwrap();
        assert_eq!(at_once, is_short.then(|| reply.encode_to_vec().into()), "limit {limit}");
        assert_eq!((reply.count, reply.more), (1_002, limit > 0));
    }
}

#[test]
fn compactions_survive_restarts_with_equal_hashes() {
    let (mut world, id) = single_node();
    for i in 0..200 {
        world.put(id, &format!("k{}", i % 17), &i.to_string());
    }

    let compaction = pb::CompactionRequest { revision: 150, physical: false };
    let _: pb::CompactionResponse = world.call(id, Method::Compact, &compaction).unwrap();

    world.crash(id, 1);
    world.start(id);
    world.run_until_serving();
    world.run(1_000);

    let old = pb::RangeRequest { key: bytes("k1"), revision: 149, ..Default::default() };
    let error = world.call::<pb::RangeResponse>(id, Method::Range, &old).unwrap_err();
    assert_eq!(error, Error::Compacted);

    let at = pb::RangeRequest { key: bytes("k1"), revision: 150, ..Default::default() };
    let reply: pb::RangeResponse = world.call(id, Method::Range, &at).unwrap();
    assert_eq!(reply.count, 1);
}

/// The node must not keep serving reads from the part of the data that is still readable.
#[test]
fn a_node_that_cannot_read_its_disk_stops() {
    let mut world = TestCluster::new(1, |config| config.cache_bytes = 0);
    let id = world.run_until_serving();
    world.put(id, "k", "v");
    world.run(1_000);

    world.nodes.get_mut(&id).unwrap().outputs.may_fail = true;
    world.disks[&id].fail_read(1);
    let request = pb::RangeRequest { key: bytes("k"), serializable: true, ..Default::default() };
    let error = world.call::<pb::RangeResponse>(id, Method::Range, &request).unwrap_err();

    let file = world.disks[&id].unreadable().unwrap();
    assert!(file.as_str().starts_with("member/rev/"), "{file}");
    assert!(error.to_string().contains(file.as_str()), "{error}");
    assert_eq!(world.nodes[&id].outputs.failed, Some(error.to_string()));

    let call_id = world.start_call(id, Method::Range, &request);
    assert!(!world.nodes[&id].outputs.replies.contains_key(&call_id));
}

/// Some clients resume after the revision in the header of the last response.
#[test]
fn header_of_a_replayed_event_is_before_the_next_event() {
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();
    for _ in 0..3 {
        world.put(id, "watched", "v");
        for _ in 0..1_100 {
            world.start_call(id, Method::Put, &put_request("other", "v"));
        }
        world.run(100);
    }

    let stream = StreamId(1);
    world.input(id, NodeInput::WatchOpen { stream, credentials: Credentials::None });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("watched", "", 1) });
    world.run(1_000);

    let mut resumed_after = 0;
    let mut event_count = 0;
    for response in world.take_watch_responses(id).iter().filter(|response| !response.created) {
        for event in &response.events {
            assert!(event.kv.as_ref().unwrap().mod_revision > resumed_after, "{response:?}");
            event_count += 1;
        }
        resumed_after = response.header.unwrap().revision;
    }
    assert_eq!(event_count, 3);
}
