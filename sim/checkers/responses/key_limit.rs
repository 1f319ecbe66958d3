//! The limit on the keys under a prefix. A member checks it against its own state before it
//! proposes a request, so concurrent requests may exceed it.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::{Call, Deployment};
use crate::checkers::model::view::ModelView;
use crate::run_plan::options::LIMITED_PREFIX;
use crate::workload::rpc::Request;

/// Whether the request would exceed the limit in some state that its member may have had.
pub(super) fn may_be_exceeded(deployment: &Deployment, call: &Call<'_>) -> bool {
    let Some(keys_max) = deployment.keys_max else { return false };

    excesses(call, keys_max, call.model.revision).any(|exceeds| exceeds)
}

/// Whether a request that has succeeded at `revision` would exceed the limit in every state in
/// which its member may have admitted it.
pub(super) fn must_be_exceeded(deployment: &Deployment, call: &Call<'_>, revision: i64) -> bool {
    let Some(keys_max) = deployment.keys_max else { return false };

    // A write was admitted before its own revision, from which on its keys exist.
    let puts = puts(&call.exchange.request);
    let mut changes = call.model.events.get(&revision).into_iter().flatten();
    let has_written =
        changes.any(|kv| puts.iter().any(|put| put.key == kv.key && put.value == kv.value));

    has_written
        && call.first_state().revision < revision
        && excesses(call, keys_max, revision - 1).all(|exceeds| exceeds)
}

/// For each revision from the call's start up to `last`, whether the request would exceed the limit
/// there.
fn excesses(call: &Call<'_>, keys_max: usize, last: i64) -> impl Iterator<Item = bool> {
    let request = &call.exchange.request;
    let model = call.model;
    let (start, end) = LIMITED_PREFIX;
    let is_limited = |put: &&pb::PutRequest| put.key.starts_with(start.as_bytes());
    let has_limited_key = puts(request).iter().any(is_limited);

    (call.first_state().revision..=last).map(move |revision| {
        if !has_limited_key {
            return false;
        }

        let chosen = match request {
            Request::Txn(txn) => ModelView::at(model, revision).chosen_puts(txn),
            _ => puts(request),
        };
        let keys: BTreeSet<&Bytes> =
            chosen.into_iter().filter(is_limited).map(|put| &put.key).collect();
        let created = keys.iter().filter(|key| model.get_at(key, revision).is_none()).count();

        created > 0
            && model.in_range(start.as_bytes(), end.as_bytes(), revision).len() + created > keys_max
    })
}

/// The puts of a request, in all branches of a transaction.
pub(super) fn puts(request: &Request) -> Vec<&pb::PutRequest> {
    match request {
        Request::Put(put) => vec![put],
        Request::Txn(txn) => puts_of_txn(txn),
        _ => Vec::new(),
    }
}

fn puts_of_txn(txn: &pb::TxnRequest) -> Vec<&pb::PutRequest> {
    let mut puts = Vec::new();

    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(TxnOp::RequestPut(put)) => puts.push(put),
            Some(TxnOp::RequestTxn(inner)) => puts.extend(puts_of_txn(inner)),
            _ => {}
        }
    }
    puts
}
