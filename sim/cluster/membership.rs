//! The cluster's membership, according to the member that has applied most.

use norn_server::platform::runtime::net::address;

#[derive(Default)]
pub struct Membership {
    pub applied: u64,
    pub members: Vec<norn_node::Member>,
}

/// The initial peer port of every member.
pub const PEER_PORT: u16 = 2380;

impl Membership {
    pub fn has_member_on(&self, host: usize) -> bool {
        self.member_on(host).is_some()
    }

    /// The member on a machine, at whichever port.
    pub fn member_on(&self, host: usize) -> Option<&norn_node::Member> {
        let at = |url: &String| norn_go::urls::host(url) == address(host).to_string();
        self.members.iter().find(|member| member.peer_urls.first().is_some_and(at))
    }
}
