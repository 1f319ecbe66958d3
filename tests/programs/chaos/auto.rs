//! Faults for members that manage themselves: wipes of any member, kills while one joins, and
//! growth. No membership command is sent.

use norn_tests::cluster::initial_cluster;
use norn_tests::rng::Rng;
use norn_tests::{Cluster, Server, ServerSetup};

use crate::crashes::pause;

const MEMBERS_MAX: usize = 5;
/// Log messages of a member that joins, in order, which also occur if it has restarted meanwhile.
/// A kill follows one of them.
const JOIN_STEPS: [&str; 5] = [
    "configuring peer listeners",
    "starting an etcd server",
    "peer became active",
    "became follower",
    "published local member",
];

pub(crate) struct AutoFaults {
    rng: Rng,
    /// Servers that are not listed yet.
    spare: Vec<Server>,
    wipes: usize,
    leader_wipes: usize,
    kills: usize,
}

impl AutoFaults {
    /// Starts a cluster of one or three members. Also returns the client URLs of all that it may
    /// grow to.
    pub(crate) fn start(mut rng: Rng, setup: ServerSetup) -> (AutoFaults, Cluster, Vec<String>) {
        let setup = setup.flag("--initial-cluster-state=auto");
        let prepare = |n| Server::prepare(ServerSetup { name: format!("n{n}"), ..setup.clone() });
        let mut servers: Vec<_> = (1..=MEMBERS_MAX).map(prepare).collect();
        let urls = servers.iter().map(Server::client_url).collect();
        let spare = servers.split_off(if rng.chance(50) { 1 } else { 3 });
        let faults = AutoFaults { rng, spare, wipes: 0, leader_wipes: 0, kills: 0 };
        (faults, Cluster::bootstrap(servers), urls)
    }

    pub(crate) fn wipes(&self) -> usize {
        self.wipes
    }

    /// Grows the cluster or wipes a member, and waits until all members vote.
    pub(crate) async fn inject_next(&mut self, cluster: &mut Cluster) {
        pause(self.rng.between(0, 500)).await;
        let leader = cluster.leader().await;
        let count = cluster.servers.len();
        let joining = if count == 1 || (count < MEMBERS_MAX && self.rng.chance(10)) {
            println!("  grow to {}", count + 2);
            cluster.servers.extend(self.spare.drain(..2));
            let list = initial_cluster(&cluster.servers);
            for server in &mut cluster.servers {
                server.setup.initial_cluster = Some(list.clone());
            }
            cluster.servers[count..].iter_mut().for_each(Server::launch);
            count
        } else {
            let victim = self.rng.below(count as u64) as usize;
            let server = &mut cluster.servers[victim];
            println!(
                "  wipe {}{}",
                server.setup.name,
                if victim == leader { ", the leader" } else { "" }
            );
            server.kill();
            server.wipe();
            server.launch();
            self.wipes += 1;
            self.leader_wipes += usize::from(victim == leader);
            victim
        };
        while self.rng.chance(50) {
            let step = JOIN_STEPS[self.rng.below(JOIN_STEPS.len() as u64) as usize];
            tokio::task::block_in_place(|| cluster.servers[joining].wait_log(step));
            pause(self.rng.between(0, 40)).await;
            let server = &mut cluster.servers[if self.rng.chance(70) { joining } else { leader }];
            println!("  kill {} after {step:?}", server.setup.name);
            server.kill();
            server.launch();
            self.kills += 1;
        }
        tokio::task::block_in_place(|| cluster.servers.iter_mut().for_each(Server::wait_ready));
    }

    pub(crate) fn summary(&self) -> String {
        let members = MEMBERS_MAX - self.spare.len();
        let AutoFaults { wipes, leader_wipes, kills, .. } = self;
        format!("{wipes} wipes ({leader_wipes} of the leader), {kills} kills, {members} members")
    }
}
