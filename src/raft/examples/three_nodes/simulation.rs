//! Runs three replicas under seeded power losses, failed writes and an unreliable network.

use std::collections::BTreeMap;
use std::error::Error;

use norn_raft::{Entry, Index, Message};
use norn_storage::MemDisk;

use crate::replica::{Replica, VOTERS};

/// Steps with faults and proposals. Each step is one tick on every node.
const FAULT_STEPS: u64 = 1000;
/// Steps without faults that the nodes get to converge: many election timeouts.
const RECOVERY_STEPS: u64 = 300;
/// Mean number of steps between two faults of one kind on one node.
const STEPS_PER_FAULT: u64 = 150;

#[derive(Debug, PartialEq)]
pub(crate) struct Report {
    pub acknowledged: usize,
    pub crashes: u64,
    pub values: BTreeMap<String, String>,
}

pub(crate) struct Simulation {
    rng: u64,
    nodes: Vec<Node>,
    in_flight: Vec<Message>,
    /// Every entry that any node has applied. A client would get its response at that moment.
    applied: BTreeMap<Index, Entry>,
    crashes: u64,
}

struct Node {
    replica: Replica,
    disk: MemDisk,
}

impl Simulation {
    pub(crate) fn new(seed: u64) -> Result<Simulation, Box<dyn Error>> {
        let mut nodes = Vec::new();
        let mut rng = seed;
        for id in VOTERS {
            let mut disk = MemDisk::new();
            Replica::create(&mut disk)?;

            let replica = Replica::open(id, norn_words::splitmix64(&mut rng), &mut disk)?;
            nodes.push(Node { replica, disk });
        }

        Ok(Simulation { rng, nodes, in_flight: Vec::new(), applied: BTreeMap::new(), crashes: 0 })
    }

    /// Fails if two nodes apply different entries at one index, or an applied entry is lost.
    pub(crate) fn run(mut self) -> Result<Report, Box<dyn Error>> {
        for step in 0..FAULT_STEPS {
            self.inject_faults()?;

            let node = self.below(3) as usize;
            let key = self.below(4);
            // Without a leader the proposal is dropped. A real client would retry.
            let _ = self.nodes[node].replica.raft.propose(format!("key{key}={step}").into());

            self.step()?;
        }

        // Whatever was acknowledged must survive a power loss on all nodes at once.
        for node in 0..3 {
            self.crash_and_restart(node)?;
        }
        self.recover()?;

        let last = self.applied.keys().next_back().copied().unwrap_or_default();
        let values = self.nodes[0].replica.values.clone();
        let differs =
            |node: &Node| node.replica.raft.applied() != last || node.replica.values != values;
        if self.nodes.iter().any(differs) {
            return Err(format!("the nodes have not converged at index {last}").into());
        }

        let acknowledged = self.applied.values().filter(|entry| !entry.data.is_empty()).count();
        Ok(Report { acknowledged, crashes: self.crashes, values })
    }

    /// Runs without new faults or proposals, so that the nodes can converge.
    fn recover(&mut self) -> Result<(), Box<dyn Error>> {
        for _ in 0..RECOVERY_STEPS {
            self.step()?;
        }
        Ok(())
    }

    fn below(&mut self, bound: u64) -> u64 {
        norn_words::splitmix64(&mut self.rng) % bound
    }

    fn inject_faults(&mut self) -> Result<(), Box<dyn Error>> {
        for node in 0..3 {
            match self.below(STEPS_PER_FAULT) {
                0 => self.crash_and_restart(node)?,
                // The node crashes later, in the middle of a write.
                1 => self.nodes[node].disk.fail_sync(1),
                _ => {}
            }
        }

        if !self.in_flight.is_empty() && self.below(4) == 0 {
            let lost = self.below(self.in_flight.len() as u64);
            // This also reorders the remaining messages.
            self.in_flight.swap_remove(lost as usize);
        }
        Ok(())
    }

    /// A power loss: the disk keeps what was synced, and arbitrary parts of the rest.
    fn crash_and_restart(&mut self, node: usize) -> Result<(), Box<dyn Error>> {
        let seed = self.below(u64::MAX);
        let Node { replica, disk } = &mut self.nodes[node];
        disk.crash(seed);
        *replica = Replica::open(VOTERS[node], seed, disk)?;

        self.crashes += 1;
        Ok(())
    }

    fn step(&mut self) -> Result<(), Box<dyn Error>> {
        for message in std::mem::take(&mut self.in_flight) {
            let node = VOTERS.iter().position(|id| *id == message.to).expect("a known node");
            match self.nodes[node].replica.raft.step(message) {
                // A forwarded proposal may reach a node that no longer leads.
                Ok(()) | Err(norn_raft::StepError::Dropped(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }

        for node in 0..3 {
            let Node { replica, disk } = &mut self.nodes[node];
            replica.raft.tick();
            let Ok(output) = replica.handle_ready(disk) else {
                self.crash_and_restart(node)?;
                continue;
            };

            self.in_flight.extend(output.messages);
            for entry in output.applied {
                let first = self.applied.entry(entry.index).or_insert_with(|| entry.clone());
                if *first != entry {
                    return Err(format!("two entries were applied at index {}", entry.index).into());
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_writes_survive_seeded_crashes() {
        for seed in 0..100 {
            let report = Simulation::new(seed).unwrap().run();
            let report = report.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(report.acknowledged > 100 && report.crashes > 10, "seed {seed}: {report:?}");
        }
    }

    #[test]
    fn a_seed_determines_the_run() {
        let run = |seed| Simulation::new(seed).unwrap().run().unwrap();
        assert_eq!(run(1), run(1));
        assert_ne!(run(1), run(2));
    }

    #[test]
    fn the_checks_detect_lost_disks() {
        let mut simulation = Simulation::new(0).unwrap();
        simulation.recover().unwrap();
        for node in &mut simulation.nodes {
            let _ = node.replica.raft.propose("a=b".into());
        }
        simulation.recover().unwrap();

        // All nodes start again with empty disks.
        simulation.in_flight.clear();
        simulation.nodes = Simulation::new(1).unwrap().nodes;
        assert!(simulation.run().is_err());
    }
}
