//! Lease calls, and the leader's proposals to revoke expired leases.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_proto::etcdserverpb as pb;
use norn_raft::RawNode;

use crate::auth::Access;
use crate::calls::Proposals;
use crate::calls::quota::check_quota;
use crate::command::Command;
use crate::command::cost::LEASE_COST;
use crate::encoding::convert::decode;
use crate::encoding::wire::{Header, Writer};
use crate::ids::{CallId, LeaseId};
use crate::peers::liveness::PeerLiveness;
use crate::state::State;
use crate::state::lessor::{EXPIRED_MAX, RenewError};
use crate::turn::Turn;
use crate::turn::dispatch::{Dispatch, ReadKind};
use crate::{Error, Time};

/// Interval at which the leader scans for expired leases.
const LEASE_SCAN_MS: u64 = 500;

/// Pending renewals, and the time of the next expiry scan.
pub(crate) struct Leases {
    pub(crate) next_scan: Time,
    /// Renewals that get their response when an entry is applied: the revocation of an expired
    /// lease, or the reset of a lease's checkpoint.
    pub(crate) waits: BTreeMap<LeaseId, Vec<CallId>>,
}

impl Leases {
    pub(crate) fn new(now: Time) -> Leases {
        Leases { next_scan: now, waits: BTreeMap::new() }
    }

    /// Holds a renewal until the lease is revoked, or its checkpoint is reset.
    pub(crate) fn hold(&mut self, id: LeaseId, call_id: CallId) {
        self.waits.entry(id).or_default().push(call_id);
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        for call_ids in self.waits.values_mut() {
            call_ids.retain(|other| *other != call_id);
        }
    }

    /// Number of pending renewals.
    pub(crate) fn waiting_count(&self) -> usize {
        self.waits.values().map(Vec::len).sum()
    }

    /// Proposes revocations of expired leases, and checkpoints of long ones. Only the leader does
    /// this, and only while it can propose at once, since hundreds of leases may expire together.
    pub(crate) fn expire(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &mut State,
        liveness: &PeerLiveness,
        proposals: &mut Proposals,
    ) {
        let leads = raft.is_leader();
        // A backlog is worked off on every tick, but only as fast as the log absorbs it.
        let unapplied = raft.last_index().since(state.applied);
        let continues = state.lessor.has_backlog() && unapplied < EXPIRED_MAX.get() as u64;
        let is_due = (turn.now >= self.next_scan || continues) && liveness.can_propose(raft);
        if !state.lessor.is_primary() || !leads || !is_due {
            return;
        }

        self.next_scan = turn.now + LEASE_SCAN_MS;
        for id in state.lessor.take_expired(turn.now, turn.config.request_timeout_ms()) {
            let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id });
            proposals.propose_internal(turn, &state.auth, &revoke);
        }

        // Propose again the resets for which renewals wait, in case raft has dropped them.
        for (id, call_ids) in &self.waits {
            if !call_ids.is_empty() && state.lessor.is_resetting(id.0) {
                propose_reset(turn, state, proposals, *id);
            }
        }

        if !turn.config.lease_checkpoint {
            return;
        }
        let due = state.lessor.take_checkpoints(turn.now);
        if !due.is_empty() {
            let checkpoints = due
                .into_iter()
                .map(|(id, remaining_ttl)| pb::LeaseCheckpoint { id, remaining_ttl })
                .collect();
            let request = pb::LeaseCheckpointRequest { checkpoints };
            proposals.propose_internal(turn, &state.auth, &Command::LeaseCheckpoint(request));
        }
    }

    /// Stops the lease timers after losing leadership, since the new leader may have renewed the
    /// leases. Queued revocations and checkpoints are dropped.
    pub(crate) fn on_leadership_lost(
        &mut self,
        turn: &mut Turn,
        state: &mut State,
        proposals: &mut Proposals,
    ) {
        proposals.remove_queued_internal(|command| {
            matches!(command, Command::LeaseRevoke(_) | Command::LeaseCheckpoint(_))
        });

        if !state.lessor.is_primary() {
            let count = self.waiting_count();
            let leads = state.lessor.is_primary();
            assert!(leads || count == 0, "{count} renewals wait for a member that does not lead");
            return;
        }

        state.lessor.demote();
        let waits = std::mem::take(&mut self.waits);
        for call_id in waits.into_values().flatten() {
            turn.reply(call_id, Err(Error::NotPrimaryLessor));
        }
    }
}

