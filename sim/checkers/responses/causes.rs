//! Errors that do not follow from the log. Each needs a cause: a fault, a limit or a concurrent
//! call that affects the call's member at the time of the call.

use std::collections::BTreeMap;

use norn_harness::fault_log::{ClusterFault, MachineFault};
use norn_node::{Credentials, Error};
use norn_proto::etcdserverpb as pb;

use super::allowances::Allowance;
use super::{Call, CallFailure, Path, ResponseCheck, is_jwt, key_limit};
use crate::checkers::model::validation::{Consistency, consistency, needs_space};
use crate::workload::rpc::Request;

/// What etcd's quota charges for a put, besides its key and its value.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// Time in which a member works off what has waited during a fault of its own.
const SETTLING_US: u64 = 500_000;
/// Time for which the effects of other faults outlast them, apart from elections. A member notices
/// a dead peer connection after 5 s, and measures its free space as often.
const RECOVERY_US: u64 = 6_000_000;
/// Election timeouts in which a cluster finds a leader, split votes included.
const RECOVERY_ELECTIONS: u64 = 6;
/// Time by which a JWT may expire early, because its expiry is rounded down to a whole second.
const JWT_RESOLUTION_US: u64 = 1_000_000;

/// Messages of a server or a proxy that etcd does not have, and that mean that a member is
/// unavailable. Any other unknown status fails the run.
const UNAVAILABLE_MESSAGES: [&str; 7] = [
    "etcdserver: this member cannot confirm with a leader",
    "error reading from server: ",
    // A proxy has retried a call whose first attempt may have taken effect, and reached no member.
    "connection error: desc = \"transport: Error while dialing: ",
    "the member is not responding",
    "the member has no leader or does not respond",
    "the member ended the stream",
    "the member ended the watch",
];

impl ResponseCheck {
    /// The allowance for a failure, if it has a cause.
    pub(super) fn cause_of(&self, call: &Call<'_>, failure: &CallFailure) -> Option<Allowance> {
        match failure {
            CallFailure::Status(error) => self.cause_of_error(call, error),
            CallFailure::Broken | CallFailure::Unprocessed => call
                .missed_deadline()
                .or_else(|| self.unavailability(call))
                .or_else(|| call.stale_connection()),
            CallFailure::Unknown(message) => {
                let is_listed = UNAVAILABLE_MESSAGES.iter().any(|known| message.starts_with(known));
                if is_listed { self.unavailability(call) } else { None }
            }
        }
    }

    /// The allowance for an error status, if a fault, a limit or a concurrent call explains it.
    fn cause_of_error(&self, call: &Call<'_>, error: &Error) -> Option<Allowance> {
        let exchange = call.exchange;
        let request = &exchange.request;
        let deployment = &self.deployment;

        // A node serves these from its own state, without waiting for anything.
        let is_local = consistency(request) == Consistency::Local && exchange.path == Path::Node;
        match error {
            // As in etcd, raft drops a membership change while another is uncommitted.
            Error::Timeout | Error::DeadlineExceeded => call
                .missed_deadline()
                .or_else(|| self.overload(call))
                .or_else(|| self.dropped_read(call)),
            Error::TimeoutWaitAppliedIndex
            | Error::TimeoutDueToLeaderFail
            | Error::TimeoutDueToConnectionLost
                if !is_local =>
            {
                call.missed_deadline().or_else(|| self.unavailability(call))
            }
            // A member that a majority contradicts serves no local read either.
            Error::TimeoutWaitAppliedIndex => self.storage_fault(call, ""),
            Error::TransferTimeout if matches!(request, Request::MoveLeader(_)) => {
                self.unavailability(call)
            }
            Error::LeaderChanged if !is_local && call.faults.had_election(exchange.sent_us) => {
                self.unavailability(call)
            }
            Error::NoLeader if exchange.path != Path::Node => self.unavailability(call),
            Error::Stopped => self.stop(call),
            Error::TooManyRequests => self.overload(call).or_else(|| self.full_queue(call)),
            Error::ProposalDropped if !is_local => self.overload(call),
            Error::NoSpace if needs_space(request) => self.lack_of_space(call),
            Error::Storage(_) if error.is_key_limit() => {
                allow(Allowance::KeyLimit, key_limit::may_be_exceeded(deployment, call))
            }
            Error::Storage(message) => self.storage_fault(call, message),
            Error::Compacted => self.overtaken_read(call),
            Error::InvalidAuthToken | Error::UserEmpty | Error::AuthOldRevision => {
                self.authentication(call, error)
            }
            _ => self.role(call, error),
        }
    }

