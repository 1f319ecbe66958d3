//! Raft-only runs: a group of `RawNode`s with their WALs, and nothing else.
//!
//! There is no time. Each step delivers a message, completes a write, ticks a node or injects a
//! fault, so a few hundred steps reach diverged logs, snapshots and many elections. Short
//! runs begin with logs that have [`diverged`] already.

pub(super) mod diverged;
mod replica;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::network::Network;
use norn_harness::record::{NodeStatus, describe_message};
use norn_harness::rng::Rng;
use norn_harness::small_runs::{SmallRuns, Steps};
use norn_raft::{
    ConfChangeKind, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, Config, Index, Message,
    NodeId, RawNode, Term,
};

use self::replica::Replica;
use crate::checkers::invariants::disks::DurableStateCheck;
use crate::workload::weighted_index;
use norn_harness::monitors::{Moment, RaftMonitors};

/// Together they take about a fifth of a seed's CPU time.
pub(crate) const RUNS_PER_SEED: u64 = 32;
/// The first runs of a seed begin with empty logs.
const RUNS_FROM_EMPTY_LOGS: u64 = 8;
const STEPS: usize = 250;
/// Diverged logs are repaired soon after the first election.
const STEPS_FROM_DIVERGED_LOGS: usize = 60;
/// Ticks for a healed group to commit an entry: enough for dozens of split votes.
const RECOVERY_TICKS: usize = 1_000;
/// Steps for a healed group to fall silent between two ticks.
const SETTLING_STEPS: usize = 10_000;

#[derive(Clone, Copy, Debug)]
enum Step {
    Deliver,
    Reorder,
    Lose,
    Duplicate,
    Write,
    Apply,
    Tick,
    /// As many ticks as it takes to campaign.
    TimeOut,
    Propose,
    Read,
    Compact,
    Crash,
    Partition,
    Heal,
    Transfer,
    ChangeMembership,
    /// The transport reports a peer as unreachable or down, or the end of a snapshot.
    Report,
}

/// Each step with its weight. A run leaves out or multiplies some of those after the first three.
const WEIGHTS: [(Step, u64); 17] = [
    (Step::Deliver, 90),
    (Step::Write, 25),
    (Step::Apply, 12),
    (Step::Propose, 12),
    (Step::TimeOut, 3),
    (Step::Tick, 6),
    (Step::Reorder, 15),
    (Step::Lose, 3),
    (Step::Duplicate, 3),
    (Step::Read, 4),
    (Step::Compact, 4),
    (Step::Crash, 2),
    (Step::Partition, 2),
    (Step::Heal, 2),
    (Step::Transfer, 1),
    (Step::ChangeMembership, 3),
    (Step::Report, 2),
];

impl Step {
    /// The name in a report. `None` for a step that the messages show.
    fn name(self) -> Option<&'static str> {
        Some(match self {
            Step::Deliver | Step::Reorder => return None,
            Step::Lose => "lose a message",
            Step::Duplicate => "duplicate a message",
            Step::Write => "complete a write",
            Step::Apply => "apply committed entries",
            Step::Tick => "tick",
            Step::TimeOut => "tick until the election timeout",
            Step::Propose => "propose",
            Step::Read => "request a read index",
            Step::Compact => "compact the log",
            Step::Crash => "restart",
            Step::Partition => "partition",
            Step::Heal => "heal",
            Step::Transfer => "transfer the leadership",
            Step::ChangeMembership => "propose a membership change",
            Step::Report => "report on a peer",
        })
    }
}

/// Runs the groups of a seed.
pub(crate) fn run_all(seed: u64, runs: &mut SmallRuns) {
    let mut rng = Rng::new(seed ^ 0x5261_6674);

    for number in 0..RUNS_PER_SEED {
        let has_diverged = number >= RUNS_FROM_EMPTY_LOGS;
        let count = if has_diverged { STEPS_FROM_DIVERGED_LOGS } else { STEPS };

        let rng = rng.fork(number);
        runs.run("Raft", "A node never panics.", |steps| {
            Group::new(rng.clone(), has_diverged, steps.clone()).run(count)
        });
    }
}

struct Group {
    rng: Rng,
    replicas: Vec<(Replica, RaftMonitors)>,
    /// Replicas that complete their writes and apply at once.
    is_fast: Vec<bool>,
    network: VecDeque<Message>,
    cut: Vec<(usize, usize)>,
    committed: Index,
    leaders: BTreeMap<Term, NodeId>,
    disks: DurableStateCheck,
    /// The digest of the state machine after each index.
    digests: BTreeMap<Index, u64>,
    /// When each read arrived, and at which replica, until that restarts.
    reads: BTreeMap<(usize, Bytes), Moment>,
    steps: Steps,
    /// What causes the next turn, unless a message does.
    cause: Step,
}

