//! Operations for a run through the proxies: those of [`ops`] that etcd's proxy supports, mixed
//! with changes to the caller, her token and her role.
//!
//! Left out, because etcd's proxy crashes, ignores them or lacks them: empty operations and invalid
//! enum values in a transaction, progress requests, watch IDs, fragments and range streams. Its
//! client library also has a lower limit on requests, and rejects empty keys and invalid sort
//! options before any other check.

use norn_tests::rng::Rng;

use crate::differential::ops::{self, AuthChange, Op, Range, STREAMS, Txn, TxnOp, User};

/// Number of operations that are sent while Alice's token is expired.
const OPS_WHILE_EXPIRED: usize = 25;
const VALUE_BYTES_MAX: usize = 1 << 20;

pub(crate) fn generate(seed: u64, count: usize) -> Vec<Op> {
    let mut rng = Rng::new(!seed);
    // A token expires only once, because that takes seconds.
    let expiry = count / 3 + rng.below(count as u64 / 3 + 1) as usize;
    let mut supported = ops::generate(seed, 4 * count).into_iter().filter_map(adapt);
    let next = |at: usize| {
        let stream = 1 + rng.below(STREAMS as u64 - 1) as usize;
        let change = match (at.checked_sub(expiry), rng.below(100)) {
            (Some(0), _) => AuthChange::ExpireToken,
            (Some(1), _) => AuthChange::CallAs(User::Alice),
            (Some(2..OPS_WHILE_EXPIRED), _) => return supported.next(),
            (Some(OPS_WHILE_EXPIRED), _) | (_, 0) => AuthChange::LogIn { stream },
            (_, 1..4) => AuthChange::SetRole(rng.chance(70)),
            (_, 4..10) => AuthChange::CallAs(User::Root),
            (_, 10..14) => AuthChange::CallAs(User::Alice),
            (_, 14) => AuthChange::CallAs(User::Anonymous),
            _ => return supported.next(),
        };
        Some(Op::Auth(change))
    };
    (0..count).map_while(next).collect()
}

/// `None` if etcd's proxy does not support the operation.
fn adapt(mut op: Op) -> Option<Op> {
    let is_supported = match &mut op {
        Op::Put(put) => !put.key.0.is_empty() && put.value.0.len() <= VALUE_BYTES_MAX,
        Op::Range(range) => is_plain_range(range),
        Op::Delete(delete) => !delete.key.0.is_empty(),
        Op::Txn(txn) => is_plain_txn(txn),
        Op::Watch(watch) => {
            watch.id = 0;
            watch.fragment = false;
            !watch.key.0.is_empty()
        }
        Op::Grant { id, .. } => *id != 0,
        Op::Compact { .. }
        | Op::Revoke(_)
        | Op::TimeToLive { .. }
        | Op::KeepAlive(_)
        | Op::Leases
        | Op::CancelWatch { .. } => true,
        _ => false,
    };
    is_supported.then_some(op)
}

fn is_plain_range(range: &Range) -> bool {
    !range.key.0.is_empty() && (0..3).contains(&range.order) && (0..5).contains(&range.target)
}

fn is_plain_txn(txn: &Txn) -> bool {
    let is_plain = |op: &TxnOp| match op {
        TxnOp::Range(range) => is_plain_range(range),
        TxnOp::Put(put) => put.value.0.len() <= VALUE_BYTES_MAX,
        TxnOp::Delete(_) => true,
        TxnOp::Txn(txn) => is_plain_txn(txn),
        TxnOp::Nothing => false,
    };
    txn.compares.iter().all(|compare| compare.result < 4 && compare.target < 5)
        && txn.success.iter().chain(&txn.failure).all(is_plain)
}
