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

const HOSTS_MAX: usize = 7;
const STEPS_MAX: usize = 400;

pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    let host_count = 1 + choices.below(HOSTS_MAX) as u64;
    let voter_count = 1 + choices.below(host_count as usize) as u64;
    let checks_liveness = choices.one_in(4);
    let config = generate_config(&mut choices);

    let voters: Vec<u64> = (1..=voter_count).collect();
    let sim = Sim::new(host_count, &voters, config);
    let mut group = Group { sim, host_count, committed: BTreeMap::new(), serial: 0 };

    let mut steps = 0;
    while !choices.is_done() && steps < STEPS_MAX {
        steps += 1;
        group.step(&mut choices);
        group.check();
    }

    if checks_liveness {
        group.sim.assert_makes_progress();

        // Hosts may have restarted meanwhile, which resets their commit indexes.
        group.committed.clear();
        group.check();
    }
}

fn generate_config(choices: &mut FuzzInput<'_>) -> Config {
    let switches = choices.byte();
    let bytes_max: u64 = [0, 40, 1 << 20][choices.below(3)];
    let seed = u64::from(choices.byte());
    let inflight_messages_max = 1 + choices.below(3);

    Config {
        check_quorum: switches & 1 != 0,
        pre_vote: switches & 2 != 0,
        async_storage_writes: switches & 4 != 0,
        step_down_on_removal: switches & 8 != 0,
        seed,
        inflight_messages_max,
        message_bytes_max: bytes_max,
        committed_bytes_max: bytes_max.max(1),
        election_ticks: 5,
        ..base_config()
    }
}

struct Group {
    sim: Sim,
    /// Number of hosts. Their IDs count from 1.
    host_count: u64,
    /// Highest commit index of each host since it started.
    committed: BTreeMap<u64, Index>,
    /// Number of proposals and reads so far, which makes the text of each unique.
    serial: u32,
}

impl Group {
    fn step(&mut self, choices: &mut FuzzInput<'_>) {
        let kind = choices.byte() % 64;
        let host = self.pick_host(choices);

        match kind {
            0..=7 => self.sim.tick(host, 1),
            8..=19 => self.sim.process_ready(host),
            20..=25 => self.sim.step_append_thread(host),
            26..=31 => self.sim.step_apply_thread(host),
            32..=44 => self.deliver_message(choices),
            45 | 46 => self.drop_message(choices),
            47 | 48 => self.duplicate_message(choices),
            49 | 50 => self.sim.raw(host).campaign(),
            51 | 52 => {
                let payload = self.unique_text("payload");
                self.sim.propose(host, &payload);
            }
            53 => {
                let context = self.unique_text("read");
                self.sim.read(host, &context);
            }
            54 => {
                // The transferee may be a host that does not exist.
                let transferee = NodeId(1 + choices.below(HOSTS_MAX) as u64);
                self.sim.raw(host).transfer_leader(transferee);
            }
            55 => self.sim.host(host).compact(),
            56 => {
                self.sim.crash(host);
                self.committed.remove(&host);
            }
            57 => self.report_on_peer(host, choices),
            58 => self.sim.raw(host).forget_leader(),
            59 | 60 => self.propose_change(host, choices),
            61 => self.propose_joint_change(host, choices),
            62 => self.settle_partition(choices),
            _ => {
                let all = self.sim.all_ids();
                self.sim.settle(&all);
            }
        }
    }

    fn pick_host(&self, choices: &mut FuzzInput<'_>) -> u64 {
        1 + choices.below(self.host_count as usize) as u64
    }

    /// The position of a message in flight. If there is none, returns `None` and takes no input.
    fn pick_message(&self, choices: &mut FuzzInput<'_>) -> Option<usize> {
        let in_flight = self.sim.network.len();
        if in_flight == 0 {
            return None;
        }

        Some(usize::from(choices.byte()) % in_flight)
    }

    fn deliver_message(&mut self, choices: &mut FuzzInput<'_>) {
        let Some(position) = self.pick_message(choices) else { return };
        self.sim.deliver(position);
    }

