//! Benchmarks of the key space without a log or disk: puts, reads, transactions, compaction, and
//! the index alone.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{
    BatchSize, BenchmarkGroup, Criterion, Throughput, criterion_group, measurement::WallTime,
};
use norn_mvcc::{
    CompactProgress, Compare, CompareOp, CompareTarget, KeyIndex, KeyRange, Op, PutRequest,
    RangeRequest, Revision, Store, TxnRequest,
};
use norn_tests::rng::Rng;

use crate::records::{Records, key, store, value};

/// Number of keys that are drawn before the measurement: too many for the CPU cache.
const SAMPLE_KEYS: u64 = 100_000;
const SIZES: [(u64, &str); 2] = [(10_000, "10k"), (1_000_000, "1M")];
/// Records in a step of a compaction. The server does a step of this size between two requests.
const COMPACT_RECORDS: usize = 1000;
/// Measurement time for writes. It is short, because everything that is put stays in memory.
const WRITE_MEASUREMENT_TIME: Duration = Duration::from_secs(1);

/// Draws keys that exist.
fn sample_keys(keys: u64) -> Vec<Bytes> {
    let mut rng = Rng::new(keys);
    (0..SAMPLE_KEYS).map(|_| key(rng.below(keys))).collect()
}

/// The next element, wrapping around.
fn next_cyclic<'a, T>(drawn: &'a [T], position: &mut usize) -> &'a T {
    *position = (*position + 1) % drawn.len();
    &drawn[*position]
}

/// Measures reads before writes. The blocks of a cloned index are shared, and the first write to
/// each would copy it, so writes go to the original. Its history grows, but only briefly.
fn bench_store(criterion: &mut Criterion) {
    for (keys, size) in SIZES {
        let (mut store, records) = store(keys, 1);
        let mut group = criterion.benchmark_group(format!("mvcc/{size}"));
        bench_ranges(&mut group, &store, &records, keys);

        let drawn = sample_keys(keys);
        let mut position = 0;
        group.warm_up_time(WRITE_MEASUREMENT_TIME).measurement_time(WRITE_MEASUREMENT_TIME);
        group.bench_function("put", |bencher| {
            bencher.iter(|| {
                let mut txn = store.write();
                txn.put(next_cyclic(&drawn, &mut position).clone(), value(), 0);
                txn.finish()
            });
        });

        let txns: Vec<TxnRequest> = drawn.iter().map(compare_and_put).collect();
        group.bench_function("txn_compare_put", |bencher| {
            bencher.iter(|| {
                let done =
                    next_cyclic(&txns, &mut position).apply(&mut store, &records, &|_| true, true);
                done.expect("nothing to refuse")
            });
        });

        group.finish();
    }
}

fn bench_ranges(
    group: &mut BenchmarkGroup<'_, WallTime>,
    store: &Store,
    records: &Records,
    keys: u64,
) {
    let drawn = sample_keys(keys);
    let mut position = 0;

    group.bench_function("range_one", |bencher| {
        bencher.iter(|| {
            let request =
                RangeRequest::for_range(KeyRange::Key(next_cyclic(&drawn, &mut position).clone()));
            black_box(store.range(records, &request))
        });
    });

    // These start keys have at least a thousand keys after them.
    let mut rng = Rng::new(1);
    let starts: Vec<Bytes> = (0..SAMPLE_KEYS).map(|_| key(rng.below(keys - 1000))).collect();
    group.bench_function("range_limit_1000", |bencher| {
        bencher.iter(|| {
            let range = KeyRange::From(next_cyclic(&starts, &mut position).clone());
            let request = RangeRequest { limit: 1000, ..RangeRequest::for_range(range) };
            let result = store.range(records, &request).expect("a revision that is kept");
            assert_eq!(result.kvs.len(), 1000);
            result
        });
    });
}

/// A transaction that puts a key if it exists, which it always does.
fn compare_and_put(key: &Bytes) -> TxnRequest {
    let compare = Compare {
        range: KeyRange::Key(key.clone()),
        op: CompareOp::Greater,
        target: CompareTarget::Version(0),
    };
    let put = PutRequest { key: key.clone(), value: value(), ..PutRequest::default() };
    TxnRequest { compare: vec![compare], success: vec![Op::Put(put)], failure: Vec::new() }
}

fn bench_compaction(criterion: &mut Criterion) {
    const KEYS: u64 = 10_000;

    let mut group = criterion.benchmark_group("mvcc/10k");
    group.sample_size(10).measurement_time(WRITE_MEASUREMENT_TIME);
    group.throughput(Throughput::Elements(KEYS));

    group.bench_function("compact_10k_overwritten", |bencher| {
        bencher.iter_batched_ref(
            || store(KEYS, 2),
            |(store, records)| {
                store.compact(store.current()).expect("a revision that exists");

                let mut dead = 0;
                loop {
                    let step = store.compact_step(records, COMPACT_RECORDS, &mut |_| dead += 1);
                    if let CompactProgress::Finished(_) = step.expect("values that are there") {
                        break;
                    }
                }
                assert_eq!(dead, KEYS);
            },
            BatchSize::PerIteration,
        );
    });

    group.finish();
}

fn bench_index(criterion: &mut Criterion) {
    for (keys, size) in SIZES {
        let mut index = KeyIndex::new();
        for number in 0..keys {
            index.put(&key(number), Revision::new(2 + number as i64, 0));
        }

        let drawn = sample_keys(keys);
        let mut position = 0;
        let mut group = criterion.benchmark_group(format!("index/{size}"));

        group.bench_function("get", |bencher| {
            bencher.iter(|| black_box(index.live(next_cyclic::<Bytes>(&drawn, &mut position))));
        });

        let mut rng = Rng::new(2);
        let ranges: Vec<KeyRange> = (0..SAMPLE_KEYS)
            .map(|_| (rng.below(keys), rng.below(keys)))
            .map(|(one, other)| KeyRange::Between(key(one.min(other)), key(one.max(other))))
            .collect();
        group.bench_function("count", |bencher| {
            bencher.iter(|| black_box(index.count_live(next_cyclic(&ranges, &mut position))));
        });

        group.warm_up_time(WRITE_MEASUREMENT_TIME).measurement_time(WRITE_MEASUREMENT_TIME);
        let mut main = 2 + keys as i64;
        group.bench_function("put", |bencher| {
            bencher.iter(|| {
                main += 1;
                index.put(next_cyclic::<Bytes>(&drawn, &mut position), Revision::new(main, 0))
            });
        });

        group.finish();
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().measurement_time(Duration::from_secs(3));
    targets = bench_store, bench_compaction, bench_index
}
