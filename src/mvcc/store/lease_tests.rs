//! The leases in reads with `keys_only`.

use bytes::Bytes;

use crate::{CompactProgress, KeyRange, KeyValue, MemoryValues, RangeRequest, Revision, Store};

/// Revisions 2 to 5: `a` moves from lease 7 to 8, and `b` loses lease 7.
fn history() -> (Store, MemoryValues) {
    let mut store = Store::new();
    let mut values = MemoryValues::default();

    for (key, lease) in [("a", 7), ("b", 7), ("a", 8), ("b", 0)] {
        let mut txn = store.write();
        txn.put(Bytes::from(key), Bytes::from("value"), lease);
        for change in txn.finish() {
            values.insert(change.revision, change.tombstone, change.record);
        }
    }
    (store, values)
}

fn listed_leases(store: &Store, values: &MemoryValues, revision: i64) -> Vec<i64> {
    let all = RangeRequest::for_range(KeyRange::all());
    let request = RangeRequest { keys_only: true, revision, ..all };

    let kvs = store.range(values, &request).unwrap().kvs;
    kvs.iter().map(|record| KeyValue::decode(record).unwrap().lease).collect()
}

#[test]
fn a_list_of_keys_has_their_leases_and_reads_no_record() {
    let (store, values) = history();
    let recovered = Store::from_values(&values, -1).unwrap();
    let no_records = MemoryValues::default();

    for store in [store, recovered] {
        assert_eq!(listed_leases(&store, &no_records, 3), [7, 7]);
        assert_eq!(listed_leases(&store, &no_records, 0), [8, 0]);
    }
}

#[test]
fn a_restored_store_reads_records_only_for_revisions_before_its_start() {
    let (store, values) = history();
    let mut restored = Store::restore(store.index().clone(), store.current(), -1, -1);
    assert_eq!(listed_leases(&restored, &values, 0), [8, 0]);

    restored.restore_leases([(&b"a"[..], 8)]);
    assert_eq!(listed_leases(&restored, &MemoryValues::default(), 0), [8, 0]);
    assert_eq!(listed_leases(&restored, &values, 4), [8, 7]);
}

#[test]
fn a_compaction_frees_the_leases_of_removed_revisions() {
    let (mut store, values) = history();

    store.compact(5).unwrap();
    while store.compact_step(&values, 10, &mut |_| {}).unwrap() != CompactProgress::Idle {}

    let left = [2, 3, 4].map(|main| store.leases.lease_of(Revision::new(main, 0)));
    assert_eq!(left, [0, 0, 8]);
}
