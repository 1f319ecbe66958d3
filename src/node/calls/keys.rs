//! Key-value calls: reads are served from the state, and writes are proposed.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;

use super::Proposals;
use super::cold::{put_would_block, txn_would_block};
use super::quota::check_quota;
use crate::chunked_reads::ChunkedReads;
use crate::command::Command;
use crate::command::cost::{put_cost, txn_cost};
use crate::encoding::convert::{self, decode};
use crate::ids::CallId;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::{Dispatch, ReadKind};
use crate::{Error, Reader};

pub(crate) fn range<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    chunked_reads: &mut ChunkedReads,
    call_id: CallId,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let r: pb::RangeRequest = decode(body)?;
    let request = convert::range_request(&r)?;
    if !r.serializable {
        return Ok(Dispatch::ReadIndex(ReadKind::Range(request)));
    }
    state.check_range(turn, &request.range)?;
    chunked_reads.serve_range(turn, &state.view(), call_id, &request)
}

pub(crate) fn put<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    proposals: &mut Proposals,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let r: pb::PutRequest = decode(body.clone())?;
    check_quota(turn, state, proposals, put_cost(&r))?;
    convert::put_request(&r).check()?;
    if put_would_block(state, &r)? {
        return Ok(Dispatch::WouldBlock(body));
    }
    Ok(Dispatch::Propose(Command::Put(r)))
}

pub(crate) fn delete(body: Bytes) -> Result<Dispatch, Error> {
    let r: pb::DeleteRangeRequest = decode(body)?;
    if r.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    Ok(Dispatch::Propose(Command::DeleteRange(r)))
}

pub(crate) fn txn<R: Reader>(
    turn: &mut Turn,
    state: &mut State<R>,
    proposals: &mut Proposals,
    chunked_reads: &mut ChunkedReads,
    call_id: CallId,
    body: Bytes,
) -> Result<Dispatch, Error> {
    let r: pb::TxnRequest = decode(body.clone())?;
    check_quota(turn, state, proposals, txn_cost(&r))?;
    let request = convert::txn_request(&r)?;
    norn_mvcc::check_txn(&request, turn.config.txn_ops_max)?;
    if txn_would_block(state, &r)? {
        return Ok(Dispatch::WouldBlock(body));
    }
    if !request.is_read_only() {
        return Ok(Dispatch::Propose(Command::Txn(r)));
    }
    if !is_serializable(&r) {
        return Ok(Dispatch::ReadIndex(ReadKind::Txn(request)));
    }
    let caller = state.caller(turn)?;
    state.check_txn(&caller, &request)?;
    chunked_reads.serve_txn(turn, &state.view(), call_id, &request)
}

/// Whether every range of a transaction may be served from local state. Also true for a transaction
/// without operations.
fn is_serializable(r: &pb::TxnRequest) -> bool {
    r.success.iter().chain(&r.failure).all(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}
