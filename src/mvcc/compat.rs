//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[deprecated(note = "renamed to `KeyMeta`")]
pub type KeyAt = crate::KeyMeta;
#[deprecated(note = "renamed to `TombstonePolicy`")]
pub use crate::TombstonePolicy as Tombstones;

#[doc(hidden)]
impl crate::RangeRequest {
    #[deprecated(note = "renamed to `for_range`")]
    pub fn all_of(range: crate::KeyRange) -> crate::RangeRequest {
        Self::for_range(range)
    }
}

#[doc(hidden)]
impl crate::RangeScan {
    #[deprecated(note = "renamed to `free_incrementally`")]
    pub fn let_go(&mut self, runs_max: usize) -> bool {
        self.free_incrementally(runs_max)
    }
}

#[doc(hidden)]
impl crate::Store {
    #[deprecated(note = "renamed to `purged`")]
    pub fn forgotten(&self) -> i64 {
        self.purged()
    }
    #[deprecated(note = "renamed to `is_hash_ambiguous`")]
    pub fn has_two_hashes(&self, main: i64, compacted: i64) -> bool {
        self.is_hash_ambiguous(main, compacted)
    }
}