/// Prepares the proposal of a grant. If the request has the id 0, this member chooses the id.
pub(crate) fn grant(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let mut request: pb::LeaseGrantRequest = decode(body)?;
    check_quota(turn, state, proposals, LEASE_COST)?;

    if request.id == 0 {
        // Clear the sign bit, so that the id prints the same as a signed and as an unsigned number.
        request.id = (turn.ids.next() & (i64::MAX as u64)).cast_signed();
    }

    // Raise the TTL to this member's minimum before proposing it. The caller is told this TTL, so
    // it must also hold under a leader with a lower minimum.
    request.ttl = request.ttl.max(turn.config.lease_ttl_min());
    Ok(Dispatch::Propose(Command::LeaseGrant(request)))
}

/// Handles a keepalive request: checks the caller's permission and renews the lease.
pub(crate) fn keep_alive(
    turn: &mut Turn,
    raft: &RawNode,
    state: &mut State,
    liveness: &mut PeerLiveness,
    proposals: &mut Proposals,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let request: pb::LeaseKeepAliveRequest = decode(body)?;
    let id = LeaseId(request.id);
    let caller = state.caller(turn)?;
    state.check_lease(&caller, Access::Write, id)?;

    // Members with faster disks may apply entries and respond before the leader does, so the lease
    // may already be revoked. The renewal therefore waits until all committed entries are applied.
    if raft.is_leader() && raft.committed() > state.applied {
        // The lease must not expire while its renewal waits. The response comes from a second
        // renewal, after the wait.
        let _ = extend(turn, state, proposals, id);
        return Ok(Dispatch::WaitApplied(ReadKind::LeaseRenewApplied(id)));
    }

    let may_wait = true;
    renew(turn, raft, state, liveness, proposals, id, may_wait)
}

/// Renews a lease.
///
/// A deposed leader may keep renewing, but never for longer than its successor extends all leases.
/// So a quorum must have confirmed the leadership recently, or after this call arrived, in which
/// case `may_wait` is false. A leader that has stalled confirms its leadership in any case.
pub(crate) fn renew(
    turn: &mut Turn,
    raft: &RawNode,
    state: &mut State,
    liveness: &mut PeerLiveness,
    proposals: &mut Proposals,
    id: LeaseId,
    may_wait: bool,
) -> Result<Dispatch, Error> {
    if !raft.is_leader() {
        return Err(Error::NotPrimaryLessor);
    }

    let is_recent = !may_wait || liveness.confirmation.is_recent(turn);
    let is_confirmed_leader =
        is_recent && liveness.stall_barrier.is_none() && !liveness.was_stalled(turn);
    if !is_confirmed_leader {
        sometimes!("a renewal reaches a leader that was stalled", is_recent);

        // Extend the lease now, so that it does not expire during the ReadIndex round.
        let _ = extend(turn, state, proposals, id);
        liveness.confirmation.request(turn);
        return Ok(Dispatch::ReadIndex(ReadKind::LeaseRenew(id)));
    }

    let header = state.header();
    let ttl = match extend(turn, state, proposals, id) {
        Ok(ttl) => {
            turn.counters.leases_renewed += 1;
            // The response waits for the reset of the lease's checkpoint. Until that is committed,
            // a successor would expire the lease by the old checkpoint.
            if state.lessor.is_resetting(id.0) {
                sometimes!("a renewal waits for the reset of a checkpoint");
                return Ok(Dispatch::HoldRenewal(id));
            }
            ttl
        }
        // Retry once the committed entries are applied, since one of them may grant the lease:
        // members with faster disks may apply entries and respond before the leader does.
        Err(RenewError::NotFound) if may_wait && raft.committed() > state.applied => {
            return Ok(Dispatch::WaitApplied(ReadKind::LeaseRenewApplied(id)));
        }
        // A new leader may know the lease, so leadership is confirmed before reporting it as gone.
        Err(RenewError::NotFound) if may_wait => {
            return Ok(Dispatch::ReadIndex(ReadKind::LeaseRenew(id)));
        }
        // A TTL of 0 tells the client that the lease does not exist.
        Err(RenewError::NotFound) => 0,
        Err(RenewError::NotPrimary) => return Err(Error::NotPrimaryLessor),
        // The client learns of the expiry only once the revocation is applied.
        Err(RenewError::Expired) => {
            sometimes!("a renewal finds its lease expired and not yet revoked");
            return Ok(Dispatch::HoldRenewal(id));
        }
    };

    Ok(Dispatch::Respond(keep_alive_reply(&header, id, ttl)))
}

