//! The check that a restored or recovered cluster must pass before it serves.

use std::cmp::Ordering;

use norn_knobs::sometimes;

use crate::epoch::Epoch;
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

    let (own_epoch, peer_epoch) = (own.epoch(), data.epoch());
    let fork = own_epoch.fork(&peer_epoch);

    let from_peer_epoch = fork.as_ref().filter(|fork| fork.other.departure().is_none());
    if let Some(start) = from_peer_epoch.and_then(|fork| fork.own.departure()) {
        return !data.is_included_in(start);
    }

    // A restored log that has never had a leader holds nothing but its snapshot.
    if data.has_never_had_leader() {
        return false;
    }

    // etcdutl leaves no record of what it has restored, so any data may be newer.
    // Otherwise an ancestor was recovered before, and the peer has what was written since.
    own.epoch_start.is_none() || fork.is_some()
}

/// Whether a peer has an epoch in common with the member. The address of an old member may have
/// gone to an unrelated cluster.
fn is_related(own: &Data, peer: &Server) -> bool {
    peer.data().is_some_and(|data| own.epoch().fork(&data.epoch()).is_some())
}

/// Of several servers that each would start a cluster, the one with the newest copy goes first, and
/// among equals the one with the lowest URL.
///
/// A server that is confirming may have queried this one before it had started. So it goes first in
/// any case. If both are confirming, both start over, and the copies decide.
fn goes_first(own_server: &Server, own: &Data, peer: &Server) -> bool {
    let Some(data) = peer.data() else { return false };

    match (data.activity, &data.epoch_start, &own.epoch_start) {
        (Activity::Confirming, ..) => true,
        (Activity::Unchecked, Some(theirs), Some(ours)) => {
            let by_url = own_server.peer_urls.cmp(&peer.peer_urls);
            compare_copies(&theirs.source, &ours.source).then(by_url).is_gt()
        }
        (Activity::Unchecked, ..) => peer.peer_urls < own_server.peer_urls,
        _ => false,
    }
}

/// The later copy is that of the later epoch, and within one epoch that with the later log.
fn compare_copies(one: &Epoch, other: &Epoch) -> Ordering {
    let by_epoch = one.fork(other).and_then(|fork| fork.order()).unwrap_or(Ordering::Equal);

    by_epoch.then(match (one.position, other.position) {
        (Some(one), Some(other)) => one.cmp(&other),
        _ => one.revision.cmp(&other.revision),
    })
}
