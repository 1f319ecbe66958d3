//! Dispatches client calls to their subsystem, which returns a response or what must happen first.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use super::Node;
use crate::answer::{Answer, ReadKind};
use crate::auth::{AuthRequest, Credentials};
use crate::calls::{keys, status};
use crate::command::Command;
use crate::convert::{self, decode};
use crate::input::Method;
use crate::leases::calls as leases;
use crate::membership::{changes, downgrade};
use crate::names::Token;
use crate::reads::Read;
use crate::{Error, Reader};

impl<R: Reader> Node<R> {
    pub(super) fn call(&mut self, token: Token, method: Method, body: Bytes, by: Credentials) {
        self.turn.asker = by;
        let early = &mut self.calls.early;
        let answer = match early.keep(&self.turn, &self.state, token, method, &body) {
            Ok(false) => self.ask(token, method, body),
            Ok(true) => Ok(Answer::Later),
            Err(error) => Err(error),
        };
        self.answer(token, answer);
    }

    /// Retries the early calls whose auth token is now known, and rejects those past their
    /// deadline.
    pub(super) fn take_early(&mut self) {
        let applied = self.state.applied;
        for early in self.calls.early.take_due(self.turn.now, applied) {
            if early.index <= applied {
                self.call(early.token, early.method, early.body, early.by);
            } else {
                self.turn.reply(early.token, Err(Error::InvalidAuthToken));
            }
        }
    }

    /// Dispatches a call to its subsystem.
    fn ask(&mut self, token: Token, method: Method, body: Bytes) -> Result<Answer, Error> {
        let Node { turn, log, state, contact, calls, membership, .. } = self;
        if state.is_learner() && !is_for_learners(method, &body)? {
            return Err(Error::NotSupportedForLearner);
        }
        state.check_method(turn, method)?;
        let (raft, proposals, changes) =
            (&mut log.raft, &mut calls.proposals, &mut membership.changes);
        match method {
            Method::Range => keys::range(turn, state, &mut self.long_ranges, token, body),
            Method::Put => keys::put(turn, state, proposals, body),
            Method::DeleteRange => keys::delete(body),
            Method::Txn => keys::txn(turn, state, proposals, &mut self.long_ranges, token, body),
            Method::Compact => Ok(Answer::Propose(Command::Compaction(decode(body)?))),
            Method::LeaseGrant => leases::grant(turn, state, proposals, body),
            Method::LeaseRevoke => Ok(Answer::Propose(Command::LeaseRevoke(decode(body)?))),
            Method::LeaseKeepAlive => {
                leases::keep_alive(turn, raft, state, contact, proposals, body)
            }
            Method::LeaseTimeToLive => leases::time_to_live(turn, raft, state, body),
            Method::LeaseLeases => leases::list(turn, state, body),
            Method::MemberAdd => changes.add(turn, state, contact, token, decode(body)?),
            Method::MemberRemove => changes.remove(turn, state, contact, token, decode(body)?),
            Method::MemberUpdate => changes.update(turn, token, decode(body)?),
            Method::MemberPromote => {
                changes.promote(turn, raft, &state.members, token, decode(body)?)
            }
            Method::MemberList => match decode::<pb::MemberListRequest>(body)?.linearizable {
                true => Ok(Answer::Confirm(ReadKind::MemberList)),
                false => Ok(Answer::Now(changes::list_reply(state))),
            },
            Method::Alarm => {
                let r: pb::AlarmRequest = decode(body)?;
                let Ok(action) = pb::alarm_request::AlarmAction::try_from(r.action) else {
                    return Err(Error::UnknownMethod);
                };
                if action != pb::alarm_request::AlarmAction::Get {
                    state.check_root(turn)?;
                }
                Ok(Answer::Propose(Command::Alarm(r)))
            }
            Method::Status => {
                decode::<pb::StatusRequest>(body)?;
                Ok(Answer::Now(status::status(turn, log, state)))
            }
            Method::Defragment => {
                decode::<pb::DefragmentRequest>(body)?;
                self.upkeep.reclaim.ask(turn, state, token);
                Ok(Answer::Later)
            }
            Method::Hash => calls.hashes.hash_all(token, body),
            Method::HashKv => calls.hashes.hash_kv(state, token, body),
            Method::MoveLeader => calls.transfers.begin(turn, raft, &state.members, token, body),
            Method::Auth(call) => {
                let malformed = |error: prost::DecodeError| Error::Malformed(error.to_string());
                let request = AuthRequest::decode(call, body).map_err(malformed)?;
                Ok(Answer::Propose(Command::Auth(request)))
            }
            Method::Password => {
                let name = String::from_utf8_lossy(&body).into_owned();
                Ok(Answer::Confirm(ReadKind::Password(name)))
            }
            Method::Identify => Ok(Answer::Now(Bytes::new())),
            Method::MayRead => {
                let range = convert::range_request(&decode(body)?)?.range;
                state.check_range(turn, &range).map(|()| Answer::Now(Bytes::new()))
            }
            Method::Downgrade => downgrade::begin(state, &decode(body)?),
            Method::Barrier => Ok(Answer::Confirm(ReadKind::Barrier)),
            Method::Export => self.snapshots.exports.ask(token),
        }
    }