/// Restarts a lease's timer and resets any checkpoint of its remaining time. Returns its TTL.
fn extend(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    id: LeaseId,
) -> Result<i64, RenewError> {
    let (ttl, has_checkpoint) = state.lessor.renew(id.0, turn.now)?;
    if has_checkpoint {
        propose_reset(turn, state, proposals, id);
    }
    Ok(ttl)
}

/// Proposes a checkpoint with a remaining TTL of 0, which restores the lease's full TTL.
fn propose_reset(turn: &mut Turn, state: &State, proposals: &mut Proposals, id: LeaseId) {
    let checkpoints = vec![pb::LeaseCheckpoint { id: id.0, remaining_ttl: 0 }];
    let reset = pb::LeaseCheckpointRequest { checkpoints };
    proposals.propose_internal(turn, &state.auth, &Command::LeaseCheckpoint(reset));
}

/// Handles a LeaseTimeToLive call. The response follows a ReadIndex round, because a successor may
/// have granted or renewed the lease. If committed entries are unapplied, the call first waits for
/// them, with a short timeout so that the caller can retry if the disk is slow.
pub(crate) fn time_to_live(
    turn: &mut Turn,
    raft: &RawNode,
    state: &mut State,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let request: pb::LeaseTimeToLiveRequest = decode(body)?;
    let id = LeaseId(request.id);
    let keys = request.keys;

    if keys {
        let caller = state.caller(turn)?;
        state.check_lease(&caller, Access::Read, id)?;
    }

    if !state.lessor.is_primary() {
        return Err(Error::NotPrimaryLessor);
    }
    if raft.committed() > state.applied {
        return Ok(Dispatch::WaitApplied(ReadKind::LeaseTimeToLiveApplied { id, keys }));
    }
    Ok(Dispatch::ReadIndex(ReadKind::LeaseTimeToLive { id, keys }))
}

/// Builds the LeaseTimeToLive response, with the lease's keys if `keys` is true. As in etcd, an
/// unknown lease has a TTL of -1.
pub(crate) fn time_left(
    turn: &Turn,
    state: &State,
    LeaseId(id): LeaseId,
    keys: bool,
) -> Result<Dispatch, Error> {
    if !state.lessor.is_primary() {
        sometimes!("leadership is lost while a lease's TTL is read");
        return Err(Error::LeaderChanged);
    }

    let mut writer = Writer::default();
    writer.header(&state.header());
    writer.int(2, id);
    match state.lessor.time_left(id, turn.now) {
        Some(time) => {
            writer.int(3, time.remaining);
            writer.int(4, time.granted);
            if keys {
                for key in state.lessor.keys_of(id).into_iter().flatten() {
                    writer.message(5, key);
                }
            }
        }
        None => writer.int(3, -1),
    }
    Ok(Dispatch::Respond(writer.finish()))
}

/// Lists all leases. The caller must be allowed to read the keys of every lease.
pub(crate) fn list(turn: &mut Turn, state: &mut State, body: Bytes) -> Result<Dispatch, Error> {
    decode::<pb::LeaseLeasesRequest>(body)?;
    let caller = state.caller(turn)?;

    let ids = state.lessor.ids();
    for id in &ids {
        state.check_lease(&caller, Access::Read, LeaseId(*id))?;
    }

    let mut writer = Writer::default();
    writer.header(&state.header());
    for id in ids {
        writer.nested(2, |writer| writer.int(1, id));
    }
    Ok(Dispatch::Respond(writer.finish()))
}

pub(crate) fn keep_alive_reply(header: &Header, id: LeaseId, ttl: i64) -> Bytes {
    let mut writer = Writer::default();
    writer.header(header);
    writer.int(2, id.0);
    writer.int(3, ttl);
    writer.finish()
}
