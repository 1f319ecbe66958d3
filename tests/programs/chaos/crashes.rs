//! Process faults: `kill -9`, pausing the leader, and a follower that loses its disk and rejoins.

use std::time::Duration;

use norn_tests::Cluster;
use norn_tests::poll::until_async;
use norn_tests::rng::Rng;
use rustix::process::Signal;

/// Duration of a leader's pause.
const LEADER_PAUSE: Duration = Duration::from_secs(5);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct FaultInjector {
    rng: Rng,
    wipe: bool,
    kills: usize,
    stops: usize,
    wipes: usize,
}

impl FaultInjector {
    pub(crate) fn new(rng: Rng, wipe: bool) -> Self {
        Self { rng, wipe, kills: 0, stops: 0, wipes: 0 }
    }

    /// Waits a while, injects one fault, and waits until the cluster has recovered. At most one
    /// member is missing at a time.
    pub(crate) async fn inject_next(&mut self, cluster: &mut Cluster) {
        pause(self.rng.between(500, 2500)).await;
        match self.rng.below(10) {
            0..2 => self.stop_leader(cluster).await,
            2..4 if self.wipe => self.wipe_follower(cluster).await,
            _ => self.kill_one(cluster).await,
        }
        // Each fault needs a healthy cluster. Two at a time may lose the quorum, which violates no
        // invariant but stops all progress.
        cluster.leader().await;
    }

    async fn kill_one(&mut self, cluster: &mut Cluster) {
        let victim = self.rng.below(cluster.servers.len() as u64) as usize;
        let server = &mut cluster.servers[victim];
        println!("  kill {}", server.setup.name);
        server.kill();
        pause(self.rng.between(0, 2000)).await;
        server.launch();
        tokio::task::block_in_place(|| server.wait_ready());
        self.kills += 1;
    }

    async fn stop_leader(&mut self, cluster: &mut Cluster) {
        let leader = cluster.leader().await;
        println!("  stop {}, the leader", cluster.servers[leader].setup.name);
        cluster.servers[leader].signal(Signal::STOP);
        pause(LEADER_PAUSE.as_millis() as i64).await;
        cluster.servers[leader].signal(Signal::CONT);
        self.stops += 1;
    }

    /// Removes a follower from the cluster, destroys its disk, and adds it as a new member.
    async fn wipe_follower(&mut self, cluster: &mut Cluster) {
        let leader = cluster.leader().await;
        let victim = (leader + 1 + self.rng.below(2) as usize) % cluster.servers.len();
        let name = cluster.servers[victim].setup.name.clone();
        println!("  wipe {name}, a follower");
        let old = cluster.servers[victim].client().status().await.expect("a follower responds");
        let old = old.header.map_or(0, |h| h.member_id);
        cluster.servers[victim].kill();
        let client = cluster.servers[leader].client();
        // A member that is down can be removed at once. The addition is refused until the members
        // have been connected for five seconds.
        until_async("the member to be removed", RECOVERY_TIMEOUT, async || {
            match client.member_remove(old).await {
                Ok(_) => Some(()),
                Err(status) => (status.code() == tonic::Code::NotFound).then_some(()),
            }
        })
        .await;
        cluster.servers[victim].wipe();
        let url = cluster.servers[victim].peer_port.url();
        until_async("the member to be added", RECOVERY_TIMEOUT, async || {
            match client.member_add(&url, false).await {
                Ok(_) => Some(()),
                Err(status) => status.message().contains("Peer URLs already exists").then_some(()),
            }
        })
        .await;
        let server = &mut cluster.servers[victim];
        server.setup.existing = true;
        server.launch();
        tokio::task::block_in_place(|| server.wait_ready());
        self.wipes += 1;
    }

    pub(crate) fn summary(&self) -> String {
        format!("{} kills, {} stops, {} wipes", self.kills, self.stops, self.wipes)
    }
}

/// A pause between faults. It waits for no condition.
pub(crate) async fn pause(milliseconds: i64) {
    tokio::time::sleep(Duration::from_millis(milliseconds.unsigned_abs())).await;
}
