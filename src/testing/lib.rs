//! An in-process cluster of real servers for tests. Its members can be killed, paused and
//! partitioned.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), norn_testing::Error> {
//! let mut cluster = norn_testing::Cluster::start(3)?;
//! // Give these to the program under test. Any client of etcd can use them.
//! println!("{:?}", cluster.endpoints());
//! let leader = cluster.wait_for("a leader", async |cluster| cluster.leader().await).await;
//! cluster.isolate(leader);
//! cluster.wait_for("another leader", async |cluster| cluster.leader().await.filter(|new| *new != leader)).await;
//! cluster.heal();
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs)]

mod example;
#[allow(unreachable_pub, reason = "norn-faults includes this file and exports it")]
mod port;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use norn_client::{Client, MemberStatus, Options};
use norn_server::embed::Server;
use tempfile::TempDir;

pub use self::example::with_client;
use self::port::Port;

/// The error type of this crate: any boxed error.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A tmpfs directory, used if it exists so that tests do not wait for a disk.
const TMPFS_DIR: &str = "/dev/shm";
/// Startup timeout, generous enough for a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of [`Cluster::wait_for`], long enough for many elections.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of a status request, which normally takes a millisecond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Short timers, because the members share a machine and tests wait for elections.
const HEARTBEAT_MS: u32 = 50;
const ELECTION_MS: u32 = 500;

/// A cluster of servers, indexed from 0. Dropping it stops the servers and removes their data.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    /// Partitioned pairs of members, the lower index first.
    partitions: BTreeSet<(usize, usize)>,
    dir: TempDir,
}

#[derive(Debug)]
struct Member {
    /// The running server. `None`: it was killed.
    server: Option<Server>,
    is_paused: bool,
    client_port: Port,
    peer_port: Port,
}

impl Cluster {
    /// Starts `count` members, and waits until they serve clients.
    ///
    /// # Errors
    /// The system is out of ports, memory or threads.
    pub fn start(count: usize) -> Result<Cluster, Error> {
        let memory = Path::new(TMPFS_DIR);
        let dir = match memory
            .is_dir()
            .then(|| tempfile::Builder::new().prefix("norn-").tempdir_in(memory))
        {
            Some(Ok(dir)) => dir,
            _ => tempfile::Builder::new().prefix("norn-").tempdir()?,
        };

        let member = || {
            let client_port = Port::reserve()?;
            let peer_port = Port::reserve()?;
            Ok::<_, Error>(Member { server: None, is_paused: false, client_port, peer_port })
        };
        let members = (0..count).map(|_| member()).collect::<Result<_, _>>()?;
        let mut cluster = Cluster { members, partitions: BTreeSet::new(), dir };

        for member in 0..count {
            cluster.launch(member)?;
        }
        for member in &mut cluster.members {
            member.wait_ready()?;
        }
        Ok(cluster)
    }

