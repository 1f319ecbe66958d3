//! When a running member must stop for another cluster.
//!
//! Stopping is the only reaction that can take a healthy cluster down. So it needs a proof that
//! neither an unrelated cluster nor a test recovery from a copy can give. Every other contact
//! between two clusters is only reported.

use crate::lineage::Successor;
use crate::situation::{Activity, Data, Server, Situation};

/// Finds the cluster that has taken the place of the member's own.
///
/// `has_bootstrapped_alone`: the member has begun its cluster by itself, on an empty directory.
pub fn find_successor(situation: &Situation, has_bootstrapped_alone: bool) -> Option<Successor> {
    let own = situation.own.data()?;

    situation.peers.iter().find_map(|peer| {
        let data = peer.data()?;
        if data.cluster == own.cluster || data.activity != Activity::Running {
            return None;
        }

        let was_wiped = has_bootstrapped_alone && was_member_of(&situation.own, own, data);
        let successor = Successor { cluster: data.cluster, peer_urls: peer.peer_urls.clone() };
        (was_wiped || was_recovered_by(situation, own, peer, data)).then_some(successor)
    })
}

/// Whether the peer's cluster is a recovery of the member's own.
fn was_recovered_by(situation: &Situation, own: &Data, peer: &Server, data: &Data) -> bool {
    let source = data.source.as_ref().and_then(|source| source.ancestor_for(own));
    let Some(source) = source.filter(|source| source.is_superseded) else { return false };
    if source.cluster != Some(own.cluster) || source.may_be_unrelated_to(own) {
        return false;
    }

    // A test recovery runs at other URLs.
    let has_taken_a_url = own.member_at(&peer.peer_urls).is_some();

    // A recovery replaces a member. If that member still runs, a copy of it was recovered.
    let is_original = |server: &Server| {
        let member = own.member_at(&server.peer_urls).map(|member| member.id);
        server.is_connected && member == source.member
    };
    let was_copied = source.member == Some(own.member) || situation.peers.iter().any(is_original);

    has_taken_a_url && !was_copied
}

/// Whether a member that has always been alone ran in the cluster of `data` before. It has then
/// lost its disk, and its `--initial-cluster` names no peer that could have told it.
fn was_member_of(own_server: &Server, own: &Data, data: &Data) -> bool {
    let has_always_been_alone = own.members.len() == 1 && !own.has_removed_members;
    let predecessor = data.member_at(&own_server.peer_urls);
    let was_here = predecessor.is_some_and(|old| old.has_run && old.name == own_server.name);

    has_always_been_alone && data.has_leader && was_here
}
