//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[deprecated(note = "renamed to `SafetyViolation`")]
pub use crate::SafetyViolation as Breach;

#[doc(hidden)]
impl crate::MemStorage {
    #[deprecated(note = "renamed to `compaction_index_for_bytes`")]
    pub fn index_keeping(&self, to: crate::Index, bytes: u64) -> crate::Index {
        self.compaction_index_for_bytes(to, bytes)
    }
}
