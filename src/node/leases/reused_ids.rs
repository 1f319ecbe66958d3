//! Keeps the leader's expiries and checkpoints away from a later lease with the same ID.
//!
//! An entry names a lease only by its ID, which a client may choose:
//!
//! 1. A client revokes a lease and grants its ID again. Neither entry is applied yet.
//! 2. The old lease expires, and the leader proposes its revocation.
//! 3. That entry follows the grant, and revokes the new lease.
//!
//! So the leader withdraws such a proposal before it enters the log.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_proto::etcdserverpb as pb;
use norn_raft::{EntryKind, Index, RawNode};
use prost::Message;

use crate::calls::Proposals;
use crate::command::Command;

/// The fields of an `InternalRaftRequest` that begin and end a lease. Decoding skips all others.
#[derive(Message)]
struct LeaseFields {
    #[prost(message, optional, tag = "8")]
    grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<pb::LeaseRevokeRequest>,
}

/// Withdraws the queued expiries and checkpoints of the leases that an unapplied grant replaces. If
/// the replacement fails, the old lease is due again after the request timeout.
pub(crate) fn withdraw_before_regrants(proposals: &mut Proposals, raft: &RawNode, applied: Index) {
    if !proposals.has_queued_internal() {
        return;
    }

    let indexes = applied.next().0..=raft.last_index().0;
    let entries = indexes.filter_map(|index| raft.entry(Index(index)));
    let logged = entries.filter(|entry| entry.kind == EntryKind::Normal).map(|entry| &entry.data);

    let regranted = regranted_ids(logged.chain(proposals.queued()));
    sometimes!("a lease's ID is granted again before its revocation", !regranted.is_empty());
    for id in regranted {
        withdraw(proposals, id);
    }
}

/// Withdraws the queued expiries and checkpoints of the lease `id`.
pub(super) fn withdraw(proposals: &mut Proposals, id: i64) {
    proposals.remove_queued_internal(|command| match command {
        Command::LeaseRevoke(request) => request.id == id,
        Command::LeaseCheckpoint(request) => request.checkpoints.iter().any(|lease| lease.id == id),
        _ => false,
    });
}

/// The IDs that these requests revoke, and then grant. A grant alone fails while the old lease
/// exists, so a client that keeps trying one does not delay the expiry.
fn regranted_ids<'a>(requests: impl Iterator<Item = &'a Bytes>) -> BTreeSet<i64> {
    let mut revoked = BTreeSet::new();
    let mut regranted = BTreeSet::new();

    for request in requests {
        let fields = LeaseFields::decode(request.clone()).unwrap_or_default();
        if let Some(revoke) = fields.revoke {
            revoked.insert(revoke.id);
        }
        if let Some(grant) = fields.grant
            && revoked.contains(&grant.id)
        {
            regranted.insert(grant.id);
        }
    }

    regranted
}
