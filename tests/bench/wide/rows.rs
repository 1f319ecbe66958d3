//! The rows of the wide benchmark.
//!
//! A number that goes through [`Trial::scaled`](super::trial::Trial::scaled), or is the count of a
//! data set, is ten times as high in the larger passes. Each row scales one number, so that its
//! work grows tenfold at most.

mod auth;
mod backup;
mod compressed;
mod ctl;
mod json;
mod kv;
mod leases;
mod locks;
mod members;
mod proxies;
mod ranges;
mod shapes;
mod utl;
mod watches;

use super::row::Group;

pub(crate) fn groups() -> Vec<Group> {
    let modules = [
        kv::groups,
        ranges::groups,
        shapes::groups,
        watches::groups,
        leases::groups,
        locks::groups,
        auth::groups,
        members::groups,
        compressed::groups,
        json::groups,
        proxies::groups,
        ctl::groups,
        utl::groups,
        backup::groups,
    ];
    modules.into_iter().flat_map(|groups| groups()).collect()
}
