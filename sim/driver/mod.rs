//! Drives a cluster of either tier. Each role is written here once: clients, watchers, generated
//! calls, rules and the operator during the fault phase; recovery, idle episodes and outages after
//! it. A tier only carries their requests, and advances the time.

pub(crate) mod calls;
pub(crate) mod client;
pub(crate) mod every_call;
pub(crate) mod idle;
pub(crate) mod operator;
pub(crate) mod outage;
mod outage_clients;
pub(crate) mod overlap;
pub(crate) mod recovery;
pub(crate) mod rules;
mod triggers;
pub(crate) mod watcher;

use norn_harness::disruption::Disruption;
use norn_harness::record::EventKind;
use norn_node::{Error, Node};
use norn_proto::etcdserverpb as pb;
use norn_raft::ProgressState;
use norn_storage::MemDisk;

use self::calls::{Call, CallGenerator};
use self::operator::{MemberReport, Task};
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::model::Model;
use crate::checkers::monitors::node::{FileHistory, Overlaps};
use crate::event_log::history::{OpRequest, Outcome};
use crate::run_plan::options::Options;
use crate::workload::rpc::Request;

/// A member of the cluster, as the simulator sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberView {
    /// Index of its machine.
    pub node: usize,
    pub id: u64,
    pub(crate) is_voter: bool,
    pub(crate) incarnation: u64,
    /// `None`: it does not run.
    pub status: Option<MemberStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    pub applied: u64,
    pub term: u64,
    /// ID of the member that it follows. 0: none.
    pub leader: u64,
    /// Whether it sends a follower no entries, because it awaits the result of a snapshot. If the
    /// response was lost, that lasts until the transfer's timeout.
    pub is_sending_snapshot: bool,
}

impl MemberStatus {
    pub(crate) fn of(node: &Node) -> MemberStatus {
        let raft = node.raft();
        let is_sending_snapshot = raft.is_leader()
            && raft.progress().any(|(_, progress)| progress.state == ProgressState::Snapshot);

        MemberStatus {
            applied: node.applied(),
            term: raft.term().0,
            leader: raft.leader().0,
            is_sending_snapshot,
        }
    }
}

/// What a tier provides to the roles.
pub(crate) trait Cluster {
    fn options(&self) -> &Options;

    fn now_us(&self) -> u64;

    fn has_failed(&self) -> bool;

    /// Whether the fault phase has ended.
    fn is_healed(&self) -> bool;

    fn members(&self) -> Vec<MemberView>;

    fn leader(&self) -> Option<usize>;

    fn disk(&self, node: usize) -> MemDisk;

    fn file_history(&self, node: usize) -> FileHistory;

    /// `None`: the member does not run.
    fn report(&self, node: usize) -> Option<MemberReport>;

    fn with_log<T>(&self, read: impl FnOnce(&RaftCheck) -> T) -> T;

    fn with_model<T>(&self, read: impl FnOnce(&Model) -> T) -> T {
        self.with_log(|log| read(&log.model))
    }

    /// Whether the tier can inject this disruption.
    fn supports(&self, how: Disruption) -> bool;

    /// Whether followers forward lease renewals and promotions. That is done outside the node.
    fn forwards_to_leader(&self) -> bool {
        false
    }

    /// Whether the member has been told to stop, or is about to be.
    fn is_restart_pending(&self, _node: usize) -> bool {
        false
    }

    /// Whether the member reports itself as healthy. A degraded leader resigns only for such a one.
    fn is_healthy(&self, node: usize) -> bool;

    /// Waits until faults that ended at `since_us` have no more effects, such as late messages and
    /// dead connections.
    async fn settle(&mut self, since_us: u64);

    /// Advances the simulated time.
    async fn run_for(&mut self, us: u64);

    fn record(&mut self, event: EventKind, detail: impl FnOnce() -> String);

    /// Adds a line to the trace.
    fn note(&mut self, node: usize, text: impl FnOnce() -> String) {
        self.record(EventKind::Log { node }, text);
    }

    /// Begins the random faults of a run with an overlap. Their times count from now.
    fn begin_faults(&mut self);

    /// The time at which a rule has last fired, or 0.
    fn last_rule_us(&self) -> u64;

    fn disrupt(&mut self, node: usize, how: Disruption, for_us: u64);

    /// Ends a disruption early. Those of the network all end together.
    fn end_disruption(&mut self, node: usize, how: Disruption);

    /// Removes the store of a member that is down, unless another disk has been corrupted.
    fn lose_store(&mut self, node: usize);

    fn lose_next_snapshot(&mut self, is_lost: bool);

    fn schedule_task(&mut self, after_us: u64, task: Task);

    /// A machine for a new member. It starts once the cluster has accepted it.
    fn spare_machine(&mut self) -> Option<usize>;

    fn peer_url(&self, node: usize) -> String;

    /// Whether the operator may request the removal of this voter. If so, it does.
    fn permit_removal(&mut self, id: u64) -> bool;

    /// Gives a member another peer URL and restarts it there, if the tier has addresses.
    async fn change_address(&mut self, _node: usize) {}

    /// Starts a program of an unusual client or an operator, if the tier has them.
    fn start_scenario(&mut self, _node: usize, _draw: u64) {}

    /// Calls each method of the Lock and Election services once, if the tier has them. Returns the
    /// first error.
    async fn call_lock_services(&mut self, _node: usize) -> Result<(), Error> {
        Ok(())
    }

    /// Sends an operation once, and returns its index in the history.
    fn submit(&mut self, node: usize, request: OpRequest) -> usize;

    /// `None`: the operation has no response yet.
    fn outcome(&self, op: usize) -> Option<Outcome>;

    /// The operation, and its error if it had one.
    fn describe(&self, op: usize) -> String;

    /// Sends a call that `make` draws for a member, unless that is down.
    fn send_call(
        &mut self,
        node: usize,
        make: impl FnOnce(&mut CallGenerator, &Model, MemberView) -> Call,
    );

    /// Sends a request as root, and ignores its response.
    fn send(&mut self, node: usize, request: Request) {
        self.send_call(node, |calls, _, target| calls.call_of_root(target, request));
    }

    /// Sends a generated inspection that the member must serve.
    fn inspect(&mut self, node: usize) {
        self.send_call(node, CallGenerator::draw_required);
    }

    /// Sends a range whose client reads next to nothing until [`Cluster::release_reader`].
    fn send_held_range(&mut self, node: usize, request: pb::RangeRequest);

    fn release_reader(&mut self);

    fn with_overlaps<T>(&mut self, act: impl FnOnce(&mut Overlaps) -> T) -> T;

    /// Starts a session of `norn-client` with all members as endpoints, if the run uses that
    /// client.
    fn start_session(&mut self, _ttl_us: u64) {}

    /// Ends the session, and returns whether it was lost meanwhile.
    fn end_session(&mut self) -> bool {
        false
    }

    fn with_calls<T>(&self, read: impl FnOnce(&CallGenerator) -> T) -> T;
}
