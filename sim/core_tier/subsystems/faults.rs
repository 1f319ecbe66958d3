//! A cluster with small logs and short timeouts, under a random subset of all faults at once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::{CallId, Config, Error, Method, NodeInput};
use norn_proto::etcdserverpb as pb;
use norn_storage::DiskQueue;

use super::Steps;
use super::test_cluster::{RunningNode, TestCluster, complete_writes};
use crate::rng::Rng;
use crate::workload::weighted_index;

pub(super) const TICK_MS: u64 = 100;
/// Ticks in which a healed cluster must get where it should: enough for dozens of elections.
const RECOVERY_TICKS_MAX: usize = 600;

#[derive(Clone, Copy, Debug)]
enum Step {
    DeliverSome,
    DeliverAll,
    CompleteWrite,
    /// Time passes, about as long as one of the product's timeouts.
    Wait,
    Reorder,
    Lose,
    Isolate,
    CutOneWay,
    Heal,
    Pause,
    Crash,
    SlowDisk,
    MissPageCache,
    DelayTransfers,
    LoseDatabase,
    MoveLeader,
}

/// Each step with its weight. A case leaves out or triples some of the faults.
const WEIGHTS: [(Step, u64); 16] = [
    (Step::DeliverSome, 30),
    (Step::DeliverAll, 15),
    (Step::CompleteWrite, 10),
    (Step::Wait, 20),
    (Step::Reorder, 4),
    (Step::Lose, 4),
    (Step::Isolate, 5),
    (Step::CutOneWay, 4),
    (Step::Heal, 5),
    (Step::Pause, 3),
    (Step::Crash, 3),
    (Step::SlowDisk, 4),
    (Step::MissPageCache, 1),
    (Step::DelayTransfers, 2),
    (Step::LoseDatabase, 1),
    (Step::MoveLeader, 2),
];
/// The steps before this one in [`WEIGHTS`] are not faults.
const FIRST_FAULT: usize = 4;

/// A call that waits for its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    member: u64,
    id: CallId,
    /// The number of times that its member had crashed.
    incarnation: u64,
}

pub(super) enum Outcome {
    Pending,
    /// Its member has crashed.
    Lost,
    Response(Result<Bytes, Error>),
}

pub(super) struct FaultyCluster<'a> {
    pub(super) rng: Rng,
    pub(super) steps: &'a mut Steps,
    pub(super) cluster: TestCluster,
    pub(super) members: Vec<u64>,
    /// Members that must not restart, because a case has damaged their files.
    pub(super) damaged: BTreeSet<u64>,
    /// Members whose process is stopped. They get neither time nor messages.
    paused: BTreeMap<u64, RunningNode>,
    crash_counts: BTreeMap<u64, u64>,
    weights: Vec<u64>,
}

impl<'a> FaultyCluster<'a> {
    /// Starts a cluster, and waits until it serves. `tune` has the last word on the settings.
    pub(super) fn start(
        mut rng: Rng,
        steps: &'a mut Steps,
        size: u64,
        tune: impl Fn(&mut Config),
    ) -> FaultyCluster<'a> {
        let settings = rng.next();
        let cluster = TestCluster::new(size, |config| {
            draw_settings(&mut Rng::new(settings), config);
            tune(config);
        });

        let mut weights = WEIGHTS.map(|(_, weight)| weight).to_vec();
        for weight in &mut weights[FIRST_FAULT..] {
            *weight *= *rng.pick(&[0, 1, 1, 3]);
        }

