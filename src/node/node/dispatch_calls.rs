//! Dispatches client calls to their subsystem, which returns a response or what must happen first.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use super::Node;
use crate::Error;
use crate::auth::{Access, AuthRequest, Credentials};
use crate::calls::{keys, responses, status};
use crate::command::Command;
use crate::encoding::convert::{self, decode};
use crate::ids::CallId;
use crate::large_reads::{Retries, WaitingCall};
use crate::leases::calls as leases;
use crate::method::Method;
use crate::reads::PendingRead;
use crate::reconfiguration::{changes, downgrade};
use crate::turn::dispatch::{Dispatch, ReadKind};

impl Node {
    /// Makes `credentials` the turn's, and dispatches the call. A call whose auth token is not
    /// known yet waits first.
    pub(super) fn handle_call(
        &mut self,
        call_id: CallId,
        method: Method,
        body: Bytes,
        credentials: Credentials,
    ) {
        self.turn.credentials = credentials;
        let Node { turn, state, calls, .. } = self;
        let is_deferred =
            calls.awaiting_token.defer_if_token_is_unknown(turn, state, call_id, method, &body);

        match is_deferred {
            Ok(false) => self.dispatch_or_hold(call_id, method, body, None),
            Ok(true) => self.respond_or_wait(call_id, Ok(Dispatch::Deferred)),
            Err(error) => self.respond_or_wait(call_id, Err(error)),
        }
    }

    /// Dispatches a call, or holds it while the values that it needs are prefetched. `retries` is
    /// `None` at the first attempt.
    fn dispatch_or_hold(
        &mut self,
        call_id: CallId,
        method: Method,
        body: Bytes,
        retries: Option<Retries>,
    ) {
        let response = match self.dispatch(call_id, method, body) {
            Ok(Dispatch::WouldBlock(body)) => {
                let turn = &self.turn;
                let call =
                    WaitingCall { call_id, method, body, credentials: turn.credentials.clone() };
                let held = self.calls.prefetch.hold(&turn.config, turn.now, call, retries);
                held.map(|()| Dispatch::Deferred)
            }
            response => response,
        };
        self.respond_or_wait(call_id, response);
    }

    pub(super) fn retry_prefetch_waits(&mut self) {
        for (call, retries) in self.calls.prefetch.take_due(self.turn.now) {
            self.turn.credentials = call.credentials;
            self.dispatch_or_hold(call.call_id, call.method, call.body, Some(retries));
        }
    }

    /// Retries the calls whose auth token has become known, and rejects those past their deadline.
    pub(super) fn retry_early_calls(&mut self) {
        let applied = self.state.applied;
        for call in self.calls.awaiting_token.take_due(self.turn.now, applied) {
            if call.index <= applied {
                self.handle_call(call.call_id, call.method, call.body, call.credentials);
            } else {
                self.turn.reply(call.call_id, Err(Error::InvalidAuthToken));
            }
        }
    }