impl Group {
    fn new(mut rng: Rng, has_diverged: bool, steps: Steps) -> Group {
        let config = Config {
            election_ticks: rng.between(5, 6) as u32,
            check_quorum: rng.chance_permille(500),
            pre_vote: rng.chance_permille(500),
            step_down_on_removal: rng.chance_permille(500),
            message_bytes_max: *rng.pick(&[0, 40, 1 << 20]),
            inflight_messages_max: *rng.pick(&[1, 3, 512]),
            async_storage_writes: true,
            ..Config::new(NodeId(1), 0)
        };
        let (voters, count) = *rng.pick(&[(1, 3), (2, 3), (3, 3), (3, 3), (3, 4), (4, 5), (5, 5)]);

        let logs =
            if has_diverged { diverged::draw_logs(&mut rng, voters as usize) } else { Vec::new() };
        let mut logs = logs.into_iter();

        let replica = |id| {
            let config = Config { id: NodeId(id), seed: rng.next(), ..config.clone() };
            (Replica::new(config, voters, logs.next().unwrap_or_default()), RaftMonitors::default())
        };
        Group {
            replicas: (1..=count).map(replica).collect(),
            is_fast: (0..count).map(|_| rng.chance_permille(600)).collect(),
            rng,
            network: VecDeque::new(),
            cut: Vec::new(),
            committed: Index::ZERO,
            leaders: BTreeMap::new(),
            disks: DurableStateCheck::default(),
            digests: BTreeMap::new(),
            reads: BTreeMap::new(),
            steps,
            cause: Step::Crash,
        }
    }

    fn run(&mut self, steps: usize) -> CheckResult {
        let mut weights = WEIGHTS.map(|(_, weight)| weight);
        for weight in &mut weights[3..] {
            *weight *= *self.rng.pick(&[0, 0, 1, 1, 1, 1, 1, 3, 3, 8]);
        }

        // The first replica may know of commits that rest on the disks of the others.
        self.disks.misses_some = true;
        for at in 0..self.replicas.len() {
            self.steps.start(at);
            self.turn(at, |_| {})?;
        }
        self.disks.misses_some = false;

        for _ in 0..steps {
            if !self.steps.keeps_next(self.rng.state()) {
                continue;
            }

            let mut step = WEIGHTS[weighted_index(&mut self.rng, &weights)].0;
            // A silent group waits for nothing but its timers.
            if self.network.is_empty() && matches!(step, Step::Deliver) {
                step = *self.rng.pick(&[Step::Write, Step::Write, Step::Propose, Step::Tick]);
                if self.leader().is_none() && self.rng.below(3) == 0 {
                    step = Step::TimeOut;
                }
            }
            self.step(step)?;
        }
        self.recover()
    }

    fn raft(&self, at: usize) -> &RawNode {
        &self.replicas[at].0.raft
    }

    fn leader(&self) -> Option<usize> {
        let leaders = (0..self.replicas.len()).filter(|at| self.raft(*at).is_leader());
        leaders.max_by_key(|at| self.raft(*at).term())
    }

    /// The replica that takes a step: preferably one that the step has an effect on, and otherwise
    /// `any`.
    fn choose_replica(&mut self, step: Step, any: usize) -> usize {
        let count = self.replicas.len();
        let first_that = |qualifies: fn(&Replica) -> bool| {
            (any..count).chain(0..any).find(|at| qualifies(&self.replicas[*at].0))
        };

        let preferred = match step {
            Step::Write => first_that(Replica::is_writing),
            Step::Apply => first_that(Replica::can_apply),
            Step::TimeOut | Step::Report => None,
            _ => {
                let leader = first_that(|replica| replica.raft.is_leader());
                leader.filter(|_| self.rng.chance_permille(600))
            }
        };
        preferred.unwrap_or(any)
    }

