//! Requests of all kinds on a few keys: multi-operation and nested transactions, ranges with limits
//! and sorting, and range deletions.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;

use super::{GeneratorContext, rare_options};
use crate::event_log::history::OpRequest;
use crate::rng::Rng;

const KEYS: u64 = 8;
const OPS_MAX: u64 = 4;
const DEPTH_MAX: u32 = 2;

pub(super) fn next_request(ctx: &mut GeneratorContext<'_>) -> OpRequest {
    let mut request = basic_request(ctx);
    rare_options::add_rare_options(ctx, &mut request);
    request
}

fn basic_request(ctx: &mut GeneratorContext<'_>) -> OpRequest {
    match ctx.rng.below(10) {
        0 | 1 => {
            let revision = old_revision(ctx, 300);
            let mut range = random_range(ctx.rng, revision);
            range.serializable = ctx.rng.chance_permille(300);
            OpRequest::Query(range)
        }
        2 => OpRequest::DeleteRange(random_delete(ctx.rng)),
        _ => {
            let mut values = 0;
            OpRequest::Txn(random_txn(ctx, 0, &mut values))
        }
    }
}

fn random_key(rng: &mut Rng) -> Bytes {
    Bytes::from(format!("t{}", rng.below(KEYS)))
}

/// A range of one key, some keys, or all keys.
fn random_key_range(rng: &mut Rng) -> (Bytes, Bytes) {
    match rng.below(4) {
        0 => (Bytes::from_static(b"t"), Bytes::from_static(b"u")),
        1 => (random_key(rng), random_key(rng)),
        _ => (random_key(rng), Bytes::new()),
    }
}

fn old_revision(ctx: &mut GeneratorContext<'_>, permille: u64) -> i64 {
    // Some are in the future.
    let back = ctx.rng.below(22).cast_signed() - 2;
    if ctx.rng.chance_permille(permille) { (ctx.revision_seen - back).max(1) } else { 0 }
}

fn random_range(rng: &mut Rng, revision: i64) -> pb::RangeRequest {
    let (key, range_end) = random_key_range(rng);
    let order =
        *rng.pick(&[SortOrder::None, SortOrder::None, SortOrder::Ascend, SortOrder::Descend]);
    // A sort target without an order has a special meaning, and is compared with etcd elsewhere.
    let target = match order {
        SortOrder::None => SortTarget::Key,
        _ => *rng.pick(&[SortTarget::Key, SortTarget::Mod]),
    };
    // Keys of one transaction have the same revision. Only the order by key is unique.
    let target = if order == SortOrder::Descend { SortTarget::Key } else { target };
    pb::RangeRequest {
        key,
        range_end,
        limit: *rng.pick(&[0, 0, 1, 3]),
        revision,
        sort_order: order.into(),
        sort_target: target.into(),
        keys_only: rng.chance_permille(100),
        count_only: rng.chance_permille(100),
        ..Default::default()
    }
}

fn random_delete(rng: &mut Rng) -> pb::DeleteRangeRequest {
    let (key, range_end) = random_key_range(rng);
    pb::DeleteRangeRequest { key, range_end, prev_kv: rng.chance_permille(500) }
}

fn random_compare(rng: &mut Rng, revision_seen: i64) -> pb::Compare {
    let (key, range_end) = random_key_range(rng);
    let near = (revision_seen - rng.below(20).cast_signed()).max(0);
    let (target, union) = match rng.below(4) {
        0 => (CompareTarget::Value, TargetUnion::Value(Bytes::from_static(b"c3"))),
        1 => (CompareTarget::Version, TargetUnion::Version(rng.below(3).cast_signed())),
        2 => (CompareTarget::Create, TargetUnion::CreateRevision(near)),
        _ => (CompareTarget::Mod, TargetUnion::ModRevision(near)),
    };
    let results = [
        CompareResult::Equal,
        CompareResult::NotEqual,
        CompareResult::Greater,
        CompareResult::Less,
    ];
    pb::Compare {
        result: (*rng.pick(&results)).into(),
        target: target.into(),
        key,
        range_end,
        target_union: Some(union),
    }
}

fn random_txn(ctx: &mut GeneratorContext<'_>, depth: u32, values: &mut usize) -> pb::TxnRequest {
    let compares = ctx.rng.below(3);
    let compare = (0..compares).map(|_| random_compare(ctx.rng, ctx.revision_seen)).collect();
    let success = random_branch(ctx, depth, values);
    let failure = random_branch(ctx, depth, values);
    pb::TxnRequest { compare, success, failure }
}

/// Operations for one branch. Some branches put a key twice, and their transactions are rejected as
/// a whole.
fn random_branch(
    ctx: &mut GeneratorContext<'_>,
    depth: u32,
    values: &mut usize,
) -> Vec<pb::RequestOp> {
    let count = ctx.rng.below(OPS_MAX + 1);
    (0..count).map(|_| pb::RequestOp { request: Some(random_op(ctx, depth, values)) }).collect()
}

fn random_op(ctx: &mut GeneratorContext<'_>, depth: u32, values: &mut usize) -> Request {
    match ctx.rng.below(8) {
        0..4 => {
            *values += 1;
            let value = ctx.nth_value(*values);
            let prev_kv = ctx.rng.chance_permille(300);
            let put =
                pb::PutRequest { key: random_key(ctx.rng), value, prev_kv, ..Default::default() };
            Request::RequestPut(put)
        }
        4 => Request::RequestDeleteRange(random_delete(ctx.rng)),
        5 if depth < DEPTH_MAX => Request::RequestTxn(random_txn(ctx, depth + 1, values)),
        _ => {
            let revision = old_revision(ctx, 100);
            Request::RequestRange(random_range(ctx.rng, revision))
        }
    }
}
