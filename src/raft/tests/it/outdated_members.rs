//! Progress among members that disagree about the membership. Each change reaches only some hosts,
//! and the others campaign in the membership that they know.
//!
//! Each step is a complete exchange of messages. With the single messages of `cluster.rs`, a run
//! seldom gets through several changes.

use crate::sim::{Sim, base_config};
use norn_raft::{
    ConfChange, ConfChangeKind, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, Config,
    NodeId, Role,
};
use proptest::prelude::*;

const HOSTS: u64 = 4;

#[derive(Clone, Debug)]
enum Step {
    Campaign(u64),
    /// A change that every leader proposes.
    Change(ConfChangeKind, u64),
}

/// Generates steps, each with the hosts that are connected afterwards.
fn arb_steps() -> impl Strategy<Value = Vec<(Step, Vec<u64>)>> {
    use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode};
    let kind = prop::sample::select(vec![AddNode, AddNode, AddLearnerNode, RemoveNode]);
    let step = prop_oneof![
        1 => (1..=HOSTS).prop_map(Step::Campaign),
        2 => (kind, 1..=HOSTS).prop_map(|(kind, member)| Step::Change(kind, member)),
    ];
    let connected = prop::sample::subsequence((1..=HOSTS).collect::<Vec<_>>(), 1..=HOSTS as usize);
    prop::collection::vec((step, connected), 1..40)
}

fn arb_config() -> impl Strategy<Value = Config> {
    any::<([bool; 3], u32)>().prop_map(|([check_quorum, pre_vote, step_down], seed)| Config {
        check_quorum,
        pre_vote,
        step_down_on_removal: step_down,
        seed: seed.into(),
        election_ticks: 5,
        ..base_config()
    })
}

fn run(settings: Config, steps: Vec<(Step, Vec<u64>)>) {
    let mut sim = Sim::new(HOSTS, &[1, 2, 3], settings);
    assert!(sim.elect(1, &[1, 2, 3]));

    for (step, connected) in steps {
        match step {
            Step::Campaign(n) => sim.raw(n).campaign(),
            Step::Change(kind, member) => {
                for leader in sim.hosts.iter_mut().filter(|host| host.raw.is_leader()) {
                    let change = ConfChange { kind, node_id: NodeId(member), ..Default::default() };
                    let _ = leader.raw.propose_conf_change(change);
                }
            }
        }
        sim.settle(&connected);
    }

    sim.assert_makes_progress();
    sim.check_log_matching();
}

#[test]
fn candidate_that_learns_of_its_demotion_ends_its_campaign() {
    for pre_vote in [false, true] {
        let mut sim = Sim::with_voters(4, Config { pre_vote, ..base_config() });
        assert!(sim.elect(1, &[1, 2, 3, 4]));

        let demote =
            |n| ConfChangeSingle { kind: ConfChangeKind::AddLearnerNode, node_id: NodeId(n) };
        let enter = ConfChangeV2 {
            transition: ConfChangeTransition::JointExplicit,
            changes: vec![demote(2), demote(3)],
            ..Default::default()
        };
        sim.raw(1).propose_conf_change(enter).unwrap();
        sim.settle(&[1, 2, 3, 4]);

        // Host 2 gets the entry that leaves the joint configuration, but not its commit index.
        sim.raw(1).propose_conf_change(ConfChangeV2::default()).unwrap();
        sim.process_ready(1);
        sim.deliver(sim.network.iter().position(|message| message.to == NodeId(2)).unwrap());
        sim.settle(&[1, 3, 4]);
        assert!(sim.propose(1, "only on hosts 1 and 3"));
        sim.settle(&[1, 3]);
        sim.settle(&[2]);
        assert!(sim.raw(2).membership().voters.contains(NodeId(2)));

        sim.raw(2).campaign();
        sim.settle(&[2, 3]);
        assert!(!sim.raw(2).membership().voters.contains(NodeId(2)));
        assert_eq!(sim.raw(2).role(), Role::Follower);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 10_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn members_with_outdated_memberships_make_progress(settings in arb_config(), steps in arb_steps()) {
        run(settings, steps);
    }
}
