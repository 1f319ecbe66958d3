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
    deployment.keys_max.is_some_and(|keys_max| excesses(call, keys_max).any(|exceeds| exceeds))
}

/// Whether the request would exceed the limit in every state that its member may have had.
pub(super) fn must_be_exceeded(deployment: &Deployment, call: &Call<'_>) -> bool {
    deployment.keys_max.is_some_and(|keys_max| excesses(call, keys_max).all(|exceeds| exceeds))
}

/// For each revision during the call, whether the request would exceed the limit there.
fn excesses(call: &Call<'_>, keys_max: usize) -> impl Iterator<Item = bool> {
    let request = &call.exchange.request;
    let model = call.model;
    let (start, end) = LIMITED_PREFIX;
    let is_limited = |put: &&pb::PutRequest| put.key.starts_with(start.as_bytes());
    let has_limited_key = puts(request).iter().any(is_limited);

    (call.first_state().revision..=model.revision).map(move |revision| {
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
