//! Quota costs of requests, using etcd's estimates.

use norn_proto::etcdserverpb as pb;

/// Per-key overhead in addition to its bytes, as etcd estimates it.
const KEY_COST: u64 = 256;
pub(crate) const LEASE_COST: u64 = 64;

pub(crate) fn put_cost(put: &pb::PutRequest) -> u64 {
    KEY_COST + put.key.len() as u64 + put.value.len() as u64
}

/// The cost of the puts in the more expensive branch, since either branch may run.
pub(crate) fn txn_cost(txn: &pb::TxnRequest) -> u64 {
    use pb::request_op::Request;
    let branch_cost = |ops: &[pb::RequestOp]| -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(put)) => put_cost(put),
                Some(Request::RequestTxn(nested)) => txn_cost(nested),
                _ => 0,
            })
            .sum()
    };

    branch_cost(&txn.success).max(branch_cost(&txn.failure))
}
