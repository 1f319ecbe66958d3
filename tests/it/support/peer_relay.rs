//! A relay in front of each member's peer port, which acts as a faulty network.

use norn_faults::relay::{Link, Relay, SENDER_HEADER, SMALL_PACKET_BYTES, Verdict};
use norn_tests::{Cluster, Server, ServerSetup};

pub(crate) struct PeerRelay(Relay);

impl PeerRelay {
    /// Closes the connections that the member `id` has opened, and its new ones. `None`: those of
    /// all members.
    pub(crate) fn reject(&self, id: Option<u64>) {
        let header =
            format!("{SENDER_HEADER}{}", id.map(|id| format!("{id:x}")).unwrap_or_default());
        let rejected = header.clone();
        self.0.set_rule(move |chunk| {
            if chunk.head.contains(&rejected) { Verdict::CloseAfter(0) } else { Verdict::Forward }
        });
        self.0.close_connections_with(&header);
    }

    /// From now on, a connection is stuck once the member sends a large packet on it.
    pub(crate) fn lose_large_packets(&self) {
        self.0.set_rule(|chunk| {
            if !chunk.is_from_dialer && chunk.len > SMALL_PACKET_BYTES {
                Verdict::Hold
            } else {
                Verdict::Forward
            }
        });
    }
}

/// Starts three members that reach each other at the addresses that `front` returns.
pub(crate) fn start_behind(
    setup: &ServerSetup,
    mut front: impl FnMut(String) -> String,
) -> Cluster {
    let prepare = |i| Server::prepare(ServerSetup { name: format!("n{i}"), ..setup.clone() });
    let mut servers: Vec<Server> = (1..=3).map(prepare).collect();
    let mut members = Vec::new();
    for server in &mut servers {
        let url = format!("http://{}", front(server.peer_address()));
        members.push(format!("{}={url}", server.setup.name));
        server.setup.flags.push(format!("--initial-advertise-peer-urls={url}"));
    }
    for server in &mut servers {
        server.setup.initial_cluster = Some(members.join(","));
        server.launch();
    }
    servers.iter_mut().for_each(Server::wait_ready);
    Cluster { servers }
}

pub(crate) fn start_with_relays(setup: &ServerSetup) -> (Cluster, Vec<PeerRelay>) {
    let mut relays = Vec::new();
    let cluster = start_behind(setup, |target| {
        let relay = Relay::start(&target, Link::default()).unwrap();
        let address = relay.address();
        relays.push(PeerRelay(relay));
        address
    });
    (cluster, relays)
}
