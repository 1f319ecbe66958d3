//! The cluster tier as a [`Cluster`] for the roles.

use std::time::Duration;

use norn_harness::disruption::Disruption;
use norn_harness::fault::Direction;
use norn_harness::fault_log::{MachineFault, OPEN_ENDED};
use norn_harness::record::EventKind;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_storage::MemDisk;
use prost::Message as _;

use super::channel::Channel;
use super::channel_pool::REQUEST_TIMEOUT;
use super::events::{DrivenCluster, run_until};
use super::relay_queue::Request;
use super::state::{Event, State, state};
use super::{addresses, members, recipes, scenarios};
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::model::Model;
use crate::checkers::monitors::node::{FileHistory, Overlaps};
use crate::driver::calls::{Call, CallGenerator};
use crate::driver::operator::{MemberReport, Task};
use crate::driver::{Cluster, MemberView};
use crate::event_log::history::{OpRequest, Outcome};
use crate::machine::damage;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;

/// Longer than the read timeout of peer streams, and the delay of a retransmission.
const SETTLING_US: u64 = 7_000_000;
/// Extra latency towards a lagging member: a ReadIndex request is retried meanwhile.
const LAG_US: u64 = 1_000_000;
/// The socket buffer and the bytes per second of a client that reads next to nothing.
const HELD_LINK: (Option<usize>, Option<u64>) = (Some(1_000), Some(10_000));

impl DrivenCluster<'_> {
    fn reject(&self, links: Vec<(usize, usize)>, for_us: u64) {
        world::reject(links.iter().copied());
        members::partition(self.state, links, for_us);
    }
}

