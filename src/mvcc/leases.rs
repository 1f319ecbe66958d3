//! The leases of the kept revisions, so that a read with `keys_only` needs no record.
//!
//! They are apart from the index because most keys have no lease, and then cost nothing here.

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
