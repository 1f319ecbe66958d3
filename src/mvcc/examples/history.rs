//! A store with history: writes, a transaction, old revisions, events, a compaction and a restart.

use std::error::Error;

use norn_mvcc::{
    Change, Compare, CompareOp, CompareTarget, KeyRange, KeyValue, MemoryValues, Op, PutRequest,
    RangeRequest, Store, TxnRequest, events_between,
};

fn main() -> Result<(), Box<dyn Error>> {
    let mut store = Store::new();
    let mut values = MemoryValues::default();
    let colour = KeyRange::Key("colour".into());

    // An empty store is at revision 1, so this is revision 2.
    let mut write = store.write();
    write.put("colour".into(), "red".into(), 0);
    save(write.finish(), &mut values);

    // This changes the key only if no other write has.
    let put = PutRequest { key: "colour".into(), value: "blue".into(), ..PutRequest::default() };
    let unchanged =
        Compare { range: colour.clone(), op: CompareOp::Equal, target: CompareTarget::Mod(2) };
    let txn = TxnRequest { compare: vec![unchanged], success: vec![Op::Put(put)], failure: vec![] };

    let (result, changes) = txn.apply(&mut store, &values, &|_lease| false, true)?;
    save(changes, &mut values);
    assert!(result.succeeded && result.revision == 3);

    let at = |revision| RangeRequest { revision, ..RangeRequest::for_range(colour.clone()) };
    let old = store.range(&values, &at(2))?;
    assert_eq!(KeyValue::decode(&old.kvs[0])?.value, "red");

    let (events, next_revision) = events_between(&values, &colour, 2, store.current(), 100)?;
    assert_eq!((events.len(), next_revision), (2, 4));

    // A compaction takes effect at once, and finds the dead records in steps.
    store.compact(3)?;
    while store.is_compacting() {
        let mut dead = Vec::new();
        store.compact_step(&values, 1000, &mut |revision| dead.push(revision))?;

        for revision in dead {
            values.remove(revision);
        }
    }

    // After a restart, the records and the compacted revision give the same store.
    let store = Store::from_values(&values, store.compacted())?;
    assert!(store.range(&values, &at(2)).is_err());
    assert_eq!(KeyValue::decode(&store.range(&values, &at(3))?.kvs[0])?.version, 2);
    Ok(())
}

/// A store that is durable writes the changes of a revision to its disk here, all or none.
fn save(changes: Vec<Change>, values: &mut MemoryValues) {
    for change in changes {
        values.insert(change.revision, change.tombstone, change.record);
    }
}

#[test]
fn assertions_of_the_example_hold() {
    main().unwrap();
}
