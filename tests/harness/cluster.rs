//! A cluster of several servers.

use std::time::Duration;

use crate::client::Client;
use crate::poll::until_async;
use crate::server::{Server, ServerSetup};

#[derive(Debug)]
pub struct Cluster {
    pub servers: Vec<Server>,
}

impl Cluster {
    /// Starts `count` members with default timings together, and waits until all are ready.
    pub fn start(count: usize) -> Self {
        Self::start_with(count, &ServerSetup::default())
    }

    pub fn start_with(count: usize, setup: &ServerSetup) -> Self {
        let names = (1..=count).map(|number| format!("n{number}"));
        let servers = names.map(|name| Server::prepare(ServerSetup { name, ..setup.clone() }));
        Self::bootstrap(servers.collect())
    }

    /// Starts these servers as one new cluster, and waits until they are ready.
    pub fn bootstrap(mut servers: Vec<Server>) -> Self {
        let members = initial_cluster(&servers);
        for server in &mut servers {
            server.setup.initial_cluster = Some(members.clone());
            server.launch();
        }

        for server in &mut servers {
            server.wait_ready();
        }
        Self { servers }
    }

    pub fn clients(&self) -> Vec<Client> {
        self.servers.iter().map(Server::client).collect()
    }

    pub fn urls(&self) -> Vec<String> {
        self.servers.iter().map(Server::client_url).collect()
    }

    /// Members that are not running, and panics in the logs.
    pub fn problems(&mut self) -> Vec<String> {
        let mut problems = Vec::new();
        for server in &mut self.servers {
            if !server.is_running() {
                problems.push(format!("{} is dead", server.setup.name));
            }
            let panics = server.panics().into_iter();
            problems.extend(panics.map(|line| format!("{}: {line}", server.setup.name)));
        }
        problems
    }

    /// The leader, as an index of `servers`. Waits until all running members agree on it.
    pub async fn leader(&mut self) -> usize {
        let mut running = Vec::new();
        for (member, server) in self.servers.iter_mut().enumerate() {
            if server.is_running() {
                running.push((member, server.client()));
            }
        }

        let timeout = Duration::from_secs(20);
        until_async("one leader, known to all", timeout, async || agreed_leader(&running).await)
            .await
    }

    /// Checks that all members have the same hash of the key space at the newest revision. Panics
    /// with the hashes if not.
    pub async fn assert_same_hash(&self) -> u32 {
        let clients = self.clients();

        // After a linearizable read, a member has applied everything that any member had applied
        // before it. Writes may continue in the meantime.
        let read = crate::req::get("no such key");
        let newest = clients[0].range(read.clone()).await.expect("a read");
        let revision = newest.header.expect("a header").revision;

        let mut hashes = Vec::new();
        for client in &clients {
            client.range(read.clone()).await.expect("a read on every member");
            let response = client.hash_kv(revision).await.expect("HashKV on every member");
            hashes.push((response.hash, response.compact_revision, response.hash_revision));
        }
        assert!(
            hashes.iter().all(|hash| *hash == hashes[0]),
            "hashes differ at {revision}: {hashes:?}"
        );
        hashes[0].0
    }
}

/// The index of the one among these members that all of them follow.
async fn agreed_leader(members: &[(usize, Client)]) -> Option<usize> {
    let mut leader_id = None;
    let mut leader = None;
    for (member, client) in members {
        let status = client.status().await.ok()?;
        if *leader_id.get_or_insert(status.leader) != status.leader {
            return None;
        }
        if status.header?.member_id == status.leader {
            leader = Some(*member);
        }
    }
    leader
}

/// The value of `--initial-cluster` for these servers.
pub fn initial_cluster(servers: &[Server]) -> String {
    let members: Vec<String> = servers
        .iter()
        .map(|server| format!("{}={}", server.setup.name, server.peer_port.url()))
        .collect();
    members.join(",")
}
