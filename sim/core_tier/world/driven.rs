//! The core tier as a [`Cluster`] for the roles.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use norn_harness::disruption::Disruption;
use norn_harness::failure::CheckResult;
use norn_harness::fault::Direction;
use norn_harness::fault_log::{MachineFault, OPEN_ENDED};
use norn_harness::record::EventKind;
use norn_node::NodeInput;
use norn_proto::etcdserverpb as pb;
use norn_storage::MemDisk;

use super::{ScheduledEvent, World, members};
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::model::Model;
use crate::checkers::monitors::node::{FileHistory, Overlaps};
use crate::driver::calls::{Call, CallGenerator};
use crate::driver::operator::{MemberReport, Task};
use crate::driver::{
    Cluster, MemberStatus, MemberView, every_call, idle, outage, overlap, recovery,
};
use crate::event_log::history::{OpRequest, Outcome};
use crate::machine::damage;
use crate::run_plan::options::Options;
use crate::workload::rpc::Request;

/// Runs a future that awaits nothing but this tier, which advances its time synchronously.
fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the core tier never suspends"),
    }
}

impl World {
    fn record_result(&mut self, result: CheckResult) {
        if let Err(failure) = result {
            self.fail(failure);
        }
    }

    pub(crate) fn run_fault_phase(&mut self) {
        match self.options.overlap() {
            Some(pair) => {
                let result = complete(overlap::run(self, pair));
                self.record_result(result);
            }
            None => self.run_until(self.options.safety_us),
        }
    }

    /// Runs the episodes and the outages of a recovered cluster.
    pub(crate) fn run_drills(&mut self) {
        let result = complete(async {
            idle::run_episodes(self).await?;
            outage::run_all(self, self.now).await
        });
        self.record_result(result);
    }

    pub(crate) fn wait_until_served(&mut self) {
        let result = complete(recovery::wait_until_served(self));
        self.record_result(result);
    }

    pub(crate) fn wait_for_leases_to_expire(&mut self) {
        self.final_leader_pause();
        let result = complete(recovery::wait_for_leases_to_expire(self));
        self.record_result(result);
    }

    /// Checks that the cluster reaches the version that all members run. The operator cancels all
    /// downgrades once the faults have ended.
    pub(crate) fn check_version_recovers(&mut self) {
        // Real servers poll each other's versions periodically.
        for node in 0..self.members.len() {
            let peers = self.members.iter().filter(|other| other.is_member);
            let polled = peers
                .map(|peer| NodeInput::PeerVersion { peer: peer.id, version: Some(peer.version) });
            self.turns(node, polled.collect());
        }

        let result = complete(recovery::wait_for_newest_version(self));
        self.record_result(result);
    }

    pub(crate) fn check_every_call(&mut self) {
        let result = complete(every_call::run(self));
        self.record_result(result);
    }

    pub(crate) fn check_leftover_files(&mut self) {
        let result = complete(idle::check_files(self));
        self.record_result(result);
    }

    fn reject(&mut self, links: Vec<(usize, usize)>, for_us: u64) {
        for (from, to) in links.iter() {
            self.report_down(*to, *from);
        }
        self.partition(links, for_us);
    }
}

impl Cluster for World {
    fn options(&self) -> &Options {
        &self.options
    }

    fn now_us(&self) -> u64 {
        self.now
    }

    fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    fn is_healed(&self) -> bool {
        self.is_healed
    }

    fn members(&self) -> Vec<MemberView> {
        let view = |(node, is_voter): (usize, bool)| {
            let member = &self.members[node];
            let status = member.host.as_ref().map(|host| MemberStatus::of(host.node()));
            MemberView { node, id: member.id, is_voter, incarnation: member.incarnation, status }
        };
        self.current_members().map(view).collect()
    }

    fn leader(&self) -> Option<usize> {
        let term_if_leader = |node: usize| {
            let raft = self.members[node].host.as_ref()?.node().raft();
            raft.is_leader().then_some((raft.term(), node))
        };
        (0..self.members.len()).filter_map(term_if_leader).max().map(|(_, node)| node)
    }

    fn disk(&self, node: usize) -> MemDisk {
        self.members[node].disk.inner.clone()
    }

    fn file_history(&self, node: usize) -> FileHistory {
        self.monitors.file_history(node)
    }

    fn report(&self, node: usize) -> Option<MemberReport> {
        self.members[node].host.as_ref().map(|host| MemberReport::of(host.node()))
    }

    fn with_log<T>(&self, read: impl FnOnce(&RaftCheck) -> T) -> T {
        read(&self.raft)
    }

    fn supports(&self, _: Disruption) -> bool {
        true
    }

    fn is_healthy(&self, node: usize) -> bool {
        self.members[node].host.as_ref().is_some_and(|host| host.node().is_healthy())
    }

    /// Messages that are still delayed are lost.
    async fn settle(&mut self, _: u64) {
        let until = self.now + self.options.election_us();
        self.queue.retain(|(at, _), event| {
            *at < until || !matches!(event, ScheduledEvent::Deliver { .. })
        });
        self.run_until(until + self.options.election_us());

        let measurement_expiry_us =
            self.measured_us.map_or(0, |at| at + outage::FREE_SPACE_DELAY_US);
        self.run_until(measurement_expiry_us);
    }