    /// Whether the call's member has replaced its state since the call was sent.
    fn has_installed_snapshot(&self, call: &Call<'_>) -> bool {
        let exchange = call.exchange;
        let base = exchange.member.and_then(|id| self.deployment.bases.get(&id));

        base.is_some_and(|base| *base > exchange.applied)
    }

    /// Why a read may fail because of a compaction that began after it.
    fn overtaken_read(&self, call: &Call<'_>) -> Option<Allowance> {
        let first = call.first_state();

        // Usually a later state explains the failure of a read at an explicit revision. It does not
        // if the user has lost the permission in that state. A user who never had it is denied.
        let explicit = oldest_explicit_revision(&call.exchange.request)
            .filter(|_| self.was_permitted(call.model, call.exchange));
        let oldest = explicit.map_or(first.revision, |revision| revision.min(first.revision));
        if oldest >= call.model.compacted {
            return None;
        }

        match &call.exchange.request {
            Request::RangeStream(range) if range.revision <= 0 => Some(Allowance::CompactedStream),
            Request::Range(_) | Request::Txn(_) if self.has_installed_snapshot(call) => {
                Some(Allowance::InstalledSnapshot)
            }
            Request::Range(_) | Request::Txn(_) => {
                let states = call.model.table_changes(first.index);
                let mut alarms = states.flat_map(|state| &state.tables.alarms);
                let had_alarm = alarms.any(|(kind, _)| *kind == i32::from(pb::AlarmType::Nospace));
                allow(Allowance::AbandonedRead, had_alarm || self.lack_of_space(call).is_some())
            }
            _ => None,
        }
    }

    /// The call's horizon: the time before the call from which on a fault may still affect it.
    fn horizon_us(&self, call: &Call<'_>) -> u64 {
        let elections_us = RECOVERY_ELECTIONS * self.deployment.election_ms_max * 1_000;

        call.exchange.sent_us.saturating_sub(RECOVERY_US + elections_us)
    }

    /// The index of the newest entry that had been applied at the horizon.
    fn horizon_index(&self, call: &Call<'_>) -> u64 {
        call.times.applied_index_at(self.horizon_us(call)).min(call.model.applied)
    }

    /// Why the call's member may be unable to serve.
    ///
    /// A member's fault explains a failure until `SETTLING_US` after its end. Causes with longer
    /// effects count from the call's horizon on, such as network faults, full disks, proxy restarts
    /// and leadership transfers.
    fn unavailability(&self, call: &Call<'_>) -> Option<Allowance> {
        let Call { exchange, faults, model, .. } = *call;
        let settled_us = exchange.sent_us.saturating_sub(SETTLING_US);
        let horizon_us = self.horizon_us(call);
        let members = &model.state(model.applied).tables.members;

        // A client that has not chosen its member may have reached any of them.
        let impaired = self.impaired_members(call, settled_us);
        let is_own_impaired = match exchange.machine {
            Some(machine) => is_impaired(call, machine, settled_us, horizon_us),
            None => !impaired.is_empty(),
        };
        if is_own_impaired || members.is_empty() {
            return Some(Allowance::MemberFault);
        }

        let has_led = |id: &u64| {
            let machine = self.deployment.machines.get(id);
            machine.is_some_and(|machine| faults.has_led(*machine, horizon_us))
        };
        if impaired.iter().any(has_led) {
            return Some(Allowance::LeaderFault);
        }

        let voters = members.values().filter(|member| !member.is_learner).count();
        let impaired_voters = impaired.iter().filter(|id| !members[id].is_learner).count();
        if 2 * impaired_voters >= voters {
            return Some(Allowance::QuorumFault);
        }

        if faults.network_impaired_until() >= Some(horizon_us) {
            return Some(Allowance::NetworkFault);
        }
        if exchange.path == Path::Proxy
            && faults.cluster_had(ClusterFault::ProxyRestart, horizon_us)
        {
            return Some(Allowance::ProxyRestart);
        }
        if faults.cluster_had(ClusterFault::LeadershipTransfer, horizon_us) {
            return Some(Allowance::LeadershipTransfer);
        }

        let is_removed = exchange.member.is_some_and(|id| !members.contains_key(&id));
        if is_removed || self.has_membership_changed(call) {
            return Some(Allowance::MembershipChange);
        }

        allow(Allowance::CatchingUp, call.is_catching_up())
    }

