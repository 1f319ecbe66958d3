//! The processes of one cluster, and in a mixed schedule their proxies and disks.

use std::path::PathBuf;
use std::time::Duration;

use norn_tests::pb::{MemberListRequest, StatusResponse};
use norn_tests::{Client, Cluster, Server, ServerSetup};
use rustix::process::Signal;

use crate::chaos::clients::CALL_TIMEOUT;
use crate::chaos::disk::Tmpfs;
use crate::chaos::problem::{Problem, eventually, member_name};
use crate::chaos::profiles::Profile;
use crate::chaos::proxy::{Isolated, Partition, PeerProxy};
use crate::chaos::schedule::{Schedule, Settings};

/// Deadline of a Status call, which a running member serves without its peers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The Raft log line of the winner of an election, in both servers.
const ELECTED_LINE: &str = "became leader at term";

/// A server program, with the tools in its directory.
#[derive(Clone, Debug)]
pub(crate) struct System {
    pub binary: PathBuf,
    /// The program that the members run until the first rolling restart.
    pub first_binary: PathBuf,
    pub flags: Vec<String>,
}

impl System {
    pub(crate) fn is_etcd(&self) -> bool {
        self.binary.file_name().is_some_and(|name| name.to_string_lossy().starts_with("etcd"))
    }

    /// `suffix` is `ctl` or `utl`.
    pub(crate) fn tool(&self, suffix: &str) -> PathBuf {
        let family = if self.is_etcd() { "etcd" } else { "norn" };
        self.binary.with_file_name(format!("{family}{suffix}"))
    }
}

/// What the members agree on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leadership {
    pub leader: usize,
    pub term: u64,
}

/// All vectors are indexed by member.
pub(crate) struct Members {
    /// Before `cluster`, because a directory must be unmounted before it is removed.
    disks: Vec<Tmpfs>,
    pub cluster: Cluster,
    /// This is empty unless the profile has faults of links.
    pub proxies: Vec<PeerProxy>,
    pub clients: Vec<Client>,
    pub system: System,
    /// The program and the flags for the next start of each member.
    pub binary: PathBuf,
    pub settings: Option<Settings>,
    /// The number of restores so far, which selects the cluster token.
    pub restores: u32,
    /// The deadline of each wait for the cluster.
    pub timeout: Duration,
    profile: Profile,
    isolated: Isolated,
    can_mount: bool,
}

