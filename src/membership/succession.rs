//! When a running member must stop for another cluster.
//!
//! Stopping is the only reaction that can take a healthy cluster down. So it needs a proof that
//! neither an unrelated cluster nor a rehearsal can give. Every other contact between two clusters
//! is only reported.

use norn_knobs::sometimes;

use crate::kinship::{Kinship, kinship};
use crate::lineage::Successor;
use crate::situation::{Data, Server, Situation};

/// Finds the cluster that has taken the place of the member's own.
///
/// `has_bootstrapped_alone`: the member has begun its cluster by itself, on an empty directory.
pub(crate) fn find_successor(
    situation: &Situation,
    has_bootstrapped_alone: bool,
) -> Option<Successor> {
    let own = situation.with_inherited_source(situation.own.data()?);

    let has_taken_over = |(peer, data): &(&Server, &Data)| {
        if data.cluster == own.cluster || situation.rejected == Some(data.cluster) {
            return false;
        }

        // While the member that is registered at this URL is connected, only DNS has gone astray.
        sometimes!(
            "a successor responds at the URL of a connected member",
            peer.is_connected && kinship(&own, data) == Kinship::Successor
        );
        let is_successor = !peer.is_connected && kinship(&own, data) == Kinship::Successor;
        is_successor || (has_bootstrapped_alone && was_member_of(&situation.own, &own, data))
    };
    let (peer, data) = situation.available_peers().find(has_taken_over)?;

    let epoch = data.source.as_ref().and_then(|source| source.epoch);
    Some(Successor {
        cluster: data.cluster,
        peer_urls: peer.peer_urls.clone(),
        revision: data.revision.max(epoch.unwrap_or(0)),
    })
}

/// Whether a member that has always been alone ran in the cluster of `data` before. It has then
/// lost its disk, and its `--initial-cluster` names no peer that could have told it.
fn was_member_of(own_server: &Server, own: &Data, data: &Data) -> bool {
    let has_always_been_alone = own.members.len() == 1 && !own.has_removed_members;
    let predecessor = data.member_at(&own_server.peer_urls);
    let was_here = predecessor.is_some_and(|old| old.has_run && old.name == own_server.name);

    has_always_been_alone && data.has_leader && was_here
}

/// Finds the peers that serve another cluster than the member's own.
pub fn find_other_clusters(situation: &Situation) -> Vec<&Server> {
    let Some(own) = situation.own.data() else { return Vec::new() };

    // Two restores with one token may have the same cluster ID and members, so their reports look
    // alike. Only their log IDs tell them apart.
    let is_other = |(_, data): &(&Server, &Data)| {
        let has_other_leader = data.has_leader && data.leader != own.leader;
        kinship(own, data) != Kinship::Same || (situation.has_met_other_log && has_other_leader)
    };

    situation.available_peers().filter(is_other).map(|(peer, _)| peer).collect()
}
