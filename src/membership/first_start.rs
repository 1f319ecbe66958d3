//! The first start of a member whose ID follows from its flags, as with etcd's states `new` and
//! `existing`. After the loss of its disk it would have the same ID, but not the votes and
//! acknowledgements that it has given. So it trusts a peer only once that peer has said that the ID
//! is unused.

use norn_knobs::sometimes;

use crate::member::Member;
use crate::situation::{Data, FirstStart, Server, Situation};
use crate::verdict::{Conflict, Verdict};

/// The initial state of a store without keys, users and roles.
pub const EMPTY_INITIAL_STATE: u64 = 0;

/// Decides by the one peer in the situation. [`Verdict::Serve`] means that the member may accept
/// that peer's messages.
pub(crate) fn decide(situation: &Situation, own: &FirstStart) -> Verdict {
    let Some((peer, data)) = situation.holders().next() else { return Verdict::Wait };
    let is_same_cluster = data.cluster == own.cluster;

    match data.member_with_id(own.member) {
        // Once the member has a log, only its own cluster knows about its votes.
        Some(member) if member.has_run && own.has_log && !is_same_cluster => return Verdict::Wait,
        Some(member) if member.has_run => return Verdict::Refuse(Conflict::HasRun),
        None if was_added(situation, data) && own.is_restored => return Verdict::Wait,
        None if was_added(situation, data) => return Verdict::Refuse(Conflict::WasAdded),
        _ => {}
    }

    if is_same_cluster {
        return compare_initial_states(own, data);
    }

    // A new token shows that the operator means to replace the other cluster.
    if !own.is_restored && !peer.has_other_token && is_listed_member(situation, peer, data) {
        return Verdict::Refuse(Conflict::OtherCluster);
    }
    Verdict::Wait
}

/// Whether a cluster awaits a member at this member's URLs.
fn was_added(situation: &Situation, data: &Data) -> bool {
    let own_urls = &situation.own.peer_urls;
    let is_awaited = |member: &Member| {
        let has_all_urls = own_urls.iter().all(|url| member.peer_urls.contains(url));
        !member.has_run && has_all_urls && member.peer_urls.len() == own_urls.len()
    };

    // The members of a cluster that has never run come only from flags, which may be wrong.
    has_run(data) && data.members.iter().any(is_awaited)
}

fn has_run(data: &Data) -> bool {
    data.members.iter().any(|member| member.has_run)
}

/// Whether the peer's cluster has a member that has run at the peer's URL. The address may have
/// passed to an unrelated server.
fn is_listed_member(situation: &Situation, peer: &Server, data: &Data) -> bool {
    data.members.iter().filter(|member| member.has_run).any(|member| {
        let listed = situation.list.get(&member.name).into_iter().flatten();
        listed.chain(&member.peer_urls).any(|url| peer.peer_urls.contains(url))
    })
}

/// Of two members with different initial states, one stops if it has no data to lose, or if the
/// cluster has already chosen the other's state. Otherwise they keep ignoring each other.
fn compare_initial_states(own: &FirstStart, data: &Data) -> Verdict {
    match (own.initial_state, data.initial_state) {
        (Some(ours), Some(theirs)) if ours != theirs => {
            sometimes!("two initial members have different initial states");
            if ours == EMPTY_INITIAL_STATE || has_run(data) {
                Verdict::Refuse(Conflict::OtherInitialState)
            } else {
                Verdict::Wait
            }
        }
        _ => Verdict::Serve,
    }
}