    /// The members that have had a fault from `since_us` on, or have never started.
    fn impaired_members(&self, call: &Call<'_>, since_us: u64) -> Vec<u64> {
        let horizon_us = self.horizon_us(call);
        let is_impaired = |id: &u64| {
            let machine = self.deployment.machines.get(id);
            machine.is_none_or(|machine| is_impaired(call, *machine, since_us, horizon_us))
        };

        let members = &call.model.state(call.model.applied).tables.members;
        members.keys().copied().filter(is_impaired).collect()
    }

    /// Whether the members, their roles or their peer URLs have changed since the call's horizon.
    fn has_membership_changed(&self, call: &Call<'_>) -> bool {
        let before = call.model.state(self.horizon_index(call));
        let roles = |members: &BTreeMap<u64, pb::Member>| -> Vec<_> {
            let role =
                |member: &pb::Member| (member.id, member.is_learner, member.peer_ur_ls.clone());
            members.values().map(role).collect()
        };

        let mut states = call.model.table_changes(before.index);
        states.any(|state| roles(&state.tables.members) != roles(&before.tables.members))
    }

    /// Why a member may delay, refuse or drop a proposal, however few there are.
    fn overload(&self, call: &Call<'_>) -> Option<Allowance> {
        let is_change = call.exchange.request.is_membership_change();
        if is_change && self.has_concurrent_change(call) {
            return Some(Allowance::ConcurrentChange);
        }

        self.unavailability(call)
    }

    /// Whether so many requests may have reached a member in one turn that its queue was full.
    fn full_queue(&self, call: &Call<'_>) -> Option<Allowance> {
        let since_us = call.exchange.sent_us.saturating_sub(SETTLING_US);
        let recent = self.requests_sent_us.iter().rev().take_while(|sent_us| **sent_us >= since_us);

        allow(Allowance::FullQueue, recent.count() > self.deployment.queued_proposals_max?)
    }

    /// Whether the leader may have dropped a read's round, because it keeps fewer rounds than the
    /// members request at once. The retry can come after a short request timeout.
    fn dropped_read(&self, call: &Call<'_>) -> Option<Allowance> {
        let is_read = consistency(&call.exchange.request) == Consistency::Linearizable;
        let members = &call.model.state(call.model.applied).tables.members;

        allow(Allowance::FullQueue, is_read && members.len() > self.deployment.read_rounds_max?)
    }

    /// Whether another membership change was sent so recently that it may still be in progress.
    fn has_concurrent_change(&self, call: &Call<'_>) -> bool {
        let since_us = self.horizon_us(call);

        self.changes_sent_us.iter().filter(|sent_us| **sent_us >= since_us).count() > 1
    }

    /// Why a member may be stopping.
    fn stop(&self, call: &Call<'_>) -> Option<Allowance> {
        let members = &call.model.state(call.model.applied).tables.members;
        let is_removed = match call.exchange.member {
            Some(id) => !members.contains_key(&id),
            None => self.has_membership_changed(call),
        };
        if is_removed {
            return Some(Allowance::MembershipChange);
        }

        // A member stops if a snapshot does not fit on its disk even without the old state.
        let is_installing = match call.exchange.member {
            Some(id) => self.deployment.installing.contains(&id),
            None => !self.deployment.installing.is_empty(),
        };
        if is_installing && call.had(MachineFault::FullDisk, call.exchange.sent_us) {
            return Some(Allowance::FullDisk);
        }

        // A member whose disk has failed rejects calls before it exits. Damage lasts, so it counts
        // from time 0 on.
        allow(Allowance::MemberFault, call.had(MachineFault::Down, call.exchange.sent_us))
            .or_else(|| allow(Allowance::BadDisk, call.had(MachineFault::BadDisk, 0)))
    }

    /// Why a call may get NOSPACE although the log has no alarm: its member's disk was recently
    /// full, or either the store or the request takes at least half of the member's quota.
    fn lack_of_space(&self, call: &Call<'_>) -> Option<Allowance> {
        let exchange = call.exchange;
        if call.had(MachineFault::FullDisk, self.horizon_us(call)) {
            return Some(Allowance::FullDisk);
        }

        let puts = key_limit::puts(&exchange.request).len() as u64;
        let cost = exchange.request.encode().len() as u64 + puts * PUT_OVERHEAD_BYTES;
        let is_near_quota = self.deployment.quotas.iter().any(|(id, quota)| {
            let is_own = exchange.member.is_none_or(|member| member == *id);
            let is_crowded = quota.half_used_at >= Some(exchange.newest);
            is_own && (is_crowded || 2 * cost >= quota.bytes)
        });
        allow(Allowance::Quota, is_near_quota)
    }

