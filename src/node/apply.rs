//! Applies key-value requests, with the same effects, revisions and hashes on every member.

use bytes::Bytes;
use norn_mvcc::{Change, DeleteRequest, ResponseReads};
use norn_proto::etcdserverpb as pb;
use norn_storage::revlog::Table;

use crate::Error;
use crate::auth::{Access, Caller};
use crate::backend::BackendError;
use crate::calls::Proposals;
use crate::calls::quota::raise_alarm_if_over_quota;
use crate::command::cost::{put_cost, txn_cost};
use crate::encoding::convert;
use crate::large_reads::{Layout, PairsKind};
use crate::state::State;
use crate::turn::Turn;
use crate::turn::counters::OpCounts;
use crate::watch::watchers::Watchers;

/// The response to a write.
pub(crate) enum Response {
    Encoded(Bytes),
    /// A response with key-value pairs that are yet to be read.
    Unread(Layout),
}

impl Response {
    /// A Put or DeleteRange response. `head` has the fields before its previous values.
    fn flat(head: Bytes, kind: PairsKind, reads: ResponseReads) -> Response {
        match reads.into_scans().pop() {
            Some((_, scan)) => Response::Unread(Layout::flat(head, kind, scan)),
            None => Response::Encoded(head),
        }
    }
}

/// Serves a range request that went through the log. Only the member whose client waits for it does
/// this.
pub(crate) fn range(
    state: &mut State,
    caller: &Caller,
    message: &pb::RangeRequest,
) -> Result<Bytes, Error> {
    let request = convert::range_request(message)?;
    state.auth.check_keys(caller, Access::Read, &request.range)?;

    let result = state.store.range(&state.backend, &request)?;
    Ok(convert::range_reply(&state.header_at(result.revision), &result))
}

/// Applies a put. `reads` decides whether and when the previous value is read.
pub(crate) fn put(
    turn: &mut Turn,
    state: &mut State,
    watchers: &mut Watchers,
    proposals: &mut Proposals,
    caller: &Caller,
    message: &pb::PutRequest,
    mut reads: ResponseReads,
) -> Result<Response, Error> {
    let request = convert::put_request(message);
    state.check_put(caller, &request)?;

    raise_alarm_if_over_quota(turn, state, proposals, put_cost(message));
    let lessor = &state.lessor;
    request.check_state::<BackendError>(&state.store, &|id| lessor.contains(id))?;

    let mut txn = state.store.write();
    let result = request.apply_with(&mut txn, &state.backend, &mut reads)?;
    let changes = txn.finish();
    assert_eq!(changes.len(), 1, "changes by one put");

    turn.counters.add(&OpCounts::put(&request));
    record_changes(state, watchers, &changes)?;

    let head = convert::put_reply(&state.header_at(result.revision), &result);
    Ok(Response::flat(head, PairsKind::Put, reads))
}

/// Applies a range deletion. `reads` decides whether and when the previous values are read.
pub(crate) fn delete(
    turn: &mut Turn,
    state: &mut State,
    watchers: &mut Watchers,
    caller: &Caller,
    request: &DeleteRequest,
    mut reads: ResponseReads,
) -> Result<Response, Error> {
    state.check_delete(caller, request)?;
    turn.counters.add(&OpCounts::delete(request));

    let mut txn = state.store.write();
    let result = request.apply_with(&mut txn, &state.backend, &mut reads)?;
    let changes = txn.finish();

    turn.journal.record_delete(&request.range, result.deleted);
    assert_eq!(
        changes.len() as i64,
        result.deleted,
        "number of changes vs. the deleted count in the response"
    );
    record_changes(state, watchers, &changes)?;

    let head = convert::delete_reply(&state.header_at(result.revision), &result);
    Ok(Response::flat(head, PairsKind::Delete, reads))
}

/// Applies a transaction. `reads` decides whether and when the key-value pairs of its response are
/// read.
pub(crate) fn txn(
    turn: &mut Turn,
    state: &mut State,
    watchers: &mut Watchers,
    proposals: &mut Proposals,
    caller: &Caller,
    message: &pb::TxnRequest,
    mut reads: ResponseReads,
) -> Result<Response, Error> {
    let request = convert::txn_request(message);
    state.check_txn(caller, &request)?;

    raise_alarm_if_over_quota(turn, state, proposals, txn_cost(message));
    let State { store, backend, lessor, .. } = state;
    let (result, changes) =
        request.apply_with(store, backend, &|id| lessor.contains(id), &mut reads)?;

    turn.journal.record_txn(&request, &result);
    turn.counters.add(&OpCounts::txn(&request, &result));
    record_changes(state, watchers, &changes)?;

    let header = state.header_at(result.revision);
    let scans = reads.into_scans();
    if scans.is_empty() {
        Ok(Response::Encoded(convert::txn_reply(&header, &result)))
    } else {
        Ok(Response::Unread(Layout::txn(&header, &result, scans)))
    }
}

/// Makes revisions below this one unreadable. They are removed later, incrementally.
pub(crate) fn compaction(
    state: &mut State,
    watchers: &mut Watchers,
    revision: i64,
) -> Result<Bytes, Error> {
    let before = state.store.compacted();
    state.store.compact(revision).map_err(Error::from_infallible)?;
    watchers.on_compaction(before, revision);

    // Store the revision, so that a restart can resume the compaction.
    let is_tombstone = false;
    let (key, len) = norn_mvcc::Revision::new(revision, 0).to_bytes(is_tombstone);
    let scheduled = Bytes::from_static(b"scheduledCompactRev");
    state.backend.set(Table::Meta, scheduled, key[..len].to_vec());
    Ok(convert::header_reply(&state.header()))
}

/// Updates the revision log, the leases and the watchers after a transaction.
pub(crate) fn record_changes(
    state: &mut State,
    watchers: &mut Watchers,
    changes: &[Change],
) -> Result<(), Error> {
    state.backend.add_changes(changes);

    let current = state.store.current();
    for change in changes {
        assert_eq!(change.revision.main, current, "a request makes one revision");
        if change.tombstone {
            state.lessor.detach(&change.key);
        } else {
            let has_lease = || change.lease == 0 || state.lessor.contains(change.lease);
            debug_assert!(has_lease(), "a key's lease {} does not exist", change.lease);

            state.lessor.attach(&change.key, change.lease);
        }
    }

    if watchers.stream_count() > 0 && !changes.is_empty() {
        watchers.notify(changes, &state.header(), (&state.store, &state.backend))?;
    }
    Ok(())
}
