//! Applies lease grants, revocations and checkpoints, identically on every member.

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_proto::{etcdserverpb as pb, leasepb};
use norn_storage::revlog::Table;
use prost::Message;

use crate::Error;
use crate::apply::record_changes;
use crate::backend::Backend;
use crate::calls::Proposals;
use crate::calls::quota::raise_alarm_if_over_quota;
use crate::command::cost::LEASE_COST;
use crate::encoding::convert;
use crate::encoding::wire::Writer;
use crate::ids::LeaseId;
use crate::leases::calls::{Leases, keep_alive_reply};
use crate::leases::reused_ids;
use crate::state::State;
use crate::state::lessor::TTL_MAX;
use crate::turn::Turn;
use crate::turn::counters::OpCounts;
use crate::watch::watchers::Watchers;

/// Creates and stores a lease.
pub(crate) fn grant(
    turn: &mut Turn,
    state: &mut State,
    proposals: &mut Proposals,
    request: &pb::LeaseGrantRequest,
) -> Result<Bytes, Error> {
    raise_alarm_if_over_quota(turn, state, proposals, LEASE_COST);
    if request.id == 0 {
        return Err(Error::LeaseNotFound);
    }
    if request.ttl > TTL_MAX {
        return Err(Error::LeaseTtlTooLarge);
    }
    if state.lessor.contains(request.id) {
        sometimes!("a lease grant names an ID that exists");
        return Err(Error::LeaseExists);
    }

    // What is still queued for this ID was meant for an earlier lease.
    reused_ids::withdraw(proposals, request.id);

    let ttl = state.lessor.grant(request.id, request.ttl, turn.now);
    turn.counters.lease_granted(ttl);
    // `ttl` was raised to this member's minimum, which depends on its flags. All members must store
    // the same value, so the requested TTL is stored. The remaining TTL of 0 means no checkpoint.
    store_lease(&mut state.backend, LeaseId(request.id), request.ttl, 0);

    let mut writer = Writer::default();
    writer.header(&state.header());
    writer.int(2, request.id);
    writer.int(3, ttl);
    Ok(writer.finish())
}

impl Leases {
    /// Revokes a lease, deletes its keys, and responds to renewals that came too late.
    pub(crate) fn revoke(
        &mut self,
        turn: &mut Turn,
        state: &mut State,
        watchers: &mut Watchers,
        id: LeaseId,
    ) -> Result<Bytes, Error> {
        let is_expired = state.lessor.is_expired(id.0, turn.now);
        let keys = state.lessor.remove(id.0).ok_or(Error::LeaseNotFound)?;

        turn.counters.leases_revoked += 1;
        // As in etcd, only the leader counts expired leases, and each lease once, however often its
        // revocation was proposed.
        if is_expired {
            turn.counters.leases_expired += 1;
        }
        turn.counters.add(&OpCounts::deletes(keys.len()));
        turn.journal.record_lease_keys(&keys);

        let mut txn = state.store.write();
        txn.delete_keys(&keys);
        let changes = txn.finish();
        record_changes(state, watchers, &changes)?;

        state.backend.unset(Table::Lease, id.0.to_be_bytes().to_vec());

        let header = state.header();
        for call_id in self.waits.remove(&id).unwrap_or_default() {
            // A TTL of 0 tells the client that the lease is gone.
            turn.reply(call_id, Ok(keep_alive_reply(&header, id, 0)));
        }
        Ok(convert::header_reply(&header))
    }

    /// Records how much time leases have left, and responds to renewals that waited for a reset.
    pub(crate) fn checkpoint(
        &mut self,
        turn: &mut Turn,
        state: &mut State,
        request: &pb::LeaseCheckpointRequest,
    ) -> Bytes {
        let header = state.header();
        for &pb::LeaseCheckpoint { id, remaining_ttl } in &request.checkpoints {
            let was_resetting = state.lessor.is_resetting(id);
            let Some((ttl, remaining)) = state.lessor.checkpoint(id, remaining_ttl, turn.now)
            else {
                continue;
            };

            // The lessor's TTL includes this member's minimum, so the row keeps its stored TTL.
            let granted = stored_ttl(&state.backend, LeaseId(id)).unwrap_or(ttl);
            store_lease(&mut state.backend, LeaseId(id), granted, remaining);

            // A remaining TTL of 0 is the reset for which renewals wait, so they get their
            // responses.
            if was_resetting && remaining == 0 && !state.lessor.is_expired(id, turn.now) {
                for call_id in self.waits.remove(&LeaseId(id)).unwrap_or_default() {
                    turn.reply(call_id, Ok(keep_alive_reply(&header, LeaseId(id), ttl)));
                }
            }
        }

        convert::header_reply(&header)
    }
}

fn stored_ttl(backend: &Backend, id: LeaseId) -> Option<i64> {
    let row = backend.get(Table::Lease, &id.0.to_be_bytes())?;
    Some(leasepb::Lease::decode(row).ok()?.ttl)
}

fn store_lease(backend: &mut Backend, id: LeaseId, ttl: i64, remaining_ttl: i64) {
    let stored = leasepb::Lease { id: id.0, ttl, remaining_ttl };
    backend.set(Table::Lease, id.0.to_be_bytes().to_vec(), stored.encode_to_vec());
}
