//! Compares the store with a naive model, and with etcd's own hashes.

mod model;

use bytes::Bytes;
use model::{Action, MemoryLog, StoreAndModel};
use norn_mvcc::{CompactProgress, KeyRange, Store};
use proptest::prelude::*;

fn arb_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => prop::collection::vec((0u8..4, 0u8..14, 0u8..6), 1..4).prop_map(Action::Txn),
        5 => (0u8..14, 0u8..16, 0u8..8, 0u8..6, 0u8..3, 0u8..5, 0u8..8, 0u8..6).prop_map(
            |(a, b, back, limit, order, target, flags, bounds)| Action::Range {
                a, b, back, limit, order, target, flags, bounds
            }
        ),
        1 => (0u8..8, 0u8..9).prop_map(|(back, steps)| Action::Compact { back, steps }),
        1 => (0u8..14, 0u8..16, 0u8..12).prop_map(|(a, b, back)| Action::Events { a, b, back }),
        1 => (0u8..5).prop_map(|back| Action::Hash { back }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn store_equals_model(
        actions in prop::collection::vec(arb_action(), 1..60),
        restart_at in 0usize..80,
    ) {
        let mut pair = StoreAndModel::new();
        for (i, action) in actions.iter().enumerate() {
            if i == restart_at {
                pair.restart();
            }
            pair.run(action);
        }
        pair.finish_compaction();
    }
}

fn put(store: &mut Store, log: &mut MemoryLog, key: &'static str, value: &'static str) {
    let mut txn = store.write();
    txn.put(Bytes::from_static(key.as_bytes()), Bytes::from_static(value.as_bytes()), 0);
    log.add(&txn.finish());
}

fn hash(store: &Store, log: &MemoryLog, main: i64) -> (u32, i64) {
    match store.hash::<String>(main).unwrap() {
        Ok(hash) => (hash.hash, hash.compact_revision),
        Err(scan) => {
            let hash = scan.run(store.index(), log).unwrap();
            (hash.hash, hash.compact_revision)
        }
    }
}

/// Without this rule, one hash step over megabyte-sized records would read a gigabyte.
#[test]
fn hash_step_budget_counts_large_records_by_size() {
    let mut store = Store::new();
    let mut log = MemoryLog::default();
    for i in 0..10u8 {
        let mut txn = store.write();
        txn.put(Bytes::from(vec![i]), Bytes::from(vec![i; 20 << 10]), 0);
        log.add(&txn.finish());
    }

    let scan = || store.hash::<String>(0).unwrap().expect_err("nothing was compacted");
    let whole = scan().run(store.index(), &log).unwrap();

    let mut scan = scan();
    let mut steps = 0;
    let hash = loop {
        steps += 1;
        if let Some(hash) = scan.step(store.index(), &log, 40).unwrap() {
            break hash;
        }
    };
    assert_eq!((hash, steps), (whole, 5));
}

/// Tries all histories of five steps with two keys. A compaction may change a hash only if that
/// hash is marked as ambiguous, because members compare all others.
#[test]
fn a_compaction_changes_the_hash_only_of_an_emptied_store() {
    let mut changed = 0;
    for history in 0..5u32.pow(5) {
        let mut store = Store::new();
        let mut log = MemoryLog::default();
        for step in (0..5).map(|position| history / 5u32.pow(position) % 5) {
            let key = if step % 2 == 0 { "a" } else { "b" };
            let main = store.current();
            let compacted = store.compacted();

            // Steps 0 and 1 are puts, 2 and 3 are deletes, and 4 is a compaction.
            if step < 2 {
                put(&mut store, &mut log, key, "");
                assert!(!store.is_hash_ambiguous(main + 1, compacted), "{history}");
            } else if step < 4 {
                let mut txn = store.write();
                txn.delete_range(&KeyRange::Key(key.into()));
                log.add(&txn.finish());
            } else if main > compacted {
                let before = hash(&store, &log, main);
                let is_marked = store.is_hash_ambiguous(main, compacted);
                store.compact(main).unwrap();
                while store.compact_step(&log, 2, &mut drop).unwrap() != CompactProgress::Idle {}

                let is_changed = hash(&store, &log, main) != before;
                assert!(is_marked || !is_changed, "{history}");
                assert_eq!(store.is_hash_ambiguous(main, compacted), is_marked, "{history}");
                if is_changed {
                    changed += 1;
                }
            }
        }
    }
    assert!(changed > 0);
}

/// The check values of etcd's HashKV.
#[test]
fn hashes_equal_etcds() {
    let mut store = Store::new();
    let mut log = MemoryLog::default();
    assert_eq!(hash(&store, &log, 0), (1_084_519_789, -1));

    put(&mut store, &mut log, "foo", "bar");
    assert_eq!(hash(&store, &log, 0), (3_305_255_506, -1));
    put(&mut store, &mut log, "foo", "baz");
    assert_eq!(hash(&store, &log, 0), (2_020_292_994, -1));

    let mut txn = store.write();
    assert_eq!(txn.delete_range(&KeyRange::Key(Bytes::from_static(b"foo"))), 1);
    log.add(&txn.finish());
    assert_eq!(hash(&store, &log, 0), (3_153_096_970, -1));

    put(&mut store, &mut log, "a", "1");
    assert_eq!(hash(&store, &log, 0), (1_967_179_850, -1));

    store.compact(4).unwrap();
    let mut dead = Vec::new();
    while store.compact_step(&log, 2, &mut |revision| dead.push(revision)).unwrap()
        != CompactProgress::Idle
    {}
    for revision in dead {
        log.0.remove(&revision);
    }

    assert_eq!(hash(&store, &log, 4), (3_153_096_970, -1));
    assert_eq!(hash(&store, &log, 5), (2_007_788_419, 4));
    assert_eq!(hash(&store, &log, 0), (2_007_788_419, 4));
}
