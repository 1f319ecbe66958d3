//! A service for the tests, and the hosts that run it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use norn_service::{Client, Config, Server, Service, Status};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// The limit of every wait, on a machine that is busy with other tests.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Notes {
    pub(crate) count: u64,
    texts: BTreeMap<u64, String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Increment,
    Store { key: u64, text: String },
    Panic,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Count,
    Text(u64),
    AllTexts,
    Panic,
}

impl Service for Notes {
    type Command = Command;
    /// The count after the command.
    type Output = u64;
    type Query = Query;
    type Answer = String;

    fn apply(&mut self, command: Command, _now: Duration) -> u64 {
        match command {
            Command::Increment => self.count += 1,
            Command::Store { key, text } => drop(self.texts.insert(key, text)),
            Command::Panic => panic!("the test has asked for this panic"),
        }
        self.count
    }

    fn query(&self, query: Query) -> String {
        match query {
            Query::Count => self.count.to_string(),
            Query::Text(key) => self.texts.get(&key).cloned().unwrap_or_default(),
            Query::AllTexts => self.texts.values().map(String::as_str).collect(),
            Query::Panic => panic!("the test has asked for this panic"),
        }
    }
}

/// Directories and ports that outlast the servers which use them.
pub(crate) struct Hosts {
    root: TempDir,
    /// A socket that is bound and does not listen keeps other tests from getting its port.
    ports: Vec<TcpSocket>,
}

impl Hosts {
    pub(crate) fn new() -> Hosts {
        let reserve = |_| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket
        };

        Hosts { root: tempfile::tempdir().unwrap(), ports: (0..4).map(reserve).collect() }
    }

    pub(crate) fn address(&self, host: usize) -> String {
        self.ports[host].local_addr().unwrap().to_string()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        (0..self.ports.len()).map(|host| self.address(host)).collect()
    }

    pub(crate) fn dir(&self, host: usize) -> PathBuf {
        self.root.path().join(format!("host {host}"))
    }

    pub(crate) fn config(&self, host: usize) -> Config {
        Config::new(self.dir(host), self.address(host)).peers(self.addresses()).snapshot_entries(20)
    }

    pub(crate) fn client(&self) -> Client<Notes> {
        Client::new(self.addresses()).with_timeout(TIMEOUT)
    }

    /// Creates a group on the first `count` hosts.
    pub(crate) async fn start(&self, count: usize) -> Vec<Server<Notes>> {
        let mut servers = vec![Server::create(self.config(0)).await.unwrap()];

        for host in 1..count {
            servers.push(Server::join(self.config(host)).await.unwrap());
        }
        servers
    }
}

/// Waits until a member's status satisfies a condition.
pub(crate) async fn wait_for_status(server: &Server<Notes>, holds: impl Fn(&Status) -> bool) {
    let mut polls = tokio::time::interval(Duration::from_millis(10));

    within_timeout(async {
        while !holds(&server.status()) {
            polls.tick().await;
        }
    })
    .await;
}

/// The position of a server that leads.
pub(crate) async fn leader_of(servers: &[Server<Notes>]) -> usize {
    let leads =
        |server: &Server<Notes>| server.status().leader.as_deref() == Some(server.address());
    let mut polls = tokio::time::interval(Duration::from_millis(10));

    within_timeout(async {
        loop {
            if let Some(position) = servers.iter().position(leads) {
                return position;
            }
            polls.tick().await;
        }
    })
    .await
}

pub(crate) async fn within_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, work).await.expect("the wait has timed out")
}

/// The message with which a start or a call has failed.
pub(crate) fn error_text<T, E: std::fmt::Display>(result: Result<T, E>) -> String {
    result.err().expect("it has succeeded").to_string()
}
