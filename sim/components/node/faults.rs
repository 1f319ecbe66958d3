//! A cluster with small logs and short timeouts, under a random subset of all faults at once.

mod comparison;
mod delays;
mod disks;
mod leaders;
mod membership;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_node::{CallId, Config, Error, Method, NodeInput};
use norn_raft::Message;
use norn_storage::DiskQueue;

use self::membership::RequestedChanges;
use super::Steps;
use super::test_cluster::{RunningNode, TestCluster};
use super::tracing::{MemberNumbers, describe_response};
use crate::checkers::invariants::bounds;
use crate::workload::weighted_index;

pub(super) const TICK_MS: u64 = 100;
/// Ticks in which a healed cluster must get where it should: enough for dozens of elections.
const RECOVERY_TICKS_MAX: usize = 600;
/// The strict check of a membership change counts only connections of this age.
const STABLE_CONNECTION_MS: u64 = 5_000;
/// What a request may take in a queue besides its body: headers, and the tombstones of its deletes.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    DeliverSome,
    DeliverAll,
    CompleteWrite,
    /// Time passes, about as long as one of the product's timeouts.
    Wait,
    Reorder,
    Lose,
    DelayMessage,
    DeliverLate,
    DelayTurn,
    /// The transport reports a failure that has not happened.
    SuspectPeer,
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
    FillDisk,
    FailDisk,
    ChangeMembership,
    DeposeLeader,
    LeaveBehind,
    ProbePowerLoss,
    CompareMembers,
}

/// Each step with its weight. A case leaves out or triples some of the faults.
const WEIGHTS: [(Step, u64); 27] = [
    (Step::DeliverSome, 30),
    (Step::DeliverAll, 15),
    (Step::CompleteWrite, 20),
    (Step::Wait, 20),
    (Step::Reorder, 4),
    (Step::Lose, 4),
    (Step::DelayMessage, 6),
    (Step::DeliverLate, 4),
    (Step::DelayTurn, 6),
    (Step::SuspectPeer, 2),
    (Step::Isolate, 5),
    (Step::CutOneWay, 4),
    (Step::Heal, 5),
    (Step::Pause, 3),
    (Step::Crash, 3),
    (Step::SlowDisk, 4),
    (Step::MissPageCache, 1),
    (Step::DelayTransfers, 2),
    (Step::LoseDatabase, 1),
    (Step::MoveLeader, 4),
    (Step::FillDisk, 2),
    (Step::FailDisk, 1),
    (Step::ChangeMembership, 3),
    (Step::DeposeLeader, 2),
    (Step::LeaveBehind, 2),
    (Step::ProbePowerLoss, 3),
    (Step::CompareMembers, 6),
];
/// The steps before this one in [`WEIGHTS`] are not faults.
const FIRST_FAULT: usize = 4;

/// One run of a member, from its start to its crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) member: u64,
    incarnation: u64,
}

/// A call that waits for its response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    process: Process,
    method: Method,
    id: CallId,
}

pub(super) enum Outcome {
    Pending,
    /// Its member has crashed, or its client has cancelled it.
    Lost,
    Response(Result<Bytes, Error>),
}

pub(super) struct FaultyCluster<'a> {
    pub(super) rng: Rng,
    pub(super) steps: &'a Steps,
    pub(super) cluster: TestCluster,
    pub(super) members: Vec<u64>,
    numbers: MemberNumbers,
    /// Members that must not restart, because a case has damaged their files.
    pub(super) damaged: BTreeSet<u64>,
    /// Members whose process is stopped. They get neither time nor messages.
    paused: BTreeMap<u64, RunningNode>,
    /// The number of each member's processes that have ended.
    incarnations: BTreeMap<u64, u64>,
    /// The queue of a slow disk that is not slow, if there is one.
    fast_queues: BTreeMap<u64, DiskQueue>,
    /// The members for whose disk an error is planned.
    failing_disks: BTreeSet<u64>,
    /// Messages that arrive much later, or never.
    late_messages: Vec<Message>,
    /// The number of steps until the delayed turns run.
    steps_until_turn: u64,
    former_leader: Option<u64>,
    changes: RequestedChanges,
    /// Calls that may have any response, but must get one.
    unchecked_calls: Vec<Call>,
    cancelled_calls: BTreeSet<CallId>,
    largest_request_bytes: usize,
    weights: Vec<u64>,
}

impl<'a> FaultyCluster<'a> {
    /// Starts a cluster, and waits until it serves. `tune` has the last word on the settings. It
    /// gets the same random numbers for each member.
    pub(super) fn start(
        mut rng: Rng,
        steps: &'a Steps,
        size: u64,
        tune: impl Fn(&mut Rng, &mut Config),
    ) -> FaultyCluster<'a> {
        let settings = rng.next();
        let mut cluster = TestCluster::new(size, |config| {
            let rng = &mut Rng::new(settings);
            draw_settings(rng, config);
            tune(rng, config);
        });

