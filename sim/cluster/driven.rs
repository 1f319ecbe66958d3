//! The cluster tier as a [`Cluster`] for rules and outages.

use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_storage::MemDisk;
use prost::Message as _;

use super::channel::Channel;
use super::channel_pool::REQUEST_TIMEOUT;
use super::events::{DrivenCluster, run_until};
use super::relay_queue::Request;
use super::state::{Event, State, state};
use super::{members, scenarios};
use crate::checkers::model::Model;
use crate::checkers::monitors::node::{FileHistory, Overlaps};
use crate::core_tier::damage;
use crate::driver::calls::{Call, CallGenerator};
use crate::driver::{Cluster, MemberView};
use crate::run_plan::disruption::Disruption;
use crate::run_plan::fault::Direction;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;

use crate::event_log::history::{OpRequest, Outcome};
use crate::event_log::record::EventKind;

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

    fn with_model<T>(&self, read: impl FnOnce(&Model) -> T) -> T {
        read(&self.state.raft.borrow().model)
    }

    /// Connections carry bytes, not messages, and a disk's queues are not told apart.
    fn supports(&self, how: Disruption) -> bool {
        !matches!(how, Disruption::LoseAppends | Disruption::HangBackgroundWrites)
    }

    fn forwards_renewals(&self) -> bool {
        true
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

    fn note(&mut self, node: usize, text: impl FnOnce() -> String) {
        self.state.record_with_detail(EventKind::Log { node }, text);
    }

    fn disrupt(&mut self, node: usize, how: Disruption, for_us: u64) {
        let (state, until) = (self.state, State::now_us() + for_us);
        let machines = state.options.machines();
        match how {
            Disruption::Kill | Disruption::PowerLoss => {
                if world::is_running(node) {
                    let kind = members::crash_kind(matches!(how, Disruption::PowerLoss));
                    members::crash(state, self.rng, node, kind, for_us);
                }
            }
            Disruption::Pause => members::pause(state, node, for_us),
            Disruption::HangDisk => state.members.borrow_mut()[node].hung_until_us = until,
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
                let links = Direction::In.links(node, machines).into_iter();
                state.slow_links.borrow_mut().extend(links.map(|link| (link, (LAG_US, until))));
            }
            Disruption::LoseAppends | Disruption::HangBackgroundWrites => {
                unreachable!("unsupported")
            }
        }
    }

    fn end_disruption(&mut self, node: usize, how: Disruption) {
        let state = self.state;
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
        if scenarios::can_repair(&self.state.options) && members.iter().all(|it| !it.is_rotten) {
            members[node].is_rotten = true;
            self.state.counts.borrow_mut().flipped_bits += 1;
            damage::remove_store(&world::disk_of(node));
        }
    }

    fn lose_next_snapshot(&mut self, is_lost: bool) {
        self.state.loses_databases.set(is_lost.into());
    }

    fn change_membership(&mut self, node: usize) {
        self.state.relay.push(node, Request::ChangeMembership);
    }

    fn start_scenario(&mut self, node: usize, draw: u64) {
        scenarios::start_for_rule(self.state, node, draw);
    }

    fn submit(&mut self, node: usize, request: OpRequest) -> usize {
        let op = self.state.begin_op(node, request);
        self.state.relay.push(node, Request::Op(op));
        op
    }

    fn send_call(
        &mut self,
        node: usize,
        make: impl FnOnce(&mut CallGenerator, &Model, MemberView) -> Call,
    ) {
        if let Some(target) =
            self.members().into_iter().find(|it| it.node == node && it.status.is_some())
        {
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
                let _ = channel
                    .call(Method::Range, request.encode_to_vec().into(), REQUEST_TIMEOUT, false)
                    .await;
            }
            state().push_event(Event::ScenarioEnded);
        });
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