impl Cluster for DrivenCluster<'_> {
    fn options(&self) -> &Options {
        &self.state.options
    }

    fn now_us(&self) -> u64 {
        State::now_us()
    }

    fn has_failed(&self) -> bool {
        self.state.has_failed()
    }

    fn is_healed(&self) -> bool {
        self.state.is_healed.get()
    }

    fn members(&self) -> Vec<MemberView> {
        self.state.member_views()
    }

    fn leader(&self) -> Option<usize> {
        self.state.leader()
    }

    fn disk(&self, node: usize) -> MemDisk {
        world::disk_of(node)
    }

    fn file_history(&self, node: usize) -> FileHistory {
        self.state.monitors.borrow().file_history(node)
    }

    fn report(&self, node: usize) -> Option<MemberReport> {
        let member = &self.state.members.borrow()[node];
        member.place.map(|_| member.report.clone())
    }

    fn with_log<T>(&self, read: impl FnOnce(&RaftCheck) -> T) -> T {
        read(&self.state.raft.borrow())
    }

    /// Connections carry bytes, not messages, and a disk's queues are not told apart.
    fn supports(&self, how: Disruption) -> bool {
        !matches!(how, Disruption::LoseAppends | Disruption::HangBackgroundWrites)
    }

    fn forwards_to_leader(&self) -> bool {
        true
    }

    fn is_restart_pending(&self, node: usize) -> bool {
        let member = &self.state.members.borrow()[node];
        member.asked_to_end == Some(member.incarnation) || self.state.is_operator_busy()
    }

    fn is_healthy(&self, _: usize) -> bool {
        unreachable!("this tier loses no appends")
    }

    async fn settle(&mut self, since_us: u64) {
        // The faults may have broken them.
        self.state.relay.push(0, Request::CloseIdleConnections);
        run_until(self.state, self.rng, since_us + SETTLING_US).await;
    }

    async fn run_for(&mut self, us: u64) {
        run_until(self.state, self.rng, State::now_us() + us).await;
    }

    fn record(&mut self, event: EventKind, detail: impl FnOnce() -> String) {
        self.state.record_with_detail(event, detail);
    }

    fn disrupt(&mut self, node: usize, how: Disruption, for_us: u64) {
        let state = self.state;
        let until_us = State::now_us() + for_us;
        let machines = state.options.machines();

        match how {
            Disruption::Kill | Disruption::PowerLoss => {
                if world::is_running(node) {
                    let kind = members::crash_kind(matches!(how, Disruption::PowerLoss));
                    members::crash(state, self.rng, node, kind, for_us);
                }
            }
            Disruption::Pause => members::pause(state, node, for_us),
            Disruption::HangDisk => {
                state.members.borrow_mut()[node].hung_until_us = until_us;
                state.log_fault(node, MachineFault::HungDisk, for_us);
            }
            Disruption::FillDisk => members::limit_disk(node, 0, for_us),
            Disruption::Isolate(direction) => {
                members::partition(state, direction.links(node, machines), for_us);
            }
            Disruption::Reject => self.reject(Direction::Both.links(node, machines), for_us),
            Disruption::RejectLeader => {
                if let Some(leader) = state.leader().filter(|leader| *leader != node) {
                    self.reject(vec![(leader, node), (node, leader)], for_us);
                }
            }
            Disruption::Lag => {
                state.log_fault(node, MachineFault::Stalled, for_us);
                let links = Direction::In.links(node, machines).into_iter();
                state.slow_links.borrow_mut().extend(links.map(|link| (link, (LAG_US, until_us))));
            }
            Disruption::LoseAppends | Disruption::HangBackgroundWrites => {
                unreachable!("unsupported")
            }
        }
    }

    fn end_disruption(&mut self, node: usize, how: Disruption) {
        let state = self.state;
        state.trace.borrow_mut().faults.end_disruption(node, how, State::now_us());

        match how {
            Disruption::Kill | Disruption::PowerLoss => members::start(state, node),
            Disruption::Pause => {
                state.members.borrow_mut()[node].still_until_us = 0;
                world::resume(node);
            }
            Disruption::FillDisk => world::disk_of(node).limit_bytes(None),
            // The write in flight has its delay already, so the operator power-cycles the machine.
            Disruption::HangDisk => {
                state.members.borrow_mut()[node].hung_until_us = 0;
                members::crash(state, self.rng, node, CrashKind::Power, 1_000);
            }
            Disruption::Isolate(_) | Disruption::Reject | Disruption::RejectLeader => {
                state.record(EventKind::Mend);
                world::heal_links();
            }
            Disruption::Lag => state.slow_links.borrow_mut().clear(),
            Disruption::LoseAppends | Disruption::HangBackgroundWrites => {
                unreachable!("unsupported")
            }
        }
    }

    fn lose_store(&mut self, node: usize) {
        let mut members = self.state.members.borrow_mut();
        let is_intact = members.iter().all(|member| !member.is_rotten);

        if scenarios::can_repair(&self.state.options) && is_intact {
            members[node].is_rotten = true;
            self.state.log_fault(node, MachineFault::BadDisk, OPEN_ENDED);
            self.state.counts.borrow_mut().flipped_bits += 1;
            damage::remove_store(&world::disk_of(node));
        }
    }

    fn lose_next_snapshot(&mut self, is_lost: bool) {
        self.state.loses_next_snapshot.set(is_lost);
    }

    fn schedule_task(&mut self, after_us: u64, task: Task) {
        self.state.push_event_later(after_us, Event::Operator(task));
    }

    fn spare_machine(&mut self) -> Option<usize> {
        let members = self.state.members.borrow();
        members.iter().position(|member| !member.is_member && !member.is_retired)
    }

    fn peer_url(&self, node: usize) -> String {
        addresses::peer_url(node)
    }

    fn permit_removal(&mut self, id: u64) -> bool {
        self.state.membership.borrow_mut().permit_removal(id, State::now_us())
    }

    async fn change_address(&mut self, node: usize) {
        self.state.is_moving.set(true);
        self.state.relay.push(node, Request::ChangeAddress);

        while self.state.is_moving.get() && !self.has_failed() {
            self.run_for(self.options().tick_ms * 1_000).await;
        }
    }

    fn start_scenario(&mut self, node: usize, draw: u64) {
        scenarios::start_for_rule(self.state, node, draw);
    }

    async fn call_lock_services(&mut self, node: usize) -> Result<(), Error> {
        let (sender, mut result) = tokio::sync::oneshot::channel();

        self.state.is_scenario_running.set(true);
        world::start(self.state.scenario_host.get(), "lock services", move || async move {
            let result = recipes::call_every_method(node).await;
            let _ = sender.send(result.map_err(|failure| failure.error()));
            state().push_event(Event::ScenarioEnded);
        });
        scenarios::wait_until_none_runs(self.state, self).await;

        // There is no result only if the run has failed meanwhile.
        result.try_recv().unwrap_or(Ok(()))
    }

    fn submit(&mut self, node: usize, request: OpRequest) -> usize {
        let op = self.state.begin_op(self.state.options.clients, node, request);
        self.state.relay.push(node, Request::Op(op));
        op
    }

    fn send_call(
        &mut self,
        node: usize,
        make: impl FnOnce(&mut CallGenerator, &Model, MemberView) -> Call,
    ) {
        let is_target = |member: &MemberView| member.node == node && member.status.is_some();
        if let Some(target) = self.members().into_iter().find(is_target) {
            let call =
                make(&mut self.state.calls.borrow_mut(), &self.state.raft.borrow().model, target);
            self.state.relay.push(node, Request::Generated(Box::new(call)));
        }
    }

    fn send_held_range(&mut self, node: usize, request: pb::RangeRequest) {
        self.state.scenario_link.set(HELD_LINK);
        self.state.is_scenario_running.set(true);

        world::start(self.state.scenario_host.get(), "held range", move || async move {
            if let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await {
                // The channel checks the response.
                let body = request.encode_to_vec().into();
                let _ = channel.call(Method::Range, body, REQUEST_TIMEOUT, false).await;
            }
            state().push_event(Event::ScenarioEnded);
        });
    }

    fn begin_faults(&mut self) {
        for (after_us, fault) in self.state.drawn_faults.take() {
            self.state.push_event_later(after_us, Event::Fault(fault));
        }
    }

    fn last_rule_us(&self) -> u64 {
        self.state.rules.borrow().last_fired_us
    }

    fn release_reader(&mut self) {
        self.state.scenario_link.take();
    }

    fn with_overlaps<T>(&mut self, act: impl FnOnce(&mut Overlaps) -> T) -> T {
        act(&mut self.state.monitors.borrow_mut().overlaps)
    }

    fn start_session(&mut self, ttl_us: u64) {
        if self.state.options.profile == Profile::Client {
            let (number, _) = self.state.session.get();
            self.state.relay.push(0, Request::Session(Duration::from_micros(ttl_us), number));
        }
    }

    fn end_session(&mut self) -> bool {
        let (number, was_lost) = self.state.session.get();
        self.state.session.set((number + 1, false));
        was_lost
    }

    fn with_calls<T>(&self, read: impl FnOnce(&CallGenerator) -> T) -> T {
        read(&self.state.calls.borrow())
    }

    fn outcome(&self, op: usize) -> Option<Outcome> {
        let op = &self.state.ops.borrow()[op];
        op.returned.map(|_| op.outcome.clone())
    }

    fn describe(&self, op: usize) -> String {
        format!("{:?}\nerror: {:?}", self.state.ops.borrow()[op], self.state.relay.error_of(op))
    }
}
