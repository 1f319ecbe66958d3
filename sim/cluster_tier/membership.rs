//! The cluster's membership, according to the member that has applied most.

use std::collections::BTreeMap;

use norn_server::platform::runtime::net::address;

/// The initial peer port of every member.
pub(super) const PEER_PORT: u16 = 2380;
/// Started voters that must remain after a removal. A removed leader of two exits before the other
/// is sure to learn of it, and so does the leader of three with a fourth that has not started.
const VOTERS_MIN: usize = 3;
/// Time after which a removal that has not taken effect counts as failed.
const REMOVAL_US: u64 = 4_000_000;

#[derive(Default)]
pub(crate) struct Membership {
    pub applied: u64,
    pub members: Vec<norn_node::Member>,
    /// Voters whose removal was requested, and until when it may take effect.
    leaving: BTreeMap<u64, u64>,
}

impl Membership {
    pub(crate) fn has_member_on(&self, host: usize) -> bool {
        self.member_on(host).is_some()
    }

    /// The member on a machine, at whichever port.
    pub(crate) fn member_on(&self, host: usize) -> Option<&norn_node::Member> {
        let at = |url: &String| norn_go::urls::host(url) == address(host).to_string();
        self.members.iter().find(|member| member.peer_urls.first().is_some_and(at))
    }

    pub(crate) fn permit_removal(&mut self, id: u64, now_us: u64) -> bool {
        self.leaving.retain(|_, until_us| *until_us > now_us);
        // A member has a name once it has started.
        let voters =
            self.members.iter().filter(|member| !member.is_learner && !member.name.is_empty());
        let staying =
            voters.filter(|voter| voter.id != id && !self.leaving.contains_key(&voter.id));
        let is_permitted = staying.count() >= VOTERS_MIN;
        self.leaving.extend(is_permitted.then_some((id, now_us + REMOVAL_US)));
        is_permitted
    }
}
