//! How two clusters are related. This is the one place that interprets their fingerprints: the
//! cluster IDs, the member IDs, the hashes of the initial states and the records of their sources.

use crate::situation::{Data, Source};

/// What another server's cluster is to a member's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kinship {
    /// It is the member's own.
    Same,
    /// It is later, and has taken the place of the member's own.
    Successor,
    /// It belongs to the same lineage, but has not taken the place of the member's own.
    Relative,
    /// Nothing is known to connect the two.
    Stranger,
}

pub(crate) fn kinship(own: &Data, other: &Data) -> Kinship {
    if !own.is_foreign(other) {
        return Kinship::Same;
    }

    // Two clusters with one ID were forced apart. They have no order, because a forced cluster
    // keeps its revisions.
    if own.cluster != other.cluster && is_later(other, own) && has_taken_place_of(other, own) {
        return Kinship::Successor;
    }

    if is_related(own, other) { Kinship::Relative } else { Kinship::Stranger }
}

/// Whether one cluster was made from the other, or both from a third.
pub fn is_related(one: &Data, other: &Data) -> bool {
    let have_common_source =
        sources(one).any(|ours| sources(other).any(|theirs| ours.is_same_cluster(theirs)));

    have_common_source
        || sources(one).any(|source| source.describes(other))
        || sources(other).any(|source| source.describes(one))
}

fn sources(data: &Data) -> impl Iterator<Item = &Source> {
    data.source.iter().flat_map(Source::ancestors)
}

/// The sources whose place a cluster has taken. A rehearsal has taken none, whatever the cluster
/// that it was copied from has done.
fn replaced_sources(data: &Data) -> impl Iterator<Item = &Source> {
    sources(data).take_while(|source| source.is_superseded)
}

/// Whether `other` has replaced the cluster of `own`, or both have replaced the same cluster.
fn has_taken_place_of(other: &Data, own: &Data) -> bool {
    replaced_sources(other).any(|source| {
        let is_own = source.describes(own) && !source.may_be_unrelated_to(own);

        is_own || replaced_sources(own).any(|ours| ours.is_same_cluster(source))
    })
}

/// Whether `one` was created after `other`. This never holds in both directions.
fn is_later(one: &Data, other: &Data) -> bool {
    let epoch = |data: &Data| data.source.as_ref()?.epoch;
    if let Some((one, other)) = epoch(one).zip(epoch(other)) {
        return one > other;
    }

    // A restore with the old token repeats the member IDs, so each may seem to descend from the
    // other.
    let descends = |later: &Data, earlier| sources(later).any(|source| source.describes(earlier));
    descends(one, other) && !descends(other, one)
}

/// The point at which the histories of two copies part, as far as their records tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The copies have no later write in common.
    pub revision: i64,
    /// Whether both are copies of one cluster.
    pub is_same_cluster: bool,
}

impl Source {
    /// Finds the newest cluster in the past of both copies. `None` if their records name none.
    pub fn fork(&self, other: &Source) -> Option<Fork> {
        let mut own_limit = i64::MAX;

        for (own_depth, ours) in self.ancestors().enumerate() {
            own_limit = own_limit.min(ours.revision);
            let mut limit = own_limit;

            for (other_depth, theirs) in other.ancestors().enumerate() {
                limit = limit.min(theirs.revision);

                let is_split_by_restore = ours.began_after(theirs) || theirs.began_after(ours);
                if ours.is_same_cluster(theirs) && !is_split_by_restore {
                    let is_same_cluster = own_depth == 0 && other_depth == 0;
                    return Some(Fork { revision: limit, is_same_cluster });
                }
            }
        }

        None
    }

    /// Whether the cluster of this copy began above the revision of `other`. The two are then
    /// different clusters, even if a restore has given them the same IDs.
    fn began_after(&self, other: &Source) -> bool {
        let first_revision = self.earlier.as_ref().and_then(|earlier| earlier.first_revision);
        first_revision.is_some_and(|first| first > other.revision)
    }
}
