//! The check that a restored or recovered cluster must pass before it serves.

use crate::situation::{Activity, Data, Directory, Server, Situation, Source};

/// Why a new cluster must not serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle<'a> {
    /// This peer's cluster has a leader, or can elect one.
    Available(&'a Server),
    /// This peer may hold writes that the new cluster lacks.
    NewerData(&'a Server),
    /// This peer was restored or recovered too, and goes first.
    Rival(&'a Server),
}

/// Finds what keeps the member itself from serving as a new cluster. A peer that does not respond
/// is no obstacle: after a disaster, it may never respond again.
pub fn find_obstacle(situation: &Situation) -> Option<Obstacle<'_>> {
    let own = situation.own.data()?;
    let is_relevant =
        |peer: &&Server| !is_restored_with(own, peer) && (peer.is_listed || is_related(own, peer));
    let others = || situation.peers.iter().filter(is_relevant);

    if let Some(peer) = others().find(|peer| is_available(situation, peer)) {
        return Some(Obstacle::Available(peer));
    }

    let with_newer_data = others().filter(|peer| has_newer_data(own, peer));
    if let Some(peer) = with_newer_data.max_by_key(|peer| peer.data().map(|data| data.position)) {
        return Some(Obstacle::NewerData(peer));
    }

    others().find(|peer| goes_first(&situation.own, own, peer)).map(Obstacle::Rival)
}

/// Whether a peer is one of several members that were restored as one cluster. A sole voter has no
/// such peer: one with its cluster ID is from before the recovery.
fn is_restored_with(own: &Data, peer: &Server) -> bool {
    own.voters().count() > 1 && peer.data().is_some_and(|data| data.cluster == own.cluster)
}

fn is_available(situation: &Situation, peer: &Server) -> bool {
    match &peer.directory {
        Directory::Refused { has_leader, .. } => *has_leader,
        Directory::Data(data) => situation.is_available(data),
        _ => false,
    }
}

fn has_newer_data(own: &Data, peer: &Server) -> bool {
    let Some(data) = peer.data() else { return false };
    let is_new = matches!(data.activity, Activity::Unchecked | Activity::Confirming);
    if is_new || data.activity == Activity::Expired || !data.is_used {
        return false;
    }

    if let Some(source) = own.source.as_ref().and_then(|source| source.ancestor_for(data)) {
        return !source.includes(data);
    }

    // A restored log that has never had a leader holds nothing but its snapshot.
    if data.has_never_had_leader() {
        return false;
    }

    // etcdutl leaves no record of what it has restored, so any data may be newer.
    // Otherwise an ancestor was recovered before, and the peer has what was written since.
    own.source.is_none() || is_related(own, peer)
}

/// Whether a peer belongs to an ancestor, or descends from one. The address of an old member may
/// have gone to an unrelated cluster.
fn is_related(own: &Data, peer: &Server) -> bool {
    let (Some(source), Some(data)) = (&own.source, peer.data()) else { return false };
    let is_common = |theirs: &Source| source.ancestors().any(|ours| ours.is_same_cluster(theirs));

    source.ancestor_for(data).is_some()
        || data.source.iter().flat_map(Source::ancestors).any(is_common)
}

/// Of several servers that each would start a cluster, the one with the newest copy goes first, and
/// among equals the one with the lowest URL.
///
/// A server that is confirming may have queried this one before it had started. So it goes first in
/// any case. If both are confirming, both start over, and the copies decide.
fn goes_first(own_server: &Server, own: &Data, peer: &Server) -> bool {
    let Some(data) = peer.data() else { return false };

    match (data.activity, &data.source, &own.source) {
        (Activity::Confirming, ..) => true,
        (Activity::Unchecked, Some(theirs), Some(ours)) if theirs.is_newer_than(ours) => true,
        (Activity::Unchecked, Some(theirs), Some(ours)) if ours.is_newer_than(theirs) => false,
        (Activity::Unchecked, ..) => peer.peer_urls < own_server.peer_urls,
        _ => false,
    }
}