    /// Dispatches a call to its subsystem.
    fn dispatch(
        &mut self,
        call_id: CallId,
        method: Method,
        body: Bytes,
    ) -> Result<Dispatch, Error> {
        let Node { turn, log, state, liveness, calls, membership, .. } = self;
        if state.is_learner() && !is_allowed_on_learner(method, &body)? {
            return Err(Error::NotSupportedForLearner);
        }
        if self.health.is_contradicted && !is_allowed_if_contradicted(method, &turn.credentials) {
            return Err(Error::TimeoutWaitAppliedIndex);
        }
        state.check_method(turn, method)?;
        turn.journal.record_call(call_id, method);

        let raft = &mut log.raft;
        let proposals = &mut calls.proposals;
        let changes = &mut membership.changes;
        match method {
            Method::Range => keys::range(turn, state, &mut self.large_reads, call_id, body),
            Method::Put => keys::put(turn, state, calls, body),
            Method::DeleteRange => keys::delete(body),
            Method::Txn => keys::txn(turn, state, calls, &mut self.large_reads, call_id, body),
            Method::Compact => Ok(Dispatch::Propose(Command::Compaction(decode(body)?))),
            Method::LeaseGrant => leases::grant(turn, state, proposals, body),
            Method::LeaseRevoke => Ok(Dispatch::Propose(Command::LeaseRevoke(decode(body)?))),
            Method::LeaseKeepAlive => {
                leases::keep_alive(turn, raft, state, liveness, proposals, body)
            }
            Method::LeaseTimeToLive => leases::time_to_live(turn, raft, state, body),
            Method::LeaseLeases => leases::list(turn, state, body),
            Method::MemberAdd => {
                let is_current = false;
                changes.add(turn, state, liveness, call_id, decode(body)?, is_current)
            }
            Method::MemberRemove => changes.remove(turn, state, liveness, call_id, decode(body)?),
            Method::MemberUpdate => changes.update(turn, call_id, decode(body)?),
            Method::MemberPromote => {
                let pb::MemberPromoteRequest { id } = decode(body)?;
                match changes.promote(turn, raft, &state.members, call_id, id) {
                    // A follower with a faster disk may already have acknowledged the addition.
                    Err(Error::MemberNotFound) => Ok(Dispatch::ReadIndex(ReadKind::Promotion(id))),
                    result => result,
                }
            }
            Method::MemberList => {
                let request: pb::MemberListRequest = decode(body)?;
                if request.linearizable {
                    Ok(Dispatch::ReadIndex(ReadKind::MemberList))
                } else {
                    Ok(Dispatch::Respond(changes::list_reply(state)))
                }
            }
            Method::Alarm => {
                let request: pb::AlarmRequest = decode(body)?;
                if changes_alarms(&request)? {
                    state.check_root(turn)?;
                }
                Ok(Dispatch::Propose(Command::Alarm(request)))
            }
            Method::Status => {
                decode::<pb::StatusRequest>(body)?;
                Ok(Dispatch::Respond(status::status(turn, log, state)))
            }
            Method::Defragment => {
                decode::<pb::DefragmentRequest>(body)?;
                self.tasks.reclaim.enqueue_defragment(turn, state, call_id);
                Ok(Dispatch::Deferred)
            }
            Method::Hash => calls.hashes.hash_all(call_id, body),
            Method::HashKv => calls.hashes.hash_kv(state, call_id, body),
            Method::MoveLeader => calls.transfers.begin(turn, raft, &state.members, call_id, body),
            Method::Auth(call) => AuthRequest::decode(call, body)
                .map(|request| Dispatch::Propose(Command::Auth(request)))
                .map_err(|error| Error::Malformed(error.to_string())),
            Method::Password => {
                let name = String::from_utf8_lossy(&body).into_owned();
                Ok(Dispatch::ReadIndex(ReadKind::Password(name)))
            }
            Method::Identify => Ok(Dispatch::Respond(Bytes::new())),
            Method::MayRead => {
                let range = convert::range_request(&decode(body)?)?.range;
                state.check_range(turn, &range)?;
                Ok(Dispatch::Respond(Bytes::new()))
            }
            Method::Downgrade => downgrade::begin(&decode(body)?),
            Method::Barrier => Ok(Dispatch::ReadIndex(ReadKind::Barrier)),
            Method::Export => self.snapshots.exports.enqueue_for_client(turn, call_id, &body),
        }
    }

    /// Responds to a call, or queues it where it waits for its response.
    fn respond_or_wait(&mut self, call_id: CallId, response: Result<Dispatch, Error>) {
        let Node { turn, log, state, calls, reads, health, .. } = self;
        match response {
            // A member that serves no client still needs a barrier to compare its data, and to give
            // a snapshot of it.
            Ok(Dispatch::ReadIndex(ReadKind::Barrier)) => {
                reads.add(PendingRead::new(turn, call_id, ReadKind::Barrier));
            }
            Ok(Dispatch::Propose(_) | Dispatch::ReadIndex(_)) if !health.serves_clients(turn) => {
                turn.fail_call(call_id, Error::TimeoutWaitAppliedIndex);
            }
            Ok(Dispatch::Respond(reply)) => turn.reply(call_id, Ok(reply)),
            // Refuse the command now. Applying it would refuse it too, but only after its entry had
            // taken the last disk space.
            Ok(Dispatch::Propose(command))
                if health.space.is_out() && state.alarms.check(&command) == Err(Error::NoSpace) =>
            {
                turn.fail_call(call_id, Error::NoSpace);
            }
            Ok(Dispatch::Propose(command)) => {
                let proposed = calls.proposals.propose(turn, log, state, call_id, &command);
                if let Err(error) = proposed {
                    turn.fail_call(call_id, error);
                }
            }
            Ok(Dispatch::ReadIndex(kind)) => reads.add(PendingRead::new(turn, call_id, kind)),
            Ok(Dispatch::WaitApplied(kind)) => {
                reads.wait_applied(log.raft.committed(), PendingRead::new(turn, call_id, kind));
            }
            Ok(Dispatch::HoldRenewal(lease)) => {
                assert!(state.lessor.contains(lease.0), "{lease:?} is gone, and cannot be revoked");
                self.leases.hold(lease, call_id);
            }
            Ok(Dispatch::Deferred) => {}
            Ok(Dispatch::WouldBlock(_)) => {
                unreachable!("only a call that can be held returns this")
            }
            Err(error) => turn.fail_call(call_id, error),
        }
    }