    async fn run_for(&mut self, us: u64) {
        self.run_until(self.now + us);
    }

    fn record(&mut self, event: EventKind, detail: impl FnOnce() -> String) {
        self.trace.record_with_detail(self.now, event, detail);
    }

    fn disrupt(&mut self, node: usize, how: Disruption, for_us: u64) {
        let machines = self.members.len();
        let until = self.now + for_us;

        match how {
            Disruption::Kill | Disruption::PowerLoss => {
                if self.members[node].host.is_some() {
                    self.crash(node, matches!(how, Disruption::PowerLoss), for_us);
                }
            }
            Disruption::Pause => self.pause(node, for_us),
            Disruption::HangDisk => self.hang_disk(node, for_us),
            Disruption::FillDisk => self.limit_disk(node, 0, for_us),
            Disruption::Isolate(direction) => {
                self.partition(direction.links(node, machines), for_us);
            }
            Disruption::Reject => self.reject(Direction::Both.links(node, machines), for_us),
            Disruption::RejectLeader => {
                if let Some(leader) = Cluster::leader(self).filter(|leader| *leader != node) {
                    self.reject(vec![(leader, node), (node, leader)], for_us);
                }
            }
            Disruption::LoseAppends => {
                self.losing_appends.insert(node, until);
                self.log_fault(node, MachineFault::Stalled, for_us);
            }
            Disruption::Lag => {
                self.lagging = Some((node, until));
                self.log_fault(node, MachineFault::Stalled, for_us);
            }
            Disruption::HangBackgroundWrites => {
                self.stalled = Some((node, until));
                self.log_fault(node, MachineFault::HungDisk, for_us);
            }
        }
    }

    fn end_disruption(&mut self, node: usize, how: Disruption) {
        self.trace.faults.end_disruption(node, how, self.now);

        match how {
            Disruption::Kill | Disruption::PowerLoss => self.start(node),
            Disruption::Pause => {
                self.members[node].paused_until = self.now;
                self.resume(node);
            }
            Disruption::FillDisk => self.free_disk(node),
            Disruption::HangDisk | Disruption::HangBackgroundWrites => {
                self.hung.remove(&node);
                self.stalled = None;
                self.members[node].disk_armed = [false; 2];
                self.schedule_disk_completions(node);
            }
            Disruption::Isolate(_) | Disruption::Reject | Disruption::RejectLeader => {
                self.restore_links();
            }
            Disruption::LoseAppends => drop(self.losing_appends.remove(&node)),
            Disruption::Lag => self.lagging = None,
        }
    }

    fn lose_store(&mut self, node: usize) {
        if self.members.iter().all(|member| !member.is_rotten) {
            self.members[node].is_rotten = true;
            self.log_fault(node, MachineFault::BadDisk, OPEN_ENDED);
            damage::remove_store(&self.members[node].disk.inner);
        }
    }

    fn lose_next_snapshot(&mut self, is_lost: bool) {
        self.loses_next_snapshot = is_lost;
    }

    fn schedule_task(&mut self, after_us: u64, task: Task) {
        self.schedule(after_us, ScheduledEvent::Operator(task));
    }

    fn spare_machine(&mut self) -> Option<usize> {
        self.new_machine()
    }

    fn peer_url(&self, node: usize) -> String {
        members::peer_url(node)
    }

    fn permit_removal(&mut self, _: u64) -> bool {
        self.current_members().filter(|(_, is_voter)| *is_voter).count() > 1
    }

    fn submit(&mut self, node: usize, request: OpRequest) -> usize {
        // A server forwards renewals to the member that it believes is the leader.
        let host = self.members[node].host.as_ref();
        let leader = host.and_then(|host| self.by_id.get(&host.node().raft().leader().0));

        match (&request, leader) {
            (OpRequest::KeepAlive { .. }, Some(leader)) => self.submit_op(*leader, &request),
            _ => self.submit_op(node, &request),
        }
    }

    fn outcome(&self, op: usize) -> Option<Outcome> {
        self.ops[op].returned.map(|_| self.ops[op].outcome.clone())
    }

    fn describe(&self, op: usize) -> String {
        format!("{:?}\nerror: {:?}", self.ops[op], self.errors.get(&op))
    }

    fn send_call(
        &mut self,
        node: usize,
        make: impl FnOnce(&mut CallGenerator, &Model, MemberView) -> Call,
    ) {
        let is_target = |member: &MemberView| member.node == node && member.status.is_some();
        if let Some(target) = self.members().into_iter().find(is_target) {
            let call = make(&mut self.calls, &self.raft.model, target);
            self.send_generated(call);
        }
    }

    fn send_held_range(&mut self, node: usize, request: pb::RangeRequest) {
        self.holds_readers = true;
        Cluster::send(self, node, Request::Range(request));
    }

    fn begin_faults(&mut self) {
        self.schedule_faults();
    }

    fn last_rule_us(&self) -> u64 {
        self.rules.last_fired_us
    }

    fn release_reader(&mut self) {
        self.holds_readers = false;
    }

    fn with_overlaps<T>(&mut self, act: impl FnOnce(&mut Overlaps) -> T) -> T {
        act(&mut self.monitors.overlaps)
    }

    fn with_calls<T>(&self, read: impl FnOnce(&CallGenerator) -> T) -> T {
        read(&self.calls)
    }
}
