//! One to seven raft nodes under any schedule: the simulated group of raft's own tests, driven by
//! bytes.

use std::collections::BTreeMap;

use norn_raft::{
    ConfChange, ConfChangeKind, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, Config,
    Index, NodeId,
};

use crate::choices::FuzzInput;
use sim::{Sim, base_config};

#[path = "../../src/raft/tests/sim/mod.rs"]
mod sim;

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let count = 1 + choices.below(7) as u64;
    let voters: Vec<u64> = (1..=1 + choices.below(count as usize) as u64).collect();
    let heals = choices.one_in(4);
    let mut group = Group {
        sim: Sim::new(count, &voters, generate_config(&mut choices)),
        count,
        committed: BTreeMap::new(),
        serial: 0,
    };
    let mut steps = 0;
    while !choices.is_done() && steps < 400 {
        steps += 1;
        group.step(&mut choices);
        group.check();
    }
    if heals {
        group.sim.assert_makes_progress();
        // Hosts may have restarted meanwhile, which resets their commit indexes.
        group.committed.clear();
        group.check();
    }
}

fn generate_config(choices: &mut FuzzInput<'_>) -> Config {
    let switches = choices.byte();
    let bytes = [0, 40, 1 << 20][choices.below(3)];
    Config {
        check_quorum: switches & 1 != 0,
        pre_vote: switches & 2 != 0,
        async_storage_writes: switches & 4 != 0,
        step_down_on_removal: switches & 8 != 0,
        seed: u64::from(choices.byte()),
        inflight_messages_max: 1 + choices.below(3),
        message_bytes_max: bytes,
        committed_bytes_max: bytes.max(1),
        election_ticks: 5,
        ..base_config()
    }
}

struct Group {
    sim: Sim,
    count: u64,
    /// Highest commit index of each host since it started.
    committed: BTreeMap<u64, Index>,
    serial: u32,
}

impl Group {
    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let kind = choices.byte();
        let n = 1 + choices.below(self.count as usize) as u64;
        let in_flight = self.sim.network.len();
        match kind % 64 {
            0..=7 => self.sim.tick(n, 1),
            8..=19 => self.sim.process_ready(n),
            20..=25 => self.sim.step_append_thread(n),
            26..=31 => self.sim.step_apply_thread(n),
            32..=44 if in_flight > 0 => {
                let index = usize::from(choices.byte()) % in_flight;
                self.sim.deliver(index);
            }
            45..=46 if in_flight > 0 => {
                let index = usize::from(choices.byte()) % in_flight;
                drop(self.sim.network.remove(index));
            }
            47..=48 if in_flight > 0 => {
                let index = usize::from(choices.byte()) % in_flight;
                let again = self.sim.network[index].clone();
                self.sim.network.push(again);
            }
            32..=48 => {}
            49 | 50 => self.sim.raw(n).campaign(),
            51 | 52 => {
                self.serial += 1;
                let text = format!("payload {}", self.serial);
                self.sim.propose(n, &text);
            }
            53 => {
                self.serial += 1;
                let text = format!("read {}", self.serial);
                self.sim.read(n, &text);
            }
            54 => self.sim.raw(n).transfer_leader(NodeId(1 + choices.below(7) as u64)),
            55 => self.sim.host(n).compact(),
            56 => {
                self.sim.crash(n);
                self.committed.remove(&n);
            }
            57 => {
                let peer = NodeId(1 + choices.below(self.count as usize) as u64);
                match choices.byte() % 3 {
                    0 => self.sim.raw(n).report_unreachable(peer),
                    response => self.sim.raw(n).report_snapshot(peer, response == 1),
                }
            }
            58 => self.sim.raw(n).forget_leader(),
            59 | 60 => self.propose_change(n, choices),
            61 => self.propose_joint_change(n, choices),
            // A few hosts exchange messages until none is left. All other messages are lost.
            62 => {
                let some = choices.byte();
                let all = self.sim.all_ids();
                let some: Vec<u64> = all.into_iter().filter(|n| some >> n & 1 == 1).collect();
                self.sim.settle(&some);
            }
            _ => {
                let all = self.sim.all_ids();
                self.sim.settle(&all);
            }
        }
    }

    fn propose_change(&mut self, n: u64, choices: &mut FuzzInput<'_>) {
        let kinds = [
            ConfChangeKind::AddNode,
            ConfChangeKind::RemoveNode,
            ConfChangeKind::AddLearnerNode,
            ConfChangeKind::UpdateNode,
        ];
        let kind = kinds[choices.below(4)];
        let node_id = NodeId(1 + choices.below(self.count as usize) as u64);
        let change = ConfChange { kind, node_id, ..ConfChange::default() };
        let _ = self.sim.raw(n).propose_conf_change(change);
    }

    /// Replaces a member by another one in one change, or leaves a joint configuration.
    fn propose_joint_change(&mut self, n: u64, choices: &mut FuzzInput<'_>) {
        let add = choices.below(self.count as usize);
        let remove = choices.below(self.count as usize);
        let single = |kind, at: usize| ConfChangeSingle { kind, node_id: NodeId(1 + at as u64) };
        let change = if add == remove {
            ConfChangeV2::default()
        } else {
            let gone = [ConfChangeKind::RemoveNode, ConfChangeKind::AddLearnerNode];
            ConfChangeV2 {
                transition: [
                    ConfChangeTransition::Auto,
                    ConfChangeTransition::JointImplicit,
                    ConfChangeTransition::JointExplicit,
                ][choices.below(3)],
                changes: vec![
                    single(ConfChangeKind::AddNode, add),
                    single(gone[choices.below(2)], remove),
                ],
                ..ConfChangeV2::default()
            }
        };
        let _ = self.sim.raw(n).propose_conf_change(change);
    }

    /// Checks election safety, leader completeness and state machine safety with the group's own
    /// checks, then log matching and that no commit index decreases.
    fn check(&mut self) {
        self.sim.check_invariants();
        self.sim.check_log_matching();
        for n in 1..=self.count {
            let now = self.sim.raw(n).committed();
            let before = self.committed.insert(n, now).unwrap_or_default();
            assert!(before <= now, "commit of {n} fell from {before} to {now}");
        }
    }
}
