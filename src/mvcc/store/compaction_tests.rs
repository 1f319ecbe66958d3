//! A compaction has the hash of a full scan, and reads only what has changed.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::hash::HashScan;
use crate::history::TombstonePolicy;
use crate::{CompactProgress, KeyRange, MemoryValues, Revision, Store, Values};

/// Values that count the records which scans visit.
#[derive(Default)]
struct CountedValues {
    values: MemoryValues,
    scanned: Cell<usize>,
    /// The main revisions that scans have passed, including those without records.
    passed: Cell<i64>,
}

impl Values for CountedValues {
    type Error = Revision;

    fn read(&self, revision: Revision) -> Result<Bytes, Revision> {
        self.values.read(revision)
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), Revision> {
        let mut last_main = to_main;
        self.values.scan(from, to_main, &mut |revision, is_tombstone, record| {
            self.scanned.set(self.scanned.get() + 1);
            visit(revision, is_tombstone, record).map_break(|()| last_main = revision.main)
        })?;

        self.passed.set(self.passed.get() + last_main - from.main);
        Ok(())
    }
}

#[derive(Default)]
struct Fixture {
    store: Store,
    values: CountedValues,
    /// Whether removed records stay in the values, as with a lazy collector.
    keeps_dead_records: bool,
}

impl Fixture {
    /// One transaction. A length of 0 deletes the key.
    fn write(&mut self, changes: &[(u32, usize)]) {
        let mut txn = self.store.write();
        for (key, len) in changes {
            let key = Bytes::from(format!("{key:06}"));
            if *len == 0 {
                txn.delete_range(&KeyRange::Key(key));
            } else {
                txn.put(key, vec![7; *len].into(), 0);
            }
        }

        for change in txn.finish() {
            self.values.values.insert(change.revision, change.tombstone, change.record);
        }
    }

    /// Runs a compaction to its end. Returns the number of steps.
    fn compact(&mut self, main: i64, records_max: usize) -> usize {
        self.store.compact(main).unwrap();

        for steps in 1.. {
            let mut dead = Vec::new();
            let mut collect = |revision| dead.push(revision);
            let scanned_before = self.values.scanned.get();
            let progress = self.store.compact_step(&self.values, records_max, &mut collect);

            let scanned = self.values.scanned.get() - scanned_before;
            assert!(scanned / 4 <= records_max, "one step has read {scanned} records");

            if !self.keeps_dead_records {
                for revision in dead {
                    assert!(self.values.values.remove(revision));
                }
            }
            if progress.unwrap() == CompactProgress::Finished(main) {
                return steps;
            }
        }
        unreachable!("the range has no end")
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn hash_equals_that_of_a_full_scan(
        rounds in vec((vec(vec((0u32..150, 0usize..4), 1..4), 0..120), 0i64..5), 1..8),
        key_count in 1u32..150,
        records_max in 1usize..200,
        keeps_dead_records: bool,
    ) {
        let mut fixture = Fixture { keeps_dead_records, ..Fixture::default() };

        for (transactions, lag) in rounds {
            for changes in transactions {
                let scale = |(key, len): &(u32, usize)| (key % key_count, len * len * 900);
                fixture.write(&changes.iter().map(scale).collect::<Vec<_>>());
            }

            let previous = fixture.store.compacted();
            let main = fixture.store.current() - lag;
            if main <= previous {
                continue;
            }
            let scan = HashScan::new(main, previous, TombstonePolicy::Kept);
            let expected = scan.run(fixture.store.index(), &fixture.values).unwrap();

            fixture.compact(main, records_max);

            prop_assert_eq!(fixture.store.compaction_hash(main), Some(expected));
        }
    }
}

/// The records that are read, and the steps, to remove ten scattered revisions.
fn cost_of_small_compaction(key_count: u32) -> (usize, usize) {
    let mut fixture = Fixture::default();
    for key in 0..key_count {
        fixture.write(&[(key, 1)]);
    }
    fixture.compact(fixture.store.current(), usize::MAX);

    for tenth in 0..10 {
        fixture.write(&[(tenth * key_count / 10, 2)]);
    }
    fixture.values.scanned.set(0);
    let steps = fixture.compact(fixture.store.current(), 1_000);

    (fixture.values.scanned.get(), steps)
}

#[test]
fn cost_does_not_follow_the_size_of_the_store() {
    let (records, steps) = cost_of_small_compaction(20_000);

    assert_eq!((records, steps), cost_of_small_compaction(2_000));
    assert!(records < 400, "{records} records were read");
}

#[test]
fn history_of_few_keys_is_passed_twice() {
    const REVISIONS: u32 = 40_000;
    let mut fixture = Fixture::default();
    for number in 0..REVISIONS {
        fixture.write(&[(number % 4, 1)]);
    }

    fixture.compact(fixture.store.current(), 100);

    let passed = fixture.values.passed.get();
    assert!(passed <= 2 * i64::from(REVISIONS + 1), "{passed} revisions were passed");
}

#[test]
fn frequent_compactions_leave_few_chunks() {
    let mut fixture = Fixture::default();

    for key in 0..640 {
        fixture.write(&[(key, 1)]);
        fixture.compact(fixture.store.current(), usize::MAX);
    }

    assert_eq!(fixture.store.digests().chunk_count(), 20);
}
