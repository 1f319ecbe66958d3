//! What follows from the reports of a cluster's members, as pure functions of a [`Situation`].
//!
//! | function | question |
//! |---|---|
//! | [`decide`] | does a member enter a cluster, serve, wait or stop? |
//! | [`advise`] | what should the operator do next? |
//!
//! Both follow the same two rules. A server that does not respond proves nothing. Data is
//! given up only if a running cluster is known to have all of it, and even then it is only moved
//! aside. `docs/internals/membership.md` has the tables.

#![warn(missing_docs)]

mod advise;
mod decide;
mod entry;
mod first_start;
#[cfg(test)]
mod generated_tests;
mod instructions;
mod kinship;
mod lineage;
mod new_cluster;
mod remedy;
mod revision;
mod situation;
mod succession;
#[cfg(test)]
mod tests;
mod verdict;

pub use advise::advise;
pub use decide::decide;
pub use first_start::EMPTY_INITIAL_STATE;
pub use instructions::{AUTOMATIC_REJOIN, DIVERGED, OVERRIDE_FLAG, shell_word};
pub use kinship::{Fork, is_related};
pub use lineage::{Lineage, Successor};
pub use remedy::{Advice, Remedy};
pub use revision::{FirstRevision, first_revision};
pub use situation::{
    Activity, Data, Directory, FirstStart, Member, MemberList, Mode, Offer, Position, QueryFailure,
    Role, Server, Situation, Source,
};
pub use succession::find_other_clusters;
pub use verdict::{Conflict, Hindrance, Step, Verdict};
