//! The leases of the kept revisions, so that a read with `keys_only` needs no record.
//!
//! They are apart from the index because most keys have no lease, and such a key costs nothing here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Revision;

/// The lease of each put that had one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RevisionLeases {
    leases: BTreeMap<Revision, i64>,
    /// The oldest main revision at which every visible put with a lease is in `leases`.
    complete_from: i64,
}

impl RevisionLeases {
    /// Creates a table for a history whose leases are unknown.
    pub(crate) fn unknown() -> RevisionLeases {
        RevisionLeases { leases: BTreeMap::new(), complete_from: i64::MAX }
    }

    /// Creates a table from the leases of the puts that are visible at the revision `main`.
    pub(crate) fn visible_at(main: i64, leases: BTreeMap<Revision, i64>) -> RevisionLeases {
        RevisionLeases { leases, complete_from: main }
    }

    /// Records the lease of a put. 0 means none.
    pub(crate) fn insert(&mut self, revision: Revision, lease: i64) {
        if lease != 0 {
            self.leases.insert(revision, lease);
        }
    }

    /// Forgets a revision that a compaction has removed.
    pub(crate) fn remove(&mut self, revision: Revision) {
        self.leases.remove(&revision);
    }

    /// Whether [`RevisionLeases::lease_of`] is right for every put that a read at `main` sees.
    pub(crate) fn is_complete_at(&self, main: i64) -> bool {
        main >= self.complete_from
    }

    /// The lease of a put, or 0.
    pub(crate) fn lease_of(&self, revision: Revision) -> i64 {
        self.leases.get(&revision).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{CompactProgress, KeyRange, KeyValue, MemoryValues, RangeRequest, Store};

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

        let left = &store.view(()).leases.leases;
        assert_eq!(*left, BTreeMap::from([(Revision::new(4, 0), 8)]));
    }
}
