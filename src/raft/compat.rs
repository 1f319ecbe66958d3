//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

norn_alias::reexport! { Breach = crate::SafetyViolation }

mod methods {
    norn_alias::method! { crate::MemStorage: index_keeping = compaction_index_for_bytes(self: &Self, to: crate::Index, bytes: u64) -> crate::Index }
}
