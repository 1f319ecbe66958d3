//! Installing a leader's snapshot in place of a member's state, and what the member does meanwhile.

use norn_node::{Config, Method, NodeEvent};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};

use crate::world::{World, bytes, put};

/// Delay between two steps of the installation while clients are active.
const PAUSE_MS: u64 = 1_000;

struct Behind {
    world: World,
    leader: u64,
    behind: u64,
    third: u64,
}

fn tuned(config: &mut Config) {
    (config.snapshot_count, config.catch_up_entries) = (50, 20);
    config.checkpoint_interval_ms = 0;
    // The pause of an installation is a fifth of this.
    config.work_pause_ms = 5 * PAUSE_MS;
}

/// A three-node cluster in which one member has started to install a multi-step snapshot.
fn behind() -> Behind {
    let mut world = World::new(3, tuned);
    let leader = world.until_serving();
    let others: Vec<u64> = world.nodes.keys().copied().filter(|id| *id != leader).collect();
    let (behind, third) = (others[0], others[1]);
    world.put(behind, "old", "state");
    world.put(behind, "large", &"v".repeat(100_000));
    world.run(100);
    world.crash(behind, 1);
    for i in 0..700 {
        world.put(leader, &format!("k{i:03}"), "value");
    }
    world.start(behind);
    let mut all = Behind { world, leader, behind, third };
    while !all.is_taking_in() {
        all.ask();
    }
    all
}

impl Behind {
    /// Sends a read to the lagging member so that it throttles the installation.
    fn ask(&mut self) {
        let read = pb::RangeRequest { key: bytes("old"), serializable: true, ..Default::default() };
        let read = self.world.call::<pb::RangeResponse>(self.behind, Method::Range, &read).unwrap();
        assert_eq!(read.kvs[0].value, "state", "it serves its old state");
        self.world.run(10);
    }

    fn is_taking_in(&self) -> bool {
        let node = self.world.node(self.behind);
        node.raft().last_index().0 > node.applied() + 600
    }

    fn until_equal(&mut self) {
        self.world.run_until("all applied the same", |world| {
            let mut applied = world.nodes.keys().map(|id| world.node(*id).applied());
            let first = applied.next();
            applied.all(|other| Some(other) == first)
        });
        assert_eq!(self.world.hash(self.behind), self.world.hash(self.leader));
    }

    fn dirs(&self) -> Vec<String> {
        self.world.disks[&self.behind].list(&FileName::new("member")).unwrap()
    }
}

#[test]
fn a_member_counts_while_it_takes_in_a_database() {
    let mut all = behind();
    // The lagging member is now needed for a quorum.
    all.world.crash(all.third, 2);
    for i in 0..100 {
        all.world.put(all.leader, &format!("more{i}"), "value");
        all.ask();
    }
    assert!(all.is_taking_in() && all.world.leader() == Some(all.leader));
    all.until_equal();
    all.world.start(all.third);
    all.until_equal();
    assert!(!all.dirs().iter().any(|name| name.starts_with("rev.")), "{:?}", all.dirs());
}

#[test]
fn a_crash_at_any_piece_loses_nothing() {
    for pieces in 0..8 {
        let mut all = behind();
        for _ in 0..pieces * PAUSE_MS / 10 {
            if all.is_taking_in() {
                all.ask();
            }
        }
        all.world.crash(all.behind, pieces);
        all.world.start(all.behind);
        all.until_equal();
        all.world.run_until("a leader", |world| world.node(all.behind).has_leader());
        assert_eq!(all.world.get(all.behind, "k699").as_deref(), Some("value"));
    }
}

#[test]
fn without_room_for_two_states_the_old_one_goes_first() {
    let mut all = behind();
    let disk = all.world.disks[&all.behind].clone();
    // The next state has the large value as well, and its history.
    disk.limit_bytes(Some(disk.used_bytes() + 80_000));
    all.world.run(3 * PAUSE_MS);
    assert!(!all.is_taking_in());
    let events = &all.world.nodes[&all.behind].seen.events;
    let told = |event: &NodeEvent| matches!(event, NodeEvent::Log { text, .. } if text.contains("no space"));
    assert!(events.iter().any(told), "{events:?}");
    disk.limit_bytes(None);
    let written: pb::PutResponse =
        all.world.call(all.behind, Method::Put, &put("after", "it")).unwrap();
    assert!(written.header.unwrap().revision > 700);
    all.until_equal();
}

#[test]
fn a_member_catches_up_although_much_is_written_while_its_database_is_made() {
    const LOG_BYTES: usize = 20_000;
    let mut world = World::new(3, |config| {
        (config.limits.log_bytes, config.work_pause_ms) = (LOG_BYTES, 200);
    });
    let leader = world.until_serving();
    let behind = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    world.crash(behind, 1);
    for i in 0..200 {
        world.put(leader, &format!("k{i}"), &"v".repeat(10_000));
    }
    world.start(behind);
    let kept = |world: &World| {
        let mut holdings = world.node(leader).holdings().into_iter();
        holdings.find(|held| held.what == "applied entries in memory").unwrap().count
    };
    let mut most = 0;
    for _ in 0..500 {
        world.put(leader, "busy", &"v".repeat(1_000));
        world.run(10);
        most = kept(&world).max(most);
    }
    assert_eq!(world.node(behind).applied(), world.node(leader).applied());
    assert!(most > 2 * LOG_BYTES && kept(&world) <= LOG_BYTES, "{most}, then {}", kept(&world));
}

#[test]
fn a_short_absence_needs_no_snapshot_of_a_large_database() {
    let mut world = World::new(3, |config| config.catch_up_entries = 20);
    let leader = world.until_serving();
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
