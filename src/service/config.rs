//! The parameters of a server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::error::ServerError;
use crate::tls::Tls;

/// A host name has at most 253 characters, and a port five.
const ADDRESS_BYTES_MAX: usize = 259;
const HEARTBEAT_MIN: Duration = Duration::from_millis(5);
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);

/// The parameters of a [`Server`](crate::Server).
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) dir: PathBuf,
    pub(crate) address: String,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) peers: Vec<String>,
    pub(crate) group: Option<String>,
    pub(crate) tls: Option<Tls>,
    pub(crate) may_be_insecure: bool,
    pub(crate) heartbeat: Duration,
    pub(crate) snapshot_entries: Option<u64>,
    pub(crate) accepts_other_results: bool,
}

impl Config {
    /// A member keeps its files in `dir`. The other members and the clients reach it at `address`,
    /// which is `HOST:PORT`, and stays the same for as long as it is a member. With port 0, a new
    /// member takes a free port.
    pub fn new(dir: impl Into<PathBuf>, address: impl AsRef<str>) -> Config {
        Config {
            dir: dir.into(),
            address: address.as_ref().trim().to_owned(),
            listen: None,
            peers: Vec::new(),
            group: None,
            tls: None,
            may_be_insecure: false,
            heartbeat: Duration::from_millis(100),
            snapshot_entries: None,
            accepts_other_results: false,
        }
    }

    /// The addresses of the group's members, with or without this one. A member joins through any
    /// of them, and no group is created while one of them belongs to a group.
    #[must_use]
    pub fn peers(self, peers: impl IntoIterator<Item = impl AsRef<str>>) -> Config {
        Config { peers: address_list(peers), ..self }
    }

    /// The name with which the group is or was created. A member or a
    /// [client](crate::Client::group) that has it talks to no group of another name, whatever has
    /// taken the addresses.
    #[must_use]
    pub fn group(self, name: impl Into<String>) -> Config {
        Config { group: Some(name.into()), ..self }
    }

    /// Listens here instead of at the member's address, such as on `0.0.0.0:7001` in a container.
    #[must_use]
    pub fn listen(self, socket: SocketAddr) -> Config {
        Config { listen: Some(socket), ..self }
    }

    /// Demands a certificate from every member and client, and encrypts all traffic.
    #[must_use]
    pub fn tls(self, tls: Tls) -> Config {
        Config { tls: Some(tls), ..self }
    }

    /// Listens beyond loopback without [TLS](Config::tls). Whoever reaches the port can then read
    /// and change the state, and join the group.
    #[must_use]
    pub fn insecure_without_tls(self) -> Config {
        Config { may_be_insecure: true, ..self }
    }

    /// The time between two heartbeats, 100 ms by default. An election begins after 10 to 20 of
    /// them are missed. Give all members the same, and more than their round-trip time.
    #[must_use]
    pub fn heartbeat(self, heartbeat: Duration) -> Config {
        Config { heartbeat, ..self }
    }

    /// The entries of the log after which a snapshot is due, however large the state is. An entry
    /// has all commands that the leader has taken at once. By default it is due after 10,000, if
    /// they have half the size of the state.
    #[must_use]
    pub fn snapshot_entries(self, entries: u64) -> Config {
        Config { snapshot_entries: Some(entries), ..self }
    }

    /// Lets [`Server::recover`](crate::Server::recover) go on although this program replays the
    /// source to other outputs, or to another state, than its group had. What clients were told may
    /// then no longer be true.
    #[must_use]
    pub fn accept_other_results(self) -> Config {
        Config { accepts_other_results: true, ..self }
    }

    /// How this member finds the others.
    pub(crate) fn target(&self) -> Target {
        let others = self.peers.iter().filter(|peer| **peer != self.address);

        Target {
            addresses: others.cloned().collect(),
            tls: self.tls.clone(),
            name: self.group.clone(),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), ServerError> {
        if !(HEARTBEAT_MIN..=HEARTBEAT_MAX).contains(&self.heartbeat) {
            return Err(ServerError::Heartbeat { min: HEARTBEAT_MIN, max: HEARTBEAT_MAX });
        }

        if let Some(bad) = self.peers.iter().chain([&self.address]).find(|own| !is_address(own)) {
            return Err(ServerError::Address(bad.clone()));
        }

        if self.address.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_unspecified()) {
            return Err(ServerError::WildcardAddress(self.address.clone()));
        }
        Ok(())
    }
}

/// How a client finds its group.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) addresses: Vec<String>,
    pub(crate) tls: Option<Tls>,
    pub(crate) name: Option<String>,
}

/// Drops the spaces and the empty items that splitting a typed list leaves.
pub(crate) fn address_list(items: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let addresses = items.into_iter().map(|item| item.as_ref().trim().to_owned());

    addresses.filter(|address| !address.is_empty()).collect()
}

/// The host, without the brackets of an IPv6 address, and the port.
pub(crate) fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;

    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

pub(crate) fn is_address(address: &str) -> bool {
    let is_host = |host| rustls::pki_types::ServerName::try_from(host).is_ok();

    address.len() <= ADDRESS_BYTES_MAX
        && split_address(address).is_some_and(|(host, _)| is_host(host))
}
