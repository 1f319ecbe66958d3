//! The check that a restored or recovered cluster must pass before it serves.

use norn_knobs::sometimes;

use crate::kinship;
use crate::situation::{Activity, Data, Directory, QueryFailure, Server, Situation};

/// Why a new cluster must not serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle<'a> {
    /// This peer's cluster has a leader, or can elect one.
    Available(&'a Server),
    /// This peer may hold writes that the new cluster lacks.
    NewerData(&'a Server),
    /// This peer was restored or recovered too, and goes first.
    Rival(&'a Server),
}

/// Finds what keeps the member itself from serving as a new cluster. A peer that does not respond
/// is no obstacle: after a disaster, it may never respond again.
pub(crate) fn find_obstacle(situation: &Situation) -> Option<Obstacle<'_>> {
    let own = situation.own.data()?;
    let is_relevant =
        |peer: &&Server| !is_restored_with(own, peer) && (peer.is_listed || is_related(own, peer));
    let others = || situation.peers.iter().filter(is_relevant);

    if let Some(peer) = others().find(|peer| is_available(situation, peer)) {
        return Some(Obstacle::Available(peer));
    }

    let with_newer_data = others().filter(|peer| has_newer_data(own, peer));
    if let Some(peer) = with_newer_data.max_by_key(|peer| peer.data().map(|data| data.position)) {
        sometimes!("a peer has newer data than a recovered cluster");
        return Some(Obstacle::NewerData(peer));
    }

    others().find(|peer| goes_first(&situation.own, own, peer)).map(Obstacle::Rival)
}

/// Whether a listed server runs, but has not said what it holds. Unlike one that cannot be reached,
/// it will once it has started, or once its certificate is corrected.
pub(crate) fn has_undecided_peer(situation: &Situation) -> bool {
    let is_undecided =
        |peer: &Server| peer.is_silent() && peer.failure != QueryFailure::Unreachable;

    situation.peers.iter().any(|peer| peer.is_listed && is_undecided(peer))
}

/// Whether a member with `--force-new-cluster` would have a quorum with its peers, if it were not
/// forced.
pub(crate) fn has_quorum_without_force(situation: &Situation) -> bool {
    let Some(own) = &situation.without_force else { return false };

    let mut unforced = situation.clone();
    unforced.own.directory = Directory::Data(own.clone());

    unforced.available_peers().any(|(_, data)| data.cluster == own.cluster)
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

/// Whether a peer belongs to the member's lineage. The address of an old member may have gone to an
/// unrelated cluster.
fn is_related(own: &Data, peer: &Server) -> bool {
    peer.data().is_some_and(|data| kinship::is_related(own, data))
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
