//! What a running member does about another cluster.
//!
//! Stopping is the only reaction that can take a healthy cluster down, and an alert takes an
//! operator's night. Neither may be caused by a copy for staging, by a restored backup, or by a
//! stranger at an address that the cluster no longer uses.

use std::cmp::Ordering;

use norn_knobs::sometimes;

use crate::lineage::Successor;
use crate::situation::{Activity, Data, Directory, Server, Situation};

/// Finds the cluster that has taken the place of the member's own.
pub(crate) fn find_successor(situation: &Situation) -> Option<Successor> {
    let own = situation.with_inherited_start(situation.own.data()?);

    let has_taken_over = |(peer, data): &(&Server, &Data)| {
        if data.cluster == own.cluster || situation.rejected == Some(data.cluster) {
            return false;
        }

        // A successor that has lost its quorum may have acknowledged writes before.
        let has_served = !data.has_never_had_leader() || situation.is_available(data);
        let is_successor = has_served && succeeds(peer, data, &own);

        // While the member that is registered at this URL is connected, only DNS has gone astray.
        sometimes!(
            "a successor responds at the URL of a connected member",
            is_successor && peer.is_connected
        );
        (is_successor && !peer.is_connected) || was_member_of(situation, &own, data)
    };
    let (peer, data) = situation.holders().find(has_taken_over)?;

    Some(Successor {
        cluster: data.cluster,
        peer_urls: peer.peer_urls.clone(),
        revision: data.epoch().highest_revision(),
    })
}

/// Whether the epoch of `peer`, whose data is `other`, has taken the place of that of `own`.
fn succeeds(peer: &Server, other: &Data, own: &Data) -> bool {
    let (own_epoch, other_epoch) = (own.epoch(), other.epoch());
    let Some(fork) = own_epoch.before_force().fork(other_epoch.before_force()) else {
        return false;
    };

    // Where no member is registered, only a recovery counts whose operator has known this cluster.
    let is_descendant = fork.own.departure().is_none();
    let is_in_place = own.member_at(&peer.peer_urls).is_some()
        || other_epoch.has_given_up(own.cluster)
        || (is_descendant && peer.is_listed && is_rival(other, own));

    fork.order() == Some(Ordering::Less)
        && fork.other.has_taken_over()
        && is_in_place
        && !own.may_only_repeat_ids_of(fork.other.common)
}

/// Whether `other` is a related recovery that may have the clients of `own`. A cluster that has
/// removed a member may have left the host of `other` on purpose.
fn is_rival(other: &Data, own: &Data) -> bool {
    let is_recovery = other.epoch_start.as_ref().is_some_and(|start| start.kind.is_recovery());

    is_recovery && !own.has_removed_members && own.epoch().fork(&other.epoch()).is_some()
}

/// Whether a member that has always been alone ran in the cluster of `data` before. It has then
/// lost its disk, and its `--initial-cluster` names no peer that could have told it.
fn was_member_of(situation: &Situation, own: &Data, data: &Data) -> bool {
    let has_always_been_alone =
        situation.has_bootstrapped_alone && own.members.len() == 1 && !own.has_removed_members;
    let predecessor = data.member_at(&situation.own.peer_urls);
    let was_here = predecessor.is_some_and(|old| old.has_run && old.name == situation.own.name);

    has_always_been_alone && data.has_leader && was_here
}

/// Finds a peer that shows that this member was rolled back to the time just after its recovery,
/// when it was alone. If it is still a member there, the leader's messages show that too.
pub fn find_peer_with_later_members(situation: &Situation) -> Option<&Server> {
    let own = situation.own.data()?;
    let is_recovered = own.epoch_start.as_ref().is_some_and(|start| start.kind.is_recovery());
    if !is_recovered || own.members.len() > 1 || own.has_removed_members {
        return None;
    }

    let has_removed_it = |(_, data): &(&Server, &Data)| {
        let is_same_epoch = data.epoch_start.is_some() && data.epoch().is_same(&own.epoch());

        is_same_epoch && data.has_leader && data.has_removed_asker
    };
    situation.holders().find(has_removed_it).map(|(peer, _)| peer)
}

/// Finds the peers that serve another cluster, and may have clients of the member's own.
pub fn find_other_clusters(situation: &Situation) -> Vec<&Server> {
    let Some(own) = situation.own.data() else { return Vec::new() };

    // Two restores with one token may have the same cluster ID and members, so their reports look
    // alike. Only their log IDs tell them apart.
    let is_other = |(_, data): &(&Server, &Data)| {
        let has_other_leader = data.has_leader && data.leader != own.leader;
        own.is_foreign(data) || (situation.has_met_other_log && has_other_leader)
    };
    let may_share_clients = |(peer, data): &(&Server, &Data)| {
        own.member_at(&peer.peer_urls).is_some() || is_rival(data, own) || has_returned(data, own)
    };

    let others = situation.available_peers().filter(is_other).filter(may_share_clients);
    others.map(|(peer, _)| peer).collect()
}

/// Whether `other` is an epoch in which the data was served before that of `own`, or the same.
fn has_returned(other: &Data, own: &Data) -> bool {
    let (own_epoch, other_epoch) = (own.epoch(), other.epoch());
    let fork = own_epoch.before_force().fork(other_epoch.before_force());

    fork.is_some_and(|fork| fork.order() != Some(Ordering::Less) && fork.other.has_taken_over())
}

/// Whether the member reports a server that has dialled it, and has claimed to be of `cluster` and
/// at `url`. Nothing proves such a claim, so it never stops a member.
pub fn is_claim_reported(situation: &Situation, cluster: u64, url: Option<&String>) -> bool {
    let Some(own) = situation.own.data() else { return false };

    // A snapshot without a record does not name its cluster, which may therefore be any.
    let is_in_history =
        own.epoch().history().any(|epoch| epoch.cluster.is_none_or(|id| id == cluster));

    is_in_history || url.is_some_and(|url| own.member_at(std::slice::from_ref(url)).is_some())
}

/// Whether the server at `url` has said that it no longer runs a member of `cluster`.
pub fn has_ended(situation: &Situation, cluster: u64, url: Option<&String>) -> bool {
    let peer =
        situation.peers.iter().find(|peer| url.is_some_and(|url| peer.peer_urls.contains(url)));

    match peer.map(|peer| &peer.directory) {
        Some(Directory::Data(data)) => {
            data.cluster != cluster || data.activity != Activity::Running
        }
        Some(Directory::Empty { .. }) => true,
        _ => false,
    }
}
