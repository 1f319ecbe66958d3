//! The servers that a comparison starts and stops.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use norn_faults::port::Port;
use norn_faults::process::{MemberFlags, MissingLine, READY_LINE, ServerProcess, server_command};
use rustix::process::Signal;

use crate::error::BenchError;
use crate::process::metrics;

/// Line in the metrics of a leader.
const IS_LEADER_LINE: &str = "etcd_server_is_leader 1";

/// An etcd-compatible server or cluster, with temporary data directories. Dropping it kills all
/// members.
pub(crate) struct LocalCluster {
    binary: PathBuf,
    dir: PathBuf,
    members: Vec<Member>,
    launch: Launch,
}

/// Starts a proxy for a peer URL, and returns the proxy's URL.
pub(crate) type PeerProxy = Box<dyn Fn(&str) -> std::io::Result<String> + Send>;

/// How the members are started.
#[derive(Default)]
pub(crate) struct Launch {
    /// A program with its arguments that executes the server in its own process.
    pub wrapper: Vec<String>,
    pub flags: Vec<String>,
    pub peer_proxy: Option<PeerProxy>,
    /// Whether the peer URLs are `https`. `flags` must name the certificates.
    pub has_peer_tls: bool,
}

struct Member {
    name: String,
    client: String,
    /// URL for clients with TLS.
    secure: String,
    peer: String,
    /// The URL at which the other members reach `peer`.
    advertised_peer: String,
    process: Option<ServerProcess>,
    /// Reserved also while the member is down.
    _ports: Vec<Port>,
}

impl Member {
    fn new(name: &str, launch: &Launch) -> Result<Member, BenchError> {
        let mut ports = Vec::new();
        let mut reserve_url = |scheme: &str| {
            let port = Port::reserve().map_err(BenchError::NoFreePort)?;
            let url = format!("{scheme}://{}", port.address());
            ports.push(port);
            Ok::<_, BenchError>(url)
        };

        let peer = reserve_url(if launch.has_peer_tls { "https" } else { "http" })?;
        let advertised_peer = match &launch.peer_proxy {
            Some(start) => start(&peer).map_err(BenchError::Proxy)?,
            None => peer.clone(),
        };
        Ok(Member {
            name: name.to_owned(),
            client: reserve_url("http")?,
            secure: reserve_url("https")?,
            peer,
            advertised_peer,
            process: None,
            _ports: ports,
        })
    }

    fn is_ready(&self) -> Result<bool, BenchError> {
        let process = self.process.as_ref().expect("the member was started");
        match process.wait_line(EXIT_CHECK_INTERVAL, |line| line.contains(READY_LINE)) {
            Ok(_) => Ok(true),
            Err(MissingLine::Timeout) => Ok(false),
            Err(MissingLine::Exited) => {
                let last_log_line = process.lines().pop().unwrap_or_default();
                Err(BenchError::Exited { member: self.name.clone(), last_log_line })
            }
        }
    }
}