        let numbers = super::tracing::observe(&mut cluster, steps);

        let mut weights = WEIGHTS.map(|(_, weight)| weight).to_vec();
        for weight in &mut weights[FIRST_FAULT..] {
            *weight *= *rng.pick(&[0, 1, 1, 3]);
        }

        let mut faulty = FaultyCluster {
            rng,
            steps,
            members: cluster.nodes.keys().copied().collect(),
            numbers,
            cluster,
            damaged: BTreeSet::new(),
            paused: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            fast_queues: BTreeMap::new(),
            failing_disks: BTreeSet::new(),
            late_messages: Vec::new(),
            steps_until_turn: 0,
            former_leader: None,
            changes: RequestedChanges::for_size(size),
            unchecked_calls: Vec::new(),
            cancelled_calls: BTreeSet::new(),
            largest_request_bytes: 0,
            weights,
        };

        faulty.report_all_connected();
        faulty.cluster.now = faulty.cluster.now + STABLE_CONNECTION_MS;
        faulty.run_until("the first leader", FaultyCluster::is_settled);
        faulty
    }

    /// Whether the next step takes place, or shrinking has left it out.
    pub(super) fn keeps_next_step(&mut self) -> bool {
        self.steps.keeps_next(self.rng.state())
    }

    /// Leaves a kind of fault out of this case.
    pub(super) fn leave_out(&mut self, fault: Step) {
        let position = WEIGHTS.iter().position(|(step, _)| *step == fault);
        self.weights[position.expect("every step has a weight")] = 0;
    }

    /// The running member that leads the latest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.running().filter(|id| self.cluster.node(*id).is_leader());
        leaders.max_by_key(|id| self.cluster.node(*id).raft().term())
    }

    pub(super) fn running(&self) -> impl Iterator<Item = u64> {
        self.cluster.nodes.keys().copied()
    }

    /// A running member. Mostly it is one whose state is about to change: one that believes that it
    /// leads, or one that lags.
    pub(super) fn draw_member(&mut self) -> u64 {
        let running: Vec<u64> = self.running().collect();
        let applied = |id: &u64| self.cluster.node(*id).applied();
        let newest = running.iter().map(applied).max();

        let mut preferred = running.clone();
        match self.rng.below(4) {
            0 | 1 => preferred.retain(|id| self.cluster.node(*id).is_leader()),
            2 => preferred.retain(|id| Some(applied(id)) < newest),
            _ => {}
        }

        *self.rng.pick(if preferred.is_empty() { &running } else { &preferred })
    }

    /// The member that a fault hits. Half of the time it is one that is installing a snapshot.
    fn draw_victim(&mut self) -> u64 {
        let installing = self.running().find(|id| self.cluster.node(*id).is_installing_snapshot());

        match installing {
            Some(member) if self.rng.chance_permille(500) => member,
            _ => self.draw_member(),
        }
    }

    pub(super) fn call(&mut self, member: u64, method: Method, body: &impl prost::Message) -> Call {
        self.largest_request_bytes = self.largest_request_bytes.max(body.encoded_len());

        let id = self.cluster.start_call(member, method, body);
        Call { process: self.process(member), method, id }
    }

    /// Makes a call that may have any response.
    pub(super) fn call_unchecked(
        &mut self,
        member: u64,
        method: Method,
        body: &impl prost::Message,
    ) {
        let call = self.call(member, method, body);
        self.unchecked_calls.push(call);
    }

    /// Lets the deadline of a call pass, or cancels it.
    pub(super) fn abandon(&mut self, call: Call) {
        let Call { process, id, .. } = call;
        if !self.is_running(process) || self.has_ended(call) {
            return;
        }

        if self.rng.chance_permille(600) {
            self.steps.record("deadline", id.0);
            self.cluster.input(process.member, NodeInput::DeadlineExceeded { id });
        } else {
            self.steps.record("cancel", id.0);
            self.cancelled_calls.insert(id);
            self.cluster.input(process.member, NodeInput::Cancel { id });
        }
    }

    /// A large response that nobody reads would delay compactions.
    fn drop_cancelled_responses(&mut self) {
        for running in self.cluster.nodes.values_mut() {
            running.outputs.ranges.retain(|id, _| !self.cancelled_calls.contains(id));
        }
    }

    fn is_lost(&self, call: Call) -> bool {
        self.has_exited(call.process) || self.cancelled_calls.contains(&call.id)
    }

    /// Takes the response to a call, if it has one.
    pub(super) fn poll(&mut self, call: Call) -> Outcome {
        if self.is_lost(call) {
            return Outcome::Lost;
        }
        if !self.has_ended(call) {
            return Outcome::Pending;
        }

        let response = self.cluster.take_response(call.process.member, call.id);
        let name = if response.is_ok() { "response" } else { "error" };

        self.steps.record_with(name, call.id.0, || describe_response(call.method, &response));
        Outcome::Response(response)
    }

    pub(super) fn has_ended(&self, call: Call) -> bool {
        let Call { process, id, .. } = call;
        let has_response =
            self.is_running(process) && self.cluster.has_response(process.member, id);

        has_response || self.is_lost(call)
    }

    pub(super) fn process(&self, member: u64) -> Process {
        Process { member, incarnation: self.incarnations.get(&member).copied().unwrap_or(0) }
    }

    pub(super) fn has_exited(&self, process: Process) -> bool {
        process != self.process(process.member)
    }

    /// Whether a process has neither exited nor been paused.
    pub(super) fn is_running(&self, process: Process) -> bool {
        !self.has_exited(process) && self.cluster.nodes.contains_key(&process.member)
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

    /// Takes one random step: some progress, or a fault.
    pub(super) fn step(&mut self) {
        let (step, _) = WEIGHTS[weighted_index(&mut self.rng, &self.weights)];
        let member = self.draw_victim();
        let other = *self.rng.pick(&self.members);
        let position = self.rng.below(self.cluster.network.len().max(1) as u64) as usize;

        match step {
            Step::DeliverSome => (0..=position).for_each(|_| _ = self.cluster.deliver()),
            Step::DeliverAll => self.deliver_all(),
            Step::CompleteWrite => self.complete_write(),
            Step::Wait => self.wait_for_a_timeout(),
            Step::Reorder => self.cluster.network.rotate_left(position),
            Step::Lose => _ = self.cluster.network.remove(position),
            Step::DelayMessage => self.delay_message(position),
            Step::DeliverLate => self.deliver_late_message(),
            Step::DelayTurn => self.delay_turn(member),
            Step::SuspectPeer => self.suspect_peer(member, other),
            Step::Isolate => self.isolate(member),
            Step::CutOneWay => {
                self.record("cut link from", member);
                self.cluster.blocked_links.insert((member, other));
            }
            Step::Heal => self.heal(),
            Step::Pause if self.paused.is_empty() && self.running().count() > 2 => {
                self.record("pause", member);
                self.cluster.finish_transfers();
                self.paused.extend(self.cluster.nodes.remove_entry(&member));
            }
            Step::Pause => self.resume(),
            Step::Crash | Step::FailDisk | Step::FillDisk if self.damaged.contains(&member) => {}
            Step::Crash => self.crash(member),
            Step::SlowDisk => self.slow_down_disk(member),
            Step::FillDisk => self.fill_disk(member),
            Step::FailDisk => self.fail_disk(member),
            Step::ChangeMembership => {
                // The second change waits for the first, which may make it unsafe.
                for _ in 0..self.rng.between(1, 2) {
                    self.change_membership(member);
                }
            }
            Step::MissPageCache => {
                self.cluster.disks[&member].miss_page_cache(self.rng.between(1, 4));
            }
            Step::DelayTransfers if self.cluster.delays_snapshots => {
                self.cluster.finish_transfers();
            }
            Step::DelayTransfers => self.cluster.delays_snapshots = true,
            Step::LoseDatabase => self.cluster.loses_next_database = true,
            Step::MoveLeader => self.move_leader(member, other),
            Step::DeposeLeader => self.depose_leader(),
            Step::ProbePowerLoss => self.probe_power_loss(member),
            Step::CompareMembers => self.compare_with_peers(self.cluster.node(member)),
            Step::LeaveBehind => self.leave_behind(member),
        }

        self.count_down_to_turn();
        self.restart_failed_members();
        self.follow_membership();
        self.probe_installed_snapshots();
        self.check_limits();
    }

    /// A queue exceeds its limit by at most one request. A case has few and small requests, so the
    /// slack of a whole cluster's run would hide a queue without any limit.
    fn check_limits(&self) {
        let bytes_slack = self.largest_request_bytes + REQUEST_OVERHEAD_BYTES;

        for node in self.running().map(|id| self.cluster.node(id)) {
            bounds::check_limits_with_slack(node, bounds::RESPONSE_SLACK, bytes_slack).unwrap();
        }
    }

    /// Delivers messages, and completes the writes that are not slow, until neither are left.
    fn deliver_all(&mut self) {
        self.cluster.deliver_all();

        while self.complete_fast_writes() {
            self.cluster.deliver_all();
        }
    }

    /// Records a step with its member.
    pub(super) fn record(&self, name: &'static str, member: u64) {
        self.steps.record_action(name, Some(self.numbers.of(member)));
    }

    pub(super) fn isolate(&mut self, member: u64) {
        self.record("isolate", member);

        let links = self.members.iter().flat_map(|other| [(member, *other), (*other, member)]);
        self.cluster.blocked_links.extend(links);

        if self.rng.chance_permille(500) {
            self.report_connections(member, false);
        }
    }

    /// Tells a member and its peers whether they are connected.
    fn report_connections(&mut self, member: u64, is_active: bool) {
        for peer in self.running().filter(|peer| *peer != member).collect::<Vec<_>>() {
            self.cluster.input(member, NodeInput::PeerActive { peer, is_active });
            self.cluster.input(peer, NodeInput::PeerActive { peer: member, is_active });
        }
    }

    fn suspect_peer(&mut self, member: u64, peer: u64) {
        if peer == member {
            return;
        }
        self.record("suspect", peer);

        let reports = [NodeInput::PeerUnreachable { peer }, NodeInput::PeerDown { peer }];
        let report = self.rng.pick(&reports).clone();
        self.cluster.input(member, report);
    }

    fn report_all_connected(&mut self) {
        for member in self.running().collect::<Vec<_>>() {
            self.report_connections(member, true);
        }
    }

    fn resume(&mut self) {
        self.cluster.nodes.append(&mut self.paused);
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
            self.deliver_all();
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
        self.steps.record_action("heal", None);
        self.cluster.blocked_links.clear();
        self.resume();
        self.run_delayed_turns();

        self.heal_disks();
        self.cluster.finish_transfers();
        self.restart_failed_members();
        self.report_all_connected();
    }

    /// Runs a healed cluster until these calls have ended, and all members have applied the whole
    /// log. Their states must then be equal.
    pub(super) fn settle(&mut self, calls: &[Call]) {
        for call in [calls, &std::mem::take(&mut self.unchecked_calls)].concat() {
            let goal = format!("a response to {:?} {}", call.method, call.id.0);
            self.run_until(&goal, |faulty| faulty.has_ended(call));
        }

        // A write whose client has gone may still be applied.
        self.cluster.deliver_all();
        self.run_until("a settled cluster", |faulty| {
            let has_proposals = |id| faulty.cluster.node(id).proposals_pending() > 0;
            faulty.is_settled() && !faulty.running().any(has_proposals)
        });

        let mut nodes = self.running().map(|id| self.cluster.node(id));
        let first = nodes.next().expect("a member leads");
        nodes.for_each(|node| self.assert_same_state(node, first));
    }

    /// Runs a cluster without clients until no member holds anything for the earlier ones.
    pub(super) fn wait_until_idle(&mut self) {
        self.run_until("idle members", |faulty| {
            faulty.running().map(|id| faulty.cluster.node(id)).all(|node| {
                let has_readers = node.export_count() > 0 || node.large_read_count() > 0;
                let has_work = node.store().is_compacting() || node.is_installing_snapshot();

                !has_readers && !has_work
            })
        });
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
            self.follow_membership();
            self.stop_removed_members();
            self.drop_cancelled_responses();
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

/// Draws the size of a cluster. Shrinking may replace it with the first of `sizes`, the smallest.
pub(super) fn draw_size(rng: &mut Rng, steps: &Steps, sizes: &[u64]) -> u64 {
    let size = *rng.pick(sizes);

    if steps.keeps_next(rng.state()) { size } else { sizes[0] }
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

    config.wal_segment_bytes = *rng.pick(&[512, 2_048, 4_096, 16_384]);
    config.wal_spare_pieces = 1;
    config.wals_max = *rng.pick(&[1, 5]);
    config.revlog_segment_bytes = *rng.pick(&[2_048, 1 << 20]);
    config.cache_bytes = *rng.pick(&[0, 1 << 16]);

    config.image_debt_bytes = *rng.pick(&[1, 2_000, u64::MAX]);
    config.image_step_bytes = *rng.pick(&[60, 4_096]);
    config.compact_records = *rng.pick(&[2, 10, 1_000]);
    config.compact_pause_ms = *rng.pick(&[0, 10]);
    config.work_pause_ms = *rng.pick(&[0, 0, 5]);
    config.lease_checkpoint = rng.chance_permille(500);
    config.strict_reconfig_check = rng.chance_permille(500);

    if rng.chance_permille(300) {
        config.limits.unwritten_bytes = *rng.pick(&[500, 20_000]);
        config.limits.unapplied_bytes = *rng.pick(&[2_000, 20_000]);
        config.limits.uncommitted_bytes = *rng.pick(&[500, 2_000, 20_000]);
        config.limits.inflight_bytes = *rng.pick(&[500, 5_000]);
    }
}
