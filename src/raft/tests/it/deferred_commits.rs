//! When a follower learns of a commit after `RawNode::defer_commits`.

use norn_raft::{ConfChange, ConfChangeKind};

use crate::sim::{Sim, base_config, id};

const ALL: &[u64] = &[1, 2, 3];

/// Member 1 leads, and has deferred the commits of member 3.
fn group() -> Sim {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, ALL));

    sim.raw(1).defer_commits(id(3), true);
    sim
}

/// The commits that each follower lacks once no message is left.
fn lags(sim: &mut Sim) -> [u64; 2] {
    sim.settle(ALL);

    let committed = sim.raw(1).committed();
    [2, 3].map(|follower| committed.since(sim.raw(follower).committed()))
}

#[test]
fn commit_comes_with_the_next_entry_or_heartbeat_or_on_demand() {
    let mut sim = group();

    for text in ["a", "b"] {
        assert!(sim.propose(1, text));
        assert_eq!(lags(&mut sim), [0, 1]);
    }

    sim.tick(1, 1);
    assert_eq!(lags(&mut sim), [0, 0]);

    assert!(sim.propose(1, "c"));
    assert_eq!(lags(&mut sim), [0, 1]);

    sim.raw(1).defer_commits(id(3), false);
    assert_eq!(lags(&mut sim), [0, 0]);
}

#[test]
fn commit_of_a_membership_change_is_not_deferred() {
    let mut sim = group();
    let kind = ConfChangeKind::RemoveNode;

    let removal = ConfChange { kind, node_id: id(1), ..ConfChange::default() };
    sim.raw(1).propose_conf_change(removal).unwrap();
    assert_eq!(lags(&mut sim), [0, 0]);
}
