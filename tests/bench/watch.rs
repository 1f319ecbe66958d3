//! Benchmarks of watchers: the cost of notifying them of a transaction, and of catching one up from
//! history.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{BatchSize, Criterion, Throughput, criterion_group};
use norn_mvcc::{Change, KeyValue, Revision, Store};
use norn_node::{Credentials, Header, StreamId, Time, WatchLimits, Watchers};
use norn_proto::etcdserverpb as pb;

use crate::records::{Records, key, store, value};

const WATCHERS: u64 = 1000;
const FRAGMENT_BYTES: usize = 2 << 20;
const PROGRESS_MS: u64 = 600_000;

fn header(revision: i64) -> Header {
    Header { cluster_id: 1 << 60, member_id: 1 << 61, revision, raft_term: 2 }
}

/// Watchers with these requests, each on its own stream. The streams are never full.
fn watchers(request: impl Fn(u64) -> pb::WatchCreateRequest) -> Watchers {
    let limits = WatchLimits {
        responses_in_flight: usize::MAX,
        bytes_in_flight: usize::MAX,
        ..WatchLimits::default()
    };
    let mut watchers = Watchers::new(FRAGMENT_BYTES, PROGRESS_MS, limits);

    for number in 0..WATCHERS {
        watchers.open(StreamId(number), Credentials::None, Time::from_ms(0), 0);
        watchers.create(StreamId(number), &request(number), None, &header(1));
    }
    watchers.take_outputs();
    watchers
}

fn watch_key(key: Bytes) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, ..Default::default() }
}

/// The changes of one transaction that puts all of `keys`.
fn changes(keys: &[Bytes], main: i64) -> Vec<Change> {
    let change = |(sub, key): (usize, &Bytes)| {
        let stored = KeyValue {
            key: key.clone(),
            create_revision: 2,
            mod_revision: main,
            version: main,
            value: value(),
            lease: 0,
        };
        Change {
            revision: Revision::new(main, sub as i64),
            tombstone: false,
            is_create: false,
            key: key.clone(),
            record: stored.encode(),
            lease: 0,
        }
    };
    keys.iter().enumerate().map(change).collect()
}

fn bench_fan_out(criterion: &mut Criterion) {
    let keys: Vec<Bytes> = (0..WATCHERS).map(key).collect();
    let same_key = |_| watch_key(keys[500].clone());
    let own_key = |number: u64| watch_key(keys[number as usize].clone());
    // The ranges overlap with none of the changed keys: this measures the search through them.
    let own_range = |number: u64| {
        let start = key(number);
        let mut end = key(number).to_vec();
        end.push(0);
        pb::WatchCreateRequest { key: start, range_end: end.into(), ..Default::default() }
    };

    let cases: [(&str, Watchers, &[Bytes], u64); 4] = [
        ("1000_watchers_of_one_key/put", watchers(same_key), &keys[500..501], WATCHERS),
        ("1000_keys_with_a_watcher/put", watchers(own_key), &keys[500..501], 1),
        ("1000_keys_with_a_watcher/txn_of_all", watchers(own_key), &keys, WATCHERS),
        ("1000_ranges_with_a_watcher/put", watchers(own_range), &keys[500..501], 1),
    ];

    let store = Store::new();
    let records = Records::default();
    let mut group = criterion.benchmark_group("watch");

    for (name, mut watchers, changed, responses) in cases {
        // Each round needs a new revision, because a watcher is notified of each revision only
        // once.
        let mut main = 1;
        group.throughput(Throughput::Elements(responses));
        group.bench_function(name, |bencher| {
            bencher.iter_batched(
                || {
                    main += 1;
                    (changes(changed, main), header(main))
                },
                |(changes, header)| {
                    let notified = watchers.notify(&changes, &header, (&store, &records));
                    notified.expect("values that are there");

                    let outputs = watchers.take_outputs();
                    assert_eq!(outputs.len() as u64, responses);
                    outputs
                },
                BatchSize::SmallInput,
            );
        });
    }

    group.finish();
}

/// Measures a single watcher that starts a thousand revisions ago.
fn bench_catch_up(criterion: &mut Criterion) {
    let (store, records) = store(1000, 1);
    let header = header(store.current());
    let mut watchers = watchers(|number| watch_key(key(number)));

    let everything = pb::WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: 2,
        watch_id: 7,
        ..Default::default()
    };

    let mut group = criterion.benchmark_group("watch");
    group.throughput(Throughput::Elements(1000));
    group.bench_function("catch_up_1000_revisions", |bencher| {
        bencher.iter(|| {
            watchers.create(StreamId(0), &everything, None, &header);
            while watchers.catch_up(&header, &store, &records).expect("values that are there") {}
            assert_eq!(watchers.catching_up_count(), 0);

            watchers.cancel(StreamId(0), everything.watch_id, &header);
            black_box(watchers.take_outputs())
        });
    });

    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().measurement_time(Duration::from_secs(3));
    targets = bench_fan_out, bench_catch_up
}