        let mut faulty = FaultyCluster {
            rng,
            steps,
            members: cluster.nodes.keys().copied().collect(),
            cluster,
            damaged: BTreeSet::new(),
            paused: BTreeMap::new(),
            crash_counts: BTreeMap::new(),
            weights,
        };
        faulty.run_until("the first leader", FaultyCluster::is_settled);
        faulty
    }

    /// The running member that leads the latest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.running().filter(|id| self.cluster.node(*id).is_leader());
        leaders.max_by_key(|id| self.cluster.node(*id).raft().term())
    }

    pub(super) fn running(&self) -> impl Iterator<Item = u64> {
        self.cluster.nodes.keys().copied()
    }

    /// A running member. Half of the time it is one that believes that it leads.
    pub(super) fn draw_member(&mut self) -> u64 {
        let running: Vec<u64> = self.running().collect();
        let mut leaders = running.clone();
        leaders.retain(|id| self.cluster.node(*id).is_leader());

        let prefers_leader = !leaders.is_empty() && self.rng.chance_permille(500);
        *self.rng.pick(if prefers_leader { &leaders } else { &running })
    }

    pub(super) fn call(&mut self, member: u64, method: Method, body: &impl prost::Message) -> Call {
        let id = self.cluster.start_call(member, method, body);
        Call { member, id, incarnation: self.crash_count(member) }
    }

    /// Takes the response to a call, if it has one.
    pub(super) fn poll(&mut self, call: Call) -> Outcome {
        if self.is_lost(call) {
            return Outcome::Lost;
        }
        if !self.has_ended(call) {
            return Outcome::Pending;
        }

        let response = self.cluster.take_response(call.member, call.id);
        self.steps.record(if response.is_ok() { "response" } else { "error" }, call.id.0);
        Outcome::Response(response)
    }

    pub(super) fn has_ended(&self, call: Call) -> bool {
        let is_running = self.cluster.nodes.contains_key(&call.member);
        self.is_lost(call) || (is_running && self.cluster.has_response(call.member, call.id))
    }

    fn is_lost(&self, call: Call) -> bool {
        call.incarnation != self.crash_count(call.member)
    }

    /// Makes a call that must succeed, and waits for its response.
    pub(super) fn call_and_wait<M: prost::Message + Default>(
        &mut self,
        member: u64,
        method: Method,
        body: &impl prost::Message,
    ) -> M {
        let call = self.call(member, method, body);
        self.cluster.deliver_all();
        self.run_until("a response", |faulty| faulty.has_ended(call));

        let response = self.cluster.take_response(member, call.id);
        M::decode(response.expect("a healthy majority serves")).expect("a response is well-formed")
    }

    fn crash_count(&self, member: u64) -> u64 {
        self.crash_counts.get(&member).copied().unwrap_or(0)
    }

    /// Takes one random step: some progress, or a fault.
    pub(super) fn step(&mut self) {
        let (step, _) = WEIGHTS[weighted_index(&mut self.rng, &self.weights)];
        let member = self.draw_member();
        let other = *self.rng.pick(&self.members);
        let position = self.rng.below(self.cluster.network.len().max(1) as u64) as usize;

        match step {
            Step::DeliverSome => (0..=position).for_each(|_| _ = self.cluster.deliver()),
            Step::DeliverAll => self.cluster.deliver_all(),
            Step::CompleteWrite => self.complete_write(member),
            Step::Wait => self.wait_for_a_timeout(),
            Step::Reorder => self.cluster.network.rotate_left(position),
            Step::Lose => _ = self.cluster.network.remove(position),
            Step::Isolate => self.isolate(member),
            Step::CutOneWay => {
                self.record("cut link from", member);
                self.cluster.blocked_links.insert((member, other));
            }
            Step::Heal => self.heal(),
            Step::Pause if self.paused.is_empty() && self.members.len() > 1 => {
                self.record("pause", member);
                self.cluster.finish_transfers();
                self.paused.extend(self.cluster.nodes.remove_entry(&member));
            }
            Step::Pause => self.resume(),
            Step::Crash if self.damaged.contains(&member) => {}
            Step::Crash => self.crash(member),
            Step::SlowDisk => {
                self.record("slow disk", member);
                self.cluster.disks[&member].defer(true);
            }
            Step::MissPageCache => {
                self.cluster.disks[&member].miss_page_cache(self.rng.between(1, 4));
            }
            Step::DelayTransfers if self.cluster.delays_snapshots => {
                self.cluster.finish_transfers();
            }
            Step::DelayTransfers => self.cluster.delays_snapshots = true,
            Step::LoseDatabase => self.cluster.loses_next_database = true,
            Step::MoveLeader => {
                self.record("move leader to", other);
                self.call(member, Method::MoveLeader, &pb::MoveLeaderRequest { target_id: other });
            }
        }
    }

    /// Records a step with the number of its member, counted from 1.
    pub(super) fn record(&mut self, name: &'static str, member: u64) {
        let position = self.members.iter().position(|id| *id == member);
        self.steps.record(name, position.map_or(0, |position| position as u64 + 1));
    }

    pub(super) fn isolate(&mut self, member: u64) {
        self.record("isolate", member);

        let links = self.members.iter().flat_map(|other| [(member, *other), (*other, member)]);
        self.cluster.blocked_links.extend(links);
    }

    fn crash(&mut self, member: u64) {
        self.record("crash", member);

        // A transfer reads the files of its sender.
        self.cluster.finish_transfers();
        self.cluster.crash(member, self.rng.next());
        *self.crash_counts.entry(member).or_default() += 1;

        // The peers of a process that has ended see its connections close.
        if self.rng.chance_permille(500) {
            for peer in self.running().collect::<Vec<_>>() {
                self.cluster.input(peer, NodeInput::PeerDown { peer: member });
            }
        }

        self.cluster.disks[&member].defer(false);
        self.cluster.start(member);
    }

    fn resume(&mut self) {
        self.cluster.nodes.append(&mut self.paused);
    }

    fn complete_write(&mut self, member: u64) {
        let queue = *self.rng.pick(&[DiskQueue::Log, DiskQueue::Log, DiskQueue::Bulk]);

        self.cluster.disks[&member].complete_next(queue);
        self.cluster.input(member, NodeInput::Wake);
    }

    /// Waits for one of the timeouts, give or take two ticks. The races are at their ends.
    fn wait_for_a_timeout(&mut self) {
        let config = &self.cluster.configs[&self.members[0]];
        let timeouts_ms = [
            TICK_MS,
            TICK_MS,
            config.election_ms(),
            2 * config.election_ms(),
            config.request_timeout_ms(),
        ];

        let ticks = (self.rng.pick(&timeouts_ms) / TICK_MS + self.rng.below(5)).saturating_sub(2);
        self.steps.record("ticks", ticks);

        // Messages stay in flight at the end, so that the next step can interrupt their exchange.
        for _ in 0..ticks {
            self.cluster.deliver_all();
            self.tick();
        }
    }

    pub(super) fn tick(&mut self) {
        self.cluster.now = self.cluster.now + TICK_MS;

        for member in self.running().collect::<Vec<_>>() {
            self.cluster.input(member, NodeInput::Wake);
        }
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        self.steps.record("heal", 0);
        self.cluster.blocked_links.clear();
        self.resume();

        for disk in self.cluster.disks.values() {
            complete_writes(disk);
            disk.defer(false);
        }
        self.cluster.finish_transfers();
    }

    /// Whether a leader serves, and all members have applied its whole log.
    pub(super) fn is_settled(&self) -> bool {
        let Some(leader) = self.leader().map(|id| self.cluster.node(id)) else { return false };

        let is_current = |id| {
            let node = self.cluster.node(id);
            let is_published = node.members().member(id).is_some_and(|own| own.is_started());
            let has_all_entries = node.applied() == leader.raft().last_index().0;

            is_published && has_all_entries && node.raft().term() == leader.raft().term()
        };
        leader.lessor().is_primary() && self.running().all(is_current)
    }

    pub(super) fn run_until(&mut self, goal: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..RECOVERY_TICKS_MAX {
            if is_done(self) {
                return;
            }

            self.tick();
            self.cluster.deliver_all();
        }

        let status = |id| format!("\n{:?}", self.cluster.node(id).raft().status());
        panic!(
            "a minute has passed without {goal}{}",
            self.running().map(status).collect::<String>()
        );
    }
}

/// Logs so small that a member which misses a few entries needs the WAL, or a snapshot.
fn draw_settings(rng: &mut Rng, config: &mut Config) {
    config.tick_ms = TICK_MS;
    config.election_ticks = rng.between(5, 6) as u32;
    config.pre_vote = rng.chance_permille(700);
    config.limits.request_ms = *rng.pick(&[300, 1_000]);
    config.limits.inflight_messages = *rng.pick(&[1, 3, 512]);
    config.message_bytes_max = *rng.pick(&[100, 600, 64 << 10]);

    config.catch_up_entries = *rng.pick(&[1, 3, 30]);
    config.memory_entries = *rng.pick(&[1, 3]);
    config.snapshot_count = *rng.pick(&[4, 10, 1_000]);
    config.checkpoint_interval_ms = *rng.pick(&[0, 1_000]);

    config.wal_segment_bytes = *rng.pick(&[2_048, 4_096, 16_384]);
    config.wal_spare_pieces = 1;
    config.wals_max = *rng.pick(&[1, 5]);
    config.revlog_segment_bytes = *rng.pick(&[2_048, 1 << 20]);
    config.cache_bytes = *rng.pick(&[0, 1 << 16]);
}