    /// Why a call may fail with a storage error: an installed snapshot, a recently full disk, or
    /// damage at any time since the run began (time 0).
    fn storage_fault(&self, call: &Call<'_>, message: &str) -> Option<Allowance> {
        let exchange = call.exchange;
        let is_download = matches!(exchange.request, Request::Snapshot(_));

        if is_download
            && self.has_installed_snapshot(call)
            && message.contains("replaced its state")
        {
            return Some(Allowance::InstalledSnapshot);
        }

        let needs_space = is_download || matches!(exchange.request, Request::Defragment(_));
        if needs_space && call.had(MachineFault::FullDisk, self.horizon_us(call)) {
            return Some(Allowance::FullDisk);
        }

        allow(Allowance::BadDisk, call.had(MachineFault::BadDisk, 0))
    }

    /// Why a member may refuse a call because of its own role, or of that of another member.
    fn role(&self, call: &Call<'_>, error: &Error) -> Option<Allowance> {
        let Call { exchange, faults, model, .. } = *call;
        let request = &exchange.request;
        let since_us = self.horizon_us(call);

        // A new leader serves lease calls only after it has applied an entry of its term, so a
        // recent election excuses even the leader.
        let has_led =
            exchange.machine.is_some_and(|machine| faults.has_led(machine, exchange.sent_us));
        let has_led_throughout = has_led && !faults.had_election(since_us);

        let had_learner = |from: u64| {
            let mut states = model.table_changes(from);
            states.any(|state| state.tables.members.values().any(|member| member.is_learner))
        };
        match (error, request) {
            (Error::NotPrimaryLessor, _)
                if exchange.is_lease_call() && exchange.path == Path::Node =>
            {
                allow(Allowance::NotLeader, !has_led_throughout)
            }
            (Error::NotLeader, Request::MoveLeader(_)) => {
                allow(Allowance::NotLeader, !has_led_throughout)
            }
            // A server forwards a promotion to the leader.
            (Error::NotLeader, Request::MemberPromote(_)) if exchange.path == Path::Node => {
                allow(Allowance::NotLeader, !has_led_throughout)
            }
            (Error::NotLeader, Request::MemberPromote(_)) => self.unavailability(call),
            (Error::Unhealthy | Error::MemberNotEnoughStarted, _)
                if request.is_membership_change() =>
            {
                allow(Allowance::UnsafeChange, self.has_unsteady_member(call))
            }
            (Error::LearnerNotReady, Request::MemberPromote(_)) => {
                allow(Allowance::LearnerBehind, self.has_unsteady_member(call))
            }
            (Error::TooManyLearners, Request::MemberAdd(add)) if add.is_learner => {
                allow(Allowance::LearnerLimit, had_learner(exchange.newest))
            }
            (Error::NotSupportedForLearner, _) if exchange.member.is_none() => {
                allow(Allowance::UnknownLearner, had_learner(exchange.slowest))
            }
            _ => None,
        }
    }

    /// Whether any member may be absent or behind, even if the cluster can do without it.
    fn has_unsteady_member(&self, call: &Call<'_>) -> bool {
        let has_had_fault = !self.impaired_members(call, self.horizon_us(call)).is_empty();
        let is_any_behind = call.exchange.slowest < self.horizon_index(call);

        has_had_fault || is_any_behind || self.unavailability(call).is_some()
    }

    /// Why credentials that the model accepts may be rejected.
    fn authentication(&self, call: &Call<'_>, error: &Error) -> Option<Allowance> {
        let exchange = call.exchange;
        let request = &exchange.request;
        let is_server = exchange.path != Path::Node;
        let has_token = matches!(exchange.credentials, Credentials::Token(_));

        let first = call.first_state();
        let mut states = call.model.table_changes(first.index);
        let was_enabled = states.any(|state| state.tables.auth.is_enabled);
        match (error, request) {
            (Error::InvalidAuthToken, Request::Authenticate(_)) => {
                allow(Allowance::TokenWithLogin, !is_server && has_token)
            }
            _ if !was_enabled => None,
            _ if exchange.path == Path::Library => Some(Allowance::LibraryLogin),
            (Error::InvalidAuthToken, _) => self.lost_token(call),
            (Error::UserEmpty, Request::MemberPromote(_)) => {
                allow(Allowance::UnforwardedCertificate, is_server && !has_token)
            }
            (Error::AuthOldRevision, _) => {
                let is_read = consistency(request) != Consistency::Logged;
                let has_changed = first.tables.auth.revision != call.model.users.revision;
                allow(Allowance::AuthChangedDuringRead, is_server && is_read && has_changed)
            }
            _ => None,
        }
    }

