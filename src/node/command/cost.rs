//! Quota costs of requests, using etcd's estimates.

use norn_proto::etcdserverpb as pb;

/// Per-key overhead in addition to its bytes, as etcd estimates it.
const KEY_COST: u64 = 256;
pub(crate) const LEASE_COST: u64 = 64;

pub(crate) fn put_cost(r: &pb::PutRequest) -> u64 {
    KEY_COST + r.key.len() as u64 + r.value.len() as u64
}

pub(crate) fn txn_cost(r: &pb::TxnRequest) -> u64 {
    use pb::request_op::Request;
    let branch = |ops: &[pb::RequestOp]| -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost(put),
                Some(Request::RequestTxn(txn)) => txn_cost(txn),
                _ => 0,
            })
            .sum()
    };
    branch(&r.success).max(branch(&r.failure))
}