    fn drop_message(&mut self, choices: &mut FuzzInput<'_>) {
        let Some(position) = self.pick_message(choices) else { return };
        drop(self.sim.network.remove(position));
    }

    fn duplicate_message(&mut self, choices: &mut FuzzInput<'_>) {
        let Some(position) = self.pick_message(choices) else { return };
        let duplicate = self.sim.network[position].clone();
        self.sim.network.push(duplicate);
    }

    fn unique_text(&mut self, prefix: &str) -> String {
        self.serial += 1;
        format!("{prefix} {}", self.serial)
    }

    /// Reports to `host` that a peer is unreachable, or that a snapshot transfer to it has ended.
    fn report_on_peer(&mut self, host: u64, choices: &mut FuzzInput<'_>) {
        let peer = NodeId(self.pick_host(choices));
        match choices.byte() % 3 {
            0 => self.sim.raw(host).report_unreachable(peer),
            outcome => self.sim.raw(host).report_snapshot(peer, outcome == 1),
        }
    }

    /// Has a few hosts exchange messages until none is left. All other messages are lost.
    fn settle_partition(&mut self, choices: &mut FuzzInput<'_>) {
        let mask = choices.byte();
        let mut partition = self.sim.all_ids();
        partition.retain(|host| mask >> *host & 1 == 1);

        self.sim.settle(&partition);
    }

    fn propose_change(&mut self, host: u64, choices: &mut FuzzInput<'_>) {
        const KINDS: [ConfChangeKind; 4] = [
            ConfChangeKind::AddNode,
            ConfChangeKind::RemoveNode,
            ConfChangeKind::AddLearnerNode,
            ConfChangeKind::UpdateNode,
        ];

        let kind = KINDS[choices.below(KINDS.len())];
        let node_id = NodeId(self.pick_host(choices));

        let change = ConfChange { kind, node_id, ..ConfChange::default() };
        let _ = self.sim.raw(host).propose_conf_change(change);
    }

    /// Replaces a voter by another one in one change, or leaves a joint configuration.
    fn propose_joint_change(&mut self, host: u64, choices: &mut FuzzInput<'_>) {
        let added = NodeId(self.pick_host(choices));
        let removed = NodeId(self.pick_host(choices));

        // The empty change leaves a joint configuration.
        let change = if added == removed {
            ConfChangeV2::default()
        } else {
            generate_replacement(added, removed, choices)
        };
        let _ = self.sim.raw(host).propose_conf_change(change);
    }

    /// Checks election safety, leader completeness and state machine safety with the group's own
    /// checks, then log matching and that no commit index decreases.
    fn check(&mut self) {
        self.sim.check_invariants();
        self.sim.check_log_matching();

        for host in 1..=self.host_count {
            let now = self.sim.raw(host).committed();
            let before = self.committed.insert(host, now).unwrap_or_default();
            assert!(before <= now, "commit of {host} fell from {before} to {now}");
        }
    }
}

/// A change that adds one voter, and removes another one or demotes it to a learner.
fn generate_replacement(
    added: NodeId,
    removed: NodeId,
    choices: &mut FuzzInput<'_>,
) -> ConfChangeV2 {
    const TRANSITIONS: [ConfChangeTransition; 3] = [
        ConfChangeTransition::Auto,
        ConfChangeTransition::JointImplicit,
        ConfChangeTransition::JointExplicit,
    ];
    const REMOVALS: [ConfChangeKind; 2] =
        [ConfChangeKind::RemoveNode, ConfChangeKind::AddLearnerNode];

    let transition = TRANSITIONS[choices.below(TRANSITIONS.len())];
    let removal = REMOVALS[choices.below(REMOVALS.len())];

    let changes = vec![
        ConfChangeSingle { kind: ConfChangeKind::AddNode, node_id: added },
        ConfChangeSingle { kind: removal, node_id: removed },
    ];
    ConfChangeV2 { transition, changes, ..ConfChangeV2::default() }
}