    /// The client URL of each member. They are stable across restarts.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_port.url()).collect()
    }

    /// Returns a member's log output.
    pub fn log(&self, member: usize) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("n{member}.log"))).unwrap_or_default()
    }

    /// Kills a member, like `kill -9`. Everything that it acknowledged survives
    /// [`Cluster::restart`].
    pub fn kill(&mut self, member: usize) {
        if let Some(server) = self.members[member].server.take() {
            server.kill();
        }
        self.members[member].is_paused = false;
    }

    /// Restarts a member, and waits until it serves clients, which needs a quorum.
    pub fn restart(&mut self, member: usize) -> Result<(), Error> {
        self.kill(member);
        self.launch(member)?;
        self.apply_partitions();
        self.members[member].wait_ready()
    }

    /// Pauses a member, like `SIGSTOP`. Its connections stay open, but it does not respond.
    pub fn pause(&mut self, member: usize) {
        let member = &mut self.members[member];
        if let Some(server) = &mut member.server {
            server.pause();
            member.is_paused = true;
        }
    }

    /// Resumes a paused member.
    pub fn resume(&mut self, member: usize) {
        let member = &mut self.members[member];
        if let Some(server) = &mut member.server {
            server.resume();
        }
        member.is_paused = false;
    }

    /// Partitions two members from each other. Clients still reach both.
    pub fn partition(&mut self, one: usize, other: usize) {
        self.partitions.insert((one.min(other), one.max(other)));
        self.apply_partitions();
    }

    /// Partitions a member from all others.
    pub fn isolate(&mut self, member: usize) {
        let others = (0..self.members.len()).filter(|other| *other != member);
        self.partitions.extend(others.map(|other| (member.min(other), member.max(other))));
        self.apply_partitions();
    }

    /// Removes all partitions.
    pub fn heal(&mut self) {
        self.partitions.clear();
        self.apply_partitions();
    }

    /// Returns the leader's index. If several members claim to lead, it picks the highest term.
    /// Killed and paused members are skipped.
    pub async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for (index, member) in self.members.iter().enumerate() {
            let Some(status) = member.status().await else { continue };
            if status.leader == status.member_id {
                leader = leader.max(Some((status.raft_term, index)));
            }
        }
        leader.map(|(_, index)| index)
    }

    /// Transfers leadership to another member.
    ///
    /// # Errors
    /// There is no leader, the target is not running, or the leader rejects the transfer.
    pub async fn move_leader(&self, to: usize) -> Result<(), Error> {
        let leader = self.leader().await.ok_or("no member leads")?;
        if leader == to {
            return Ok(());
        }
        let status = self.members[to].status().await.ok_or("the new leader does not respond")?;
        Ok(self.members[leader].client()?.move_leader(status.member_id).await?)
    }

    /// Polls the closure until it returns `Some`.
    ///
    /// # Panics
    /// After a minute, with `what` and the end of each member's log.
    pub async fn wait_for<T>(
        &mut self,
        what: &str,
        mut check: impl AsyncFnMut(&mut Cluster) -> Option<T>,
    ) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = check(self).await {
                return found;
            }
            if began.elapsed() >= WAIT_TIMEOUT {
                let ends: Vec<String> =
                    (0..self.members.len()).map(|member| self.log_tail(member)).collect();
                panic!("timed out after {WAIT_TIMEOUT:?} waiting for {what}\n{}", ends.join("\n"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn log_tail(&self, member: usize) -> String {
        let log = self.log(member);
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "last log lines of member {member}:\n{}",
            lines[lines.len().saturating_sub(5)..].join("\n")
        )
    }

    fn launch(&mut self, member: usize) -> Result<(), Error> {
        let initial_cluster = self.members.iter().enumerate();
        let initial_cluster: Vec<String> = initial_cluster
            .map(|(index, member)| format!("n{index}={}", member.peer_port.url()))
            .collect();

        let Member { client_port, peer_port, .. } = &self.members[member];
        let dir = self.dir.path().display();
        let server = Server::start_with_flags([
            format!("--name=n{member}"),
            format!("--data-dir={dir}/n{member}"),
            format!("--log-outputs={dir}/n{member}.log"),
            format!("--listen-client-urls={}", client_port.url()),
            format!("--advertise-client-urls={}", client_port.url()),
            format!("--listen-peer-urls={}", peer_port.url()),
            format!("--initial-advertise-peer-urls={}", peer_port.url()),
            format!("--initial-cluster={}", initial_cluster.join(",")),
            format!("--heartbeat-interval={HEARTBEAT_MS}"),
            format!("--election-timeout={ELECTION_MS}"),
        ])?;
        self.members[member].server = Some(server);
        Ok(())
    }

    /// Applies the current partitions to every running server.
    fn apply_partitions(&self) {
        for (index, member) in self.members.iter().enumerate() {
            let Some(server) = &member.server else { continue };
            let others = self.members.iter().enumerate();
            let unreachable = others.filter(|(other, _)| {
                self.partitions.contains(&(index.min(*other), index.max(*other)))
            });
            server
                .cut_off(&unreachable.map(|(_, other)| other.peer_port.url()).collect::<Vec<_>>());
        }
    }
}

impl Member {
    fn wait_ready(&mut self) -> Result<(), Error> {
        if let Some(server) = &mut self.server {
            server.wait_until_ready(START_TIMEOUT)?;
        }
        Ok(())
    }

    /// A client of this member alone.
    fn client(&self) -> Result<Client, Error> {
        Ok(Options::new(self.client_port.url()).timeout(Some(STATUS_TIMEOUT)).client()?)
    }

    /// The member's status, or `None` if it is not running or does not respond.
    async fn status(&self) -> Option<MemberStatus> {
        if self.server.is_none() || self.is_paused {
            return None;
        }
        self.client().ok()?.status().await.ok()
    }
}