impl Members {
    pub(crate) fn new(system: System, schedule: &Schedule, can_mount: bool) -> Members {
        Members {
            disks: Vec::new(),
            cluster: Cluster { servers: Vec::new() },
            proxies: Vec::new(),
            clients: Vec::new(),
            binary: system.first_binary.clone(),
            system,
            settings: schedule.settings,
            restores: 0,
            timeout: schedule.profile.timeout(),
            profile: schedule.profile,
            isolated: Isolated::default(),
            can_mount,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.cluster.servers.len()
    }

    pub(crate) fn server(&mut self, member: usize) -> &mut Server {
        &mut self.cluster.servers[member]
    }

    /// Provides the ports and the disk of another member, and returns its index.
    pub(crate) fn provision(&mut self) -> Result<usize, Problem> {
        let member = self.count();
        let server = Server::prepare(ServerSetup {
            name: member_name(member),
            omitted: ["--initial-advertise-peer-urls", "--initial-cluster"]
                .map(String::from)
                .into(),
            ..ServerSetup::with_binary(&self.binary)
        });

        if self.profile == Profile::Mixed {
            let proxy = PeerProxy::new(&server.peer_address(), self.isolated.clone());
            self.proxies.push(proxy.map_err(Problem::io("reserve a port"))?);
        }
        if self.can_mount {
            self.disks.push(Tmpfs::mount(server.dir())?);
        }
        self.clients.push(Client::with_timeout(&server.client_url(), CALL_TIMEOUT));
        self.cluster.servers.push(server);
        Ok(member)
    }

    pub(crate) fn peer_url(&self, member: usize) -> String {
        match self.proxies.get(member) {
            Some(proxy) => proxy.port.url(),
            None => self.cluster.servers[member].peer_port.url(),
        }
    }

    /// The flags that a start and a restore have in common.
    pub(crate) fn identity_flags(&self, member: usize) -> [String; 3] {
        let entry = |member| format!("{}={}", member_name(member), self.peer_url(member));
        let entries: Vec<String> = (0..self.count()).map(entry).collect();
        [
            format!("--initial-advertise-peer-urls={}", self.peer_url(member)),
            format!("--initial-cluster={}", entries.join(",")),
            format!("--initial-cluster-token=chaos-{}", self.restores),
        ]
    }

    /// Starts a member that is not running, without waiting for it.
    pub(crate) async fn start(&mut self, member: usize) -> Result<(), Problem> {
        if let Some(proxy) = self.proxies.get_mut(member) {
            proxy.relay.listen().map_err(Problem::io("start a proxy"))?;
        }

        let mut flags = self.identity_flags(member).to_vec();
        flags.extend(self.settings.iter().flat_map(Settings::flags));
        flags.extend(self.profile.server_flags().iter().map(|flag| (*flag).to_owned()));
        flags.extend(self.system.flags.iter().cloned());

        let server = &mut self.cluster.servers[member];
        server.setup.flags = flags;
        server.setup.binary.clone_from(&self.binary);
        // Reaps a process that has exited by itself.
        server.kill();
        server.launch();
        Ok(())
    }

    /// Sends SIGKILL without waiting for the exit. The peer URLs refuse connections from now on, as
    /// they would without a proxy.
    pub(crate) async fn kill(&mut self, members: &[usize]) {
        for member in members {
            if let Some(proxy) = self.proxies.get_mut(*member) {
                proxy.relay.stop_listening();
            }
        }
        self.signal(members, Signal::KILL);
    }

    pub(crate) fn signal(&mut self, members: &[usize], signal: Signal) {
        for member in members {
            if self.server(*member).is_running() {
                self.server(*member).signal(signal);
            }
        }
    }

    /// Waits until each member has logged that it is ready. Panics if one exits instead.
    pub(crate) fn wait_ready(&mut self) {
        self.cluster.servers.iter_mut().for_each(Server::wait_ready);
    }

    /// Separates these members from the others. With none, heals the partition.
    pub(crate) fn isolate(&self, members: &[usize]) {
        let side = self.proxy_ports(members.iter().copied());
        self.isolated.send_replace(Partition { side, bridges: Vec::new() });
    }

    /// Separates two members from each other. Both still reach the others.
    pub(crate) fn cut_link(&self, one: usize, other: usize) {
        let bridges = self.proxy_ports((0..self.count()).filter(|m| ![one, other].contains(m)));
        self.isolated.send_replace(Partition { side: self.proxy_ports([one]), bridges });
    }

    fn proxy_ports(&self, members: impl IntoIterator<Item = usize>) -> Vec<u16> {
        members.into_iter().map(|member| self.proxies[member].port.number).collect()
    }

    /// The number of elections that any member has won so far.
    pub(crate) fn elections_won(&self) -> usize {
        self.cluster.servers.iter().map(|server| server.count_lines(ELECTED_LINE)).sum()
    }

    pub(crate) async fn status(&mut self, member: usize) -> Result<StatusResponse, String> {
        let name = member_name(member);
        if !self.server(member).is_running() {
            return Err(format!("{name} has exited: {}", self.server(member).exit_reason()));
        }
        match tokio::time::timeout(STATUS_TIMEOUT, self.clients[member].status()).await {
            Ok(response) => response.map_err(|status| format!("{name}: {}", status.message())),
            Err(_) => Err(format!("{name} does not respond")),
        }
    }

    /// Waits until all members but `faulty` follow one leader, and have applied what it had
    /// committed. The leader may be faulty if it responds. This sends nothing through Raft.
    pub(crate) async fn settle(&mut self, faulty: &[usize]) -> Result<Leadership, Problem> {
        // The first commit index counts, because under load the members never reach the newest.
        let mut committed = None;

        eventually("all healthy members to follow one leader", self.timeout, async || {
            self.check_settled(faulty, &mut committed).await
        })
        .await
    }

    /// The error is the reason why the members have not settled yet.
    async fn check_settled(
        &mut self,
        faulty: &[usize],
        committed: &mut Option<u64>,
    ) -> Result<Leadership, String> {
        let mut healthy = Vec::new();
        for member in 0..self.count() {
            if !faulty.contains(&member) {
                healthy.push((member, self.status(member).await?));
            }
        }

        let found = match healthy.iter().find(|(_, status)| is_leader(status)) {
            Some(found) => Some(found.clone()),
            None => self.find_leader(faulty).await,
        };
        let (leader, leading) = found.ok_or("there is none")?;
        let committed = *committed.get_or_insert(leading.raft_index);

        for (member, status) in healthy {
            let name = member_name(member);
            if status.leader != leading.leader || status.raft_term != leading.raft_term {
                return Err(format!("{name} does not follow {}", member_name(leader)));
            }

            let applied = status.raft_applied_index;
            if applied < committed {
                return Err(format!("{name} has applied {applied} of {committed} entries"));
            }
        }
        Ok(Leadership { leader, term: leading.raft_term })
    }

    /// The first of these members that responds as the leader, with its status.
    async fn find_leader(&mut self, members: &[usize]) -> Option<(usize, StatusResponse)> {
        for member in (0..self.count()).filter(|member| members.contains(member)) {
            if let Ok(status) = self.status(member).await
                && is_leader(&status)
            {
                return Some((member, status));
            }
        }
        None
    }

    /// Checks that each member, by its own records, has exactly these members as voters.
    pub(crate) async fn check_membership(&self) -> Result<(), Problem> {
        let mut expected: Vec<String> = (0..self.count()).map(|m| self.peer_url(m)).collect();
        expected.sort();

        for (member, client) in self.clients.iter().enumerate() {
            let list = eventually("a member list", self.timeout, async || {
                let mut cluster = client.cluster.clone();
                let request = MemberListRequest::default();
                let call = tokio::time::timeout(CALL_TIMEOUT, cluster.member_list(request));
                call.await.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("no response")))
            });

            let voters = list.await?.into_inner().members.into_iter().filter(|m| !m.is_learner);
            let mut listed: Vec<String> = voters.flat_map(|m| m.peer_ur_ls).collect();
            listed.sort();
            if listed != expected {
                return Err(Problem::Membership { member: member_name(member), listed });
            }
        }
        Ok(())
    }
}

fn is_leader(status: &StatusResponse) -> bool {
    status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
}
