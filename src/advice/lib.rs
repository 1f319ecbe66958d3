//! What follows from the reports of a cluster's members, as pure functions of a [`Situation`].
//!
//! | function | question |
//! |---|---|
//! | [`find_obstacle`] | may a restored or recovered cluster begin to serve? |
//! | [`find_successor`] | must a member stop, because another cluster has taken its place? |
//! | [`advise`] | what should the operator do? |
//!
//! All three follow the same two rules. A server that does not respond proves nothing. Data is
//! given up only if a running cluster is known to have all of it, and even then it is only moved
//! aside. `docs/internals/membership.md` has the tables.

#![warn(missing_docs)]

mod decision;
mod instructions;
mod lineage;
mod new_cluster;
mod remedy;
mod situation;
mod succession;
#[cfg(test)]
mod tests;

pub use decision::advise;
pub use instructions::{AUTOMATIC_REJOIN, OVERRIDE_FLAG};
pub use lineage::{Lineage, Successor};
pub use new_cluster::{Obstacle, find_obstacle};
pub use remedy::{Advice, Remedy};
pub use situation::{
    Activity, Data, Directory, Member, Mode, Position, Role, Server, Situation, Source,
};
pub use succession::find_successor;
