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
mod epoch;
mod first_start;
mod instructions;
mod lineage;
mod member;
mod new_cluster;
mod record;
mod remedy;
mod revision;
mod situation;
mod succession;
#[cfg(test)]
mod tests;
mod verdict;

pub use advise::advise;
pub use decide::decide;
pub use epoch::{Branch, Epoch, EpochId, EpochKind, EpochStart, Fork};
pub use first_start::EMPTY_INITIAL_STATE;
pub use instructions::{
    AUTOMATIC_REJOIN, DIVERGED, OVERRIDE_FLAG, flags_to_join, shell_path, shell_word,
};
pub use lineage::{HISTORY_BUCKET, HISTORY_KEY, Lineage, Successor};
pub use member::{Member, Position, Role};
pub use record::EpochRecord;
pub use remedy::{Advice, Remedy};
pub use revision::{FirstRevision, first_revision};
pub use situation::{
    Activity, Data, Directory, FirstStart, MemberList, Mode, Offer, QueryFailure, Server, Situation,
};
pub use succession::{
    find_other_clusters, find_peer_with_later_members, has_ended, is_claim_reported,
};
pub use verdict::{Conflict, Hindrance, Step, Verdict};