    /// Serves the reads whose index has been applied.
    pub(super) fn release_reads(&mut self) {
        debug_assert!(!self.turn.is_failed, "a failed node serves reads");

        for read in self.reads.take_released(self.state.applied) {
            let PendingRead { call_id, credentials, kind, started: _ } = read;
            self.turn.credentials = credentials;
            let response = self.serve_read(call_id, kind);
            self.respond_or_wait(call_id, response);
        }
    }

    /// Continues a call whose index has been applied. The result may make it wait or propose.
    fn serve_read(&mut self, call_id: CallId, kind: ReadKind) -> Result<Dispatch, Error> {
        let Node { turn, log, state, liveness, calls, large_reads, .. } = self;
        let proposals = &mut calls.proposals;
        match kind {
            ReadKind::Range(request) => {
                state.check_range(turn, &request.range)?;
                responses::serve_range(turn, &state.view(), large_reads, call_id, &request)
            }
            ReadKind::Txn(request) => {
                let caller = state.caller(turn)?;
                state.check_txn(&caller, &request)?;
                responses::serve_txn(turn, &state.view(), large_reads, call_id, &request)
            }
            ReadKind::Password(name) => {
                let hash = state.auth.password(&name)?;
                let revision = state.auth.revision().to_be_bytes();
                Ok(Dispatch::Respond([&hash[..], &revision].concat().into()))
            }
            ReadKind::MemberList => Ok(Dispatch::Respond(changes::list_reply(state))),
            ReadKind::LearnerAdd(peer_ur_ls) => {
                let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
                let is_current = true;
                self.membership.changes.add(turn, state, liveness, call_id, request, is_current)
            }
            ReadKind::Promotion(id) => {
                self.membership.changes.promote(turn, &log.raft, &state.members, call_id, id)
            }
            ReadKind::LeaseRenew(id) => {
                // A ReadIndex round has just confirmed the leadership.
                let may_wait = false;
                leases::renew(turn, &log.raft, state, liveness, proposals, id, may_wait)
            }
            ReadKind::LeaseRenewApplied(id) => {
                let may_wait = true;
                leases::renew(turn, &log.raft, state, liveness, proposals, id, may_wait)
            }
            ReadKind::LeaseTimeToLive { id, keys } => {
                // The lease may have got other keys while the call waited.
                if keys {
                    let caller = state.caller(turn)?;
                    state.check_lease(&caller, Access::Read, id)?;
                }
                leases::time_left(turn, state, id, keys)
            }
            ReadKind::LeaseTimeToLiveApplied { id, keys } => {
                Ok(Dispatch::ReadIndex(ReadKind::LeaseTimeToLive { id, keys }))
            }
            ReadKind::Downgrade(downgrade) => downgrade::handle_after_read_index(state, downgrade),
            ReadKind::Barrier => Ok(Dispatch::Respond(Bytes::new())),
        }
    }
}

/// Whether a learner serves this call.
fn is_allowed_on_learner(method: Method, body: &Bytes) -> Result<bool, Error> {
    Ok(match method {
        // HashKV is allowed because members also compare their data with a learner's. The server
        // rejects it for clients.
        Method::Status | Method::Export | Method::Barrier | Method::HashKv => true,
        Method::Range => decode::<pb::RangeRequest>(body.clone())?.serializable,
        _ => false,
    })
}

/// Whether a member serves this call although a majority contradicts its data.
fn is_allowed_if_contradicted(method: Method, credentials: &Credentials) -> bool {
    match method {
        Method::Status | Method::Hash | Method::HashKv | Method::MoveLeader => true,
        // The liveness probe reads a key. If it failed, a supervisor would interrupt the repair.
        // The member's own comparisons need a barrier.
        Method::Range | Method::Barrier => *credentials == Credentials::Server,
        _ => false,
    }
}

/// Whether the request raises or disarms an alarm, and does not only list them.
fn changes_alarms(request: &pb::AlarmRequest) -> Result<bool, Error> {
    let action = pb::alarm_request::AlarmAction::try_from(request.action)
        .map_err(|_| Error::UnknownMethod)?;
    Ok(action != pb::alarm_request::AlarmAction::Get)
}