    /// Why a member may not accept a token that no entry has revoked.
    fn lost_token(&self, call: &Call<'_>) -> Option<Allowance> {
        let Call { exchange, faults, .. } = *call;
        let deployment = &self.deployment;
        let Credentials::Token(text) = &exchange.credentials else { return None };
        let token = self.tokens.get(&**text)?;

        // The leader checks the token of a forwarded call again, by its own record of it.
        let checker = exchange.member.filter(|_| !exchange.is_forwarded());
        let used_us = checker.and_then(|id| token.used_us.get(&id));
        let valid_from_us = used_us.copied().unwrap_or(token.requested_us);

        let resolution_us = if is_jwt(text) { JWT_RESOLUTION_US } else { 0 };
        let age_us = deployment.longest_reading_us(call.now_us - valid_from_us) + resolution_us;
        if age_us >= deployment.token_ttl_us || faults.any_had(MachineFault::Clock, valid_from_us) {
            return Some(Allowance::ExpiredToken);
        }

        if is_jwt(text) {
            // A jump of a clock lasts, so it counts from time 0 on.
            let is_skewed = deployment.drift_ppm > 0 || faults.any_had(MachineFault::Clock, 0);
            return allow(Allowance::SkewedToken, is_skewed);
        }

        // A member knows only the tokens of entries that it has applied since its start.
        let is_forgotten = match checker {
            Some(id) => deployment.bases.get(&id).is_none_or(|base| *base >= token.issued),
            None => deployment.bases.values().any(|base| *base >= token.issued),
        };
        allow(Allowance::ForgottenToken, is_forgotten)
    }
}

impl Call<'_> {
    /// Whether the other end has closed the connection while it was idle: its process has ended, or
    /// its disk was full. A client notices that only at its next call, however much later.
    fn stale_connection(&self) -> Option<Allowance> {
        let connected_us = self.exchange.connected_us?;
        let was_closed = match self.exchange.machine {
            Some(machine) => [MachineFault::Down, MachineFault::FullDisk]
                .into_iter()
                .any(|fault| self.faults.had(machine, fault, connected_us)),
            None => self.faults.cluster_had(ClusterFault::ProxyRestart, connected_us),
        };

        allow(Allowance::StaleConnection, was_closed)
    }

    /// Whether the call's machine has had a fault. If that machine is not known, whether any has.
    fn had(&self, fault: MachineFault, since_us: u64) -> bool {
        match self.exchange.machine {
            Some(machine) => self.faults.had(machine, fault, since_us),
            None => self.faults.any_had(fault, since_us),
        }
    }

    fn missed_deadline(&self) -> Option<Allowance> {
        let deadline_us = self.exchange.deadline_us?;

        allow(Allowance::ClientDeadline, self.now_us >= deadline_us)
    }

    /// Whether the member had not applied the entries that existed when its last fault ended.
    fn is_catching_up(&self) -> bool {
        let exchange = self.exchange;
        let own_until_us = exchange.machine.and_then(|machine| self.faults.impaired_until(machine));
        let until_us = own_until_us.max(self.faults.network_impaired_until());

        let applied = if exchange.machine.is_some() { exchange.applied } else { exchange.slowest };
        until_us.is_some_and(|until_us| applied < self.times.applied_index_at(until_us))
    }
}

/// Whether a machine has had a fault from `since_us` on. A full disk counts from `horizon_us` on,
/// because a member notices its end only when it next measures its free space.
fn is_impaired(call: &Call<'_>, machine: usize, since_us: u64, horizon_us: u64) -> bool {
    call.faults.impaired_until(machine) >= Some(since_us)
        || call.faults.had(machine, MachineFault::FullDisk, horizon_us)
}

fn allow(allowance: Allowance, applies: bool) -> Option<Allowance> {
    applies.then_some(allowance)
}

/// The oldest revision that a range of this request names, in any branch of a transaction.
fn oldest_explicit_revision(request: &Request) -> Option<i64> {
    fn of_range(range: &pb::RangeRequest) -> Option<i64> {
        (range.revision > 0).then_some(range.revision)
    }

    fn of_txn(txn: &pb::TxnRequest) -> Option<i64> {
        let operations = txn.success.iter().chain(&txn.failure);
        let revisions = operations.filter_map(|operation| match operation.request.as_ref()? {
            pb::request_op::Request::RequestRange(range) => of_range(range),
            pb::request_op::Request::RequestTxn(nested) => of_txn(nested),
            _ => None,
        });
        revisions.min()
    }

    match request {
        Request::Range(range) => of_range(range),
        Request::Txn(txn) => of_txn(txn),
        _ => None,
    }
}