    fn step(&mut self, step: Step) -> CheckResult {
        let count = self.replicas.len();
        let any = self.rng.below(count as u64) as usize;
        let peer = NodeId(self.rng.between(1, count as u64));
        let at = self.choose_replica(step, any);

        self.cause = step;
        if let Some(name) = step.name() {
            let is_of_network = matches!(step, Step::Lose | Step::Duplicate | Step::Heal);
            self.steps.record_action(name, (!is_of_network).then_some(at));
        }

        let draw = self.rng.next();
        let position = draw as usize % self.network.len().max(1);
        let unique = Bytes::copy_from_slice(&draw.to_le_bytes());

        match step {
            Step::Deliver => self.deliver(0)?,
            Step::Reorder => self.deliver(position)?,
            Step::Lose => drop(self.network.remove(position)),
            Step::Duplicate => self.network.extend(self.network.get(position).cloned()),
            Step::Write => self.turn(at, Replica::complete_write)?,
            Step::Apply => self.turn(at, Replica::apply)?,
            Step::Tick => self.turn(at, Replica::tick)?,
            Step::TimeOut => self.time_out(at)?,
            Step::Propose => self.turn(at, |replica| _ = replica.raft.propose(unique))?,
            Step::Read => {
                // A turn of its own, so that earlier heartbeats are known to be earlier.
                self.turn(at, |_| {})?;
                self.reads.insert((at, unique.clone()), self.replicas[at].1.last_turn());
                self.turn(at, |replica| replica.raft.read_index(unique))?;
            }
            Step::Compact => self.turn(at, |replica| replica.compact(draw % 3))?,
            Step::Crash => self.crash(at, draw)?,
            Step::Partition => self.cut = Network::draw_partition(&mut self.rng, count, Some(at)),
            Step::Heal => self.cut.clear(),
            Step::Transfer => self.turn(at, |replica| replica.raft.transfer_leader(peer))?,
            Step::ChangeMembership => {
                let change = self.draw_change();
                self.turn(at, |replica| _ = replica.raft.propose_conf_change(change))?;
            }
            Step::Report => {
                self.replicas[at].1.traffic.may_campaign_early = draw.is_multiple_of(4);
                self.turn(at, |replica| match draw % 4 {
                    0 => replica.raft.forget_leader(),
                    1 => replica.raft.report_unreachable(peer),
                    outcome => replica.raft.report_snapshot(peer, outcome == 2),
                })?;
            }
        }
        Ok(())
    }

    /// Ticks a replica until its role or term changes, for at most the longest election timeout.
    fn time_out(&mut self, at: usize) -> CheckResult {
        let role = self.raft(at).role();
        let term = self.raft(at).term();
        for _ in 0..2 * self.raft(at).config().election_ticks {
            if self.raft(at).role() != role || self.raft(at).term() != term {
                break;
            }

            self.cause = Step::Tick;
            self.turn(at, Replica::tick)?;
        }
        Ok(())
    }

    /// One change, or two in a joint configuration. An empty change leaves that, if it is explicit.
    fn draw_change(&mut self) -> ConfChangeV2 {
        use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode};
        use ConfChangeTransition::{Auto, JointExplicit};

