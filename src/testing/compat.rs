//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

mod methods {
    norn_alias::method! { crate::Cluster: cut = partition(self: &mut Self, one: usize, other: usize) }
}
