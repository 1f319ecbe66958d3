//! Removes a waiter from the queue of a lock or an election when its member has failed.
//!
//! A member does that when a call is cancelled. One that is partitioned or down cannot, and the key
//! would block all later waiters for as long as its lease lives.

use std::time::Duration;

use bytes::Bytes;
use norn_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use norn_proto::etcdserverpb::{self as pb, request_op::Request};
use prost::Message;

use crate::client_api::grpc::locks_and_elections::{prefix_end, queue_key, queue_prefix};
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::platform::runtime::time;

/// How long the waiter's error is delayed at most. It covers an election.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Deletes the key of `lease` unless it is the oldest: an earlier call may have acquired that one.
/// If this fails, the key is deleted with its lease.
pub(crate) async fn leave(upstream: &GrpcClient, call: &UpstreamCall, name: &Bytes, lease: i64) {
    let prefix = queue_prefix(name);
    let key = queue_key(&prefix, lease);
    let send = async |path, request: Vec<u8>| {
        upstream.call_unary(&call.with_path(path), &request.into(), true).await.ok()
    };

    let delete = async {
        let get = pb::RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
        let found = send("/etcdserverpb.KV/Range", get.encode_to_vec()).await?;
        let revision = pb::RangeResponse::decode(found).ok()?.kvs.first()?.create_revision;
        let txn = delete_unless_oldest(&prefix, &key, revision);
        send("/etcdserverpb.KV/Txn", txn.encode_to_vec()).await
    };
    let _ = time::timeout(LEAVE_TIMEOUT, delete).await;
}

fn delete_unless_oldest(prefix: &Bytes, key: &Bytes, revision: i64) -> pb::TxnRequest {
    let created = |key: &Bytes, range_end, result: CompareResult, revision| pb::Compare {
        result: result as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end,
        target_union: Some(TargetUnion::CreateRevision(revision)),
    };
    let only = |request| vec![pb::RequestOp { request: Some(request) }];

    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    let delete_if_unchanged = pb::TxnRequest {
        compare: vec![created(key, Bytes::new(), CompareResult::Equal, revision)],
        success: only(Request::RequestDeleteRange(delete)),
        failure: Vec::new(),
    };
    pb::TxnRequest {
        compare: vec![created(prefix, prefix_end(prefix), CompareResult::Greater, revision - 1)],
        success: Vec::new(),
        failure: only(Request::RequestTxn(delete_if_unchanged)),
    }
}