/// Store quota in bytes: the highest that etcd recommends. Five million keys do not fit in etcd's
/// default of 2 GB.
const QUOTA_BYTES: &str = "8589934592";
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// A member may be waiting for another that has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than etcd waits for a leadership transfer.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl LocalCluster {
    pub(crate) fn start(binary: &Path, dir: &Path, nodes: usize) -> Result<Self, BenchError> {
        Self::launch(binary, dir, nodes, Launch::default())
    }

    pub(crate) fn launch(
        binary: &Path,
        dir: &Path,
        nodes: usize,
        launch: Launch,
    ) -> Result<Self, BenchError> {
        let mut members = Vec::new();
        for i in 0..nodes {
            members.push(Member::new(&format!("n{i}"), &launch)?);
        }
        let mut servers = Self { binary: binary.to_owned(), dir: dir.to_owned(), members, launch };
        servers.start_members()?;
        Ok(servers)
    }

    /// Starts another member, and waits until it serves clients. `add` gets its peer URL, and adds
    /// it to the cluster.
    pub(crate) fn join(
        &mut self,
        name: &str,
        add: impl FnOnce(&str) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        self.add_member(name, add)?;
        self.start_members()
    }

    /// Like [`LocalCluster::join`], but does not start the member.
    pub(crate) fn add_member<E: From<BenchError>>(
        &mut self,
        name: &str,
        add: impl FnOnce(&str) -> Result<(), E>,
    ) -> Result<(), E> {
        let member = Member::new(name, &self.launch)?;
        add(&member.advertised_peer)?;

        self.members.push(member);
        Ok(())
    }

    /// Kills a member, and deletes its data.
    pub(crate) fn destroy(&mut self, member: usize) -> std::io::Result<()> {
        let dir = self.data_dir(member);
        self.members.remove(member);

        std::fs::remove_dir_all(dir)
    }

    /// Starts all members that are not running, and waits until they serve clients.
    pub(crate) fn start_members(&mut self) -> Result<(), BenchError> {
        self.spawn_members()?;

        let deadline = Instant::now() + READY_TIMEOUT;
        while Instant::now() < deadline {
            if self.are_ready()? {
                return Ok(());
            }
        }
        Err(BenchError::NotReady)
    }

    /// Whether all members serve clients. It waits a moment for each that does not.
    pub(crate) fn are_ready(&self) -> Result<bool, BenchError> {
        let ready: Vec<bool> =
            self.members.iter().map(Member::is_ready).collect::<Result<_, _>>()?;

        Ok(!ready.contains(&false))
    }

    /// Starts all members that are not running.
    pub(crate) fn spawn_members(&mut self) -> Result<(), BenchError> {
        let cluster: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, member.advertised_peer))
            .collect();
        let cluster = cluster.join(",");
        let is_joining = self.members.iter().any(|member| member.process.is_some());

        for member in self.members.iter_mut().filter(|member| member.process.is_none()) {
            let flags = MemberFlags {
                name: &member.name,
                data_dir: &self.dir.join(&member.name),
                listen_client_urls: &format!("{},{}", member.client, member.secure),
                advertise_client_urls: &member.client,
                listen_peer_urls: &member.peer,
                advertise_peer_urls: &member.advertised_peer,
                initial_cluster: &cluster,
                is_joining,
            };

            let wrapper = self.launch.wrapper.iter().map(Path::new);
            let mut words = wrapper.chain([self.binary.as_path()]);
            let mut command = server_command(words.next().expect("there is a binary"));
            command.args(words).args(["--auto-tls", "--quota-backend-bytes", QUOTA_BYTES]);
            command.args(&self.launch.flags).args(flags.arguments());

            let process = ServerProcess::spawn(&mut command)
                .map_err(|source| BenchError::Spawn { binary: self.binary.clone(), source })?;
            member.process = Some(process);
        }
        Ok(())
    }

    pub(crate) fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.join(&self.members[member].name)
    }

    /// Number of lines with this text that a running member has logged.
    pub(crate) fn count_lines(&self, member: usize, text: &str) -> usize {
        let lines = self.members[member].process.iter().flat_map(ServerProcess::lines);

        lines.filter(|line| line.contains(text)).count()
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client.clone()).collect()
    }

    /// Puts the leader first in the list of members.
    pub(crate) fn move_leader_first(&mut self) -> Result<(), BenchError> {
        for index in 0..self.members.len() {
            let endpoint = &self.members[index].client;
            let page = metrics(endpoint)
                .map_err(|source| BenchError::Metrics { endpoint: endpoint.clone(), source })?;
            if page.lines().any(|line| line == IS_LEADER_LINE) {
                self.members.swap(0, index);
                return Ok(());
            }
        }
        Err(BenchError::NoLeader)
    }

    /// URLs with TLS. Their certificates are self-signed.
    pub(crate) fn secure_endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.secure.clone()).collect()
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.process.as_ref())
            .map(ServerProcess::pid)
            .collect()
    }

    /// The URL on which a member listens for its peers.
    pub(crate) fn peer_url(&self, member: usize) -> &str {
        &self.members[member].peer
    }

    /// Kills a member with SIGKILL, if it is running.
    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Stops all members with SIGTERM, and with SIGKILL after [`STOP_TIMEOUT`].
    pub(crate) fn stop(&mut self) {
        let mut running: Vec<_> =
            self.members.iter_mut().filter_map(|member| member.process.take()).collect();
        for process in &mut running {
            process.signal(Signal::TERM);
        }
        for mut process in running {
            process.wait_exit(STOP_TIMEOUT);
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        self.stop();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