    /// Responds to a call, or queues it where it waits for its response.
    fn answer(&mut self, token: Token, answer: Result<Answer, Error>) {
        let Node { turn, log, state, calls, reads, stall, .. } = self;
        match answer {
            Ok(Answer::Propose(_) | Answer::Confirm(_)) if stall.rejects_requests(turn) => {
                turn.refuse(token, Error::TimeoutWaitAppliedIndex);
            }
            Ok(Answer::Now(reply)) => turn.reply(token, Ok(reply)),
            Ok(Answer::Propose(command)) => {
                let proposed = calls.proposals.propose(turn, log, state, token, &command);
                if let Err(error) = proposed {
                    turn.refuse(token, error);
                }
            }
            Ok(Answer::Confirm(kind)) => reads.add(Read::new(turn, token, kind)),
            Ok(Answer::CatchUp(kind)) => {
                reads.wait_applied(log.raft.committed(), Read::new(turn, token, kind));
            }
            Ok(Answer::Revoke(lease)) => {
                assert!(state.lessor.contains(lease.0), "{lease:?} is gone, and cannot be revoked");
                self.leases.wait(lease, token);
            }
            Ok(Answer::Later) => {}
            Err(error) => turn.refuse(token, error),
        }
    }

    /// Serves the reads whose index has been applied.
    pub(super) fn release_reads(&mut self) {
        for read in self.reads.take_released(self.state.applied) {
            let Read { token, by, kind, started: _ } = read;
            self.turn.asker = by;
            let answer = self.read(token, kind);
            self.answer(token, answer);
        }
    }

    fn read(&mut self, token: Token, kind: ReadKind) -> Result<Answer, Error> {
        let Node { turn, log, state, contact, calls, long_ranges, .. } = self;
        let proposals = &mut calls.proposals;
        match kind {
            ReadKind::Range(request) => {
                state.check_range(turn, &request.range)?;
                long_ranges.answer(turn, &state.view(), token, &request)
            }
            ReadKind::Txn(request) => {
                let caller = state.caller(turn)?;
                state.check_txn(&caller, &request)?;
                long_ranges.answer_txn(turn, &state.view(), token, &request)
            }
            ReadKind::Password(name) => {
                let hash = state.auth.password(&name)?;
                let revision = state.auth.revision().to_be_bytes();
                Ok(Answer::Now([&hash[..], &revision].concat().into()))
            }
            ReadKind::MemberList => Ok(Answer::Now(changes::list_reply(state))),
            ReadKind::LeaseRenew(id) => {
                leases::renew(turn, &log.raft, state, contact, proposals, id, false)
            }
            ReadKind::LeaseRenewApplied(id) => {
                leases::renew(turn, &log.raft, state, contact, proposals, id, true)
            }
            ReadKind::LeaseTimeToLive { id, keys } => leases::time_left(turn, state, id, keys),
            ReadKind::Downgrade(downgrade) => downgrade::confirmed(state, downgrade),
            ReadKind::Barrier => Ok(Answer::Now(Bytes::new())),
        }
    }
}

/// Whether a learner serves this call.
fn is_for_learners(method: Method, body: &Bytes) -> Result<bool, Error> {
    Ok(match method {
        // HashKV is allowed because members also compare their data with a learner's. The server
        // rejects it for clients.
        Method::Status | Method::Export | Method::Barrier | Method::HashKv => true,
        Method::Range => decode::<pb::RangeRequest>(body.clone())?.serializable,
        _ => false,
    })
}
