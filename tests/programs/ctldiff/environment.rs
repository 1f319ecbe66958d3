//! The ports and directory that both sides of a comparison use in turn. A member's ID is derived
//! from its peer URL, so both sides have the same IDs in the same order.

use std::path::PathBuf;
use std::time::Duration;

use norn_tests::poll::until_async;
use norn_tests::port::Port;
use norn_tests::{Client, Server, ServerSetup};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Largest number of members: three, and one that joins.
pub(crate) const MEMBERS: usize = 4;

pub(crate) struct Environment {
    pub ports: Vec<(Port, Port)>,
    pub dir: TempDir,
}

impl Environment {
    pub(crate) fn new() -> Self {
        let port = || Port::reserve().expect("a free port");
        let ports = (0..MEMBERS).map(|_| (port(), port())).collect();
        Self { ports, dir: TempDir::with_prefix("norn-check ctldiff-").expect("a directory") }
    }

    pub(crate) fn client_address(&self, member: usize) -> String {
        self.ports[member].0.address()
    }

    pub(crate) fn peer_url(&self, member: usize) -> String {
        self.ports[member].1.url()
    }

    /// Starts the first members and waits until they are ready. The first one is the leader.
    pub(crate) async fn start(
        &self,
        binary: &PathBuf,
        nodes: usize,
        flags: &[&str],
    ) -> Vec<Server> {
        let mut setup =
            if nodes == 1 { ServerSetup::single_member() } else { ServerSetup::default() };
        setup.binary.clone_from(binary);
        setup.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));

        let servers = (0..nodes).map(|member| self.prepare(&setup, member)).collect();
        let mut cluster = norn_tests::Cluster::bootstrap(servers);
        for server in &cluster.servers {
            wait_for_storage_version(server).await;
        }

        let leader = cluster.leader().await;
        if leader != 0 {
            let clients = cluster.clients();
            let first = clients[0].status().await.expect("a status").header.expect("a header");
            clients[leader].move_leader(first.member_id).await.expect("the leader moves");
            assert_eq!(cluster.leader().await, 0, "the leader moved, and moved again");
        }
        cluster.servers
    }

    pub(crate) fn prepare(&self, setup: &ServerSetup, member: usize) -> Server {
        let setup = ServerSetup { name: format!("n{}", member + 1), ..setup.clone() };
        let (client, peer) = self.ports[member].clone();
        Server::prepare_at(setup, client, peer)
    }
}

/// Waits until the storage version is that of the cluster. A real etcd checks this only every few
/// seconds.
pub(crate) async fn wait_for_storage_version(server: &Server) {
    until_async("the storage version", TIMEOUT, async || {
        let status = server.client().status().await.ok()?;
        (status.storage_version == "3.7.0").then_some(())
    })
    .await;
}

/// Waits until every member has applied all writes that any of them had acknowledged.
pub(crate) async fn wait_until_applied(clients: &[Client]) {
    for client in clients {
        let response = client.range(norn_tests::req::get("no such key")).await;
        // With authentication the read is rejected, but only after the same wait.
        let is_refused = |status: tonic::Status| status.message().contains("user name is empty");
        assert!(response.map_or_else(is_refused, |_| true), "a read on every member");
    }
}
