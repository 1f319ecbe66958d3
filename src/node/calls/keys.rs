//! Key-value calls: reads are served from the state, and writes are proposed.

use bytes::Bytes;
use norn_mvcc::TxnRequest;
use norn_proto::etcdserverpb as pb;

use super::key_limits::KeyLimits;
use super::quota::check_quota;
use super::{Calls, responses};
use crate::Error;
use crate::command::Command;
use crate::command::cost::{put_cost, txn_cost};
use crate::encoding::convert::{self, decode};
use crate::encoding::nested_txn::decode_txn_request;
use crate::ids::CallId;
use crate::large_reads::{LargeReads, UndecidedTxn, put_would_block, txn_would_block};
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::{Dispatch, ReadKind};

/// Serves a serializable range now. A linearizable range first waits for a read index.
pub(crate) fn range(
    turn: &mut Turn,
    state: &mut State,
    large_reads: &mut LargeReads,
    call_id: CallId,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let message: pb::RangeRequest = decode(body)?;
    let request = convert::range_request(&message)?;
    if !message.serializable {
        return Ok(Dispatch::ReadIndex(ReadKind::Range(request)));
    }

    state.check_range(turn, &request.range)?;
    responses::serve_range(turn, &state.view(), large_reads, call_id, &request)
}

/// Checks a put against the quota and the key limits, and returns it as a proposal. A put that
/// needs a value from the disk first waits for the prefetch.
pub(crate) fn put(
    turn: &mut Turn,
    state: &mut State,
    calls: &mut Calls,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let message: pb::PutRequest = decode(body.clone())?;
    check_quota(turn, state, &mut calls.proposals, put_cost(&message))?;

    let request = convert::put_request(&message);
    request.check()?;
    if put_would_block(&state.view(), &message)? {
        return Ok(Dispatch::WouldBlock(body));
    }

    // With either flag, a put fails unless its key exists.
    let can_create = !message.ignore_value && !message.ignore_lease;
    let created_key = can_create.then_some(&request.key);
    if let Err(exceeded) = calls.key_limits.check(state.store.index(), created_key) {
        // The error reveals something about the keys, so the permissions come first.
        let caller = state.caller(turn)?;
        state.check_put(&caller, &request)?;
        return Err(calls.key_limits.reject(turn, &exceeded));
    }

    Ok(Dispatch::Propose(Command::Put(message)))
}

pub(crate) fn delete(body: Bytes) -> Result<Dispatch, Error> {
    let message: pb::DeleteRangeRequest = decode(body)?;
    if message.key.is_empty() {
        return Err(Error::EmptyKey);
    }

    Ok(Dispatch::Propose(Command::DeleteRange(message)))
}

/// Checks a transaction and routes it. It is proposed if it can write, waits for a read index if it
/// is a linearizable read, and is otherwise served now.
pub(crate) fn txn(
    turn: &mut Turn,
    state: &mut State,
    calls: &mut Calls,
    large_reads: &mut LargeReads,
    call_id: CallId,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let message = decode_txn_request(body.clone(), turn.config.txn_ops_max)?;
    check_quota(turn, state, &mut calls.proposals, txn_cost(&message))?;

    let request = convert::txn_request(&message);
    norn_mvcc::check_txn(&request, turn.config.txn_ops_max)?;

    // Large comparisons of a read are evaluated between turns, which prefetch their own values.
    let limits = large_reads.limits(&turn.config);
    let is_stepped =
        request.is_read_only() && UndecidedTxn::is_needed(&state.store, &request, limits);
    if !is_stepped && txn_would_block(&state.view(), &message)? {
        return Ok(Dispatch::WouldBlock(body));
    }

    if !request.is_read_only() {
        check_key_limits(turn, state, &mut calls.key_limits, &message, &request)?;
        return Ok(Dispatch::Propose(Command::Txn(message)));
    }
    if !is_serializable(&message) {
        return Ok(Dispatch::ReadIndex(ReadKind::Txn(request)));
    }

    let caller = state.caller(turn)?;
    state.check_txn(&caller, &request)?;
    responses::serve_txn(turn, &state.view(), large_reads, call_id, &request)
}

/// Checks the puts that a transaction would run in the present state. A conditional update of a key
/// that was deleted meanwhile must fail by its comparison, and not by a limit.
fn check_key_limits(
    turn: &mut Turn,
    state: &mut State,
    limits: &mut KeyLimits,
    message: &pb::TxnRequest,
    request: &TxnRequest,
) -> Result<(), Error> {
    // If the puts of all branches together fit, the comparisons need not be evaluated.
    if limits.is_empty() || limits.check(state.store.index(), all_put_keys(message)).is_ok() {
        return Ok(());
    }

    // Check the permissions first: comparisons can be expensive, and the limit's error reveals
    // something about the keys.
    let caller = state.caller(turn)?;
    state.check_txn(&caller, request)?;

    let puts = request.choose_puts(&state.store, &state.backend)?;
    let keys = puts.into_iter().map(|put| &put.key);
    limits.check(state.store.index(), keys).map_err(|exceeded| limits.reject(turn, &exceeded))
}

/// The keys of the puts in all branches of a transaction.
fn all_put_keys(txn: &pb::TxnRequest) -> Vec<&Bytes> {
    let mut keys = Vec::new();

    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(pb::request_op::Request::RequestPut(put)) => keys.push(&put.key),
            Some(pb::request_op::Request::RequestTxn(nested)) => keys.extend(all_put_keys(nested)),
            _ => {}
        }
    }
    keys
}

/// Whether every range of a transaction may be served from local state. Also true for a transaction
/// without operations.
fn is_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}
