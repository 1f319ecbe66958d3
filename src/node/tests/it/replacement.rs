//! Installing a leader's snapshot in place of a member's state, and what the member does meanwhile.

use norn_node::{Config, Method, NodeEvent};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};

use crate::world::{TestCluster, bytes, put_request};

/// Delay between two steps of the installation while clients are active.
const PAUSE_MS: u64 = 1_000;

struct LaggingCluster {
    world: TestCluster,
    leader: u64,
    lagging: u64,
    third: u64,
}

fn configure(config: &mut Config) {
    config.snapshot_count = 50;
    config.catch_up_entries = 20;
    config.checkpoint_interval_ms = 0;
    // The pause of an installation is a fifth of this, and 1% of that at 100 requests per second.
    config.work_pause_ms = 500 * PAUSE_MS;
}

/// A three-node cluster in which one member has started to install a multi-step snapshot.
fn cluster_installing_snapshot() -> LaggingCluster {
    let mut world = TestCluster::new(3, configure);
    let leader = world.run_until_serving();
    let others: Vec<u64> = world.nodes.keys().copied().filter(|id| *id != leader).collect();
    let lagging = others[0];
    let third = others[1];

    world.put(lagging, "old", "state");
    world.put(lagging, "large", &"v".repeat(100_000));
    world.run(100);
    world.crash(lagging, 1);

    for i in 0..700 {
        world.put(leader, &format!("k{i:03}"), "value");
    }

    world.start(lagging);
    let mut cluster = LaggingCluster { world, leader, lagging, third };
    while !cluster.is_installing() {
        cluster.send_read();
    }
    cluster
}

impl LaggingCluster {
    /// Sends a read to the lagging member so that it throttles the installation.
    fn send_read(&mut self) {
        let read = pb::RangeRequest { key: bytes("old"), serializable: true, ..Default::default() };
        let read =
            self.world.call::<pb::RangeResponse>(self.lagging, Method::Range, &read).unwrap();
        assert_eq!(read.kvs[0].value, "state", "it serves its old state");
        self.world.run(10);
    }

    fn is_installing(&self) -> bool {
        let node = self.world.node(self.lagging);
        node.raft().last_index().0 > node.applied() + 600
    }

    fn run_until_converged(&mut self) {
        self.world.run_until("all applied the same", |world| {
            let mut applied = world.nodes.keys().map(|id| world.node(*id).applied());
            let first = applied.next();
            applied.all(|other| Some(other) == first)
        });
        assert_eq!(self.world.hash(self.lagging), self.world.hash(self.leader));
    }

    fn dirs(&self) -> Vec<String> {
        self.world.disks[&self.lagging].list(&FileName::new("member")).unwrap()
    }
}

#[test]
fn member_counts_toward_quorum_during_snapshot_install() {
    let mut cluster = cluster_installing_snapshot();
    // The lagging member is now needed for a quorum.
    cluster.world.crash(cluster.third, 2);

    for i in 0..100 {
        cluster.world.put(cluster.leader, &format!("more{i}"), "value");
        cluster.send_read();
    }
    assert!(cluster.is_installing() && cluster.world.leader() == Some(cluster.leader));

    cluster.run_until_converged();
    cluster.world.start(cluster.third);
    cluster.run_until_converged();
    assert!(!cluster.dirs().iter().any(|name| name.starts_with("rev.")), "{:?}", cluster.dirs());
}

#[test]
fn crash_at_any_install_step_loses_nothing() {
    for steps in 0..8 {
        let mut cluster = cluster_installing_snapshot();

        for _ in 0..steps * PAUSE_MS / 10 {
            if cluster.is_installing() {
                cluster.send_read();
            }
        }

        cluster.world.crash(cluster.lagging, steps);
        cluster.world.start(cluster.lagging);
        cluster.run_until_converged();
        cluster.world.run_until("a leader", |world| world.node(cluster.lagging).has_leader());
        assert_eq!(cluster.world.get(cluster.lagging, "k699").as_deref(), Some("value"));
    }
}

#[test]
fn old_state_is_removed_first_when_disk_space_is_short() {
    let mut cluster = cluster_installing_snapshot();

    let disk = cluster.world.disks[&cluster.lagging].clone();
    // The next state has the large value as well, and its history.
    disk.limit_bytes(Some(disk.used_bytes() + 80_000));
    cluster.world.run(3 * PAUSE_MS);
    assert!(!cluster.is_installing());

    let events = &cluster.world.nodes[&cluster.lagging].outputs.events;
    let is_no_space_log = |event: &NodeEvent| matches!(event, NodeEvent::Log { text, .. } if text.contains("no space"));
    assert!(events.iter().any(is_no_space_log), "{events:?}");

    disk.limit_bytes(None);
    let written: pb::PutResponse =
        cluster.world.call(cluster.lagging, Method::Put, &put_request("after", "it")).unwrap();
    assert!(written.header.unwrap().revision > 700);
    cluster.run_until_converged();
}

#[test]
fn member_catches_up_despite_writes_during_snapshot_export() {
    const LOG_BYTES: usize = 20_000;
    let mut world = TestCluster::new(3, |config| {
        config.limits.log_bytes = LOG_BYTES;
        config.work_pause_ms = 60_000;
    });

    let leader = world.run_until_serving();
    let lagging = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    world.crash(lagging, 1);
    for i in 0..200 {
        world.put(leader, &format!("k{i}"), &"v".repeat(10_000));
    }

    world.start(lagging);
    let kept = |world: &TestCluster| {
        let mut holdings = world.node(leader).resource_usage().into_iter();
        holdings.find(|held| held.what == "applied entries in memory").unwrap().count
    };

    let mut most = 0;
    for _ in 0..500 {
        world.put(leader, "busy", &"v".repeat(1_000));
        world.run(10);
        most = kept(&world).max(most);
    }

    assert_eq!(world.node(lagging).applied(), world.node(leader).applied());
    assert_eq!(world.snapshot_count, 1);
    assert!(most <= LOG_BYTES, "{most} bytes were in memory");
}

#[test]
fn a_short_absence_needs_no_snapshot_of_a_large_database() {
    let mut world = TestCluster::new(3, |config| config.catch_up_entries = 20);
    let leader = world.run_until_serving();

    for i in 0..17 {
        world.put(leader, &format!("k{i}"), &"v".repeat(1 << 20));
    }

    let before = world.node(leader).raft().last_index();
    for _ in 0..500 {
        world.put(leader, "small", "value");
    }

    // Any member may be the next leader.
    for id in world.nodes.keys() {
        assert_eq!(world.node(*id).raft().storage().first_index(), before.next());
    }
}
