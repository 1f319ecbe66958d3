//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

use crate::*;

norn_alias::ty! { KeyAt = KeyMeta }
norn_alias::reexport! { Tombstones = crate::TombstonePolicy }

mod methods {
    norn_alias::method! { crate::RangeRequest: all_of = for_range(range: crate::KeyRange) -> Self }
    norn_alias::method! { crate::RangeScan: let_go = free_incrementally(self: &mut Self, runs_max: usize) -> bool }
    norn_alias::method! { crate::Store: forgotten = purged(self: &Self) -> i64 }
    norn_alias::method! { crate::Store: has_two_hashes = is_hash_ambiguous(self: &Self, main: i64, compacted: i64) -> bool }
}