        let kinds =
            [(1, Auto), (1, Auto), (1, Auto), (1, Auto), (2, Auto), (2, JointExplicit), (0, Auto)];
        let (count, transition) = *self.rng.pick(&kinds);
        let change = |_| ConfChangeSingle {
            kind: *self.rng.pick(&[AddNode, AddNode, AddLearnerNode, RemoveNode]),
            node_id: NodeId(self.rng.between(1, self.replicas.len() as u64)),
        };
        ConfChangeV2 {
            transition,
            changes: (0..count).map(change).collect(),
            ..ConfChangeV2::default()
        }
    }

    fn deliver(&mut self, position: usize) -> CheckResult {
        let Some(message) = self.network.remove(position) else { return Ok(()) };
        let at = message.to.0 as usize - 1;
        self.replicas[at].1.traffic.received.push(message.clone());

        self.steps.arrive(at, &message);

        self.checked_turn(at, |replica| match replica.raft.step(message) {
            Err(error @ norn_raft::StepError::SafetyViolation(_)) => {
                Err(Failure::new("A member never loses a committed entry.", error.to_string()))
            }
            _ => Ok(()),
        })
    }

    fn crash(&mut self, at: usize, seed: u64) -> CheckResult {
        self.cause = Step::Crash;
        self.steps.crash(at);
        self.steps.start(at);

        let (replica, monitors) = &mut self.replicas[at];
        if let Err(error) = replica.crash(seed) {
            return Err(Failure::new("A member restarts after every crash.", error.to_string()));
        }

        *monitors = RaftMonitors::default();
        self.disks.on_restart(replica.raft.id().0);
        self.reads.retain(|(of, _), _| *of != at);
        self.turn(at, |_| {})
    }

    /// Lets a replica act, and checks the result.
    fn turn(&mut self, at: usize, act: impl FnOnce(&mut Replica)) -> CheckResult {
        self.checked_turn(at, |replica| {
            act(replica);
            Ok(())
        })
    }

    /// Like [`Group::turn`], for an action that can violate an invariant by itself.
    fn checked_turn(
        &mut self,
        at: usize,
        act: impl FnOnce(&mut Replica) -> CheckResult,
    ) -> CheckResult {
        let (replica, monitors) = &mut self.replicas[at];
        let input = || match monitors.traffic.received.last() {
            Some(message) => format!("{}; {}", describe_message(message), replica.describe_log()),
            None => {
                format!("{}; {}", self.cause.name().unwrap_or_default(), replica.describe_log())
            }
        };
        self.steps.begin_turn(at, std::iter::once_with(input));

        act(replica)?;
        let output = replica.take_output();
        let raft = &replica.raft;

        for message in &output.sent {
            let summary = message.index.0 ^ message.term.0 << 32 ^ (message.kind as u64) << 56;
            self.steps.fold(summary);
            self.steps.send(at, message.to.0 as usize - 1, message);

            if !self.cut.contains(&(at, message.to.0 as usize - 1)) {
                self.network.push_back(message.clone());
            }
        }

        monitors.traffic.sent = output.sent;
        monitors.check(raft, replica.ticks, 1, &mut self.committed)?;
        for read in output.reads {
            if let Some(arrived) = self.reads.get(&(at, read.context)) {
                monitors.check_read(*arrived, read.index)?;
            }
        }

        // These are Raft's safety properties: one leader per term, and the same entries applied
        // everywhere.
        let is_elected = raft.is_leader() && !self.leaders.contains_key(&raft.term());
        if raft.is_leader() && *self.leaders.entry(raft.term()).or_insert(raft.id()) != raft.id() {
            return Err(Failure::new("A term has at most one leader.", raft.term().to_string()));
        }
        self.disks.observe_raft(raft, raft.applied().0, is_elected)?;
        for (index, digest) in output.applied {
            if *self.digests.entry(index).or_insert(digest) != digest {
                let detail = format!("index {index} on {}", raft.id());
                return Err(Failure::new("An applied entry is the same on every member.", detail));
            }
        }

        self.steps.end_turn(at, || NodeStatus::of_raft(raft));

        if self.is_fast[at] && replica.is_writing() {
            self.cause = Step::Write;
            self.turn(at, Replica::complete_write)
        } else if self.is_fast[at] && replica.can_apply() {
            self.cause = Step::Apply;
            self.turn(at, Replica::apply)
        } else {
            Ok(())
        }
    }

    /// Ends the faults. Every member must then apply a new entry.
    fn recover(&mut self) -> CheckResult {
        let count = self.replicas.len();
        let goal = self.committed.next();
        self.steps.record("end all faults, and commit entry", goal.0);
        self.cut.clear();
        self.is_fast.fill(true);

        for _ in 0..RECOVERY_TICKS {
            for at in 0..count {
                // A server stops when it is removed. A leader would keep leading (thesis 4.2.2).
                let raft = self.raft(at);
                if raft.is_leader() && !raft.membership().voters.contains(raft.id()) {
                    self.crash(at, 0)?;
                }

                self.cause = Step::Tick;
                self.turn(at, Replica::tick)?;
            }

            let leader = self.leader();
            if let Some(leader) = leader {
                self.cause = Step::Propose;
                self.turn(leader, |replica| {
                    // A transport reports every lost snapshot in the end.
                    for id in 1..=count as u64 {
                        replica.raft.report_snapshot(NodeId(id), false);
                    }
                    _ = replica.raft.propose(Bytes::from_static(b"healed"));
                })?;
            }

            for _ in 0..SETTLING_STEPS {
                if self.network.is_empty() {
                    break;
                }
                self.deliver(0)?;
            }

            let has_applied = |(id, _): (NodeId, _)| self.raft(id.0 as usize - 1).applied() >= goal;
            if let Some(leader) = leader
                && self.raft(leader).is_leader()
                && self.raft(leader).progress().all(has_applied)
            {
                return Ok(());
            }
        }

        let status = |at| format!("\n{:?} {}", self.raft(at).status(), self.raft(at).membership());
        let detail: String = (0..count).map(status).collect();
        Err(Failure::new("A healed cluster serves through every member and converges.", detail))
    }
}
